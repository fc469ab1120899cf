"""
Repairs the repositories on the backup disk, where a power cut or a loose cable may leave empty or garbled files.

Only the master can do that, because the nodes may not delete. Each file of a repository is named by the SHA-256 of its
content (restic manual, "Design", "Repository Format"), and the server accepts no other upload. So a node cannot make a
healthy file look damaged. The requests are those of the manual's "REST Backend". A bucket has no half-written files.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import http.client
import json
import logging
import os
import re
import ssl
from dataclasses import replace
from urllib.parse import urlsplit

from omega.backup import repositories
from omega.backup.config_files import MAINTENANCE
from omega.backup.settings import BackupDirs
from omega.repository import restic
from omega.repository.backup_targets import DISK
from omega.repository.errors import ResticError
from omega.repository.restic import Repository

TIMEOUT = 120  # seconds for which the server may be silent
CHUNK = 1 << 20  # bytes
_ID = re.compile("[0-9a-f]{64}")

log = logging.getLogger(__name__)


def repairable(dirs: BackupDirs, own: Repository) -> dict[str, Repository]:
    """Return {node: its repository on the disk} on the master; else nothing. `own`: this node's nearest."""
    maintenance = os.path.join(restic.target_folder(dirs.settings, DISK), MAINTENANCE)
    if own.target != DISK or not os.path.isdir(os.path.join(maintenance, "nodes")):
        return {}
    found = repositories.all_repositories(dirs.settings, own.program, target=DISK)
    return {node: replace(repository, cache=own.cache) for node, repository in found.items()}


def attempt(repository: Repository) -> None:
    """Call `repair`, and log the outcome. After a failure, the backups or the drill of that node report the cause."""
    try:
        for path in repair(repository):
            log.warning("removed the damaged file %s from %s", path, repository.url)
    except (ResticError, OSError, http.client.HTTPException, ValueError) as error:
        log.warning("cannot check or repair %s: %s", repository.url, error)


def repair(repository: Repository) -> list[str]:
    """
    Remove damaged locks and indexes, and all empty files; rebuild the index. Return the paths of the removed files.

    Nothing can rebuild a key, snapshot or pack, so those stay unless they are empty: a failing adapter may garble only
    what is read. After an interruption, the next call continues.

    :param repository: with the master's login
    :raises ResticError, OSError, http.client.HTTPException, ValueError: restic or the server has failed
    """
    restic.require_reachable(repository)
    with contextlib.closing(_Server(repository)) as server:
        unreadable = [*server.damaged("locks"), *server.empty("keys"), *server.empty("snapshots")]
        indexes = server.damaged("index")
        packs = server.empty("data")
        for path in unreadable:
            server.delete(path)
        if indexes or packs:
            # Also deletes the damaged indexes, and forgets what the empty packs had, so that it is uploaded again.
            restic.run(repository, ["repair", "index"])
        for path in packs:
            server.delete(path)
    return [*unreadable, *indexes, *packs]


class _Server:
    """One repository at the REST server. A path has the form KIND/ID."""

    def __init__(self, repository: Repository) -> None:
        url = urlsplit(repository.url.removeprefix("rest:"))
        context = ssl.create_default_context(cafile=repository.ca_file)
        login = base64.b64encode(restic.read_config(repository.login_file).strip().encode()).decode()
        self._connection = http.client.HTTPSConnection(url.netloc, timeout=TIMEOUT, context=context)
        self._prefix = url.path
        self._headers = {"Authorization": f"Basic {login}", "Accept": "application/vnd.x.restic.rest.v2"}

    def close(self) -> None:
        self._connection.close()

    def empty(self, kind: str) -> list[str]:
        return [path for path, size in self._sizes(kind).items() if size == 0]

    def damaged(self, kind: str) -> list[str]:
        return [path for path in self._sizes(kind) if self._is_damaged(path)]

    def delete(self, path: str) -> None:
        self._connection.close()  # it may have been idle for long
        if response := self._request("DELETE", path):
            response.read()

    def _sizes(self, kind: str) -> dict[str, int]:
        """Return {path: bytes}, without the temporary files of uploads."""
        response = self._request("GET", f"{kind}/")
        entries = json.load(response) if response else None
        return {f"{kind}/{item['name']}": item["size"] for item in entries or () if _ID.fullmatch(item["name"])}

    def _is_damaged(self, path: str) -> bool:
        response = self._request("GET", path)
        if not response:  # a lock that was released meanwhile
            return False
        checksum = hashlib.sha256()
        while chunk := response.read(CHUNK):
            checksum.update(chunk)
        if response.length:  # a read error or a lost connection says nothing about the file
            raise OSError(f"{path}: the server has sent only a part of it")
        return checksum.hexdigest() != os.path.basename(path)

    def _request(self, method: str, path: str) -> http.client.HTTPResponse | None:
        """Return the response, which the caller must read; None if there is no such file."""
        self._connection.request(method, f"{self._prefix}/{path}", headers=self._headers)
        response = self._connection.getresponse()
        if response.status == http.client.OK:
            return response
        response.read()
        if response.status == http.client.NOT_FOUND:
            return None
        raise OSError(f"{method} {path}: HTTP {response.status}")
