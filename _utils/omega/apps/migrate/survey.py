"""Finds the Compose projects of a Docker host, and reads their files. Changes nothing. All functions raise Failure."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import os
import stat
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from typing import Annotated, Any, Optional

from omega.apps.data import file_servers, storage
from omega.apps.images.images import tcp_ports
from omega.apps.migrate import directory, originals, settings, standalone
from omega.apps.migrate.originals import Handover
from omega.apps.migrate.settings import Settings
from omega.apps.model import image_names
from omega.apps.model.naming import APP_LABEL, PROJECT_LABEL
from omega.apps.model.trees import Tree
from omega.apps.run import docker_api, runtime
from omega.apps.run.docker_api import engine
from omega.system import files, mounts, routes, service_data
from omega.system.layout import KEPT_ON_DISK
from omega.system.schema import Matches, Name
from omega.system.service_data import NETWORK_FILE_SYSTEMS, bound_folder, has_content, within

# Without `..`, so that the workstation can put it below a folder of its own.
AbsolutePath = Annotated[str, Matches(r"/|(/(?!\.\.?(/|$))[^/\x00]+)+")]
UNHEALTHY = "unhealthy"
# Where most containers write, and few keep data.
SCRATCH = ("/dev", "/etc", "/run", "/tmp", "/var/cache", "/var/lock", "/var/log", "/var/run", "/var/tmp")
MAX_SCRATCH_SIZE = 1_000_000  # bytes; a container that has written more may keep data there after all
DOCKER_INIT = ("/sbin/docker-init", "/usr/sbin/docker-init")  # the mount point of `init: true`
DELETED = 2  # the Kind of a change; see ContainerChanges in the Engine API
MAX_UNSAVED = 4
NO_FOLDER = "/nonexistent"  # of a project that has none, so that no path is in it
MAX_HASHED = 1_000_000  # bytes; a larger file is compared by its size and time, as rsync does


@dataclass(frozen=True)
class Mount:
    """
    A mount of a container.

    :param path: the file or directory with its data; None for a volume that is not on this host, such as a share
    :param volume: its name; "" for a bind mount
    :param is_plain_volume: Docker keeps its files itself
    :param definition: of a volume, as `settings.of_volume`
    """

    target: str
    is_writable: bool
    path: Optional[AbsolutePath] = None
    volume: Name = ""
    is_plain_volume: bool = False
    definition: list[str] = field(default_factory=list, repr=False)


@dataclass(frozen=True)
class Image:
    """An image. Its `id` depends on the host's image store."""

    id: str = ""
    architecture: str = ""
    settings: Settings = field(default_factory=dict, repr=False)


@dataclass(frozen=True)
class OriginalContainer:
    """
    A container, as it was created.

    :param state: Docker's, or UNHEALTHY
    :param image: as the Compose file has named it
    :param digest: of that image in its registry; "" if it has none
    :param runs: the image from which it was created
    :param networks: {name: its definition, as `settings.of_network`}
    :param ports: the published ones, such as 8080/tcp
    :param exposed: the TCP ports that its image or its service names
    :param unsaved: some of the paths that it has written outside its mounts
    :param depends_on: {service: condition}
    :param linked_from: the containers that have a `--link` to it on the default bridge
    :param has_default_address: as `settings.has_default_address`
    """

    name: Name
    state: Name
    service: Name = ""
    image: str = ""
    digest: Annotated[str, Matches("(sha256:[0-9a-f]{64})?")] = ""
    id: str = ""
    runs: Image = field(default_factory=Image)
    settings: Settings = field(default_factory=dict, repr=False)
    mounts: list[Mount] = field(default_factory=list)
    networks: dict[str, list[str]] = field(default_factory=dict)
    ports: list[str] = field(default_factory=list)
    exposed: list[int] = field(default_factory=list)
    unsaved: list[str] = field(default_factory=list)
    depends_on: dict[str, str] = field(default_factory=dict)
    linked_from: list[str] = field(default_factory=list)
    has_default_address: bool = False

    @property
    def is_active(self) -> bool:
        """Whether it has a process, or is about to get one."""
        return self.state in (*originals.ACTIVE, UNHEALTHY)

    @property
    def environment(self) -> dict[str, str]:
        """Its variables."""
        prefix = "Config.Env."
        return {
            key.removeprefix(prefix): "".join(item) for key, item in self.settings.items() if key.startswith(prefix)
        }


