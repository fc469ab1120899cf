"""A node's part of `rpiomega rebuild`. All of it works without Salt, and with a Docker that does not start."""

from __future__ import annotations

import base64
import json
import os
import shutil
import time
from dataclasses import asdict, dataclass, field
from typing import Any, Optional

from omega.agent import api
from omega.agent.board import Board
from omega.apps.model.naming import APP_LABEL
from omega.apps.records import record_store
from omega.apps.run import docker_api, replicas, runtime, starter
from omega.apps.run.placement import NodeDetails
from omega.cluster import damage, swarm_objects
from omega.cluster.swarm_objects import SwarmObject
from omega.health.facts.damage import of_containerd, read_log
from omega.replication import memory, records
from omega.replication.protocol import Record
from omega.replication.transfer import TransferState
from omega.system import (
    consul_agent,
    containerd,
    dockerd,
    files,
    formats,
    job,
    layout,
    local_api,
    process,
    service_data,
    systemctl,
)
from omega.system.errors import Failure
from omega.system.schema import Name

DOCKER_TIMEOUT = 900.0  # seconds; Docker stops and starts its containers with it
OWN_KEYS = "rpiomega/"  # omega.cluster.consul.policies.PREFIX
DOCKER_HINT = "see `journalctl -u docker` on the node"


@dataclass(frozen=True)
class RebuildFacts:
    """The result of `read_rebuild_facts`.

    :param now: the node's clock, as a Unix time
    :param free_mb: MiB in Docker's data root
    :param folders: the apps whose folder on this node has content
    :param volumes: the names of its Docker volumes
    :param records: the newest record of each replicated app that it remembers
    :param live_epochs: {replicated app: the epoch of its writable data on this node}
    :param objects: those of the swarm if `nodes` is known; otherwise those that this manager has last saved
    :param versions: {each of `folders`: the ID of the version that would start on it}
    :param nodes: the swarm's nodes by NodeID; None unless this is a manager with a leader
    """

    now: float = 0.0
    free_mb: int = 0
    folders: list[str] = field(default_factory=list)
    volumes: list[str] = field(default_factory=list)
    records: dict[Name, Record] = field(default_factory=dict)
    live_epochs: dict[Name, int] = field(default_factory=dict)
    objects: list[SwarmObject] = field(default_factory=list)
    nodes: Optional[dict[Name, NodeDetails]] = None
    versions: dict[str, str] = field(default_factory=dict)


def read_rebuild_facts(board: Board) -> RebuildFacts:
    """Return which data this node has, and what it knows of the old swarm."""
    root = dockerd.data_root(board.read(layout.DOCKER_CONFIG))
    nodes, _ = api.docker(board, "/nodes")
    if nodes:
        objects = swarm_objects.collect(lambda kind: api.docker(board, f"/{kind}")[0] or [])
    else:
        objects = swarm_objects.load(board.path(root))
    folders = [path for path in board.glob(f"{layout.APP_DATA}/*/") if service_data.has_content(board.path(path))]
    apps = [os.path.basename(path.rstrip("/")) for path in folders]
    return RebuildFacts(
        now=time.time(),
        free_mb=files.free_bytes(board.path(root)) >> 20,
        folders=apps,
        versions={app: _version_of(app) for app in apps if record_store.NAME.fullmatch(app)},
        volumes=[path.split("/")[-2] for path in board.glob(f"{root}/volumes/*/_data")],
        records=_remembered_records(),
        live_epochs={app: int(replicas.live_volume(app).rpartition("-")[2]) for app in replicas.primaries()},
        objects=objects,
        nodes={node["ID"]: NodeDetails.from_api(node) for node in nodes} if nodes else None,
    )


def _version_of(name: str) -> str:
    """Without an installed version, the states install the one in the master's record."""
    app = runtime.App(name)
    installed = app.installed_unless_damaged()
    return installed.id if installed else app.data_state().version


def _remembered_records() -> dict[str, Record]:
    """A damaged file reads as an empty record. In Consul, that would tell the standby to delete its copy."""
    names = os.listdir(layout.REPLICA_RECORDS) if os.path.isdir(layout.REPLICA_RECORDS) else []
    found = {name: memory.Memory(name).record for name in names if record_store.NAME.fullmatch(name)}
    return {name: record for name, record in found.items() if record.epoch}


def export_consul_keys(board: Board) -> bool:
    """On the master: save the owner's keys for the new Consul. Return False if the old one cannot be read."""
    token = (board.read(layout.CONSUL_MANAGEMENT_TOKEN) or "").strip()
    try:
        response = local_api.request(board.path(consul_agent.SOCKET), "GET", "/v1/kv/?recurse&stale", 60, token=token)
    except ConnectionError:
        return False
    if response.status not in (200, 404):
        return False
    _add_to_export(board, [item for item in response.data or [] if not item["Key"].startswith(OWN_KEYS)])
    return True


