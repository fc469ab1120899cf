"""Where the passphrase of a saved master comes from: a file of the user's, or the terminal. Never an argument."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import click

from rpiomega.errors import NodeError

# Characters. Somebody who has a copy of the file can try any number of passphrases.
LEAST = 12


def given(file: Path | None, new: bool) -> str:
    """Return the passphrase.

    :param file: its first line is the passphrase; None: ask for it
    :param new: for a file that is made now: ask twice, refuse a short one
    :raises NodeError: it is empty or too short, the file is open to others or cannot be read
    :raises click.UsageError: nobody can be asked
    """
    if file:
        text = _first_line(file)
    elif sys.stdin.isatty():
        text = click.prompt("passphrase", hide_input=True, confirmation_prompt=new, err=True)
    else:
        raise click.UsageError("nobody can be asked for the passphrase here: give --passphrase-file FILE")
    if new and len(text) < LEAST:
        cause = f"the passphrase has {len(text)} characters, {LEAST} are the least"
        raise NodeError(cause, "take several words; who finds the file can try any number of passphrases")
    return text


def _first_line(file: Path) -> str:
    with file.open(encoding="utf-8", errors="surrogateescape", newline="") as stream:
        mode, line = os.fstat(stream.fileno()).st_mode, stream.readline().rstrip("\r\n")
    if mode & 0o077 and file.is_file():  # a pipe (`<(pass show ...)`) belongs to the shell that made it
        raise NodeError(f"{file} is open to others (mode {mode & 0o777:04o})", f"chmod 600 {file}")
    if not line:
        raise NodeError(f"the first line of {file} is empty", "write the passphrase to it")
    return line
