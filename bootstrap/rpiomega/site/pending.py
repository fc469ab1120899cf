"""The answers of `rpiomega init` that wait for `rpiomega up`, because `init` changes no board.

They include secrets, and the site's folder goes into git. So they are in a private file of the workstation, which is
deleted when its last answer has been used.
"""

from __future__ import annotations

import hashlib
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

from pydantic import TypeAdapter

from omega.ingress.lego import Credentials
from omega.system import files, formats
from rpiomega import paths
from rpiomega.errors import BadInput


@dataclass(frozen=True)
class DiskChoice:
    """The disk for the backups: one that the owner has mounted at `path`, or else a USB disk.

    :param model: with `size` in bytes, identifies the USB disk. Only root can be sure to read its UUID
    """

    node: str
    path: str = ""
    model: str = ""
    size: int = 0


@dataclass(frozen=True)
class DnsToken:
    """The credentials for a DNS provider, which no other provider may get."""

    provider: str
    credentials: Credentials = field(repr=False)


@dataclass(frozen=True)
class PendingSetup:
    """What is left to set up. `disk` stays until the recovery kit is tested, `token` until the certificate works.

    :param alert_url: the secret of `monitoring.alerts.ntfy`, until the bootstrap has written it to the master
    """

    disk: DiskChoice | None = None
    token: DnsToken | None = None
    alert_url: str = field(default="", repr=False)


def path(site_file: Path) -> Path:
    """Return the file of a site's pending setup."""
    return paths.pending_setups() / f"{hashlib.sha256(bytes(site_file.resolve())).hexdigest()[:16]}.json"


def read(site_file: Path) -> PendingSetup:
    """Return a site's pending setup, which is usually empty. Raise BadInput if its file is damaged."""
    file = path(site_file)
    try:
        return TypeAdapter(PendingSetup).validate_python(formats.PENDING_SETUP.loads(file.read_bytes(), str(file)))
    except FileNotFoundError:
        return PendingSetup()
    except ValueError:  # its message could quote the token
        hint = "delete it; after `rpiomega up`, run `rpiomega certificate` and `rpiomega backup init --usb`"
        raise BadInput(f"{file} is damaged", hint) from None


def write(site_file: Path, setup: PendingSetup) -> None:
    """Replace a site's pending setup atomically. An empty setup deletes the file."""
    file = path(site_file)
    if setup == PendingSetup():
        file.unlink(missing_ok=True)
        return
    file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    files.write(str(file), formats.PENDING_SETUP.dumps(asdict(setup)), 0o600)


def forget_token(site_file: Path) -> None:
    """Delete the token from a site's pending setup."""
    write(site_file, replace(read(site_file), token=None))


def forget_disk(site_file: Path) -> None:
    """Delete the disk from a site's pending setup."""
    write(site_file, replace(read(site_file), disk=None))


def forget_alert_url(site_file: Path) -> None:
    """Delete the URL for the alerts from a site's pending setup."""
    write(site_file, replace(read(site_file), alert_url=""))