@dataclass(frozen=True)
class Original:
    """A project under plain Compose. `files`, `env_files` and `folder`: those with which it was started.

    :param idle_volumes: those that Compose has created for it, and that none of its containers mounts
    :param is_standalone: it is a container from `docker run`
    """

    name: Name
    folder: AbsolutePath
    files: list[AbsolutePath]
    env_files: list[AbsolutePath]
    containers: list[OriginalContainer]
    handover: Optional[Handover] = None
    idle_volumes: list[Name] = field(default_factory=list)
    is_standalone: bool = False

    @property
    def is_active(self) -> bool:
        """Whether one of its containers is."""
        return any(container.is_active for container in self.containers)

    @property
    def mounts(self) -> list[Mount]:
        """The mounts of all its containers."""
        return [mount for container in self.containers for mount in container.mounts]


@dataclass(frozen=True)
class Survey:
    """
    A Docker host.

    :param loose: the running containers of neither Compose, Swarm nor rpiomega that are not among the `projects`
    :param node_id: its NodeID in a swarm, or ""
    :param networks: {name: driver}
    :param volumes: {name: its definition, as `settings.of_volume`}
    """

    projects: list[Original]
    loose: list[OriginalContainer] = field(default_factory=list)
    architecture: Name = ""
    node_id: Name = ""
    networks: dict[str, str] = field(default_factory=dict)
    volumes: dict[str, list[str]] = field(default_factory=dict, repr=False)

    def __post_init__(self) -> None:
        if len({project.name for project in self.projects}) < len(self.projects):
            raise ValueError("two projects have the same name")


@dataclass(frozen=True)
class PathFacts:
    """
    A path, which need not exist. Sizes are in bytes.

    :param real: the path without links
    :param kind: file, directory, other, or "" if it does not exist
    :param size: or `storage.UNKNOWN_SIZE`
    :param share: where it is on its server, if it `is_share`
    :param free: on its file system, whose mount point is `disk`
    :param obstacle: as in `DirectoryState`, if the size is exact
    """

    real: AbsolutePath
    kind: Name = ""
    has_content: bool = False
    is_share: bool = False
    size: int = 0
    free: int = 0
    disk: str = "/"
    share: str = ""
    obstacle: str = ""


@dataclass(frozen=True)
class HostFile:
    """A regular file, with its `content` in base64."""

    mode: int
    content: str = field(repr=False)


@dataclass(frozen=True)
class _Inventory:
    """What the engine lists, which is asked for once. `names`, `linked_from`: by ID. `own_volumes`: by project."""

    containers: list[dict[str, Any]]
    names: dict[str, str]
    networks: dict[str, dict[str, Any]]
    volumes: dict[str, dict[str, Any]]
    own_volumes: dict[str, set[str]]
    linked_from: dict[str, list[str]]


