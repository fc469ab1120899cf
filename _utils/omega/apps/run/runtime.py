"""
Start, stop and inspect an app on its node, with Docker Compose. Standard library only.

The app's `supervisor` and the commands use this module; the app's lock keeps them apart. Containers are stopped but
not removed, which keeps their images on the node.
"""

from __future__ import annotations

import contextlib
import fcntl
import glob
import math
import os
import re
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import asdict, replace
from typing import Any
from urllib.parse import quote

from omega.apps.address import claims
from omega.apps.data import backup_guard
from omega.apps.images import durable_pull, registry, tags
from omega.apps.model import image_names, naming
from omega.apps.model import mounts as app_mounts
from omega.apps.model.naming import APP_LABEL, DEFINITION_LABEL, SERVICE_LABEL
from omega.apps.model.state import (
    DOWN,
    FAILING,
    FINISHED,
    NOT_STARTED,
    RUNNING,
    STOPPED,
    DataState,
    JobResult,
    ServiceState,
)
from omega.apps.model.version import AppVersion
from omega.apps.run import (
    container_state,
    docker_api,
    gate,
    jobs,
    journal,
    lease,
    lost_networks,
    replicas,
    requirements,
    running_file,
)
from omega.apps.run.docker_api import AppError
from omega.system import files, formats, job, layout, mounts, process, rfc3339, schema, service_data
from omega.system.errors import Failure
from omega.system.polling import NotYet, until

STATE_FILE = ".rpiomega.json"  # in the app's folder
# A container that exits within so many seconds before or after the start of a stop did not end by itself. At a shutdown
# the supervisor may get its SIGTERM last.
SHUTDOWN_SKEW = 5.0
STOP_TIME = 600.0
BACKUP_LOCK = "backup"  # for `App.locked`: a backup holds it while it reads the app's data


def app_names() -> list[str]:
    """Return the apps that may have a version on this node."""
    return sorted(os.listdir(layout.APP_VERSIONS)) if os.path.isdir(layout.APP_VERSIONS) else []


def versions(skip_unreadable: bool = False) -> list[AppVersion]:
    """
    Return the installed version of each app on this node.

    :param skip_unreadable: leave out those that `App.installed` refuses. Not for callers that delete or replace
    """
    found = []
    for name in app_names():
        try:
            if version := App(name).installed():
                found.append(version)
        except Failure:
            if not skip_unreadable:
                raise
    return found


def unreadable_versions() -> dict[str, Failure]:
    """Return {app: why `versions` cannot read it}."""
    found = {}
    for name in app_names():
        try:
            App(name).installed()
        except Failure as error:
            found[name] = error
    return found


def absent_disk(path: str, recorded: str = "") -> str:
    """Return the mount point of a path's disk if it is not mounted, according to `recorded` or /etc/fstab; else ""."""
    points = [recorded, *mounts.expected()]
    mounted = mounts.known("1")  # the supervisor has its own mount namespace
    real = os.path.realpath(path)
    return next((point for point in points if service_data.within(real, point) and point not in mounted), "")


def read_data_state(folder: str) -> DataState:
    """Return the STATE_FILE in a folder. A damaged one must not stop its app. Raise NewerFormat."""
    path = f"{folder}/{STATE_FILE}"
    try:
        text = files.read(path)
        saved = formats.DATA_STATE.loads("{}" if text is None else text, path)
        return schema.decode(DataState, saved, STATE_FILE, strict=False)
    except (OSError, ValueError, TypeError):
        return DataState(deployed=time.time())  # so its data is saved before each change


