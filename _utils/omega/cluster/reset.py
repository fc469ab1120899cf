"""The steps of `rpiomega reset`. Each is idempotent, and none needs the master or another node."""

from __future__ import annotations

import json
import os
import re
from dataclasses import dataclass, field

from omega.agent.board import Board
from omega.agent.files import File, apply_all
from omega.agent.step import Diff, Step
from omega.apps.model import naming
from omega.apps.model.naming import APP_LABEL
from omega.board import mark
from omega.board.formula.formula_tree import BARE
from omega.board.hostname import DROP_IN_PATH, without_block
from omega.board.machineid import in_swarm
from omega.board.network import veth
from omega.board.salt import salt_onedir, salt_pip, service
from omega.system import apt, consul_agent, files, layout, mounts, process, service_data, systemctl
from omega.system.errors import Failure
from omega.system.schema import Name

SALT_UNITS = ("salt-minion.service", "salt-master.service")
SALT_PACKAGES = ("salt-minion", "salt-master", "salt-common")
SNAPSHOT_UNIT = "rpiomega-consul-snapshot.service"
STAGING = "/run/rpiomega/reset"
LOCAL_CONFIG = f"{STAGING}/minion"
DOCKER_HINT = "repair Docker (`journalctl -u docker`) or uninstall it"

# Pattern -> description of the owner's data outside Docker.
DATA = {
    f"{layout.SECRETS}/backup": "keys and passwords of the backups",
    f"{layout.SECRETS}/stacks": "the apps and stacks of `rpiomega deploy`",
    f"{layout.APP_DATA}/*": "the data of an app",
    layout.POOL_IMAGE: "the data of the replicated apps",
    f"{layout.SECRETS}/b2": "B2 application keys",
    layout.CONSUL_SNAPSHOTS: "Consul snapshots",
    "/var/lib/rpiomega/prometheus": "the history of the metrics",
    layout.REPLACED: "databases that a restore has replaced, and links to replaced files",
    "/root/rpiomega-before-restore-*": "files that a restore has replaced",
}
# The directories that the daemons create in their roots. A root may be a disk that has other files, too.
DOCKER_CONTENT = (
    *("buildkit", "containerd", "containers", "engine-id", "image", "network", "plugins", "runtimes", "swarm", "tmp"),
    *("volumes", "btrfs", "fuse-overlayfs", "overlay2", "rootfs", "vfs", "zfs"),
)
CONTAINERD_CONTENT = ("io.containerd.*", "tmpmounts")
# Pattern -> description of what a reset never removes: the owner may depend on it, or could be locked out without it.
KEPT = {
    "/etc/ssh/sshd_config.d/10-rpiomega.conf": "disables SSH password logins",
    "/var/lib/rpiomega/network": "the network configuration before the static address",
    veth.CONFIG: "keeps NetworkManager away from the interfaces of containers",
    "/etc/cloud/cloud.cfg.d/*rpiomega*": "keeps cloud-init from changing the board's settings",
    DROP_IN_PATH: "keeps cloud-init from restoring the first hostname",
    "/etc/rpi/swap.conf.d/90-rpiomega.conf": "swap settings",
    "/usr/*bin/dockerd": "the Docker Engine, which has containers or was not installed by rpiomega",
    "/etc/apt/sources.list.d/docker.sources": "the source of Docker's updates",
    "/etc/systemd/system/*.service.d/rpiomega-data-root.conf": "keeps Docker from starting without its disk",
    layout.DOCKER_CONFIG: "Docker's settings, including the site's mirrors",
    layout.DOCKER_RECORD: "records which settings in daemon.json are rpiomega's",
    "/var/cache/apt-cacher-ng": "cached packages",
    "/var/lib/docker-registry": "cached images",
    "/etc/salt": "Salt configuration that rpiomega did not write",
    **{
        f"{folder}/*{files.BACKUP_SUFFIX}*": "a copy from before rpiomega changed the file"
        for folder in ("/boot", "/boot/*", "/etc/*", "/etc/*/*", "/usr/local/bin")
    },
}
# rpiomega's own files, except for those in DATA and KEPT.
BOOTSTRAP_FILES = (
    layout.MASTER_CONFIG,
    "/etc/salt/minion.d/_schedule.conf",
    "/etc/salt/minion_id",
    "/etc/salt/pki",
    "/etc/systemd/system/salt-*.service.d/rpiomega-*.conf",
    "/var/cache/salt",
    "/run/salt",
    f"{layout.SECRETS}/*",
    f"{layout.SECRETS}/.*",
    "/etc/rpiomega/*",
    "/srv/rpiomega/*",
    "/var/lib/rpiomega/*",
    "/opt/rpiomega",
    "/usr/local/lib/rpiomega",
    "/var/cache/rpiomega",
    "/run/rpiomega",
    layout.AGENT_CACHE,
)
# The `clean` states delete directories in these with `file.absent`, which descends into mounts.
CLEANED = (
    "/etc/rpiomega/*",
    "/opt/rpiomega",
    "/usr/local/lib/rpiomega",
    "/var/cache/rpiomega",
    "/var/cache/salt",
    "/var/lib/private/rpiomega-*",
    "/var/lib/rpiomega/*",
    "/var/lib/rpiomega-*",
)
# Removed in this order if they are empty.
BOOTSTRAP_FOLDERS = (
    "/etc/systemd/system/salt-*.service.d",
    "/etc/salt/*.d",
    "/etc/salt",
    layout.SECRETS,
    "/etc/rpiomega",
    "/srv/rpiomega",
    "/var/lib/rpiomega",
    "/usr/local/share/ca-certificates/rpiomega",
)


