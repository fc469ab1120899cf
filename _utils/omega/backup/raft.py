"""Prepares the backup of a swarm manager's state: completes its Raft log, and lists what the state contains."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from docker import DockerClient


def prepared(client: DockerClient) -> dict[str, Any]:
    """Make the log complete; return ``services`` (name -> image), ``secrets`` and ``configs`` (names) of the swarm.

    The manifest keeps the names, in case the state cannot be restored. Without a leader the result is empty, and the
    state is saved all the same.
    """
    if client is None:
        return {}
    import docker

    try:
        _complete(client)
        services = client.api.services()
        secrets, configs = client.api.secrets(), client.api.configs()
    except (docker.errors.DockerException, OSError):
        return {}
    images = {one["Spec"]["Name"]: _image(one["Spec"]) for one in services}
    return {"services": images, "secrets": _names(secrets), "configs": _names(configs)}


def _complete(client: DockerClient) -> None:
    """Append an entry to the log that changes nothing.

    A manager records on disk which entry was committed last only when it writes the next entry (etcd wal.Save). Entries
    after the recorded one are dropped when one manager has to go on alone (swarmkit manager/state/raft/storage.go):
    without this the last `docker secret` would be missing.
    """
    own = client.info()["Swarm"]["NodeID"]
    node = client.api.inspect_node(own)
    client.api.update_node(own, node["Version"]["Index"], node["Spec"])


def _names(items: list[dict[str, Any]] | None) -> list[str]:
    return sorted(one["Spec"]["Name"] for one in items or ())


def _image(spec: dict[str, Any]) -> str:
    return str(((spec.get("TaskTemplate") or {}).get("ContainerSpec") or {}).get("Image") or "").partition("@")[0]