class App:
    """
    An app on this node. All methods may raise AppError.

    :param sleep: replaces time.sleep; may raise to cancel a wait
    """

    def __init__(self, name: str, sleep: Callable[[float], object] = job.sleep) -> None:
        self.name = name
        self.folder = naming.folder_of(name)
        self.runtime = f"{layout.APP_RUNTIME}/{name}"
        self.version_file = f"{layout.APP_VERSIONS}/{name}/compose.json"
        self.error_file = naming.error_file_of(name)
        # The Unix times at which containers were stopped, one on each line. The supervisor's script writes it too.
        self._stops_file = f"{layout.APP_VERSIONS}/{name}/stops"
        self.sleep = sleep

    def installed(self) -> AppVersion | None:
        """Return the version that the supervisor starts. Raise Failure if its file is damaged, or newer."""
        text = files.read(self.version_file)
        if text is None:
            return None
        try:
            return AppVersion.from_text(text, self.version_file)
        except (ValueError, KeyError):  # not None, with which a deployment would not save the data first
            raise Failure(f"{self.version_file} is damaged", "rpiomega apply") from None

    def installed_unless_damaged(self) -> AppVersion | None:
        """Like `installed`, but return None for a damaged file. Raise NewerFormat."""
        try:
            return self.installed()
        except formats.NewerFormat:
            raise
        except Failure:
            return None

    def versions_on_node(self) -> list[AppVersion]:
        """Return the readable versions on this node, with this app's."""
        return versions(skip_unreadable=True)

    def containers(self) -> list[dict[str, Any]]:
        """Return the containers of the app's services."""
        return docker_api.containers(f"{APP_LABEL}={self.name}", "com.docker.compose.oneoff=False")

    def wait(self, description: str, probe: Callable[[], Any], timeout: float = math.inf) -> Any:
        """Call `omega.system.polling.until` with this app's `sleep`."""
        return until(probe, timeout, description, pause=0.1, sleep=self.sleep)

    def await_unpaused(self) -> None:
        """Wait until a backup has resumed the app's containers."""
        self.wait("a backup to resume the containers", lambda: all(c["State"] != "paused" for c in self.containers()))

    @contextlib.contextmanager
    def locked(self, name: str = "lock", wait: bool = True) -> Iterator[None]:
        """Hold the app's lock, or another lock file in its runtime directory. Without `wait`, raise if it is taken."""
        os.makedirs(self.runtime, 0o700, exist_ok=True)
        with open(f"{self.runtime}/{name}", "w", encoding="ascii") as file:
            if not (wait or files.try_lock(file)):
                raise AppError("busy", f"{self.name} is being started or deployed", "try again afterwards")
            with open(f"{file.name}.wanted", "w", encoding="ascii") as wanted:
                fcntl.flock(wanted, fcntl.LOCK_SH)
                holder = "the backup of" if name == BACKUP_LOCK else "another command that changes"
                self.wait(f"{holder} {self.name}", lambda: files.try_lock(file))
            yield

    def is_locked(self) -> bool:
        """Return whether a process holds the app's lock."""
        return files.locked(f"{self.runtime}/lock")

    def is_starting(self) -> bool:
        """Return whether a start or a command is in progress, or the supervisor waits to try its start again."""
        return self.is_locked() or os.path.exists(self.error_file)

    def is_lock_wanted(self, name: str = "lock") -> bool:
        """Return whether a process waits in `locked`."""
        return files.locked(f"{self.runtime}/{name}.wanted")

    def is_supervised(self) -> bool:
        """Return whether a supervisor of the app runs on this node."""
        return any(container["State"] == "running" for container in docker_api.supervisors(self.name))

    def is_leased(self) -> bool:
        """Return whether this node is the primary of a replicated app, with its data in the app's folder."""
        return lease.is_held(self.name) and replicas.is_mounted(self.name)

    def is_fenced(self) -> bool:
        """Return whether this node has the data of a replicated app, but may not write it."""
        return bool(replicas.live_volume(self.name)) and not self.is_leased()

    # -- the state that stays with the data ----------------------------------------------------------------

    def data_state(self) -> DataState:
        """Return what the app's folder records."""
        return read_data_state(self.folder)

    def update_data_state(self, **changes: Any) -> None:
        """Change fields of `data_state`, unless this node may not write the app's folder."""
        self._change_data_state(lambda old: replace(old, **changes))

    def record_job(self, name: str, result: JobResult) -> None:
        """Like `update_data_state`, for one scheduled job. The caller need not hold the app's lock."""
        self._change_data_state(lambda old: replace(old, jobs={**old.jobs, name: result}))

    def _change_data_state(self, change: Callable[[DataState], DataState]) -> None:
        with contextlib.ExitStack() as stack:
            if os.path.isdir(self.runtime):  # otherwise no job runs
                lock = stack.enter_context(open(f"{self.runtime}/state.lock", "wb", opener=files.private))
                fcntl.flock(lock, fcntl.LOCK_EX)
            old = self.data_state()
            new = change(old)
            if (new != old or old.is_damaged) and os.path.isdir(self.folder) and not self.is_fenced():
                files.write(f"{self.folder}/{STATE_FILE}", formats.DATA_STATE.dumps(asdict(new)), 0o600)

    def finished(self, version: AppVersion) -> list[str]:
        """
        Return the jobs that have completed as `version` defines them: they ended by themselves, with exit code 0.

        The services that are `AppVersion.on_demand` always count, so that no start runs them.
        """
        return self._finished(version, self.containers())[0]

    def record_finished(self, version: AppVersion) -> list[str]:
        """Return `finished`, and remember it, so that these jobs do not run again, not even on another node."""
        names, definitions = self._finished(version, self.containers())
        self.update_data_state(finished=definitions)
        return names

    def _finished(self, version: AppVersion, found: list[dict[str, Any]]) -> tuple[list[str], dict[str, str]]:
        definitions = self.data_state().finished
        services = version.services
        for container in found:
            name = container["Labels"][SERVICE_LABEL]
            definition = container["Labels"].get(DEFINITION_LABEL, "")
            is_new = name in services and definitions.get(name) != definition
            if is_new and container["Status"].startswith("Exited (0)") and version.may_be_job(name):
                state = docker_api.engine("GET", f"/containers/{container['Id']}/json")["State"]
                started = rfc3339.seconds(state["StartedAt"])
                ended = rfc3339.seconds(state["FinishedAt"])
                stops = map(float, re.findall(r"[\d.]{10,}", files.read(self._stops_file) or ""))
                if not any(max(started, ended - STOP_TIME) < stop < ended + SHUTDOWN_SKEW for stop in stops):
                    definitions[name] = definition
        current = [name for name in services if definitions.get(name) == services[name]["labels"][DEFINITION_LABEL]]
        return list(dict.fromkeys([*current, *version.on_demand])), definitions

    # -- starting and stopping -----------------------------------------------------------------------------

    def contains(self, path: str) -> bool:
        """Return whether a path is in the app's folder after resolving links, as Docker does for a mount."""
        return service_data.within(os.path.realpath(path), os.path.realpath(self.folder))

    def start(self, version: AppVersion, only: Collection[str] = ()) -> None:
        """
        Create or update the containers, and start them in the order of `depends_on`. The caller holds the lock.

        :param only: these services; by default all, except finished jobs and the services that the owner has stopped
        """
        gate.open_gate(self, version)
        skipped = [*self.record_finished(version), *self.data_state().stopped]
        names = list(only or (name for name in version.services if name not in skipped))
        requirements.set_idle(self.name, not names)
        image_ids = {name: self.pull(version, version.services[name]) for name in names}
        self.await_unpaused()
        self._remove_on_demand(version)
        lost_networks.remove_stranded(self.containers(), names)
        try:
            if names:
                claims.acquire(version, self.wait)
                self._up(version, image_ids)
        finally:
            gate.register_requirements(self, version)  # again, because Compose has created the volumes
            self.record_finished(version)
        if self.reaches_backups(version, names):
            self.stop(version)
            cause = "a link or another mount in its container has uncovered the cluster's backups"
            raise AppError("mount", cause, "mount another directory of the backup disk")
        self.connect_supervisor(version)
        files.remove(self.error_file)
        with contextlib.suppress(OSError):  # an app must start with a full /run too
            jobs.schedule(self, version)

    def _remove_on_demand(self, version: AppVersion) -> None:
        """Remove the containers that an earlier version has started for services that now only jobs run."""
        if not version.on_demand:
            return
        if started := {item["Labels"][SERVICE_LABEL] for item in self.containers()}.intersection(version.on_demand):
            self.compose(version, "rm", "--stop", "--force", *sorted(started))

    def reaches_backups(self, version: AppVersion, services: Collection[str]) -> bool:
        """Return whether one of these services runs without the cover that `backup_guard` gives it."""
        covered = backup_guard.with_covers(version).services
        names = [name for name in services if covered[name] != version.services[name]]
        if not names:
            return False
        ids = [item["Id"] for item in self.containers() if item["Labels"][SERVICE_LABEL] in names]
        details = filter(None, (docker_api.engine("GET", f"/containers/{container}/json") for container in ids))
        return any(backup_guard.is_exposed(item["State"].get("Pid", 0)) for item in details)

    def _up(self, version: AppVersion, image_ids: dict[str, str]) -> None:
        """Run `compose up` for {service: the ID of its image}, under the tags: see `omega.apps.images.tags`."""
        # --no-deps keeps the order among the named services, and does not run a finished job again.
        arguments = ["--no-deps", "--no-build", "--remove-orphans", *image_ids]
        if healthy := self._healthy_since_pause(version):
            version = _without_waiting_for(version, healthy)
        service_tags = {name: tag for name, tag in tags.of_services(version).items() if name in image_ids}
        if not service_tags:
            self.compose(version, "up", "--detach", *arguments)
            return
        tagged = tags.applied_to(version)
        with tags.holding({tag: image_ids[name] for name, tag in service_tags.items()}, docker_api.engine, self.wait):
            self.compose(tagged, "up", "--no-start", *arguments)
        self._require_images({name: image_ids[name] for name in service_tags})
        # Without the tags' locks, because this waits for jobs and health checks.
        self.compose(tagged, "up", "--detach", "--no-recreate", *arguments)

    def _healthy_since_pause(self, version: AppVersion) -> list[str]:
        """Return the services that keep their containers, and only count as unhealthy because they were paused."""
        names = []
        for container in self.containers():
            name = container["Labels"][SERVICE_LABEL]
            if name not in version.services or "(unhealthy)" not in container["Status"]:
                continue
            is_kept = container["Labels"].get(DEFINITION_LABEL) == version.services[name]["labels"][DEFINITION_LABEL]
            if is_kept and container_state.health_of(container) == RUNNING:
                names.append(name)
        return names

    def _require_images(self, image_ids: dict[str, str]) -> None:
        """Remove the containers that differ from {service: image ID}, and then raise: `docker pull` takes no lock."""
        wrong = []
        for container in self.containers():
            name = container["Labels"][SERVICE_LABEL]
            if name in image_ids and container["ImageID"] != image_ids[name]:
                docker_api.engine("DELETE", f"/containers/{container['Id']}?force=true")
                wrong.append(name)
        if wrong:
            raise AppError("busy", f"another program has just moved the image tag of {', '.join(wrong)}", "try again")

    def interruptions(self) -> list[str]:
        """Return the gates that `omega.apps.run.watcher` has closed, and for which it still has to restart the app."""
        return glob.glob(f"{naming.gate_of(self.name)}{naming.INTERRUPTED}*")

    def stop(self, version: AppVersion, only: Collection[str] = ()) -> None:
        """Stop these services; by default all, and then nothing starts them before `gate.open_gate`."""
        with contextlib.suppress(OSError):
            jobs.end_all(self, "the app, or one of its services, was stopped")
        with contextlib.suppress(OSError):  # a version that has filled the disk must stop too
            self.record_finished(version)
        with contextlib.suppress(OSError):
            files.write(self._stops_file, f"{files.read(self._stops_file) or ''}{time.time()}\n")
        if not only:
            files.remove_tree(naming.gate_of(self.name))
            for path in self.interruptions():
                files.remove_tree(path)
        try:
            self.compose(version, "stop", *only)
        finally:  # not earlier, so that the app's clients see their connections end
            if not only or not any(item["State"] in ("running", "restarting", "paused") for item in self.containers()):
                claims.withdraw(self.name)

    def remove_containers(self, version: AppVersion) -> None:
        """Stop and remove the app's containers and networks."""
        self.stop(version)
        for supervisor in docker_api.supervisors(self.name):
            for network in self._forward_networks(version) & supervisor["NetworkSettings"]["Networks"].keys():
                with contextlib.suppress(AppError):  # Swarm is removing the container
                    docker_api.engine(
                        "POST", f"/networks/{network}/disconnect", {"Container": supervisor["Id"], "Force": True}
                    )
        self.compose(version, "down", "--remove-orphans")

    def remove(self, version: AppVersion | None) -> None:
        """Remove all of the app from this node but its data."""
        claims.withdraw(self.name)
        jobs.schedule(self, None)
        if version:
            self.remove_containers(version)
        for container in docker_api.containers(f"{APP_LABEL}={self.name}"):
            docker_api.engine("DELETE", f"/containers/{container['Id']}?force=true")
        for volume in docker_api.engine("GET", "/volumes")["Volumes"] or []:
            is_own = (volume["Labels"] or {}).get(APP_LABEL) == self.name
            if is_own and service_data.bound_folder(volume["Options"] or {}):
                with contextlib.suppress(AppError):  # another app uses it
                    docker_api.engine("DELETE", f"/volumes/{quote(volume['Name'])}")  # leaves the bound directory alone
        requirements.register(self.name, [])
        files.remove_tree(os.path.dirname(self.version_file))
        files.remove(naming.running_file_of(self.name))  # it has the passwords too
        journal.close(self.name)

    def connect_supervisor(self, version: AppVersion) -> None:
        """Connect the supervisor to the networks of the routed services."""
        for supervisor in docker_api.supervisors(self.name):
            if supervisor["State"] != "running" or not docker_api.is_routed(supervisor):
                continue
            for network in self._forward_networks(version) - supervisor["NetworkSettings"]["Networks"].keys():
                docker_api.engine("POST", f"/networks/{network}/connect", {"Container": supervisor["Id"]})

    def _forward_networks(self, version: AppVersion) -> set[str]:
        return {version.endpoint(forward.service)[1] for forward in version.forwards} - {"host"}

    def pull(self, version: AppVersion, service: dict[str, Any]) -> str:
        """Pull the image of a service unless this node has it, and return its ID."""
        reference = version.located(service["image"])
        found = docker_api.image(reference)
        if found and not durable_pull.is_pending(reference):
            return str(found["Id"])
        name = reference.partition("@")[0]
        if service.get("pull_policy") == "never" and not image_names.is_built(reference):
            hint = "`docker load` it there, or remove `pull_policy: never`"
            raise AppError("pull", f"image {name} is not on {socket.gethostname()}", hint)

        def fetch(pin: str) -> None:
            try:
                registry.pull(pin, version.logins, service.get("platform", ""), self.sleep)
            except registry.RegistryError as error:
                raise error.problem.failure(pin, socket.gethostname()) from None

        job.waiting(f"pulling {name}")
        try:
            with self.locked("pulling"):
                durable_pull.pull(reference, fetch)
        except Failure as error:
            raise AppError("pull", f"cannot pull {error.message}", error.hint) from None
        except OSError as error:
            raise AppError("pull", f"cannot pull image {name}: {error}", "rpiomega doctor") from None
        if found := docker_api.image(reference):
            return str(found["Id"])
        raise AppError("pull", f"cannot pull image {name}: Docker has ended the pull", "see `journalctl -u docker`")

    def compose(self, version: AppVersion, *arguments: str) -> None:
        """Run a command of Compose for a version, which need not be the installed one."""
        os.makedirs(self.runtime, 0o700, exist_ok=True)
        with tempfile.NamedTemporaryFile("w", encoding="utf-8", dir=self.runtime, suffix=".json") as file:
            file.write(running_file.render(version))
            file.flush()
            code, output = self.run(["docker", "compose", "--file", file.name, *arguments], f"compose {arguments[0]}")
        if code:
            cause = process.last_line(output).replace(file.name, "the Compose file")
            if failure := requirements.volume_failure(cause):
                raise AppError("volume", failure.message, failure.hint)
            if cause.startswith("Error response from daemon"):
                raise AppError("engine", cause)
            raise AppError("unhealthy" if cause.endswith("is unhealthy") else "compose", cause)

    def run(self, command: Sequence[str], description: str) -> tuple[int, str]:
        """Run a program for as long as it takes; return (exit code, output). A cancelled wait terminates it."""
        environment = {"HOME": "/root", "PATH": "/usr/local/bin:/usr/sbin:/usr/bin"}
        with tempfile.NamedTemporaryFile("r", encoding="utf-8", errors="replace", dir=self.runtime) as output:
            with open(output.name, "wb") as sink:
                program = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=sink, stderr=sink, env=environment)

            def ended() -> bool:
                with contextlib.suppress(subprocess.TimeoutExpired):
                    return program.wait(0.4) is not None
                raise NotYet(" ".join(process.last_line(files.read(output.name) or "").split()))

            try:
                self.wait(description, ended)
            finally:
                program.terminate()
                program.wait()
            return program.returncode, output.read()

    # -- inspecting ----------------------------------------------------------------------------------------

    def service_states(self, version: AppVersion, found: list[dict[str, Any]] | None = None) -> dict[str, ServiceState]:
        """Return the state of each service. Changes nothing. `found`: the `containers`, if the caller has them."""
        if found is None:
            found = self.containers()
        finished, _ = self._finished(version, found)
        stopped = self.data_state().stopped
        states = {}
        for name, service in version.services.items():
            own = [container_state.state_of(item) for item in found if item["Labels"][SERVICE_LABEL] == name]
            worst = min(own, key=lambda item: item.state not in FAILING, default=ServiceState(DOWN, NOT_STARTED))
            if worst.state == DOWN and name in finished:
                states[name] = ServiceState(FINISHED)
            elif worst.state == DOWN and name in stopped:
                has_image = own or docker_api.image(service["image"])
                states[name] = ServiceState(STOPPED, "" if has_image else "its image was removed from the node")
            else:
                states[name] = worst
        return states


def installed_mounts() -> list[app_mounts.Mount]:
    """Return the mounts of all apps on this node."""
    return [mount for version in versions() for mount in app_mounts.of_compose(version.compose)]


def _without_waiting_for(version: AppVersion, healthy: Collection[str]) -> AppVersion:
    """Return a version whose services need only the start of these, which Compose would take for unhealthy."""
    services = {}
    for name, service in version.services.items():
        dependencies = service.get("depends_on", {})
        paused = dependencies.keys() & set(healthy)
        started = {other: {**dependencies[other], "condition": "service_started"} for other in paused}
        services[name] = {**service, "depends_on": dependencies | started} if started else service
    return replace(version, compose={**version.compose, "services": services})
