"""
Client for the swarm endpoints of one Docker Engine. Every failure is a SwarmError whose `kind` names the cause.

Engine behaviour that this module depends on:

- Status 503 means both "not a manager" and "no leader"; only /info tells them apart (LocalNodeState, ControlAvailable,
  Error). On a manager without a leader /info itself can take 20 s (measured on 20.10), hence INFO_TIMEOUT.
- A worker's /info has no ClusterID, but its node certificate does: subject O is the ClusterID, OU the role and CN the
  NodeID (swarmkit ca/certificates.go; measured on 20.10).
- `node update` replaces the entire spec, including labels, and requires the current version; a concurrent update fails
  with "update out of sequence". Every update here is therefore a read-modify-write that is retried on a conflict.
- `swarm update` resets omitted fields to their defaults, so the complete spec must be sent.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from omega.board.docker import engine as docker_engine
from omega.cluster.swarm.certificate import certificate, never_member, started_with
from omega.cluster.swarm.model import (
    MANAGER,
    WORKER,
    LocalNode,
    SwarmEntry,
    SwarmError,
    demotion_problem,
    describe,
    local_of,
)
from omega.system import dockerd, swarm_conflicts

if TYPE_CHECKING:
    from docker import APIClient, DockerClient
    from docker.errors import APIError

__all__ = [
    "MANAGER",
    "WORKER",
    "Change",
    "Engine",
    "LocalNode",
    "SwarmEntry",
    "SwarmError",
    "demotion_problem",
    "describe",
    "local_of",
]

SOCKET = docker_engine.SOCKET
INFO_TIMEOUT = 25
JOIN_TIMEOUT = 40  # the engine answers `join` and `init` within 20 s
LISTEN_ADDRESS = "0.0.0.0:2377"

Change = Callable[[dict[str, Any]], dict[str, Any]]  # takes a decoded spec, returns the new one


class Engine:
    """
    The Docker Engine behind one socket. The connection is opened lazily, so the daemon need not be running yet.

    Methods marked "managers only" raise SwarmError("not_manager") on a worker.
    """

    def __init__(self, base_url: str | None = None, timeout: float = INFO_TIMEOUT) -> None:
        self.base_url = base_url or SOCKET
        self.timeout = timeout
        self._connected: DockerClient | None = None

    def close(self) -> None:
        """Close the connection; the next call reconnects."""
        if self._connected:
            self._connected.close()
            self._connected = None

    @property
    def api(self) -> APIClient:
        """The SDK's low-level client."""
        if self._connected is None:
            try:
                self._connected = docker_engine.connect(self.base_url, self.timeout)
            except docker_engine.EngineError as error:
                raise SwarmError("no_daemon", str(error)) from error
        return self._connected.api

    def _call(self, what: str, function: Callable[..., Any], *args: Any, explain: bool = True, **kwargs: Any) -> Any:
        import docker
        import requests

        try:
            return function(*args, **kwargs)
        except docker.errors.APIError as error:
            raise self._failure(what, error, explain) from None
        except requests.exceptions.ReadTimeout:
            self.close()
            raise SwarmError("timeout", f"{what}: the request to the engine at {self.base_url} timed out") from None
        except (requests.exceptions.RequestException, docker.errors.DockerException, OSError) as error:
            self.close()
            cause = f"no Docker Engine answers at {self.base_url}; see `journalctl -u docker`"
            raise SwarmError("no_daemon", f"{what}: {cause} ({type(error).__name__})") from None

    def _failure(self, what: str, error: APIError, explain: bool) -> SwarmError:
        message = " ".join(str(error.explanation or error).split())
        if error.status_code == 404:
            return SwarmError("not_found", f"{what}: {message}")
        if swarm_conflicts.MESSAGE in message:
            return SwarmError("conflict", f"{what}: {message}")
        if "lost leader status" in message:  # an election interrupted this request, which may have been applied
            return SwarmError("no_leader", f"{what}: {message}")
        if explain and "code = DeadlineExceeded" in message:  # Raft did not commit the change in time
            hint = "check the network between the managers with `rpiomega doctor`"
            return SwarmError("timeout", f"{what}: the managers timed out committing the change ({message}); {hint}")
        if explain:
            local = self.local()
            kind = _unavailable_kind(local)
            if kind and error.status_code in (406, 500, 503):
                return SwarmError(kind, f"{what}: {describe(local)}")
        return SwarmError("api", f"{what}: {message}")

    # -- queries ---------------------------------------------------------------------------------------------

    def info(self) -> dict[str, Any]:
        """Return the decoded /info response."""
        return self._call("reading /info", self.api.info, explain=False)

    def local(self) -> LocalNode:
        """Return this node's swarm state, from /info and the node certificate."""
        info = self.info()
        state = dockerd.swarm_state(info.get("Swarm") or {})
        folder = info.get("DockerRootDir") or ""
        cert = certificate(folder) if state != "inactive" else {}
        return local_of(info, cert, state in ("pending", "error") and never_member(folder))

    def nodes(self) -> list[SwarmEntry]:
        """Return all nodes of the swarm; managers only."""
        return [SwarmEntry.of(item) for item in self.raw_nodes()]

    def raw_nodes(self) -> list[dict[str, Any]]:
        """Return the engine's decoded descriptions of all nodes; managers only."""
        return self._call("listing the nodes", self.api.nodes)

    def inspect_node(self, node_id: str) -> dict[str, Any]:
        """Return the decoded description of the node with this NodeID; managers only."""
        return self._call(f"inspecting node {node_id}", self.api.inspect_node, node_id)

    def find(self, name: str) -> SwarmEntry:
        """
        Return the node with this NodeID or hostname; managers only.

        :raises SwarmError: "not_found"; "refused" if several nodes have the hostname
        """
        nodes = self.nodes()
        found = [node for node in nodes if node.id == name] or [node for node in nodes if node.hostname == name]
        if not found:
            raise SwarmError("not_found", f"the swarm has no node {name}")
        if len(found) > 1:
            listed = ", ".join(f"{node.id} ({node.state})" for node in found)
            raise SwarmError("refused", f"several nodes have the hostname {name}, specify the NodeID: {listed}")
        return found[0]

    def cluster(self) -> dict[str, Any]:
        """Return the decoded description of the swarm without its join tokens; managers only."""
        attrs = dict(self._call("inspecting the swarm", self.api.inspect_swarm))
        attrs.pop("JoinTokens", None)
        return attrs

    def services(self) -> list[dict[str, Any]]:
        """Return the decoded descriptions of all services; managers only."""
        return self._call("listing the services", self.api.services)

    def listed(self, kind: str, filters: dict[str, Any] | None = None, **more: bool) -> list[dict[str, Any]]:
        """
        Return the decoded descriptions of all objects of one kind.

        :param kind: "containers"; on a manager also "nodes", "services", "tasks", "secrets", "configs" or "networks"
        :param filters: the engine's filters, such as {"label": "a=b"}
        :param more: further query parameters; `status=True` adds task counts to services
        """
        return self._call(f"listing the {kind}", getattr(self.api, kind), filters=filters or {}, **more)

    def image_config(self, image: str) -> dict[str, Any] | None:
        """Return the `Config` of one of this node's images; None if it has no such image."""
        try:
            return dict(self._call(f"inspect image {image}", self.api.inspect_image, image)["Config"] or {})
        except SwarmError as error:
            if error.kind not in ("not_found", "api"):  # "api": an invalid name, which the deployment reports
                raise
            return None

    def network_id(self, name: str) -> str | None:
        """Return the ID of the swarm-scoped network `name`, or None if it does not exist."""
        try:
            return self._call("inspecting a network", self.api.inspect_network, name, scope="swarm")["Id"]
        except SwarmError as error:
            if error.kind != "not_found":
                raise
            return None

    def network(self, identity: str) -> dict[str, Any]:
        """Return the verbose description of a network, with the tasks that this engine knows in it (`Services`)."""
        return self._call(f"inspecting network {identity}", self.api.inspect_network, identity, verbose=True)

    def remove(self, kind: str, identity: str) -> None:
        """Remove an object by ID. `kind` is "services", "secrets", "configs" or "networks"."""
        self._call(f"removing {kind[:-1]} {identity}", getattr(self.api, f"remove_{kind[:-1]}"), identity)

    def running_tasks(self, node_id: str) -> list[str]:
        """Return the IDs of a node's tasks whose desired state is running, including global ones; managers only."""
        filters = {"node": node_id, "desired-state": "running"}
        return [task["ID"] for task in self._call("listing the tasks", self.api.tasks, filters)]

    def worker_token(self) -> str:
        """Return the worker join token; managers only. It is a secret: never log it or return it to Salt."""
        return self._call("reading the swarm", self.api.inspect_swarm)["JoinTokens"]["Worker"]

    # -- changes ---------------------------------------------------------------------------------------------

    def _post(self, what: str, path: str, body: dict[str, Any]) -> None:
        # After a failed init or join /info only reports "inactive", so the cause must be taken from the response.
        def send() -> None:
            url = self.api._url(path)
            answer = self.api._post_json(url, body, timeout=JOIN_TIMEOUT)
            self.api._raise_for_status(answer)

        return self._call(what, send, explain=False)

    def create_service(self, spec: dict[str, Any]) -> None:
        """Create a service from its decoded spec; managers only."""
        self._post(f"creating service {spec['Name']}", "/services/create", spec)

    def create_network(self, request: dict[str, Any]) -> None:
        """Create a network. `request` is the decoded body of POST /networks/create."""
        self._post(f"creating network {request['Name']}", "/networks/create", request)

    def init(self, address: str, availability: str = "", address_pool: Sequence[str] = ()) -> None:
        """
        Initialise a new swarm with this node as its first manager.

        :param address: advertise address, host or host:port; it cannot be changed later (swarmkit#642)
        :param availability: of this node; default: active
        :param address_pool: subnets for overlay networks; default: the engine's
        """
        body = {
            "ListenAddr": LISTEN_ADDRESS,
            "AdvertiseAddr": address,
            "DefaultAddrPool": list(address_pool),
            # Only Docker's CLI has this default. Without it, no network gets a subnet of the pool (measured on 28.2).
            "SubnetSize": 24,
            "Availability": availability,
        }
        self._post("initialising the swarm", "/swarm/init", body)

    def force_new_cluster(self, local: LocalNode) -> None:
        """
        Restart the swarm with this node as its only manager, keeping the ClusterID, nodes and services.

        The caller must ensure that no other manager is alive, or the swarm splits in two. The engine keeps its
        advertise address (docker/for-linux#523) but not its other addresses, so those are sent again.
        """
        former = started_with(local.data_root)
        body = {
            "ListenAddr": former.get("ListenAddr") or LISTEN_ADDRESS,
            "AdvertiseAddr": local.address,
            "DataPathAddr": former.get("DataPathAddr") or "",
            "DataPathPort": former.get("DataPathPort") or 0,
            "ForceNewCluster": True,
        }
        self._post("forcing a new cluster", "/swarm/init", body)

    def join(self, manager: str, token: str, address: str, availability: str = "") -> None:
        """
        Join the swarm through one manager; the engine would use only the first of several (moby#26646).

        :raises SwarmError: "api" if the join fails, and also after 20 s when the engine continues it in the background;
            `local` tells the two apart
        """
        body = {
            "ListenAddr": LISTEN_ADDRESS,
            "AdvertiseAddr": address,
            "RemoteAddrs": [manager],
            "JoinToken": token,
            "Availability": availability,
        }
        self._post(f"joining through {manager}", "/swarm/join", body)

    def leave(self) -> None:
        """Leave the swarm without force. The engine rejects this on a manager."""
        self._call("leaving the swarm", self.api.leave_swarm, force=False)

    def remove_node(self, node_id: str, force: bool = False) -> None:
        """Remove the entry of a node, which revokes its certificate. Without `force`, the node must be down."""
        self._call(f"removing node {node_id}", self.api.remove_node, node_id, force=force)

    def update_node(self, node_id: str, change: Change) -> tuple[dict[str, Any], dict[str, Any]]:
        """
        Update a node's spec by read-modify-write.

        :param change: takes the decoded spec and returns the new spec
        :return: (old spec, new spec); no request is sent if they are equal
        :raises SwarmError: "conflict" if every attempt collided with a concurrent update
        """

        def update() -> tuple[dict[str, Any], dict[str, Any]]:
            attrs = self.inspect_node(node_id)
            before = attrs["Spec"]
            after = change(dict(before, Labels=dict(before.get("Labels") or {})))
            if after == dict(before, Labels=dict(before.get("Labels") or {})):
                return before, before
            self._call(f"updating node {node_id}", self.api.update_node, node_id, attrs["Version"]["Index"], after)
            return before, after

        return swarm_conflicts.retry(update)

    def inspect_service(self, service_id: str) -> dict[str, Any]:
        """Return the decoded description of the service with this ID or name."""
        return self._call(f"inspecting service {service_id}", self.api.inspect_service, service_id)

    def update_service(self, service_id: str, change: Change) -> tuple[dict[str, Any], dict[str, Any]]:
        """
        Update a service's spec by read-modify-write.

        :param change: takes a copy of the decoded spec and returns the new spec. It must not remove `Placement`: the
            leader panics when it compares such a spec with a task that has a placement, and so does the next leader
            (swarmkit orchestrator/task.go, nodeMatches; seen on 20.10)
        :return: (old spec, new spec); no request is sent if they are equal
        :raises SwarmError: "conflict" if every attempt collided with a concurrent update; "not_found"
        """

        def update() -> tuple[dict[str, Any], dict[str, Any]]:
            attrs = self.inspect_service(service_id)
            before = attrs["Spec"]
            after = change(copy.deepcopy(attrs["Spec"]))
            if after == before:
                return before, before

            def send() -> None:
                url = self.api._url("/services/{0}/update", attrs["ID"])
                self.api._raise_for_status(
                    self.api._post_json(url, after, params={"version": attrs["Version"]["Index"]})
                )

            self._call(f"updating service {before['Name']}", send)
            return before, after

        return swarm_conflicts.retry(update)

    def update_swarm(
        self, change: Change, what: str = "updating the swarm", **rotate: bool
    ) -> tuple[dict[str, Any], dict[str, Any]]:
        """
        Update the swarm's spec by read-modify-write.

        :param change: takes a copy of the decoded spec and returns the complete new spec
        :param what: description of the operation, for error messages
        :param rotate: rotateWorkerToken or rotateManagerToken, set to True
        :return: (old spec, new spec); no request is sent if they are equal and nothing is rotated
        :raises SwarmError: "conflict" if every attempt collided with a concurrent update
        """

        def update() -> tuple[dict[str, Any], dict[str, Any]]:
            attrs = self._call("reading the swarm", self.api.inspect_swarm)
            before = attrs["Spec"]
            after = change(copy.deepcopy(attrs["Spec"]))
            if after == before and not rotate:
                return before, before
            params = {"version": attrs["Version"]["Index"], **dict.fromkeys(rotate, "true")}

            def send() -> None:
                url = self.api._url("/swarm/update")
                self.api._raise_for_status(self.api._post_json(url, after, params=params))

            self._call(what, send)
            return before, after

        return swarm_conflicts.retry(update)

    def rotate_token(self, role: str) -> None:
        """Rotate the join token of `role` (manager or worker), which revokes the previous token."""
        rotate: dict[str, Any] = {f"rotate{role.capitalize()}Token": True}
        self.update_swarm(lambda spec: spec, what=f"rotating the {role} token", **rotate)


def _unavailable_kind(local: LocalNode) -> str:
    """Return the kind of error that explains why a node cannot serve a manager's requests; "" if it can."""
    if local.leaderless:
        return "no_leader"
    if local.state not in ("active", ""):
        return local.state
    return "" if local.control else "not_manager"
