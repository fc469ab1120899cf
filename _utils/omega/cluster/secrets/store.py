"""
The cluster's secrets on the master: generated on first use, in files that only their owner can read.

The directory is ``/etc/rpiomega/secrets`` by default::

      consul/gossip.key  ca.pem  ca-key.pem  management.token
      consul/revoked.json        digests of former gossip keys
      consul/nodes/<name>/token  cert.pem  key.pem
      local-ca/                  the CA for .local names: root.pem, and the intermediate's cert.pem and key.pem
      registry/                  the CA, certificate and pull password of the registry for built images
      revision.key               the key of the digests in omega.board.formula.revisions
      b2/<file>                  written by the owner
      acme/<provider>            the DNS provider's credentials, from `rpiomega certificate`
      monitoring/<file>          the secrets of the alert receivers, written by the owner
      lego/  certificates/       the ACME account and certificate; see omega.ingress.acme
      backup/                    written by `rpiomega backup init`; see omega.cluster.secrets.backup
      backup/disk/               the CA, certificate and logins of the backup disk's server
      stacks/<name>.json         written by `rpiomega deploy`; see omega.apps.records.record_store

Whoever has this directory controls the cluster. Back it up together with the site file.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import hmac
import os
import pathlib
import uuid
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from omega.apps.model import built_images
from omega.board.site import nodes as site_nodes
from omega.cluster.secrets import alerts, pki, secret_file
from omega.cluster.secrets import backup as backup_secrets
from omega.cluster.secrets.backup_disk import DiskKeys
from omega.repository import backup_disk
from omega.repository.b2 import files
from omega.system import files as core_files
from omega.system import formats, layout
from omega.system.errors import Failure

if TYPE_CHECKING:
    from omega.system.polling import TimedOut

LOCK_TIMEOUT = 60.0  # seconds; the lock is held only while a few keys are generated


class Store:
    """
    The secrets directory. Missing secrets are generated on access, under a lock.

    :param root: path of the directory; created with mode 0700
    """

    def __init__(self, root: str | pathlib.Path) -> None:
        self.root = pathlib.Path(root)

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """
        Context manager that locks the directory: the master renders many minions' pillars concurrently.

        :raises TimeoutError: the lock was not released within LOCK_TIMEOUT seconds
        """
        _make_directory(self.root)
        os.chmod(self.root, 0o700)
        path = self.root / ".lock"
        with open(path, "w", encoding="utf-8", opener=core_files.private) as lock:
            core_files.inherit_owner(lock.fileno(), self.root)
            core_files.lock(lock, LOCK_TIMEOUT, _lock_timeout)
            yield

    def consul_for(self, site: dict[str, Any], name: str) -> dict[str, Any]:
        """
        Return the Consul secrets of node ``name`` of ``site`` (the pillar's ``rpiomega``).

        :return: dict: gossip_key, ca, cert, key (PEM), token (SecretID of the node's ACL token); after a rotation also
            revoked ({SHA-256 of a former gossip key: whether its cluster was rebuilt since})
        :raises FileNotFoundError: the CA's certificate or key is missing although it has issued certificates
        """
        cluster = site.get("cluster", "omega")
        with self.locked():
            ca, ca_key = self._authority(cluster)
            names, addresses = self._subject(site, name, cluster)
            cert, key = self._certificate(f"consul/nodes/{name}", ca, ca_key, name, names, addresses)
            secrets = {
                "gossip_key": self._read_or_create("consul/gossip.key", _gossip_key).decode(),
                "ca": ca.decode(),
                "cert": cert.decode(),
                "key": key.decode(),
                "token": self._read_or_create(f"consul/nodes/{name}/token", _uuid).decode(),
            }
            revoked = self._revoked()
            return {**secrets, "revoked": revoked} if revoked else secrets

    def revoke_consul_secrets(self, rebuild: bool) -> None:
        """
        Delete the gossip key, so that a new key is generated, and record it as revoked.

        :param rebuild: also delete the CA, the certificates and all tokens. Consul cannot revoke a certificate
        """
        folder = self.root / "consul"
        with self.locked():
            digest = hashlib.sha256(self._read_or_create("consul/gossip.key", _gossip_key)).hexdigest()
            revoked = {digest: False, **self._revoked()}
            if rebuild:
                revoked = dict.fromkeys(revoked, True)
            _write(folder / "revoked.json", formats.REVOKED_KEYS.dumps(revoked).encode())
            (folder / "gossip.key").unlink()
            if rebuild:
                self._read_or_create("consul/ca-first.pem", (folder / "ca.pem").read_bytes)
                for name in ("nodes", "management.token", "ca.pem", "ca-key.pem"):
                    core_files.remove_tree(str(folder / name))

    def _revoked(self) -> dict[str, bool]:
        path = str(self.root / "consul/revoked.json")
        text = core_files.read(path)
        return {} if text is None else formats.REVOKED_KEYS.loads(text, path)

    def consul_management(self, site: dict[str, Any]) -> dict[str, Any]:
        """Return the secrets that only the master gets: the management token and every node's token."""
        with self.locked():
            return {
                "management_token": self._read_or_create("consul/management.token", _uuid).decode(),
                "node_tokens": {
                    name: self._read_or_create(f"consul/nodes/{name}/token", _uuid).decode()
                    for name in site_nodes.nodes(site)
                },
            }

    def rotate_consul_token(self, name: str) -> str:
        """Replace the token of node ``name``, and return the new SecretID."""
        with self.locked():
            path = self.root / f"consul/nodes/{name}/token"
            _write(path, _uuid())
            return path.read_bytes().decode()

    def local_ca_for(self, site: dict[str, Any], name: str) -> dict[str, str] | None:
        """Return ``{root, cert, key}`` of `pki.new_local_ca`; only ``root`` for a worker, None without an ingress."""
        if not (site.get("ingress") or {}).get("address"):
            return None
        paths = {part: self.root / layout.LOCAL_CA / f"{part}.pem" for part in ("root", "cert", "key")}
        with self.locked():
            if not all(path.exists() for path in paths.values()):
                core_files.remove_tree(str(self.root / layout.LOCAL_CA))  # an interruption must not leave a mix
                for path, content in zip(paths.values(), pki.new_local_ca(site.get("cluster", "omega"))):
                    _write(path, content)
            parts = paths if "manager" in site_nodes.roles(site, name) else ["root"]
            return {part: _read_pem(paths[part]).decode() for part in parts}

    def dashboard_for(self, site: dict[str, Any], name: str) -> dict[str, str] | None:
        """
        Return the secrets of the cluster's page.

        :return: ``{password, session_key}``; ``{"problem": ...}`` if the password is unusable, so that only the state
            `dashboard` fails; None unless node ``name`` runs the ingress
        """
        authority = self.local_ca_for(site, name) or {}
        if "key" not in authority:
            return None
        # Derived from a key that only the managers have, and that the eviction of a manager replaces.
        session_key = hmac.new(authority["key"].encode(), b"dashboard sessions", "sha256").hexdigest()
        if site["ingress"].get("dashboard") == "public":
            return {"password": "", "session_key": session_key}
        with self.locked():
            try:
                password = self._read_or_create(layout.DASHBOARD_PASSWORD, _password).decode()
            except Failure as error:
                return {"problem": str(error)}
            except PermissionError as error:
                return {"problem": f"the Salt master's user cannot read {error.filename}: run `rpiomega apply`"}
        return {"password": password, "session_key": session_key}

    def revision_key(self) -> bytes:
        """Return the key of the digests in `omega.board.formula.revisions`, which no node gets."""
        with self.locked():
            return self._read_or_create("revision.key", _uuid)

    def delete_local_ca(self) -> None:
        """Delete the CA for .local names, so that a new CA is generated."""
        with self.locked():
            core_files.remove_tree(str(self.root / layout.LOCAL_CA))

    def b2_for(self, site: dict[str, Any], name: str) -> dict[str, str] | None:
        """
        Return the B2 credentials of node ``name``.

        ``b2.credentials`` in the site file maps a node, or ``*`` for all other nodes, to a file in the directory
        ``b2``.

        :return: ``{key_id, key}``; ``{"problem": ...}`` if the file is invalid, so that only the state `b2` fails; None
            if the node has no credentials or B2 is disabled
        """
        b2 = site.get("b2") or {}
        credentials = (b2.get("credentials") or {}) if b2.get("enabled", True) else {}
        file = credentials.get(name, credentials.get("*"))
        if not file:
            return None
        if file != os.path.basename(file) or file.startswith("."):
            return {"problem": f"b2.credentials names {file!r}: use the base name of a file in {self.root / 'b2'}"}
        try:
            return files.read(str(self.root / "b2" / file))
        except files.KeyFileError as error:
            return {"problem": f"on the master, {error}"}

    def backup_for(self, site: dict[str, Any], name: str) -> dict[str, Any] | None:
        """
        Return the backup secrets of node ``name``.

        :return: the result of `omega.cluster.secrets.backup.read`; ``{"problem": ...}`` if a file is missing or
            invalid, so that only the state `backup` fails; None if the site has no backups, or for a cloud node
        """
        if not site_nodes.has_backups(site) or name not in site_nodes.backed_up(site):
            return None
        with self.locked():
            try:
                return backup_secrets.read(self.root, site, name, self._disk_keys(site))
            except Failure as error:
                return {"problem": str(error)}

    def _disk_keys(self, site: dict[str, Any]) -> DiskKeys | None:
        node = site_nodes.backup_node(site)
        if not node:
            return None
        folder = f"backup/{backup_disk.SECRETS}"
        ca, ca_key = self._server_authority(folder, f"{site.get('cluster', 'omega')} backups")
        cert, key = self._certificate(f"{folder}/server", ca, ca_key, node, [], [site_nodes.address(site, node)])
        seeds = {name: self._read_or_create(f"{folder}/logins/{name}", _uuid) for name in site_nodes.backed_up(site)}
        return DiskKeys(ca.decode(), cert.decode(), key.decode(), seeds)

    def _server_authority(self, folder: str, name: str) -> tuple[bytes, bytes]:
        """Return (certificate, key) of the CA of a single server, and renew the certificate when it is due."""
        ca, ca_key = self._pair(f"{folder}/ca.pem", f"{folder}/ca-key.pem", lambda: pki.new_ca(name))
        renewed = pki.renewed_ca(ca, ca_key)
        if renewed != ca:
            _write(self.root / folder / "ca.pem", renewed)
        return renewed, ca_key

    def registry_for(self, site: dict[str, Any], name: str) -> dict[str, Any] | None:
        """
        Return the secrets of node ``name`` for the registry of built images; None before the cluster's first build.

        :return: dict: ca (PEM). For a manager also logins ({"pull" or "push": content of Docker's config.json}). For
            the master also cert, key (PEM) and passwords ({"pull" or "push": password})
        """
        master = site_nodes.master(site)
        if not master or not (self.root / built_images.ENABLED).exists():
            return None
        address = site_nodes.address(site, master)
        with self.locked():
            ca, ca_key = self._server_authority("registry", f"{site.get('cluster', 'omega')} registry")
            managers = " ".join(sorted(site_nodes.with_role(site, "manager")))
            passwords = {
                "pull": self._read_or_create("registry/pull.password", _uuid).decode(),
                # Derived from a key that no node gets, so a former manager's password is no longer valid.
                "push": hmac.new(ca_key, f"push {managers}".encode(), "sha256").hexdigest(),
            }
            secrets: dict[str, Any] = {"ca": ca.decode()}
            if name == master:
                cert, key = self._certificate("registry/server", ca, ca_key, master, [], [address])
                secrets.update(cert=cert.decode(), key=key.decode(), passwords=passwords)
        if "manager" in site_nodes.roles(site, name):
            secrets["logins"] = {
                access: _docker_login(f"{address}:{port}", access, passwords[access])
                for access, port in built_images.PORTS.items()
            }
        return secrets

    def revoke_registry_secrets(self) -> None:
        """
        Delete the registry's CA and certificate, so that they are generated again, and with them the push password.

        The services and apps have copies of the pull password, so `rpiomega.repair.pull_password` replaces that.
        """
        with self.locked():
            for name in ("server", "ca.pem", "ca-key.pem"):
                core_files.remove_tree(str(self.root / "registry" / name))

    def acme_for(self, site: dict[str, Any], name: str) -> str | None:
        """Return the certificate chain and key (PEM) for ``ingress.domain``; None for a worker, or before issuance."""
        domain = (site.get("ingress") or {}).get("domain")
        if not domain or "manager" not in site_nodes.roles(site, name):
            return None
        return core_files.read(str(self.root / layout.CERTIFICATE.format(domain)))

    def alert_secrets(self, site: dict[str, Any]) -> dict[str, str]:
        """
        Return the secrets of the alert receivers, which only the monitoring node and its deputy get.

        :return: the result of `omega.cluster.secrets.alerts.read`; ``{"problem": ...}`` if a file is missing or
            invalid, so that only the state `alerts` fails
        """
        try:
            return alerts.read(self.root / "monitoring", site["monitoring"])
        except Failure as error:
            return {"problem": str(error)}

    def _authority(self, cluster: str) -> tuple[bytes, bytes]:
        """Return the CA's (certificate, key). The key is never replaced: nodes with different CAs cannot connect."""
        names = ("consul/ca.pem", "consul/ca-key.pem")
        missing = [name for name in names if not (self.root / name).exists()]
        if missing and (self.root / "consul/nodes").exists():
            cause = f"{self.root / missing[0]} is missing, but this CA has issued node certificates"
            hint = f"restore it from a backup of {self.root} (`rpiomega help restore disaster-recovery`)"
            raise FileNotFoundError(f"{cause}: {hint}")
        certificate, key = self._pair(*names, lambda: pki.new_ca(cluster))
        renewed = pki.renewed_ca(certificate, key)
        if renewed != certificate:
            self._read_or_create("consul/ca-first.pem", lambda: certificate)  # identifies a master archive's cluster
            _write(self.root / names[0], renewed)
        return renewed, key

    @staticmethod
    def _subject(site: dict[str, Any], name: str, cluster: str) -> tuple[list[str], list[str]]:
        # Consul's verify_server_hostname takes only server.<datacenter>.<domain> for a server
        # (developer.hashicorp.com/consul/docs/secure/encryption/tls): a worker's certificate has no such name.
        kinds = ["server", "client"] if name in site_nodes.consul_servers(site) else ["client"]
        names = [f"{kind}.{cluster}.consul" for kind in kinds] + [name, "localhost"]
        return names, ["127.0.0.1", site_nodes.address(site, name)]

    def _certificate(
        self, folder: str, ca: bytes, ca_key: bytes, name: str, dns_names: list[str], addresses: list[str]
    ) -> tuple[bytes, bytes]:
        path = self.root / folder / "cert.pem"
        if path.exists() and not pki.is_current(path.read_bytes(), ca, dns_names, addresses):
            path.unlink()
        return self._pair(
            f"{folder}/cert.pem",
            f"{folder}/key.pem",
            lambda: pki.new_certificate(ca, ca_key, name, dns_names, addresses),
        )

    def _pair(self, public: str, private: str, generate: Callable[[], tuple[bytes, bytes]]) -> tuple[bytes, bytes]:
        """Read a certificate and its key; generate both if either is missing. The key is written first."""
        public_path = self.root / public
        private_path = self.root / private
        if not (public_path.exists() and private_path.exists()):
            certificate, key = generate()
            _write(private_path, key)
            _write(public_path, certificate)
        return _read_pem(public_path), _read_pem(private_path)

    def _read_or_create(self, name: str, generate: Callable[[], bytes]) -> bytes:
        """Return a secret, without an editor's byte-order mark. Raise Failure if its file has none."""
        path = self.root / name
        if not path.exists():
            _write(path, generate())
        return _read_secret(path).encode()


def _read_secret(path: pathlib.Path) -> str:
    secret = secret_file.read(path)
    if not secret:
        hint = "write the secret into it, or delete it to have a new one generated; then run `rpiomega apply`"
        raise Failure(f"{path} on the master is empty, or not UTF-8 text", hint)
    return secret


def _read_pem(path: pathlib.Path) -> bytes:
    """Return a key or certificate. Raise Failure for an empty file, which would replace a node's working copy."""
    _read_secret(path)
    return path.read_bytes()


def _docker_login(registry: str, user: str, password: str) -> dict[str, Any]:
    """Return what `docker login` writes to config.json."""
    return {"auths": {registry: {"auth": base64.b64encode(f"{user}:{password}".encode()).decode()}}}


def _gossip_key() -> bytes:
    # 32 bytes select AES-256 (developer.hashicorp.com/consul/docs/secure/encryption/gossip).
    return base64.b64encode(os.urandom(32))


def _password() -> bytes:
    """Return 80 random bits that are easy to type on a phone."""
    letters = base64.b32encode(os.urandom(10)).lower()
    return b"-".join(letters[start : start + 4] for start in range(0, len(letters), 4)) + b"\n"


def _uuid() -> bytes:
    return str(uuid.uuid4()).encode()


def _write(path: pathlib.Path, content: bytes) -> None:
    """Write a file atomically, with mode 0600 and the owner of its directory."""
    _make_directory(path.parent)
    core_files.write(str(path), content.decode(), 0o600, path.parent)


def _make_directory(path: pathlib.Path) -> None:
    """Create a directory and its missing parents with mode 0700."""
    if not path.is_dir():
        _make_directory(path.parent)
        path.mkdir(mode=0o700, exist_ok=True)
        core_files.inherit_owner(path, path.parent)


def _lock_timeout(timed_out: TimedOut) -> TimeoutError:
    cause = f"another process has held {timed_out.description} for {timed_out.timeout:g} s"
    return TimeoutError(f"{cause}: find it with `lslocks`, stop it, then retry")
