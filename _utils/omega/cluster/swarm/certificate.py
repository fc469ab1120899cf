"""Read the swarm files in the engine's data directory: node certificate and start parameters."""

from __future__ import annotations

import datetime
import json
import os
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from cryptography.x509 import Certificate


def _path(root_dir: str, name: str) -> str:
    return os.path.join(root_dir, "swarm", "certificates", name)


def certificate(root_dir: str) -> dict[str, Any]:
    """
    Return {"node_id", "role", "cluster_id", "begins", "expires"} of the node certificate; {} if it cannot be read.

    In the subject, CN is the NodeID, OU the role and O the ClusterID. The certificate is backdated by an hour (swarmkit
    ca/certificates.go).

    :param root_dir: the engine's data directory
    """
    try:
        from cryptography import x509
        from cryptography.x509.oid import NameOID

        with open(_path(root_dir, "swarm-node.crt"), "rb") as file:
            cert = x509.load_pem_x509_certificate(file.read())
    except (ImportError, OSError, ValueError):
        return {}

    def subject(oid: x509.ObjectIdentifier) -> str:
        found = cert.subject.get_attributes_for_oid(oid)
        return str(found[0].value) if found else ""

    return {
        "node_id": subject(NameOID.COMMON_NAME),
        "role": subject(NameOID.ORGANIZATIONAL_UNIT_NAME).replace("swarm-", ""),
        "cluster_id": subject(NameOID.ORGANIZATION_NAME),
        "begins": _parse_time(cert, "not_valid_before"),
        "expires": _parse_time(cert, "not_valid_after"),
    }


def _parse_time(cert: Certificate, name: str) -> datetime.datetime:
    found = getattr(cert, f"{name}_utc", None)  # cryptography 42 and later
    return found or getattr(cert, name).replace(tzinfo=datetime.timezone.utc)


def never_member(root_dir: str) -> bool:
    """
    Return whether the engine's files show a join attempt that no manager has accepted.

    The engine saves the node certificate as soon as a manager accepts the node, and only then creates its task database
    and Raft log (swarmkit node/node.go). False if the directory is not visible.
    """
    folder = os.path.join(root_dir, "swarm")
    traces = (_path(root_dir, "swarm-node.crt"), os.path.join(folder, "worker"), os.path.join(folder, "raft"))
    return bool(root_dir) and os.path.isdir(folder) and not any(map(os.path.lexists, traces))


def started_with(root_dir: str) -> dict[str, Any]:
    """
    Return the parameters of the engine's init or join (ListenAddr, DataPathAddr, ...); {} if they cannot be read.

    Source: docker-state.json, written by moby daemon/cluster/noderunner.go.
    """
    try:
        with open(os.path.join(root_dir, "swarm", "docker-state.json"), encoding="utf-8") as file:
            found = json.load(file)
    except (OSError, ValueError):
        return {}
    return found if isinstance(found, dict) else {}