def read(only: Optional[list[str]] = None, named: Optional[list[str]] = None) -> Survey:
    """
    Return the projects of this host, with its networks and volumes.

    :param only: these projects, and nothing `loose`
    :param named: standalone containers that count as projects even if they would not by default
    """
    inventory = _read_inventory()
    projects: dict[str, list[str]] = {}
    for item in inventory.containers:
        name = item["Labels"].get(PROJECT_LABEL)
        if name and item["Labels"].get(standalone.ONE_OFF_LABEL) == "False" and not standalone.is_managed(item):
            projects.setdefault(name, []).append(item["Id"])
    single, loose = _divide_standalone(inventory, {*(only or ()), *(named or ())}, taken=projects)
    projects.update(single)
    if only is not None:
        projects = {name: ids for name, ids in projects.items() if name in only}
        loose = []
    return Survey(
        projects=[project for name in sorted(projects) if (project := _project(name, projects[name], inventory))],
        loose=[_container(details, inventory) for details in _inspect(loose)],
        architecture=engine("GET", "/version")["Arch"],
        node_id=(engine("GET", "/info").get("Swarm") or {}).get("NodeID", ""),
        networks={name: network["Driver"] for name, network in inventory.networks.items()},
        volumes={name: settings.of_volume(volume) for name, volume in inventory.volumes.items()},
    )


def read_app(name: str) -> list[OriginalContainer]:
    """Return the containers of an app's services, to compare them with those of its original."""
    inventory = _read_inventory()
    listed = docker_api.containers(f"{APP_LABEL}={name}", f"{standalone.ONE_OFF_LABEL}=False")
    return [_container(details, inventory) for details in _inspect([item["Id"] for item in listed])]


def _divide_standalone(
    inventory: _Inventory, named: Collection[str], taken: Collection[str]
) -> tuple[dict[str, list[str]], list[str]]:
    """Return the IDs of the standalone containers: ({project: those of that name}, the others that run)."""
    by_name: dict[str, list[dict[str, Any]]] = {}
    for item in filter(standalone.is_standalone, inventory.containers):
        by_name.setdefault(standalone.project_name(inventory.names[item["Id"]]), []).append(item)
    projects = {}
    loose = []
    for name, items in by_name.items():
        active = [item["Id"] for item in items if item["State"] in originals.ACTIVE]
        is_default = any(_is_an_app(details, inventory) for details in _inspect(active))
        if name not in taken and (is_default or name in named or originals.read(name)):
            projects[name] = [item["Id"] for item in items]
        else:
            loose += active
    return projects, loose


def _is_an_app(details: dict[str, Any], inventory: _Inventory) -> bool:
    """Return whether its owner would expect a running standalone container to move without being named."""
    host = details["HostConfig"]
    is_linked = host.get("Links") or inventory.linked_from[details["Id"]]
    is_proxy = any(map(routes.is_web_port, _published(details)))
    manages_docker = any(mount.get("Source", "").endswith("/docker.sock") for mount in details["Mounts"])
    return not (host.get("AutoRemove") or is_linked or is_proxy or manages_docker)


def _published(details: dict[str, Any]) -> list[str]:
    ports = set()
    for port, bindings in (details["HostConfig"].get("PortBindings") or {}).items():
        ports |= {f"{item['HostPort']}/{port.partition('/')[2]}" for item in bindings or [] if item["HostPort"]}
    return sorted(ports)


def _read_inventory() -> _Inventory:
    containers = docker_api.containers()
    volumes = {volume["Name"]: volume for volume in engine("GET", "/volumes")["Volumes"] or []}
    own_volumes: dict[str, set[str]] = {}
    for name, volume in volumes.items():
        labels = volume["Labels"] or {}
        if APP_LABEL not in labels:
            own_volumes.setdefault(labels.get(PROJECT_LABEL, ""), set()).add(name)
    names = {item["Id"]: standalone.name_of(item) for item in containers}
    linked_from = {}
    for item in containers:  # a link gives it the name /OTHER/ALIAS
        linked_from[item["Id"]] = sorted({name.split("/")[1] for name in item["Names"] if name.count("/") > 1})
    networks = {network["Name"]: network for network in engine("GET", "/networks")}
    return _Inventory(containers, names, networks, volumes, own_volumes, linked_from)


def _inspect(ids: list[str]) -> list[dict[str, Any]]:
    return list(filter(None, (engine("GET", f"/containers/{container}/json") for container in ids)))


