"""
The layout of the backup disk, and the addresses at which `omega.backup.server` serves it.

``DISK/rpiomega-CLUSTER/NODE.GENERATION`` is an ordinary restic repository. Its name is also its user name at the REST
server, whose option ``--private-repos`` confines each user to the folder of that name.
"""

from __future__ import annotations

import hmac
import os
import re
from dataclasses import dataclass

from omega.system import mounts
from omega.system.service_data import MEMORY_FILE_SYSTEMS, within

UNIT = "rpiomega-rest-server.service"
# rest_server in salt/rpiomega/defaults.yaml has the same ports.
PORT = 5497  # for the nodes: append-only
MAINTENANCE_PORT = 5498  # for the master, which also deletes
SPACE_PORT = 5499  # tells the nodes how much space is free
# The same on every node, so that the disk can move. Neither adduser nor systemd assigns it (systemd.io/UIDS-GIDS).
SERVER_USER_ID = 60917
SECRETS = "disk"  # in the master's backup secrets: the server's CA and certificate, and logins/NODE
SETUP_HINT = "plug in a USB disk, and run `rpiomega backup init --usb`; see `rpiomega help backup`"
MOUNT_HINT = "mount the disk, with an entry in /etc/fstab: see `rpiomega help backup the-backup-disk`"
HOST = r"\w[\w.-]*"
LOCATION = re.compile(
    rf"((?:(?P<user>[a-z_][\w-]*)@)?(?P<host>{HOST}(,{HOST})?)(:(?P<port>\d{{1,5}}))?:)?(?P<path>(/[^/\0\n]+)+)/?"
)


@dataclass(frozen=True)
class DiskLocation:
    """Where the disk is mounted, and the SSH login there: ``[[USER@]HOST[:PORT]:]PATH``. Omitted parts are empty.

    HOST may be two alternatives with a comma between them: a blank board is not at its node's static address yet.
    """

    path: str
    host: str = ""
    user: str = ""
    port: int = 0

    @property
    def destinations(self) -> list[str]:
        """The SSH destinations to try, in order."""
        return self.host.split(",")

    @classmethod
    def parse(cls, text: str) -> DiskLocation:
        """Return the location in a text. Raise ValueError."""
        match = LOCATION.fullmatch(text)
        if not match:
            raise ValueError(f"{text} is not of the form HOST:/PATH or /PATH")
        return cls(match["path"], match["host"] or "", match["user"] or "", int(match["port"] or 0))

    def __str__(self) -> str:
        login = f"{self.user}@{self.host}" if self.user else self.host
        return ":".join(str(part) for part in (login, self.port, self.path) if part)


def folder(disk: str, cluster: str) -> str:
    """Return the directory of a cluster's repositories. `disk`: the site's ``backup.disk``."""
    return f"{disk}/rpiomega-{cluster}"


def repository_name(node: str, generation: int) -> str:
    """Return the name of a repository's directory; see `omega.repository.generations`."""
    return f"{node}.{generation}"


def generations_of(node: str, names: list[str]) -> list[int]:
    """Return a node's generations among the names of directories, oldest first."""
    matches = [re.fullmatch(rf"{re.escape(node)}\.([1-9][0-9]{{0,2}})", name) for name in names]
    return sorted(int(match[1]) for match in matches if match)


def url(address: str, port: int, node: str, generation: int) -> str:
    """Return the restic URL of a repository. It contains no login."""
    return f"rest:https://{address}:{port}/{repository_name(node, generation)}"


def loan_login(phrase: str, node: str, generation: int) -> str:
    """Return USER:PASSWORD for a generation that a node may not read, except while its new board is restored."""
    user = repository_name(node, generation)
    password = hmac.new(" ".join(phrase.split()).encode(), f"loan of {user}".encode(), "sha256").hexdigest()
    return f"{user}:{password}"


def mount_problem(disk: str) -> str:
    """Return why a directory is not on a mounted disk of its own, or "". Blocks while a NAS does not respond."""
    try:
        device = os.stat(f"{disk}/.").st_dev  # the dot triggers an automount
    except FileNotFoundError:
        return f"{disk} does not exist"
    except OSError as error:
        return f"cannot open {disk} ({error.strerror})"
    path = os.path.realpath(disk)
    if path != disk:  # backups exclude the repositories by their path
        return f"{disk} is another name of {path}, which backup.disk must name instead"
    mounted = mounts.known()
    point = max((point for point in ["/", *mounted, *mounts.expected()] if within(path, point)), key=len)
    if point == "/" or mounted.get(point, "autofs") == "autofs" or device == os.stat("/").st_dev:
        return f"no disk is mounted at {disk}"
    if mounted[point] in MEMORY_FILE_SYSTEMS:
        return f"{disk} is in memory ({mounted[point]}), not on a disk"
    return ""
