"""The steps that inspect, activate, control and remove an app on its node. See `omega.apps.runtime`."""

from __future__ import annotations

import functools
import glob
import os
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Optional
from urllib.parse import quote

from omega.apps import naming, replicas, runtime
from omega.apps.naming import APP_LABEL
from omega.apps.runtime import App, AppState, engine
from omega.apps.version import ALWAYS, ONCE, AppVersion
from omega.core import dockerd, files, layout, process, service_data
from omega.core.polling import NotYet, until_clear
from omega.core.schema import Name
from omega.core.service_data import within
from rpiomega.node import app_release
from rpiomega.node.errors import Cancelled, StepError
from rpiomega.node.step import Action, Step

SIZE_TIMEOUT = 5  # seconds for the size of one path
BUSY_TIMEOUT = 600  # seconds for a replicated app to finish starting


def _app(step: Step[Any], name: str) -> App:
    """Return an app whose waits are shown on the workstation, and end if it disconnects."""

    def sleep(seconds: float) -> None:
        if step.board.cancelled.wait(seconds):
            raise Cancelled

    return App(name, lambda text: step.board.tell("waiting", text=text), sleep)


@dataclass(frozen=True)
class NodeFit:
    """What a node has of the things that an app needs.

    :param problems: why the app cannot run here, each with a hint
    :param has_data: the app's folder has content, or a volume of the app exists from before
    :param found: the paths with content, devices and external volumes that the node has
    :param new_paths: the directories outside the app's folder that would be created
    :param send: the project's files that the node needs
    :param kept: those that have changed in the project, but whose copy on the node counts
    :param partners: the other containers that use the app's host paths, volumes or networks
    :param installed: the ID of the app's version on the node
    :param free: bytes, where the app's folder is
    """

    problems: list[str]
    has_data: bool
    found: list[str]
    new_paths: list[str]
    disks: dict[str, str]
    send: list[str]
    kept: list[str]
    partners: list[Name]
    installed: Name
    free: int


@dataclass
class InspectApp(Step[NodeFit]):
    """Checks whether a version of an app (`AppVersion.to_text`) can run on this node."""

    step_name = "inspect_app"

    version: str = field(repr=False)

    def result(self) -> NodeFit:
        version = AppVersion.from_text(self.version)
        app = App(version.name)
        others = [
            item
            for item in runtime.containers()
            if item["Labels"].get(APP_LABEL) != app.name and naming.SUPERVISOR_LABEL not in item["Labels"]
        ]
        installed = app.installed()
        sent = app.memory()["sent"]
        host_paths = [path for path in version.paths() if not within(path, app.folder)]
        volumes = [name for name in version.external("volumes") if engine("GET", f"/volumes/{quote(name)}")]
        absent = {*version.external("volumes")} - {*volumes}
        absent |= {device for device in version.devices() if not os.path.exists(device)}
        problems = [f"it does not have {name}" for name in sorted(absent)]
        problems += [*self._software_problems(), *_data_problems(app, version), *_conflicts(version, others)]
        send = list[str]()
        kept = list[str]()
        for path, file in version.files.items():
            if not os.path.lexists(path) or (file.policy == ALWAYS and sent.get(path) != file.digest):
                send.append(path)
            elif sent.get(path) != file.digest:
                current = files.sha256(path) if os.path.isfile(path) else ""
                (send if file.policy != ONCE and current in (sent.get(path), file.digest) else kept).append(path)
        disks = {path: _mount_point(path) for path in (app.folder, *host_paths)}
        disks |= {app.folder: _mount_point(layout.APP_DATA)} if replicas.is_mounted(app.name) else {}
        pool = replicas.read_status() or replicas.PoolState("it has no pool; run `rpiomega apply`")
        problems += [pool.problem] * bool(version.replicate and pool.problem)
        problems += ["it has no lease for the app; see `rpiomega status`"] * app.is_fenced()
        return NodeFit(
            problems=problems,
            has_data=service_data.has_content(app.folder) or bool(app_release.plain_volumes(version)),
            found=[*filter(service_data.has_content, host_paths), *filter(os.path.exists, version.devices()), *volumes],
            new_paths=[path for path in host_paths if not os.path.lexists(path)],
            disks={path: disk for path, disk in disks.items() if disk != "/"},
            send=send,
            kept=kept,
            partners=sorted(item["Names"][0][1:] for item in others if _is_partner(item, version)),
            installed=installed.id if installed else "",
            free=self.board.free_mb(app.folder) * 1_000_000,
        )

    def _software_problems(self) -> Iterator[str]:
        if not os.path.exists("/usr/local/lib/rpiomega/supervisor.sh"):
            yield "it is not set up for apps; run `rpiomega apply`"
        elif not glob.glob("/usr/*/docker/cli-plugins/docker-compose") + glob.glob(
            "/usr/local/*/docker/*/docker-compose"
        ):
            yield "it has no Compose 2, which Debian 12 lacks; set `docker: {source: vendor}`, and apply"