def _project(name: str, ids: list[str], inventory: _Inventory) -> Original | None:
    """Several files in one folder may have been started one by one, under the same name."""
    containers = sorted(_inspect(ids), key=lambda container: container["Created"], reverse=True)
    if not containers:
        return None
    labels = [container["Config"]["Labels"] or {} for container in containers]
    is_standalone = standalone.ONE_OFF_LABEL not in labels[0]
    if is_standalone:
        labels = [{}]
    folder = labels[0].get(f"{PROJECT_LABEL}.working_dir") or NO_FOLDER

    def paths(key: str) -> list[str]:
        names = [name for entry in labels for name in entry.get(f"{PROJECT_LABEL}.{key}", "").split(",") if name]
        return list(dict.fromkeys(_on_host(os.path.join(folder, name), inventory) for name in names))

    handover = originals.read(name)
    for container in containers:
        policy = container["HostConfig"]["RestartPolicy"]
        if handover and policy["Name"] == "no":  # an import has stopped it
            container["HostConfig"] = {
                **container["HostConfig"],
                "RestartPolicy": handover.policies.get(container["Id"]),
            }
    mounted = {mount.get("Name") for container in containers for mount in container["Mounts"]}
    compose_files = paths("config_files")
    return Original(
        name=name,
        folder=os.path.dirname(compose_files[0]) if compose_files else _on_host(folder, inventory),
        files=compose_files,
        env_files=paths("environment_file"),
        containers=sorted((_container(item, inventory) for item in containers), key=lambda item: item.name),
        handover=handover,
        idle_volumes=sorted(inventory.own_volumes.get(name, set()) - mounted),
        is_standalone=is_standalone,
    )


def _on_host(path: str, inventory: _Inventory) -> str:
    """Portainer runs Compose in its container, so the labels have the paths of that container."""
    path = os.path.normpath(path)
    if os.path.exists(path):
        return path
    for mount in (mount for container in inventory.containers for mount in container["Mounts"]):
        source = (
            inventory.volumes.get(mount["Name"], {}).get("Mountpoint") if mount.get("Name") else mount.get("Source")
        )
        if source and within(path, mount["Destination"]):
            candidate = os.path.join(source, os.path.relpath(path, mount["Destination"]))
            if os.path.exists(candidate):
                return os.path.normpath(candidate)
    return path


def _container(details: dict[str, Any], inventory: _Inventory) -> OriginalContainer:
    config = details["Config"]
    is_unhealthy = (details["State"].get("Health") or {}).get("Status") == UNHEALTHY and details["State"]["Running"]
    image = engine("GET", f"/images/{details['Image']}/json") or {}
    networks = sorted(details["NetworkSettings"]["Networks"] or ())
    return OriginalContainer(
        name=originals.name_of(details),
        state=UNHEALTHY if is_unhealthy else details["State"]["Status"],
        service=standalone.service_of(details),
        image=config["Image"],
        digest=_digest(config["Image"], image),
        id=details["Id"],
        runs=_image(image),
        settings=settings.of_container(details, inventory.names),
        mounts=[_mount(mount, inventory) for mount in details["Mounts"] if mount["Type"] in ("bind", "volume")],
        networks={
            name: settings.of_network(inventory.networks[name]) for name in networks if name in inventory.networks
        },
        ports=_published(details),
        exposed=list(tcp_ports(config)),
        unsaved=_unsaved_paths(details),
        depends_on=originals.dependencies(details),
        linked_from=inventory.linked_from.get(details["Id"], []),
        has_default_address=settings.has_default_address(details),
    )