def set_state_aside(board: Board) -> str:
    """Take this node out of the swarm and of Consul, and return the folder that keeps their state.

    Docker restarts, without any store that it cannot read. Consul's agent and the replication daemon stay off until
    the states are applied.
    """
    root = dockerd.data_root(board.read(layout.DOCKER_CONFIG))
    os.makedirs(board.path(layout.KEPT_STATE), 0o700, exist_ok=True)
    kept = files.free_name(f"{layout.KEPT_STATE}/{time.strftime('%Y%m%dT%H%M%S')}", exists=board.exists)
    os.mkdir(board.path(kept), 0o700)
    # A node that has missed an apply must not run all states before the rebuild does, which starts the timer again.
    systemctl.run("stop", "rpiomega-catch-up.timer", "rpiomega-catch-up.service", finish=True)

    is_containerd_damaged = bool(of_containerd(board))
    try:
        _systemctl("stop", "docker.socket", "docker.service")
        _move(board, f"{root}/swarm", f"{kept}/swarm")
        if is_containerd_damaged:
            _set_containerd_aside(board, os.path.basename(kept))
    finally:
        stores = _start_docker(board, root, kept)
    if is_containerd_damaged or damage.NETWORK_STORE in stores:
        _remove_stopped_app_containers()

    # A power cut leaves the containers of tasks, and only their swarm would remove them.
    for container in docker_api.containers(dockerd.SERVICE_NAME):
        if container["State"] != "running":
            docker_api.engine("DELETE", f"/containers/{container['Id']}")
    # Before its data is moved: Docker would restart the agent, which would fetch the old state from another server.
    docker_api.engine("DELETE", f"/containers/{consul_agent.CONTAINER}?force=true")
    consul_data = f"{root}/volumes/{consul_agent.VOLUME}/_data"
    _move(board, consul_data, f"{kept}/consul")
    docker_api.engine("DELETE", f"/volumes/{consul_agent.VOLUME}")

    _suspend_replication(board)
    os.sync()
    return kept


def _start_docker(board: Board, root: str, kept: str) -> list[str]:
    """Start Docker, and return the stores that it has rejected, which are then in `kept`."""
    stores: list[str] = []
    while True:
        started = time.time()
        systemctl.run("reset-failed", "docker.socket", "docker.service", finish=True)
        try:
            _systemctl("start", "docker.service")
            return stores
        except Failure:
            store = damage.of_docker(read_log("docker", started))
            if not store or store.path in stores:
                raise
        _systemctl("stop", "docker.socket", "docker.service")
        _set_store_aside(board, store.path, root, kept)
        stores.append(store.path)
        job.note(f"Docker's {store.path} was damaged, and is now in {kept}")


def _set_store_aside(board: Board, store: str, root: str, kept: str) -> None:
    for path in board.glob(f"{root}/{store}"):
        _move(board, path, f"{kept}/docker-{os.path.relpath(path, root).replace('/', '-')}")
    if store == damage.NETWORK_STORE:  # the bridge of a lost network would keep the route to its subnet
        for bridge in board.glob(f"/sys/class/net/br-{'[0-9a-f]' * 12}"):
            process.must(["ip", "link", "delete", os.path.basename(bridge)], finish=True)


def _set_containerd_aside(board: Board, name: str) -> None:
    """With a new database, containerd would delete all layers. They may be large, and so stay on their file system."""
    root = containerd.root()
    kept = f"{root}/before-rebuild-{name}"
    _systemctl("stop", "containerd.service")
    os.mkdir(board.path(kept), 0o700)
    plugins = board.glob(f"{root}/io.containerd.*")
    for path in sorted(plugins, key=lambda path: ".metadata." in path):  # until then, the next rebuild finds the damage
        _move(board, path, f"{kept}/{os.path.basename(path)}")
    systemctl.run("reset-failed", "containerd.service", finish=True)
    _systemctl("start", "containerd.service")
    job.note(f"containerd's database was damaged, and is now in {kept}")


def _remove_stopped_app_containers() -> None:
    """A container cannot start without its networks and layers, which it names by ID. An app creates new ones."""
    for container in docker_api.containers(APP_LABEL):
        if container["State"] != "running":
            docker_api.engine("DELETE", f"/containers/{container['Id']}?force=true")


def _systemctl(*arguments: str) -> None:
    systemctl.must(*arguments, hint=DOCKER_HINT, timeout=DOCKER_TIMEOUT, finish=True)


def _move(board: Board, source: str, target: str) -> None:
    if board.exists(source):
        shutil.move(board.path(source), board.path(target))


def _suspend_replication(board: Board) -> None:
    """The managers return at different times. As after a boot, no standby may take over before its next copy."""
    if not board.exists(replicas.SETTINGS):
        return
    _systemctl("stop", "rpiomega-replication.service")
    for app in memory.apps():
        TransferState(app).complete_at = None


def start_app(name: str) -> str:
    """Start an app now, without the grace period of `omega.apps.run.autostart`. Return why it has not, or ""."""
    try:
        starter.start_once(runtime.App(name))
    except Failure as error:
        return error.message
    return ""


def stop_app(name: str) -> None:
    """Stop an app that belongs on another node, also for `omega.apps.run.autostart`."""
    app = runtime.App(name)
    with app.locked():
        if version := app.installed_unless_damaged():
            starter.stop_for_good(app, version)


def allow_new_consul(board: Board, replica_records: dict[str, Record]) -> None:
    """On the master: let the next apply create a Consul cluster that begins with these records of replicated apps.

    The state `consul_acl.cluster_tokens` imports them before any manager has a token. So no manager that has missed a
    failover can write back its own record, and run the app on older data.
    """
    items = []
    for app, record in replica_records.items():
        value = base64.b64encode(formats.REPLICA.dumps(asdict(record)).encode()).decode()
        items.append({"Key": records.PREFIX + app, "Value": value, "Flags": 0})
    _add_to_export(board, items)
    files.remove(board.path(layout.CONSUL_MARKER))
    os.sync()


def _add_to_export(board: Board, items: list[dict[str, Any]]) -> None:
    """Add to the export of `consul.transfer`. Of an earlier one, which was never imported, keep the owner's."""
    earlier = json.loads(board.read(layout.CONSUL_EXPORT) or "[]")
    by_key = {item["Key"]: item for item in earlier if not item["Key"].startswith(OWN_KEYS)}
    by_key.update({item["Key"]: item for item in items})
    path = board.path(layout.CONSUL_EXPORT)
    files.write(path, json.dumps(list(by_key.values())), 0o600, os.path.dirname(path))