def _mount_point(path: str) -> str:
    path = os.path.realpath(path)
    while not os.path.ismount(path):
        path = os.path.dirname(path)
    return path


def _data_problems(app: App, version: AppVersion) -> Iterator[str]:
    """Yield the absent disks, and the lost data that a deployment would replace with an empty directory."""
    previous = app.installed() if app.memory()["version"] else None
    for path, use in {app.folder: "data", **version.paths()}.items():
        recorded = (
            "" if service_data.has_content(path) else {**version.disks, **(previous or version).disks}.get(path, "")
        )
        if disk := runtime.absent_disk(path, recorded):
            yield f"the disk at {disk} is not mounted; connect it, then: sudo mount --mkdir {disk}"
        elif previous and use == previous.paths().get(path) == "data" and not os.path.exists(path):
            yield f"{path} is missing; run `rpiomega restore app {app.name}`, or to start empty: sudo mkdir -p {path}"


def _conflicts(version: AppVersion, others: list[dict[str, Any]]) -> Iterator[str]:
    """Yield what other containers or programs hold of the app's names, volumes and ports."""
    names = {f"/{service.get('container_name')}" for service in version.services.values()}
    volumes = {
        volume["name"] for volume in version.compose["volumes"].values() if APP_LABEL in volume.get("labels", {})
    }
    for item in others:
        if item["Labels"].get("com.docker.compose.project") == version.name:
            yield f"Compose already runs {version.name} there; stop it: docker compose -p {version.name} down"
        elif names & {*item["Names"]}:
            yield f"another container has the name {item['Names'][0][1:]}; change `container_name`"
        elif volumes & app_release.plain_volumes(version).keys() & {mount.get("Name") for mount in item["Mounts"]}:
            yield f"container {item['Names'][0][1:]} uses a volume of {version.name}; remove that container"
    for name in sorted(volumes):
        owner = ((engine("GET", f"/volumes/{quote(name)}") or {}).get("Labels") or {}).get(APP_LABEL, version.name)
        if owner != version.name:
            yield f"volume {name} belongs to the app {owner}; declare it as `external`"
    yield from (f"{conflict}; publish another" for conflict in runtime.port_conflicts(version))


def _is_partner(container: dict[str, Any], version: AppVersion) -> bool:
    names = {entry["name"] for section in ("networks", "volumes") for entry in version.compose[section].values()}
    used = {*container["NetworkSettings"]["Networks"], *(mount.get("Name") for mount in container["Mounts"])}
    sources = [mount["Source"] for mount in container["Mounts"] if not service_data.is_system_path(mount["Source"])]
    paths = version.host_data()
    return bool(names & used) or any(within(a, b) or within(b, a) for a in sources for b in paths)


@dataclass(frozen=True)
class ImageFacts:
    """The container paths that an image declares as `volumes`, and the TCP `ports` that it exposes."""

    volumes: list[str]
    ports: list[int]


@dataclass
class PullImages(Action[dict[str, ImageFacts]]):
    """Has this node's Compose validate a version, and pulls its images. Returns their facts."""

    step_name = "pull"

    version: str = field(repr=False)

    def run(self) -> dict[str, ImageFacts]:
        version = AppVersion.from_text(self.version)
        facts = {}
        app = _app(self, version.name)
        runtime.restore_supervisor_image()
        if not all(runtime.image(service["image"]) for service in version.services.values()):
            app.compose(version, "config", "--quiet")
        for service in version.services.values():
            app.pull(version, service)
            config = runtime.image(service["image"])["Config"]
            facts[service["image"]] = ImageFacts(sorted(config.get("Volumes") or ()), app_release.tcp_ports(config))
        return facts


@dataclass
class ActivateApp(Action[app_release.Activation]):
    """Runs `app_release.activate` for a version (`AppVersion.to_text`)."""

    step_name = "activate"

    version: str = field(repr=False)
    timeout: float
    revert: bool = False
    with_data: bool = False

    def run(self) -> app_release.Activation:
        version = AppVersion.from_text(self.version)
        with (app := _app(self, version.name)).locked():
            return app_release.activate(app, version, self.timeout, self.revert, self.with_data)


@dataclass
class ControlApp(Action[None]):
    """Stops or starts the `services` of an app; by default all but its finished jobs.

    :param action: ``stop`` (also across reboots), ``start``, ``restart``; or for the whole app ``hold`` (until
        ``resume`` or the supervisor's next start)
    :param timeout: seconds for the services to become ready
    """

    step_name = "control_app"

    name: str
    action: str
    services: list[str] = field(default_factory=list)
    timeout: float = 300.0

    def run(self) -> None:
        with (app := _app(self, self.name)).locked():
            version = app.installed()
            if not version and self.action == "hold":
                return
            if not version:
                raise StepError(f"this node has no version of {self.name}", "rpiomega deploy")
            finished = app.record_finished(version)
            stopped = {*app.memory()["stopped"]}
            names = self.services or [name for name in version.services if name not in finished]
            if self.action in ("stop", "restart", "hold"):
                app.stop(version, [] if self.action == "hold" else names)
            if self.action in ("stop", "start", "restart"):
                app.remember(stopped=sorted(stopped | {*names} if self.action == "stop" else stopped - {*names}))
            if self.action in ("start", "restart"):
                app_release.start(app, version, self.timeout, self.services)
            if self.action == "resume":
                app_release.bring_up(app, version, self.timeout)
        if self.action == "resume":  # a new supervisor needs the lock before it can serve the routes
            app_release.await_ready(app, version, self.timeout)


