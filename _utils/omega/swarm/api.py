"""
Swarm calls to one Docker Engine, with one kind of error that says which state the node is in.

Facts of the engine that shape this file:

- 503 means both "not a manager" and "no leader"; only /info tells them apart (LocalNodeState,
  ControlAvailable, Error). On a manager without a leader /info itself may take 20 s, its inner time-out
  (measured on 20.10), so it gets INFO_TIMEOUT.
- A worker's /info has no ClusterID. The node's certificate does: subject O is the cluster, OU the role, CN
  the NodeID (swarmkit ca/certificates.go; measured on 20.10).
- `node update` replaces the whole spec, labels too, and needs the version just read; a concurrent update is
  refused as "update out of sequence". So every update here is read, merge, write, and again if refused.
- `swarm update` fills what is left out with defaults: send the spec as it was read.
"""

from __future__ import annotations

import copy
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar

from omega.core import dockerd
from omega.docker import engine as docker_engine
from omega.swarm.certificate import certificate, never_member, started_with
from omega.swarm.model import MANAGER, WORKER, Local, Node, SwarmError, demotion_problem, describe, local_of

if TYPE_CHECKING:
    from docker import APIClient, DockerClient
    from docker.errors import APIError

__all__ = [
    "MANAGER",
    "WORKER",
    "Change",
    "Engine",
    "Local",
    "Node",
    "SwarmError",
    "demotion_problem",
    "describe",
    "local_of",
]

SOCKET = docker_engine.SOCKET
INFO_TIMEOUT = 25
ACT_TIMEOUT = 40  # the engine answers `join` and `init` within 20 s
CONFLICT_RETRIES = 5
PORT = 2377

T = TypeVar("T")
Change = Callable[[dict[str, Any]], dict[str, Any]]  # takes a decoded spec, returns the new one


