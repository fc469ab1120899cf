"""Prepares a swarm manager's state for backup: flushes the Raft commit index and lists the swarm's objects."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from docker import DockerClient


def prepare(client: DockerClient) -> dict[str, Any]:
    """Flush the commit index. Return the swarm's ``services`` ({name: image}), ``secrets`` and ``configs`` (names).

    The manifest records these names in case the state cannot be restored. Without a leader the result is empty, and the
    state is backed up anyway.
    """
    if client is None:
        return {}
    import docker

    try:
        _flush_commit_index(client)
        services = client.api.services()
        secrets = client.api.secrets()
        configs = client.api.configs()
    except (docker.errors.DockerException, OSError):
        return {}
    images = {item["Spec"]["Name"]: _image(item["Spec"]) for item in services}
    return {"services": images, "secrets": _names(secrets), "configs": _names(configs)}


def _flush_commit_index(client: DockerClient) -> None:
    """Append a no-op entry to the Raft log.

    A manager persists its commit index only when it writes the next entry (etcd wal.Save). Forcing a new cluster
    discards the entries after that index (swarmkit manager/state/raft/storage.go), so without the no-op the most recent
    change, such as a new secret, would be lost.
    """
    node_id = client.info()["Swarm"]["NodeID"]
    node = client.api.inspect_node(node_id)
    client.api.update_node(node_id, node["Version"]["Index"], node["Spec"])


def _names(items: list[dict[str, Any]] | None) -> list[str]:
    return sorted(item["Spec"]["Name"] for item in items or ())


def _image(spec: dict[str, Any]) -> str:
    return str(((spec.get("TaskTemplate") or {}).get("ContainerSpec") or {}).get("Image") or "").partition("@")[0]
