"""The logins to the backup disk's REST server. The disk's node gets only their hashes, so it may be a worker."""

from __future__ import annotations

import base64
import hashlib
import hmac
from dataclasses import dataclass, field
from typing import Any

from omega.board.site import nodes as site_nodes
from omega.repository import backup_disk
from omega.repository.generations import GenerationRecord

MAINTENANCE_USER = "maintenance"


@dataclass(frozen=True)
class DiskKeys:
    """The server's CA, certificate and key (PEM), and {node: the secret from which its logins are derived}."""

    ca: str
    cert: str
    key: str = field(repr=False)
    seeds: dict[str, bytes] = field(repr=False)


class DiskTarget:
    """The backup disk; see `omega.cluster.secrets.backup.Target`."""

    def __init__(self, keys: DiskKeys, site: dict[str, Any], record: GenerationRecord) -> None:
        self._keys = keys
        self._site = site
        self._record = record
        self._host = site_nodes.backup_node(site)
        self._address = site_nodes.address(site, self._host)

    def access(self, node: str, generation: int) -> dict[str, str]:
        return {
            "repository": backup_disk.url(self._address, backup_disk.PORT, node, generation),
            "login": self._login(node, backup_disk.repository_name(node, generation)),
        }

    def credentials(self, node: str) -> dict[str, str]:
        return {"ca.pem": self._keys.ca}

    def maintenance_url(self, node: str, generation: int) -> str:
        return backup_disk.url(self._address, backup_disk.MAINTENANCE_PORT, node, generation)

    def maintenance_credentials(self) -> dict[str, str]:
        return {"login": self._login(str(site_nodes.master(self._site)), MAINTENANCE_USER)}

    def server_settings(self, phrase: str) -> dict[str, str]:
        """Return the fields of `omega.backup.server.ServerSettings`. `phrase`: the recovery phrase."""
        logins = []
        for node in site_nodes.backed_up(self._site):
            entry = self._record.nodes[node]
            logins += [backup_disk.loan_login(phrase, node, number) for number in range(1, entry.oldest)]
            logins += [self.access(node, number)["login"] for number in range(entry.oldest, len(entry.passwords) + 1)]
        return {
            "disk": self._site["backup"]["disk"],
            "cluster": self._site.get("cluster", "omega"),
            "address": self._address,
            "cert": self._keys.cert,
            "key": self._keys.key,
            "node_users": "".join(map(_htpasswd_line, logins)),
            "maintenance_users": _htpasswd_line(self.maintenance_credentials()["login"]),
        }

    def _login(self, node: str, user: str) -> str:
        """Return USER:PASSWORD. The disk's node sees all passwords, so they change when it changes or is evicted."""
        generations = [f"{name}.{len(self._record.nodes[name].passwords)}" for name in (node, self._host)]
        password = hmac.new(self._keys.seeds[node], " ".join([user, *generations]).encode(), "sha256").hexdigest()
        return f"{user}:{password}"


def _htpasswd_line(login: str) -> str:
    # The server accepts SHA-1 and bcrypt (rest-server, htpasswd.go). A random password needs no slow hash.
    user, _, password = login.partition(":")
    return f"{user}:{{SHA}}{base64.b64encode(hashlib.sha1(password.encode()).digest()).decode()}\n"