@dataclass(frozen=True)
class Remains:
    """What a reset leaves on a board, as path -> description. `data` is the part that `DeleteNodeData` deletes.

    :param apps: those that are installed on the board
    """

    data: dict[str, str] = field(default_factory=dict)
    other: dict[str, str] = field(default_factory=dict)
    apps: list[Name] = field(default_factory=list)


def read_remains(board: Board) -> Remains:
    """Return the owner's data, and the other files that a reset keeps."""
    docker_root, containerd_root = _docker_roots(board)
    data = _owner_files(board)
    if _content(board, docker_root, DOCKER_CONTENT):
        volumes = [path.split("/")[-2] for path in board.glob(f"{docker_root}/volumes/*/_data")]
        named = [name for name in volumes if name != consul_agent.VOLUME and not service_data.is_anonymous(name)]
        data[docker_root] = f"Docker's images, containers and volumes (named volumes: {', '.join(named) or 'none'})"
    if _content(board, containerd_root, CONTAINERD_CONTENT):
        data[containerd_root] = "containerd's images and container file systems"
    apps = [path.split("/")[-2] for path in board.glob(f"{layout.APP_VERSIONS}/*/compose.json")]
    return Remains(data, _existing(board, KEPT), [app for app in apps if not naming.is_sealed(app)])


@dataclass
class SnapshotConsul(Step[None]):
    """Saves a last Consul snapshot on the master. A failure is only a note: a broken cluster can be reset, too."""

    step_name = "snapshot"

    def check(self) -> Diff:
        has_unit = self.board.exists(f"/etc/systemd/system/{SNAPSHOT_UNIT}")
        return Diff([f"start {SNAPSHOT_UNIT}"] if has_unit else [])

    def apply(self) -> None:
        if systemctl.run("start", SNAPSHOT_UNIT, timeout=660).returncode:  # the unit's limit is 600 s
            self.notes.append("no new Consul snapshot could be saved; the earlier snapshots are kept")

    def verify(self) -> None:
        """Do nothing: `apply` has reported the result."""