@dataclass
class InstallVersion(Action[None]):
    """Gives this node a version (`AppVersion.to_text`) for the app's supervisor to start."""

    step_name = "install_version"

    version: str = field(repr=False)

    def run(self) -> None:
        files.write(App(AppVersion.from_text(self.version).name).version_file, self.version, 0o600)


@dataclass
class RemoveApp(Action[None]):
    """Removes an app's containers, networks and version from this node. Its data is kept."""

    step_name = "remove_app"

    name: str

    def run(self) -> None:
        with (app := _app(self, self.name)).locked():
            app_release.remove(app, app.installed())


@dataclass
class ReadApps(Step[dict[Name, AppState]]):
    """Returns the state of each app on this node."""

    step_name = "read_apps"

    def result(self) -> dict[str, AppState]:
        return runtime.states()


@dataclass
class ReadPool(Step[Optional[replicas.PoolState]]):
    """Returns this node's status of replication; None if it has no pool."""

    step_name = "read_pool"

    def result(self) -> replicas.PoolState | None:
        return replicas.read_status()


@dataclass
class CallReplica(Action[Optional[Name]]):
    """Runs ``copy``, ``move`` or ``take_over`` of `omega.replication.replica.Replica`, once the app is not busy."""

    step_name = "call_replica"

    name: str
    operation: str
    arguments: dict[str, Any] = field(default_factory=dict)

    def run(self) -> str | None:
        def attempt() -> list[Any]:
            try:
                return [replicas.call("", self.operation, self.name, **self.arguments)]
            except replicas.ReplicationError as error:
                raise NotYet(error.message) if error.kind == "busy" else error from None

        return _app(self, self.name).wait(self.name, attempt, BUSY_TIMEOUT)[0]


@dataclass
class ReadDataVersion(Step[str]):
    """Returns the ID of the version that has last written an app's data."""

    step_name = "read_data_version"

    name: str

    def result(self) -> str:
        return str(App(self.name).memory()["version"])


@dataclass
class MeasureData(Step[dict[str, int]]):
    """Returns the bytes below each of `paths`; -1 if counting them takes too long."""

    step_name = "measure_data"

    paths: list[str]

    def result(self) -> dict[str, int]:
        return {path: _size(path) for path in self.paths}


def _size(path: str) -> int:
    result = process.run(["du", "--summarize", "--block-size=1", "--", os.path.realpath(path)], SIZE_TIMEOUT)
    return int(result.stdout.split()[0]) if result.stdout else -1


@dataclass
class FindData(Step[dict[str, int]]):
    """Returns {path or volume: bytes} for the data that this node keeps of an app or stack."""

    step_name = "find_data"

    name: str
    volumes: list[str]  # besides those that have the stack's label

    def result(self) -> dict[str, int]:
        folder = naming.folder_of(self.name)
        copies = [folder, *glob.glob(f"{folder}.moved*"), *glob.glob(f"{folder}.before-restore-*")]
        found = {path: _size(path) for path in copies if os.path.exists(path)}
        found |= dict.fromkeys(glob.glob(f"{layout.POOL}/{self.name}"), -1)  # its snapshots share their blocks
        found |= dict.fromkeys(glob.glob(f"{layout.POOL}/{self.name}/kept-*"), -1)
        for volume in engine("GET", "/volumes")["Volumes"] or []:
            is_own = volume["Name"] in self.volumes or (volume["Labels"] or {}).get(dockerd.STACK_NAME) == self.name
            if is_own and not volume["Options"]:
                found[volume["Name"]] = _size(volume["Mountpoint"])
        return found


@dataclass
class DeleteData(Action[None]):
    """Deletes the result of `FindData`."""

    step_name = "delete_data"

    name: str
    volumes: list[str]

    def run(self) -> None:
        pool = replicas.read_status() or replicas.PoolState()
        if self.name in pool.apps or os.path.isdir(f"{layout.POOL}/{self.name}"):
            replicas.call("", "delete", self.name)
        RemoveApp(self.name).on(self.board).run()
        for item in FindData(self.name, self.volumes).result():
            if within(item, layout.APP_DATA):
                files.remove_tree(item)
            else:  # Swarm removes the containers of a removed service a moment later
                delete = functools.partial(engine, "DELETE", f"/volumes/{quote(item)}")
                if error := until_clear(delete, 60, runtime.AppError):
                    raise StepError(error, "remove the containers that use it, then run the same command again")
