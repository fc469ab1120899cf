"""
Install and configure the Docker Engine.

A change that stops the engine takes a cluster-wide lock and waits until the swarm can spare the node. Managers
therefore restart one at a time, even if states are applied to all nodes at once. The owner's containers are started
again afterwards, also those without a restart policy.
"""

import contextlib
import json
import os

from omega.board.docker import engine as docker_engine
from omega.board.docker import packages as docker_packages
from omega.board.docker import settings as docker_settings
from omega.board.docker.service import DockerUnit
from omega.cluster import unmanaged
from omega.cluster.consul import client, engine_lock
from omega.system import apt, files, layout
from omega.system.errors import Failure

HELD = layout.DOCKER_HELD
STARTUP_TIMEOUT = 120


def __virtual__():
    return os.path.isdir("/etc/apt") or (False, "docker_engine: this system has no apt")


@files.disk_errors_returned
def installed(name, packages, conflicting, version="", allow_downgrade=False, runtime=()):
    """
    Ensure that Docker's packages from one source are installed, and that those of the other source are not.

    Packages are downloaded before the engine stops, and replaced in one apt transaction. Data, containers and swarm
    membership are kept. If `version` is set, the packages are put on hold.

    :param name: a label; not used
    :param packages: package names; the first is the engine
    :param conflicting: packages to remove
    :param version: ``28.5.1``, ``28`` for the newest 28.x, or a full apt version; empty: any version, without a hold
    :param allow_downgrade: allow an older engine to replace a newer one
    :param runtime: packages such as containerd.io, which are upgraded with the engine, and otherwise only within their
        major version
    :return: a state result; ``changes`` maps packages to ``{old, new}``

    .. code-block:: yaml

        docker.install:
          docker_engine.installed:
            - name: vendor
            - packages: [docker-ce, docker-ce-cli, containerd.io]
            - conflicting: [docker.io, containerd, runc]
            - version: '28.5'
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": "Docker is installed"}
    own_holds = _held()
    names = list(dict.fromkeys([*packages, *conflicting, *runtime]))
    try:
        state = docker_packages.query(names)
        if not docker_packages.is_available(packages[0], version, state):
            # The package lists may be older than the repository, or this run has only just added it.
            if __opts__["test"]:
                comment = "Docker's packages would change if the updated package lists offer this version"
                changes = _predicted_changes(packages, conflicting, version, state["installed"])
                return {**ret, "result": None, "changes": changes, "comment": comment}
            problem = _refresh()
            state = docker_packages.query(names)
            if problem and not docker_packages.is_available(packages[0], version, state):
                raise apt.AptError(problem)
        first_install = not any(engine in state["installed"] for engine in docker_packages.ENGINES)
        docker_packages.check_offered(packages[0], state, __grains__["oscodename"], __grains__["osarch"])
        plan = docker_packages.plan(packages, conflicting, version, state, allow_downgrade, own_holds, runtime)
        if plan.changes_packages and not first_install or plan.remove:
            docker_packages.simulate(plan)
        ret["changes"] = plan.changes
        if __opts__["test"] or not plan.changes:
            return {**ret, "result": None, "comment": "Docker's packages would change"} if plan.changes else ret
        if plan.changes_packages:
            _download(plan)
    except apt.AptError as error:
        return {**ret, "result": False, "changes": {}, "comment": str(error)}
    problem = _with_engine_lock(lambda: _install(plan)) if plan.changes_packages else None
    problem = problem or docker_packages.apply_holds(plan)
    if problem:
        changes = _actual_changes(names, state["installed"])
        return {**ret, "result": False, "changes": changes, "comment": problem}
    files.write(HELD, json.dumps(sorted(packages) if version else []) + "\n")
    return {**ret, "comment": "Docker's packages were updated"}


def _held():
    """Return the packages that this state has put on hold; [] if the record is corrupt."""
    with contextlib.suppress(ValueError):
        return list(json.loads(files.read(HELD) or "[]"))
    return []


@files.disk_errors_returned
def configured(
    name,
    settings=None,
    mirrors=None,
    insecure_registries=None,
    data_root="",
    defaults=None,
    swarm=None,
    base_url=docker_engine.SOCKET,
):
    """
    Ensure that the engine runs with these settings, merged with the owner's own.

    Precedence: these settings, then daemon.json, then `defaults`. dockerd validates the result before anything is
    written. The engine is restarted only if a reload is not enough. The settings are rolled back if the engine does not
    start, or if its log settings keep containers from starting.

    :param name: path of daemon.json
    :param settings: mappings are merged with those in the file, other values replace the file's; null keeps the file's
    :param mirrors: list of registry mirrors
    :param insecure_registries: list of registries without a trusted certificate
    :param data_root: a directory on a separate disk, for containerd's root too; empty: the file's value, or
        /var/lib/docker. The state fails if the current root has data
    :param defaults: settings that apply unless the site or the owner has others; log-driver and log-opts count as one
    :param swarm: whether the node joins a swarm, for the compatibility check; None skips that check
    :param base_url: the engine's socket
    :return: a state result; ``changes`` maps settings to ``{old, new}``, and ``engine`` to the action, such as "reload"
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": "the engine runs with these settings"}
    site = dict(settings or {})
    shortcuts = {"registry-mirrors": mirrors, "insecure-registries": insecure_registries, "data-root": data_root}
    site.update({key: value for key, value in shortcuts.items() if value})
    try:
        change = docker_settings.DockerSettings(name, site, DockerUnit(), defaults or {})
        if __opts__["test"] and change.program is None:
            comment = "would be written once Docker is installed"
            return {**ret, "result": None, "changes": change.changes, "comment": comment}
        if not change.check(swarm):
            return ret
    except Failure as error:
        return {**ret, "result": False, "comment": str(error)}
    ret["changes"] = change.changes
    if __opts__["test"]:
        return {**ret, "result": None, "comment": "the settings would change"} if change.changes else ret
    if change.action in (docker_settings.RESTART, docker_settings.RESTART_WITH_CONTAINERD):
        problem = _with_engine_lock(lambda: change.apply(base_url), base_url)
    else:
        problem = change.apply(base_url)
    if problem:
        return {**ret, "result": False, "changes": {}, "comment": problem}
    if change.backup_path:
        ret["comment"] += f"; the previous {name} was saved as {change.backup_path}"
    return ret