class Engine:
    """
    The Docker Engine behind one socket. Connects at the first call, so it can be made without a daemon.

    "Managers only": the engine of a worker refuses the call.
    """

    def __init__(self, base_url: str | None = None, timeout: float = INFO_TIMEOUT) -> None:
        self.base_url, self.timeout = base_url or SOCKET, timeout
        self._connected: DockerClient | None = None

    def close(self) -> None:
        """Give up the connection; the next call makes a new one."""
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
            raise SwarmError("timeout", f"{what}: the engine at {self.base_url} gave no answer in time") from None
        except (requests.exceptions.RequestException, docker.errors.DockerException, OSError) as error:
            self.close()
            cause = f"no Docker Engine answers at {self.base_url}; see `journalctl -u docker`"
            raise SwarmError("no_daemon", f"{what}: {cause} ({type(error).__name__})") from None

    def _failure(self, what: str, error: APIError, explain: bool) -> SwarmError:
        said = " ".join(str(error.explanation or error).split())
        if error.status_code == 404:
            return SwarmError("not_found", f"{what}: {said}")
        if "update out of sequence" in said:
            return SwarmError("conflict", f"{what}: {said}")
        if "lost leader status" in said:  # an election in the middle of this very call: it may have been carried out
            return SwarmError("no_leader", f"{what}: {said}")
        if explain and "code = DeadlineExceeded" in said:  # the other managers were too slow to agree
            hint = "see the network between the managers with `rpiomega doctor`"
            return SwarmError("timeout", f"{what}: the swarm's managers did not agree in time ({said}); {hint}")
        if explain:
            local = self.local()
            kind = "no_leader" if local.leaderless else local.state if local.state != "active" else ""
            kind = kind or ("" if local.control else "not_manager")
            if kind and error.status_code in (406, 500, 503):
                return SwarmError(kind, f"{what}: {describe(local)}")
        return SwarmError("api", f"{what}: {said}")

    # -- reading -------------------------------------------------------------------------------------------

    def info(self) -> dict[str, Any]:
        """Decoded /info."""
        return self._call("reading /info", self.api.info, explain=False)

    def local(self) -> Local:
        """Local of this node."""
        info = self.info()
        state = dockerd.swarm_state(info.get("Swarm") or {})
        folder = info.get("DockerRootDir") or ""
        cert = certificate(folder) if state != "inactive" else {}
        return local_of(info, cert, state in ("pending", "error") and never_member(folder))

    def nodes(self) -> list[Node]:
        """All nodes of the swarm; managers only."""
        return [Node.of(item) for item in self.raw_nodes()]

    def raw_nodes(self) -> list[dict[str, Any]]:
        """Decoded node descriptions; managers only."""
        return self._call("listing the nodes", self.api.nodes)

    def inspect_node(self, node_id: str) -> dict[str, Any]:
        """Decoded node description by NodeID."""
        return self._call(f"inspecting node {node_id}", self.api.inspect_node, node_id)

    def find(self, name: str | int) -> Node:
        """
        The Node that `name` means: a NodeID, or a hostname that only one node has.

        :raises SwarmError: "not_found"; "refused" if several nodes have that hostname
        """
        name, nodes = str(name), self.nodes()  # Salt's command line passes digits as a number
        found = [node for node in nodes if node.id == name] or [node for node in nodes if node.hostname == name]
        if not found:
            raise SwarmError("not_found", f"the swarm has no node {name}")
        if len(found) > 1:
            listed = ", ".join(f"{node.id} ({node.state})" for node in found)
            raise SwarmError("refused", f"several nodes are called {name}, give the ID: {listed}")
        return found[0]

    def cluster(self) -> dict[str, Any]:
        """Decoded cluster description without its join tokens; managers only."""
        attrs = dict(self._call("inspecting the swarm", self.api.inspect_swarm))
        attrs.pop("JoinTokens", None)
        return attrs

    def services(self) -> list[dict[str, Any]]:
        """Decoded service descriptions; managers only."""
        return self._call("listing the services", self.api.services)

    def listed(self, kind: str, filters: dict[str, Any] | None = None, **more: bool) -> list[dict[str, Any]]:
        """
        Decoded descriptions of all "services", "tasks", "secrets", "configs" or "networks" that pass the engine's
        filters, as {"label": "a=b"}; managers only. `status=True` with services: how many tasks run.
        """
        return self._call(f"listing the {kind}", getattr(self.api, kind), filters=filters or {}, **more)

    def network_id(self, name: str) -> str | None:
        """ID of the swarm's network of that name, None if there is none."""
        try:
            return self._call("inspecting a network", self.api.inspect_network, name, scope="swarm")["Id"]
        except SwarmError as error:
            if error.kind != "not_found":
                raise
            return None

    def network(self, identity: str) -> dict[str, Any]:
        """Decoded description of a network on this node, with the tasks that its engine knows there (`Services`)."""
        return self._call(f"inspecting network {identity}", self.api.inspect_network, identity, verbose=True)

    def remove(self, kind: str, identity: str) -> None:
        """Remove one item of "services", "secrets", "configs" or "networks" by its ID."""
        self._call(f"removing {kind[:-1]} {identity}", getattr(self.api, f"remove_{kind[:-1]}"), identity)

    def running_tasks(self, node_id: str) -> list[str]:
        """IDs of the tasks that a node is still to run, those of global services included; managers only."""
        filters = {"node": node_id, "desired-state": "running"}
        return [task["ID"] for task in self._call("listing the tasks", self.api.tasks, filters)]

    def plain_containers(self, but: str = "") -> list[str]:
        """Names, sorted, of this node's running containers that no service started, without the one called `but`."""
        found = self._call("listing the containers", self.api.containers, explain=False)
        own = [one for one in found if "com.docker.swarm.task.id" not in (one.get("Labels") or {})]
        names = {(one.get("Names") or [one["Id"][:12]])[0].lstrip("/") for one in own}
        return sorted(names - {but})

    def worker_token(self) -> str:
        """The join token for workers. For this project's own use: never return it to a caller of Salt."""
        return self._call("reading the swarm", self.api.inspect_swarm)["JoinTokens"]["Worker"]

    # -- acting --------------------------------------------------------------------------------------------

    def unlock(self, key: str) -> None:
        """Unlock the swarm state of this manager; the key is in no message."""
        try:
            self._acting("unlocking the swarm state", "/swarm/unlock", {"UnlockKey": key}, explain=True)
        except SwarmError as error:
            raise SwarmError(error.kind, str(error).replace(key, "[key]")) from None

    def _acting(self, what: str, path: str, body: dict[str, Any], explain: bool = False) -> None:
        # After a failed init or join /info says only "inactive" (the engine drops the node): its answer says why.
        def send() -> None:
            url = self.api._url(path)
            answer = self.api._post_json(url, body, timeout=ACT_TIMEOUT)
            self.api._raise_for_status(answer)

        return self._call(what, send, explain=explain)

    def init(self, address: str, **settings: Any) -> None:
        """
        Make this node the first manager of a new swarm.

        :param address: advertise address, host or host:port; it cannot be changed later (swarmkit#642)
        :param settings: data_path_addr, data_path_port, default_addr_pool, subnet_size, listen_address, availability,
            spec (a decoded swarm spec)
        """
        body = {
            "ListenAddr": settings.get("listen_address") or f"0.0.0.0:{PORT}",
            "AdvertiseAddr": address,
            "DataPathAddr": settings.get("data_path_addr") or "",
            "DataPathPort": int(settings.get("data_path_port") or 0),
            "DefaultAddrPool": list(settings.get("default_addr_pool") or []),
            "SubnetSize": int(settings.get("subnet_size") or 0),
            "Spec": settings.get("spec") or {},
            "ForceNewCluster": False,
            "AutoLockManagers": False,
            "Availability": settings.get("availability") or "",
        }
        self._acting("initialising the swarm", "/swarm/init", body)

    def force_new_cluster(self, local: Local, autolock: bool = False) -> None:
        """
        Make this manager the only one of its swarm, which keeps its ClusterID, nodes and services. If another manager
        is alive, there are two swarms afterwards: the caller has to exclude that. The engine keeps its advertised
        address (docker/for-linux#523), but not the others, so they are sent again.

        :param autolock: True: the swarm has autolock on; without this the engine would switch it off
        """
        former = started_with(local.data_root)
        body = {
            "ListenAddr": former.get("ListenAddr") or f"0.0.0.0:{PORT}",
            "AdvertiseAddr": local.address,
            "DataPathAddr": former.get("DataPathAddr") or "",
            "DataPathPort": former.get("DataPathPort") or 0,
            "Spec": {"EncryptionConfig": {"AutoLockManagers": autolock}},
            "ForceNewCluster": True,
        }
        self._acting("making this manager the only one", "/swarm/init", body)

    def join(
        self,
        manager: str,
        token: str,
        address: str,
        data_path_addr: str | None = "",
        listen_address: str | None = "",
        availability: str | None = "",
    ) -> None:
        """
        Ask to join through one manager (the engine uses only the first of several: moby#26646). Returns when joined.

        :raises SwarmError: "api" also if the engine goes on in the background, as it does after 20 s: see `local`
        """
        body = {
            "ListenAddr": listen_address or f"0.0.0.0:{PORT}",
            "AdvertiseAddr": address,
            "DataPathAddr": data_path_addr or "",
            "RemoteAddrs": [manager],
            "JoinToken": token,
            "Availability": availability or "",
        }
        self._acting(f"joining through {manager}", "/swarm/join", body)

    def leave(self) -> None:
        """Leave the swarm without force: the engine refuses that to a manager."""
        self._call("leaving the swarm", self.api.leave_swarm, force=False)

    def remove_node(self, node_id: str) -> None:
        """Remove the entry of a node that has left, never by force."""
        self._call(f"removing node {node_id}", self.api.remove_node, node_id, force=False)

    def update_node(self, node_id: str, change: Change) -> tuple[dict[str, Any], dict[str, Any]]:
        """
        Change a node's spec: read, `change(spec)` (a decoded spec; returns the new one), write.

        :return: (spec before, spec after); nothing is sent if they are equal
        :raises SwarmError: "conflict" if others changed the node each time in between
        """

        def update() -> tuple[dict[str, Any], dict[str, Any]]:
            attrs = self.inspect_node(node_id)
            before = attrs["Spec"]
            after = change(dict(before, Labels=dict(before.get("Labels") or {})))
            if after == dict(before, Labels=dict(before.get("Labels") or {})):
                return before, before
            self._call(f"updating node {node_id}", self.api.update_node, node_id, attrs["Version"]["Index"], after)
            return before, after

        return _despite_conflicts(update, CONFLICT_RETRIES)

    def inspect_service(self, service_id: str) -> dict[str, Any]:
        """Decoded service description by ID or name."""
        return self._call(f"inspecting service {service_id}", self.api.inspect_service, service_id)

    def update_service(self, service_id: str, change: Change) -> tuple[dict[str, Any], dict[str, Any]]:
        """
        Change a service's spec: read, `change(spec)` (a copy of the decoded spec; returns the new one), write.

        `change` must not take `Placement` out: a manager's engine ends in a panic when it compares such a spec with a
        task that has one, and so does the next leader (swarmkit, orchestrator/task.go: nodeMatches; seen on 20.10).

        :return: (spec before, spec after); nothing is sent if they are equal
        :raises SwarmError: "conflict" if others changed the service each time in between; "not_found"
        """

        def update() -> tuple[dict[str, Any], dict[str, Any]]:
            attrs = self.inspect_service(service_id)
            before, after = attrs["Spec"], change(copy.deepcopy(attrs["Spec"]))
            if after == before:
                return before, before

            def send() -> None:
                url = self.api._url("/services/{0}/update", attrs["ID"])
                self.api._raise_for_status(
                    self.api._post_json(url, after, params={"version": attrs["Version"]["Index"]})
                )

            self._call(f"updating service {before['Name']}", send)
            return before, after

        return _despite_conflicts(update, CONFLICT_RETRIES)

    def update_swarm(
        self, change: Change, retries: int = CONFLICT_RETRIES, what: str = "updating the swarm", **rotate: bool
    ) -> tuple[dict[str, Any], dict[str, Any]]:
        """
        Change the swarm's spec: read, `change(spec)` (a copy of the decoded spec; returns the new one), write the
        complete spec, because the engine gives defaults to what is left out.

        :param retries: attempts in all; between two of them the spec is read and changed again
        :param rotate: rotateWorkerToken, rotateManagerToken, rotateManagerUnlockKey: True to rotate
        :return: (spec before, spec after); nothing is sent if they are equal and nothing is to be rotated
        :raises SwarmError: "conflict" if others changed the swarm each time in between
        """

        def update() -> tuple[dict[str, Any], dict[str, Any]]:
            attrs = self._call("reading the swarm", self.api.inspect_swarm)
            before, after = attrs["Spec"], change(copy.deepcopy(attrs["Spec"]))
            if after == before and not rotate:
                return before, before
            params = {"version": attrs["Version"]["Index"], **dict.fromkeys(rotate, "true")}

            def send() -> None:
                url = self.api._url("/swarm/update")
                self.api._raise_for_status(self.api._post_json(url, after, params=params))

            self._call(what, send)
            return before, after

        return _despite_conflicts(update, retries)

    def rotate_token(self, role: str) -> None:
        """Make the join token of `role` (manager or worker) a new one; tokens given out before stop working."""
        rotate: dict[str, Any] = {f"rotate{role.capitalize()}Token": True}
        self.update_swarm(lambda spec: spec, what=f"rotating the {role} token", **rotate)

    def unlock_key(self) -> str:
        """The key that unlocks managers, "" without autolock; managers only. Never return it to a caller of Salt."""
        return self._call("reading the unlock key", self.api.get_unlock_key).get("UnlockKey") or ""


def _despite_conflicts(update: Callable[[], T], attempts: int) -> T:
    """Return what `update()` returns, called again if somebody else has changed the same in between."""
    for attempt in range(1, attempts):
        try:
            return update()
        except SwarmError as error:
            if error.kind != "conflict":
                raise
        time.sleep(0.1 * attempt)
    return update()
