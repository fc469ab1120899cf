"""
Detect an existing Consul cluster before the master bootstraps a new one.

A marker file among the master's secrets records that the cluster exists. A master that was reinstalled without its
secrets lacks the marker and would bootstrap a second cluster. It therefore queries the server RPC port of every other
node with Consul's own protocol: a byte that requests TLS, the handshake, a byte that selects net/rpc, then msgpack
(agent/pool/conn.go: RPCTLS, RPCConsul). ``Status.Peers`` needs no token, and a server answers it from its local Raft
configuration even without a leader (agent/consul/status_endpoint.go).
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import socket
import ssl
import tempfile
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import msgpack

from omega.board.site import nodes as site_nodes
from omega.cluster.consul import agent
from omega.cluster.consul.client import ConsulError
from omega.system import consul_agent, files
from omega.system.polling import until

PORT = 8300
CONNECT_TIMEOUT, READ_TIMEOUT = 2.0, 5.0  # seconds, for each attempt
TIMEOUT = 15.0  # seconds to retry a server that accepts connections but does not respond: it may be starting
RPC_TLS, RPC_CONSUL = b"\x03", b"\x00"
GOSSIP_KEY, CLUSTER = "gossip key", "cluster"  # results of `revocation`
RESTORE_HINT = (
    "restore /etc/rpiomega/secrets on the master, run `sudo salt '*' saltutil.refresh_pillar` there, then apply again "
    "(`rpiomega help restore restore-the-master`)"
)


def existing_servers(
    site: dict[str, Any], node: str, secrets: Mapping[str, Any], port: int = PORT, timeout: float = TIMEOUT
) -> list[str]:
    """
    Return the site's other nodes that run a Consul server with Raft peers. Unreachable nodes are skipped.

    :param site: the pillar's ``rpiomega``
    :param node: name of this node
    :param secrets: this node's ``rpiomega_secrets:consul``
    :param port: the servers' RPC port
    :param timeout: seconds to retry a server that accepts connections but does not respond
    :return: sorted names; empty if it is safe to bootstrap a cluster
    :raises ConsulError: "conflict" if a server has another certificate authority; "timeout"
    """
    others = [name for name in site_nodes.nodes(site) if name != node]
    if not others:
        return []
    # The ssl module loads a key only from a file. The directory has mode 0700.
    with tempfile.TemporaryDirectory(prefix="rpiomega-") as directory, ThreadPoolExecutor(len(others)) as pool:
        context = _tls_context(directory, secrets)
        results = pool.map(lambda name: _probe(name, site_nodes.address(site, name), port, context, timeout), others)
        return sorted(name for name, peers in zip(others, results) if peers)


def revocation(config_dir: str, secrets: Mapping[str, Any]) -> str:
    """
    Return what the master has revoked since the agent in `config_dir` was configured.

    :return: GOSSIP_KEY; CLUSTER if all secrets are new, and the agent must discard its data; or ""
    """
    gossip_key = _gossip_key(config_dir)
    digest = hashlib.sha256(gossip_key.encode()).hexdigest()
    revoked = secrets.get("revoked") or {}
    if digest not in revoked or gossip_key == secrets["gossip_key"]:
        return ""
    return CLUSTER if revoked[digest] else GOSSIP_KEY


def _gossip_key(config_dir: str) -> str:
    with contextlib.suppress(ValueError):  # a truncated file identifies no cluster
        return json.loads(files.read(os.path.join(config_dir, "consul.json")) or "{}").get("encrypt") or ""
    return ""


def cluster_mismatch(config_dir: str, secrets: Mapping[str, Any]) -> str:
    """
    Return an error message if the agent in `config_dir` belongs to another cluster than `secrets`, else "".

    The CA and the gossip key identify a cluster, because they change only with a `revocation`.
    """
    if revocation(config_dir, secrets):
        return ""
    ca = files.read(os.path.join(config_dir, agent.CA))
    gossip_key = _gossip_key(config_dir)
    different = []
    if ca and ca != secrets["ca"] and not _same_authority(ca, secrets["ca"]):  # its certificate may have been renewed
        different.append("certificate authority")
    if gossip_key and gossip_key != secrets["gossip_key"]:
        different.append("gossip key")
    if not different:
        return ""
    wipe = f"docker rm -f {consul_agent.CONTAINER}; docker volume rm {consul_agent.VOLUME}; rm -r {config_dir}"
    return (
        f"this node belongs to a Consul cluster with another {' and '.join(different)} than the master's secrets, so "
        f"nothing was changed: {RESTORE_HINT}; if that cluster is permanently lost, run `{wipe}` here, then apply again"
    )


def _same_authority(first: str, second: str) -> bool:
    from omega.cluster.secrets import pki

    with contextlib.suppress(ValueError):
        return pki.same_authority(first, second)
    return False


def _tls_context(directory: str, secrets: Mapping[str, Any]) -> ssl.SSLContext:
    for name in ("cert", "key"):
        files.write(os.path.join(directory, name), secrets[name], 0o600)
    context = ssl.create_default_context(cadata=secrets["ca"])
    context.check_hostname = False  # the CA is private and signs only this cluster's nodes
    context.load_cert_chain(os.path.join(directory, "cert"), os.path.join(directory, "key"))
    return context


def _probe(name: str, address: str, port: int, context: ssl.SSLContext, timeout: float) -> list[str]:
    """Return the Raft peers that the server at `address` knows, retrying for `timeout` seconds."""
    prefix = f"not bootstrapping a Consul cluster: {name} ({address}:{port})"

    def attempt() -> tuple[list[str]]:  # a tuple, because `until` retries on an empty list
        try:
            return (_query_peers(address, port, context),)
        except ssl.SSLCertVerificationError as error:
            cause = f"{prefix} is a server with another certificate authority than this master's secrets"
            raise ConsulError("conflict", f"{cause} ({error.verify_message})", RESTORE_HINT) from None

    cause = f"{prefix} is a server, but did not report its Raft peers within {timeout:g} s"
    failure = ConsulError("timeout", cause, f"see `docker logs {consul_agent.CONTAINER}` on {name}, then apply again")
    return until(attempt, timeout, retry_on=(OSError, ValueError), failure=failure)[0]


def _query_peers(address: str, port: int, context: ssl.SSLContext) -> list[str]:
    """Call ``Status.Peers``. Return [] if the node is off or runs no server."""
    try:
        connection = socket.create_connection((address, port), CONNECT_TIMEOUT)
    except OSError:
        return []
    with connection:
        connection.settimeout(READ_TIMEOUT)
        connection.sendall(RPC_TLS)
        with context.wrap_socket(connection) as tls:
            request = [{"ServiceMethod": "Status.Peers", "Seq": 0}, {}]
            tls.sendall(RPC_CONSUL + b"".join(msgpack.packb(part) for part in request))
            header, body = _read_response(tls)
    if header.get("Error"):
        raise ValueError(header["Error"])
    return list(body or [])


def _read_response(connection: ssl.SSLSocket) -> list[Any]:
    unpacker = msgpack.Unpacker(raw=False)
    parts = list[Any]()
    while len(parts) < 2:
        data = connection.recv(65536)
        if not data:
            raise ValueError("the server closed the connection")
        unpacker.feed(data)
        parts += unpacker
    return parts