@dataclass
class Disconnect(Step[None]):
    """Stops Salt and the apps, leaves the swarm and removes the Consul agent, without telling the other nodes."""

    step_name = "disconnect"

    def check(self) -> Diff:
        kept = {*_existing(self.board, DATA | KEPT), layout.SECRETS}
        cleaned = [path for pattern in CLEANED for path in self.board.glob(pattern) if path not in kept]
        _require_no_mounts(self.board, cleaned)
        diff = Diff([f"stop {unit}" for unit in self._salt_units()])
        if self._has_agent():
            if in_swarm(self.board):
                diff.add("leave the swarm")
            if self._app_containers():
                diff.add("stop the apps")
            # Without a running engine, assume that the container exists.
            result = process.logged(["docker", "ps", "--all", "--format", "{{.Names}}"])
            if result.returncode or consul_agent.CONTAINER in result.stdout.split():
                diff.add(f"remove the container {consul_agent.CONTAINER}")
        return diff

    def apply(self) -> None:
        # First, because a state that is being applied would join the cluster again.
        for unit in self._salt_units():
            systemctl.run("disable", "--quiet", unit)
            systemctl.run("kill", unit)  # `stop` would leave the jobs running (KillMode=process)
            systemctl.run("stop", unit, timeout=120)
        if not self._has_agent():
            return
        systemctl.must("start", "docker.service", hint=DOCKER_HINT, timeout=300)
        if in_swarm(self.board):
            process.must(["docker", "swarm", "leave", "--force"], DOCKER_HINT, timeout=120, finish=True)
        if containers := self._app_containers():  # leaving has killed their supervisors
            process.must(["docker", "stop", *containers], DOCKER_HINT, timeout=600)
        process.logged(["docker", "rm", "--force", "--volumes", consul_agent.CONTAINER], timeout=120)

    def _app_containers(self) -> list[str]:
        result = process.logged(["docker", "ps", "--quiet", f"--filter=label={APP_LABEL}"])
        return [] if result.returncode else result.stdout.split()

    def _salt_units(self) -> list[str]:
        """Return the units of Salt that are running or enabled."""
        units = []
        for unit, values in self.board.units(SALT_UNITS, ["UnitFileState", "ActiveState"]).items():
            if values.get("UnitFileState") == "enabled" or values.get("ActiveState") not in ("inactive", "failed"):
                units.append(unit)
        return units

    def _has_agent(self) -> bool:
        """Return whether the states have set up Consul. If not, a swarm on this board is the owner's."""
        return self.board.exists(consul_agent.CONFIG) and self.board.has("docker")


@dataclass
class StageStates(Step[None]):
    """Writes SLS files, and the minion configuration LOCAL_CONFIG with which Salt applies them without a master.

    :param files: path relative to the file root -> content
    """

    step_name = "stage_states"

    files: dict[str, str] = field(repr=False)

    def check(self) -> Diff:
        return Diff([f"write {file.path}" for file in self._files() if file.diff(self.board)])

    def apply(self) -> None:
        apply_all(self.board, self._files())

    def _files(self) -> list[File]:
        config = {"file_client": "local", "file_roots": {"base": [self.board.path(f"{STAGING}/salt")]}}
        states = [File(f"{STAGING}/salt/{path}", text) for path, text in self.files.items()]
        return [*states, File(LOCAL_CONFIG, json.dumps(config) + "\n")]


@dataclass
class DeleteNodeData(Step[None]):
    """Deletes the data that `read_remains` lists. This is no state, because `file.absent` descends into mounts."""

    step_name = "delete_data"

    def check(self) -> Diff:
        return Diff([f"delete {path}" for path in self._paths()])

    def apply(self) -> None:
        if self.board.live:
            for unit in ("docker.socket", "docker.service", "containerd.service"):
                systemctl.run("stop", unit, timeout=180)
        _remove(self.board, self._paths())

    def _paths(self) -> list[str]:
        docker_root, containerd_root = _docker_roots(self.board)
        return [
            *_content(self.board, docker_root, DOCKER_CONTENT),
            *_content(self.board, containerd_root, CONTAINERD_CONTENT),
            *_owner_files(self.board),
        ]