def _predicted_changes(packages, conflicting, version, installed):
    """Predict the changes for test=True when the package lists are out of date."""
    new = [name for name in packages if name not in installed or name.startswith(packages[0])]
    removed = [name for name in conflicting if name in installed]
    changes = {name: {"old": installed.get(name, ""), "new": version or "latest"} for name in new}
    return {**changes, **{name: {"old": installed[name], "new": ""} for name in removed}}


def _actual_changes(names, before):
    """Return the packages that changed, even if apt failed halfway."""
    try:
        now = docker_packages.query(names)["installed"]
    except apt.AptError:
        return {}
    pairs = {name: {"old": before.get(name, ""), "new": now.get(name, "")} for name in names}
    return {name: pair for name, pair in pairs.items() if pair["old"] != pair["new"]}


def _download(plan):
    try:
        docker_packages.download(plan)
    except apt.AptError:
        # The package lists may be older than the mirror.
        _refresh()
        docker_packages.download(plan)


def _refresh():
    """Update the package lists. Return an error message, or None."""
    try:
        output = apt.update()
    except apt.AptError as error:
        return f"the package lists cannot be fetched: {error}"
    return f"the package lists cannot be fetched: {apt.summary(output)}" if output else None


def _install(plan):
    # Salt's `pkg` states cache the list of installed packages, and would run apt again for Docker's dependencies.
    __context__.pop("pkg.list_pkgs", None)
    return docker_packages.execute(plan) or docker_engine.wait(_probe_engine, STARTUP_TIMEOUT)


def _probe_engine():
    docker_engine.info()


def _with_engine_lock(action, base_url=docker_engine.SOCKET):
    def restart():
        containers = unmanaged.running(base_url)
        problem = action()
        not_started = unmanaged.start_again(containers, base_url)  # also after a rollback
        return problem or "; ".join(not_started) or None

    return engine_lock.with_lock(__opts__["id"], restart, lambda: client.from_salt(__opts__, __pillar__), base_url)
