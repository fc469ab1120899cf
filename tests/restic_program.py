"""The restic of the tests: the workstation's, looked up once."""

import functools

from rpiomega.backup import restic_program

path = functools.cache(restic_program.path)