def _unsaved_paths(details: dict[str, Any]) -> list[str]:
    """Return examples of what a container has written outside its mounts, the most likely data first."""
    changes = engine("GET", f"/containers/{details['Id']}/changes") or []
    size = (engine("GET", f"/containers/{details['Id']}/json?size=true") or {}).get("SizeRw") or 0
    # Docker's list also has the parents of each changed file, and the mount points.
    parents = {os.path.dirname(change["Path"]) for change in changes}
    ignored = [*DOCKER_INIT, *(details["HostConfig"].get("Tmpfs") or ())]
    ignored += [os.path.normpath(mount["Destination"]) for mount in details["Mounts"]]
    paths = []
    for change in changes:
        path = change["Path"]
        is_written = change["Kind"] != DELETED and path not in parents
        if is_written and "/__pycache__" not in path and not any(within(path, root) for root in ignored):
            paths.append(path)
    scratch = {path for path in paths if any(within(path, root) for root in SCRATCH)}
    examples = sorted(set(paths) - scratch)
    if size > MAX_SCRATCH_SIZE:
        examples += sorted(scratch)
    return examples[:MAX_UNSAVED]


def _image(details: dict[str, Any]) -> Image:
    return Image(details.get("Id", ""), details.get("Architecture", ""), settings.flatten(details))


def _digest(name: str, image: dict[str, Any]) -> str:
    """The tag may have moved since the container was created, so its image counts."""
    repository = image_names.split_tag(image_names.full_tag(name))[0]
    for reference in image.get("RepoDigests") or ():
        if image_names.split_tag(image_names.full_tag(reference))[0] == repository:
            return image_names.digest(reference)
    return str(image["Id"]) if image.get("Descriptor") else ""  # in containerd's store, the ID is the digest


def _mount(mount: dict[str, Any], inventory: _Inventory) -> Mount:
    target = os.path.normpath(mount["Destination"])
    if mount["Type"] == "bind":
        return Mount(target, mount["RW"], "/" + os.path.normpath(mount["Source"]).lstrip("/"))
    volume = inventory.volumes.get(mount["Name"], {})
    is_plain = volume.get("Driver") == "local" and not volume["Options"]
    path = volume["Mountpoint"] if is_plain else bound_folder(volume.get("Options") or {})
    return Mount(target, mount["RW"], path or None, mount["Name"], is_plain, settings.of_volume(volume))


def describe(paths: list[str], exact: bool) -> dict[str, PathFacts]:
    """Return the facts of paths. `exact`: count their bytes however long that takes, except those of a share."""
    return {path: _describe(path, exact) for path in paths}


def _describe(path: str, exact: bool) -> PathFacts:
    real = os.path.realpath(path)
    types = mounts.known("1")
    disk = mounts.mount_point(real, types)
    is_share = service_data.is_share(types.get(disk, ""))
    kind = "other" if os.path.lexists(real) else ""
    size = 0
    obstacle = ""
    if os.path.isfile(real):
        kind = "file"
        size = os.path.getsize(real)
    elif os.path.isdir(real) and exact and not is_share:
        kind = "directory"
        state = directory.read_state(real)
        size = state.size
        obstacle = state.obstacle
    elif os.path.isdir(real):
        kind = "directory"
        size = storage.measure([real])[real]
    has_files = Tree(real, [KEPT_ON_DISK, "lost+found"]).has_files()
    share = ""
    if is_share and (mount := mounts.table("1")[disk]).kind in NETWORK_FILE_SYSTEMS:
        share = f"{mount.source} {mount.root} {os.path.relpath(real, disk)}"
    return PathFacts(real, kind, has_files, is_share, size, files.free_bytes(real), disk or "/", share, obstacle)


def fingerprint(path: str) -> str:
    """Return a digest of the names and contents of a file or directory, which is the same for a copy of it."""
    root = os.path.realpath(path)
    digest = hashlib.sha256(_summary(root).encode())
    if not os.path.isdir(root):
        return digest.hexdigest()
    for folder, folders, names in os.walk(root, onerror=_fail):
        folders[:] = sorted(set(folders) - {KEPT_ON_DISK, "lost+found"})
        for name in (*folders, *sorted(names)):
            entry = os.path.join(folder, name)
            digest.update(os.fsencode(f"{os.path.relpath(entry, root)}\0{_summary(entry)}\0"))
    return digest.hexdigest()