@dataclass
class RemoveSalt(Step[None]):
    """Removes Salt, the cluster's secrets and host names, and the board's mark.

    The minion's configuration goes first and the mark last, so a resumed reset knows how far this step got.
    """

    step_name = "remove_salt"

    def check(self) -> Diff:
        diff = Diff([f"remove {path}" for path in [*self._paths(), mark.PATH] if self.board.exists(path)])
        for file in self._hosts_files():
            diff += file.diff(self.board)
        return diff

    def apply(self) -> None:
        _remove(self.board, [mark.MINION])
        if self._has_packages():
            apt.purge(SALT_PACKAGES)
        apply_all(self.board, self._hosts_files())
        _remove(self.board, self._paths())
        if self.board.live:
            systemctl.run("daemon-reload")
        _remove(self.board, [mark.PATH])
        for pattern in BOOTSTRAP_FOLDERS:
            for folder in map(self.board.path, self.board.glob(pattern)):
                if os.path.isdir(folder) and not os.listdir(folder) and not os.path.ismount(folder):
                    os.rmdir(folder)

    def _has_packages(self) -> bool:
        """Return whether the bootstrap has installed Salt from its apt repository."""
        return self.board.exists(salt_onedir.PREFERENCES)

    def _paths(self) -> list[str]:
        board = self.board
        kept = {*_owner_files(board), *_existing(board, KEPT), layout.SECRETS, mark.PATH}
        paths = [mark.MINION, *salt_pip.links(board)]
        paths += [path for pattern in BOOTSTRAP_FILES for path in board.glob(pattern) if path not in kept]
        units = [f"/etc/systemd/system/{unit}" for unit in SALT_UNITS]
        paths += [path for path in units if (board.read(path) or "").startswith(service.MARK)]
        if self._has_packages():
            paths += ["/opt/saltstack", salt_onedir.SOURCES, salt_onedir.KEYRING, salt_onedir.PREFERENCES]
        return paths

    def _hosts_files(self) -> list[File]:
        return [File("/etc/hosts", without_block(text))] if (text := self.board.read("/etc/hosts")) else []


def _existing(board: Board, descriptions: dict[str, str]) -> dict[str, str]:
    return {path: description for pattern, description in descriptions.items() for path in board.glob(pattern)}


def _owner_files(board: Board) -> dict[str, str]:
    """Return path -> description of the owner's data outside Docker. Empty directories do not count."""
    found = {path: what for path, what in _existing(board, DATA).items() if service_data.has_content(board.path(path))}
    if _has_local_changes(board):
        found.update(
            _existing(board, dict.fromkeys([layout.FORMULA, BARE], "the formula, with changes made on this board"))
        )
    return found


def _has_local_changes(board: Board) -> bool:
    """Return whether the master's checkout of the formula has edits, stashes or commits that were never pushed."""
    if not board.exists(f"{layout.FORMULA}/.git"):
        return False
    git = ["git", "-c", "safe.directory=*", "-C", board.path(layout.FORMULA)]
    unpushed = ["rev-list", "HEAD", "--branches", "--not", "--remotes", "--tags"]
    queries = (["status", "--porcelain"], ["stash", "list"], unpushed)
    return any(process.logged([*git, *query]).stdout.strip() for query in queries)


def _docker_roots(board: Board) -> tuple[str, str]:
    """Return the data roots of Docker and of containerd."""
    docker = re.search(r'"data-root"\s*:\s*"(/.+?)"', board.read(layout.DOCKER_CONFIG) or "")
    top_level = (board.read("/etc/containerd/config.toml") or "").partition("\n[")[0]
    containerd = re.search(r"""^\s*root\s*=\s*["'](/.+?)["']""", top_level, re.MULTILINE)
    docker_root = docker[1] if docker else layout.DEFAULT_DOCKER_ROOT
    return docker_root, containerd[1] if containerd else layout.DEFAULT_CONTAINERD_ROOT


def _content(board: Board, root: str, patterns: tuple[str, ...]) -> list[str]:
    return [path for pattern in patterns for path in board.glob(f"{root}/{pattern}")]


def _require_no_mounts(board: Board, paths: list[str]) -> None:
    for path in paths:
        if mounted := mounts.inside(board.path(path)):
            raise Failure(f"cannot delete {path}: {mounted[0]} is a mount point", "unmount it")


def _remove(board: Board, paths: list[str]) -> None:
    """Remove files and directory trees. Raise Failure first if one contains a mount, such as an NFS volume."""
    _require_no_mounts(board, paths)
    for path in paths:
        try:
            files.remove_tree(board.path(path))
        except OSError as error:
            raise Failure(f"cannot delete {path}: {error.strerror}", "see `dmesg` on the board") from None
