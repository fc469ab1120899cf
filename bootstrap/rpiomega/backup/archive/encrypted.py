"""The master archive as a file: a tar file, encrypted with age and a passphrase (https://age-encryption.org/v1).

``age -d FILE | tar t`` lists it without rpiomega.
"""

from __future__ import annotations

import getpass
import os
import sys
from dataclasses import dataclass, field
from pathlib import Path

from rpiomega.backup.archive import content
from rpiomega.backup.archive.content import MasterArchive
from rpiomega.errors import BadInput, Refused

AGE_HEADER = b"age-encryption.org/"
MAX_FILE_SIZE = 2 * content.MAX_SIZE  # bytes; leaves room for the headers of tar
MIN_PASSPHRASE_LENGTH = 12  # characters: anybody who has the file can guess passphrases offline


@dataclass(frozen=True)
class EncryptedArchive:
    """The bytes of an archive file, and its name for errors."""

    name: str
    data: bytes = field(repr=False)

    def decrypt(self, passphrase: str) -> MasterArchive:
        """Return the archive. Raise Refused: ``passphrase``, ``damaged``, or as `content.from_tar`."""
        import pyrage  # a native library, which most commands do not need

        try:
            tar = pyrage.passphrase.decrypt(self.data, passphrase)
        except pyrage.DecryptError as error:
            # pyrage has a single exception. This is the text of age::DecryptError::DecryptionFailed.
            if str(error) == "Decryption failed":
                hint = "check Caps Lock and the keyboard layout"
                raise Refused("passphrase", "wrong passphrase", hint, self.name) from None
            cause = f"cannot decrypt the file: {' '.join(str(error).split())}"
            raise Refused("damaged", cause, "test it with `age -d`, or use another copy", self.name) from None
        return content.from_tar(tar, self.name)


def encrypt(archive: MasterArchive, passphrase: str) -> bytes:
    """Return the bytes of an archive file."""
    import pyrage

    return pyrage.passphrase.encrypt(content.to_tar(archive), passphrase)


def read(path: Path) -> EncryptedArchive:
    """Read an archive file. Raise Refused (``not_an_archive``) for any other file; OSError."""
    data = b""
    if path.stat().st_size <= MAX_FILE_SIZE and path.is_file():
        data = path.read_bytes()
    if not data.startswith(AGE_HEADER):
        raise Refused("not_an_archive", "not a file from `rpiomega backup master`", "name another file", str(path))
    return EncryptedArchive(str(path), data)


def get_passphrase(file: Path | None, new: bool = False) -> str:
    """Return the passphrase from the first line of a file, or prompt for it.

    :param new: the passphrase will encrypt a file: prompt twice, and refuse a short passphrase
    :raises BadInput: the passphrase or its file is unacceptable, or there is no terminal to prompt on
    """
    if file:
        passphrase = _read_passphrase(file)
    elif sys.stdin.isatty():
        passphrase = getpass.getpass("Passphrase: ")
        if new and getpass.getpass("Repeat the passphrase: ") != passphrase:
            raise BadInput("the passphrases differ", "run the command again")
    else:
        raise BadInput("cannot ask for the passphrase without a terminal", "add --passphrase-file FILE")
    if new and len(passphrase) < MIN_PASSPHRASE_LENGTH:
        raise BadInput(f"the passphrase must have at least {MIN_PASSPHRASE_LENGTH} characters", "use several words")
    return passphrase


def _read_passphrase(file: Path) -> str:
    with file.open("rb") as stream:
        mode = os.fstat(stream.fileno()).st_mode
        line = stream.readline().rstrip(b"\r\n")
    if mode & 0o077 and file.is_file():  # the mode of a pipe, as in `<(pass show ...)`, does not matter
        raise BadInput(f"{file} is accessible to other users (mode {mode & 0o777:04o})", f"chmod 600 {file}")
    if not line:
        raise BadInput(f"the first line of {file} is empty", "write the passphrase there")
    try:
        return line.decode()
    except UnicodeDecodeError:
        raise BadInput(f"{file} is not UTF-8 text", "write the passphrase there as text") from None