def _fail(error: OSError) -> None:
    raise error


def _summary(path: str) -> str:
    status = os.lstat(path)
    if stat.S_ISLNK(status.st_mode):
        return f"link {os.readlink(path)}"
    if not stat.S_ISREG(status.st_mode):
        return str(stat.S_IFMT(status.st_mode))
    return f"{status.st_size} {int(status.st_mtime)}" if status.st_size > MAX_HASHED else files.sha256(path)


def find_writers(paths: list[str]) -> dict[AbsolutePath, str]:
    """Return {path without links: its writer} for the shared folders, and for open files at or below some paths."""
    mounted = {os.path.realpath(path) for path in paths}
    examples = {}
    for program, file in _open_for_writing():
        for path in mounted:
            if within(file, path):
                examples[program, path] = file
    found = {file: f"the process {program}" for (program, _), file in examples.items()}
    shares = {os.path.realpath(path): server for path, server in file_servers.shares().items()}
    for path, aliases in mounts.all_paths(shares).items():
        found.update(dict.fromkeys(aliases, shares[path]))
    return found


def _open_for_writing() -> Iterator[tuple[str, str]]:
    """Yield (program, path) for the processes outside containers. Their arguments may have secrets."""
    for process in (f"/proc/{name}" for name in os.listdir("/proc") if name.isdigit()):
        try:
            if _is_in_a_container(process):
                continue
            with open(f"{process}/comm", encoding="utf-8", errors="replace") as file:
                program = file.read().strip()
            descriptors = os.listdir(f"{process}/fd")
        except OSError:  # it has ended
            continue
        for link in (f"{process}/fd/{number}" for number in descriptors):
            with contextlib.suppress(OSError):  # it was closed
                path = os.readlink(link)
                # The link's mode is that with which the file was opened: proc_pid_fd(5).
                if os.lstat(link).st_mode & stat.S_IWUSR and not path.endswith(" (deleted)"):
                    yield program, path


def _is_in_a_container(process: str) -> bool:
    """A service with PrivateTmp has other mounts, and one in a chroot another root. A container has both."""
    has_other_mounts = os.readlink(f"{process}/ns/mnt") != os.readlink("/proc/self/ns/mnt")
    return has_other_mounts and not os.path.samefile(f"{process}/root", "/")


def read_app_sources(name: str) -> list[str]:
    """Return the paths and external volumes that an app of this node mounts."""
    version = runtime.App(name).installed()
    return [*version.paths(), *version.external("volumes")] if version else []


def with_content(paths: list[str]) -> list[str]:
    """Return those of some paths that are files, or directories with an entry."""
    return list(filter(has_content, paths))


def list_files(root: str, excluded: list[str], limit: int) -> dict[AbsolutePath, int]:
    """Return {path: bytes} of the regular files at or below a path. Stop once they have more than `limit` bytes."""
    sizes = {}
    total = 0
    for path in _walk(root, excluded):
        sizes[path] = os.path.getsize(path)
        total += max(sizes[path], 4096)  # many empty files take space too
        if total > limit:
            return {root: total}
    return sizes


def _walk(root: str, excluded: list[str]) -> Iterator[str]:
    if os.path.isfile(root):
        yield root
    for folder, folders, names in os.walk(root):
        folders[:] = [name for name in folders if name != ".git" and os.path.join(folder, name) not in excluded]
        paths = [os.path.join(folder, name) for name in sorted(names)]
        yield from (path for path in paths if path not in excluded and os.path.isfile(path))


def read_files(paths: list[str]) -> dict[str, HostFile]:
    """Return those of some paths that are regular files, or links to such."""
    found = {}
    for path in filter(os.path.isfile, paths):
        with open(path, "rb") as file:
            found[path] = HostFile(stat.S_IMODE(os.stat(path).st_mode), base64.b64encode(file.read()).decode())
    return found
