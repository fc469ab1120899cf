"""The limits of the files that owners give to rpiomega. docs/reference/commands.md lists them."""

from __future__ import annotations

import errno
import os
from typing import Union

MAX_FILE_SIZE = 1 << 20  # bytes, of a text file that is parsed
TOO_LARGE = f"larger than the limit of {MAX_FILE_SIZE >> 20} MiB"
MAX_DEPTH = 50  # levels of nesting
# Of a YAML file, with each alias replaced by its anchor's content.
MAX_VALUES = 100_000  # keys, scalars, lists and mappings
MAX_EXPANDED_SIZE = 10 << 20  # characters

MAX_NODES = 1000  # of a site
MAX_SERVICES = 300  # of a Compose project, in all profiles
MAX_PROJECT_FILES = 300  # the Compose files of a project, with those that it includes or extends


def read(path: Union[str, os.PathLike[str]]) -> bytes:
    """Return the content of a file. Raise OSError, also if it exceeds MAX_FILE_SIZE; `strerror` has the cause."""
    with open(path, "rb") as file:
        content = file.read(MAX_FILE_SIZE + 1)
    if len(content) > MAX_FILE_SIZE:
        raise OSError(errno.EFBIG, TOO_LARGE, os.fspath(path))
    return content
