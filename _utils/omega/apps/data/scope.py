"""Applies `ownership` to this node: with its links, its disks, and the writers that no record knows."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from urllib.parse import quote

from omega.apps.data import file_servers
from omega.apps.data.model import DataPlan
from omega.apps.model import mounts as app_mounts
from omega.apps.model import naming, owner_labels, ownership
from omega.apps.model.ownership import LIBRARY, OWN, Claim
from omega.apps.model.trees import Tree, common, covered
from omega.apps.model.version import AppVersion
from omega.apps.run import docker_api, requirements, runtime
from omega.system import files, layout, mounts, service_data
from omega.system.errors import Failure
from omega.system.service_data import DISPOSABLE, SHARED, within

NOT_BACKED_UP = "its backup mode is `no`"
_COMMON_DIRECTORY = re.compile(r"/(home(/[^/]+)?|media|mnt|opt|root|srv|usr)")


@dataclass(frozen=True)
class Scope:
    """
    What a version has on this node.

    :param own: like `libraries` and `untouched`, from `omega.apps.model.ownership`
    :param data: the mounted paths in `own`
    :param inner_libraries: the disks and the file servers' shares below its mounts
    """

    own: list[Tree]
    libraries: list[Tree]
    untouched: dict[str, str]
    data: list[str]
    inner_libraries: list[Tree]


def of(version: AppVersion) -> Scope:
    """Return the scope of a version. Raise Failure if an app could have redirected one of its paths."""
    app = version.name
    installed = runtime.installed_mounts()
    mounted = _own_claims(version, installed)
    claims = [*mounted, *foreign_claims(app), *_claims_of_the_node(app, mounted)]
    own = _split_at_mount_points(ownership.own_trees(app, claims))
    data = [claim.path for claim in mounted if claim.path != folder_of(app) and covered(claim.path, own)]
    read_only = [app_mounts.resolve_trusted(path, installed) for path in version.read_only_libraries()]
    libraries = ownership.library_trees(app, claims) + ownership.read_only_trees(read_only, claims)
    untouched = ownership.paths_left(app, claims)
    inner = {claim.path for claim in claims if claim.is_inner_library}
    inner = inner.intersection(untouched) - {tree.path for tree in libraries}
    return Scope(own, libraries, untouched, data, ownership.read_only_trees(inner, claims))


def folder_of(app: str) -> str:
    """Return an app's folder, without links."""
    return os.path.realpath(naming.folder_of(app))


def for_update(old: AppVersion, new: AppVersion) -> DataPlan:
    """Return what returns if `new` fails: the paths that are the own data of both versions."""
    before = of(old)
    after = of(new)
    both = common(before.own, after.own)
    opted_out = [path for path in _opted_out(new) if covered(path, both)]
    unsaved = dict.fromkeys(opted_out, NOT_BACKED_UP) | dict.fromkeys(_remote_volumes(new), "it is not on this node")
    trees = [tree.without(opted_out) for tree in both if tree.path not in opted_out and _can_be_saved(tree)]
    has_own_data = any(covered(path, trees) for path in (*before.data, *after.data))
    if not has_own_data and not after.untouched:  # with only a library, `rollback --with-data` must work too
        trees = []
    untouched = {path: reason for path, reason in before.untouched.items() if covered(path, after.own)}
    return DataPlan(trees=trees, untouched=untouched | after.untouched, unsaved=unsaved)


def for_replacement(old: AppVersion, new: AppVersion, available: Sequence[Tree], fills_gaps: bool) -> DataPlan:
    """
    Return what earlier data replaces: those of its paths that are the own data of both versions.

    :param available: the trees of the earlier data
    :param fills_gaps: also the other paths of `new` that have no file now, such as a library on a new disk
    """
    after = of(new)
    both = common(of(old).own, after.own)
    if fills_gaps:
        gaps = [tree for tree in (*after.own, *after.libraries) if not covered(tree.path, both)]
        inner = [tree.path for tree in both]
        both += [tree.without(inner) for tree in gaps if not tree.has_files()]
    trees = common(both, available)
    untouched = {path: reason for path, reason in after.untouched.items() if not covered(path, trees)}
    unsaved = {}
    opted_out = _opted_out(new)
    for path in after.data:
        if not covered(path, both):
            untouched[path] = "it is not the own data of the current version"
        elif path in opted_out and not covered(path, trees):
            untouched[path] = NOT_BACKED_UP
        elif not covered(path, trees):
            unsaved[path] = "the earlier data does not have it"
    return DataPlan(trees=trees, untouched=untouched, unsaved=unsaved)


def with_additions(data_plan: DataPlan, new: AppVersion, available: Sequence[Tree]) -> DataPlan:
    """Return a result of `for_replacement` with the paths of `new` that it does not replace, such as its libraries."""
    after = of(new)
    reached = [*after.own, *after.libraries, *after.inner_libraries]
    roots = {tree.path for tree in reached} | {path for tree in data_plan.trees for path in tree.excluded_paths}
    roots = {path for path in roots if not covered(path, data_plan.trees)}
    replaced = [tree.path for tree in data_plan.trees]
    unreplaced = [Tree(path).without([*roots, *replaced]) for path in roots]
    untouched = dict(data_plan.untouched)
    libraries = []
    for tree in common(common(unreplaced, reached), available):
        if runtime.absent_disk(tree.path, ""):
            untouched[tree.path] = "its disk is not mounted"
        elif os.path.exists(tree.path) and not os.access(tree.path, os.W_OK):
            untouched[tree.path] = "this node cannot write there"
        else:
            untouched.pop(tree.path, None)
            libraries.append(tree)
    return replace(data_plan, untouched=untouched, libraries=libraries)


def require_replaceable(old: AppVersion, new: AppVersion, trees: Sequence[Tree]) -> None:
    """Raise Failure if the trees of a plan have files that are not the own data of both versions by now."""
    both = common(of(old).own, of(new).own)
    for tree in trees:
        if tree not in common([tree], both) and tree.has_files():
            raise Failure(f"{tree.path} has got another writer or disk since the plan", "run the same command again")


def for_departure(version: AppVersion, group: Sequence[str] = ()) -> DataPlan:
    """
    Return what a move takes from this node, with caches and libraries, and what others would lose by that.

    :param group: the apps that move too, and so lose nothing
    """
    claims = _own_claims(version, runtime.installed_mounts())
    others = [claim for claim in foreign_claims(version.name) if claim.app not in group]
    claims += [*others, *_claims_of_the_node(version.name, claims)]
    roots = [os.path.realpath(root) for root in version.data_roots()]
    untouched = {}
    for claim in claims:
        owner = ownership.owner_of(claim.path, claims)
        if owner.app != version.name and any(within(claim.path, root) for root in roots):
            untouched[claim.path] = owner.describe()
    trees = [Tree(root).without([*untouched, *_on_each_disk(roots)]) for root in roots if root not in untouched]
    return DataPlan(trees=_split_at_mount_points(trees), untouched=untouched)


def resolve(tree: Tree) -> Tree:
    """Return a tree with this node's real path in place of a version's path, or of a volume's name."""
    path = os.path.realpath(tree.path) if tree.path.startswith("/") else directory_of(tree.path)
    return replace(tree, path=path)


# -- claims ------------------------------------------------------------------------------------------------


def _own_claims(version: AppVersion, installed: list[app_mounts.Mount]) -> list[Claim]:
    folder, *mounted = ownership.claims_of(version)
    claims = [replace(folder, path=folder_of(version.name))]
    claims += [replace(claim, path=app_mounts.resolve_trusted(claim.path, installed)) for claim in mounted]
    return claims + _external_volumes(version)


def foreign_claims(app: str) -> list[Claim]:
    """Return where others write on this node: apps, containers, people through a file server, and the cluster."""
    claims = list(_of_containers(app))
    for name in runtime.app_names():
        if name != app and (version := runtime.App(name).installed()):  # a damaged one may write anywhere
            claims += ownership.claims_of(version) + _external_volumes(version)
    for path, server in file_servers.shares().items():
        claims.append(Claim(path, "", LIBRARY, f"{server} shares it", is_inner_library=True))
    for path in filter(None, (app_mounts.backup_folder(), layout.APP_DATA, *app_mounts.docker_directories())):
        claims.append(Claim(path, "", LIBRARY, "it belongs to the cluster"))
    hanging = requirements.hanging_shares()
    resolved = [replace(claim, path=app_mounts.real_path(claim.path, hanging)) for claim in claims]
    all_paths = mounts.all_paths({claim.path for claim in resolved})
    everywhere = [replace(claim, path=path) for claim in resolved for path in sorted(all_paths[claim.path])]
    # A file manager that sees an app's folder must not take its protection away.
    return [claim for claim in everywhere if claim.path != folder_of(app)]


def _of_containers(app: str) -> Iterator[Claim]:
    for container in docker_api.containers():
        if naming.is_original(container) or container["Labels"].get(naming.PROJECT_LABEL) == app:
            continue
        if {naming.APP_LABEL, naming.SUPERVISOR_LABEL} & container["Labels"].keys():
            continue
        reason = f"the container {container['Names'][0].lstrip('/')} writes there"
        for mount in container["Mounts"]:
            if not mount.get("RW"):
                continue
            if path := directory_of(mount["Name"]) if mount.get("Name") else mount.get("Source"):
                yield Claim(path, "", LIBRARY, reason)


def _claims_of_the_node(app: str, mounted: Sequence[Claim]) -> Iterator[Claim]:
    """Yield what is in or at an app's mounts without being its data."""
    paths = {claim.path for claim in mounted}
    for path in filter(_COMMON_DIRECTORY.fullmatch, paths):
        yield Claim(path, "", LIBRARY, "people and other programs write there")
    for point in mounts.known("1").keys() - paths:
        yield Claim(point, "", LIBRARY, "it is another file system", is_inner_library=True)
    uploads = map(os.path.realpath, (naming.incoming_of(app), naming.replaced_files_of(app)))
    for path in (*uploads, *_on_each_disk(paths)):
        yield Claim(path, app, DISPOSABLE)


def _on_each_disk(paths: Iterable[str]) -> list[str]:
    """Return the entries at the top of a file system that are nobody's data, for those paths that are such a top."""
    tops = [path for path in paths if path in mounts.known("1") or os.path.ismount(path)]
    return [f"{top}/{name}" for top in tops for name in (layout.KEPT_ON_DISK, "lost+found")]


def _split_at_mount_points(trees: list[Tree]) -> list[Tree]:
    points = mounts.known("1")
    split = []
    for tree in trees:
        for root in sorted({tree.path, *filter(tree.covers, points)}):
            split.append(Tree(root).without([*tree.excluded_paths, *points]))
    return split


def _can_be_saved(tree: Tree) -> bool:
    return os.path.isdir(tree.path) or os.path.isfile(tree.path)


# -- volumes and backup modes ------------------------------------------------------------------------------


def _written_volumes(version: AppVersion) -> dict[str, str]:
    """Return {name: its use} of the writable volumes that are not among `AppVersion.paths`."""
    uses = {}
    for service in version.services.values():
        for mount in service["volumes"]:
            if mount["type"] != "volume" or mount.get("read_only"):
                continue
            volume = version.compose["volumes"][mount["source"]]
            options = volume.get("driver_opts", {})
            if not service_data.bound_folder(options) and options.get("type") not in service_data.MEMORY_FILE_SYSTEMS:
                kinds = (DISPOSABLE, SHARED, LIBRARY)
                label = service_data.exemption(service["labels"], volume["name"], mount["target"], kinds)
                uses[volume["name"]] = LIBRARY if label == SHARED else label or OWN
    return uses


def _external_volumes(version: AppVersion) -> list[Claim]:
    claims = []
    for name, use in _written_volumes(version).items():
        directory = directory_of(name)
        if directory and LIBRARY in (use, version.uses.get(directory)):
            claims.append(Claim(directory, version.name, LIBRARY, "it is a library"))
        elif directory:
            claims.append(Claim(directory, version.name, use))
    return claims


def _remote_volumes(version: AppVersion) -> list[str]:
    return sorted(name for name, use in _written_volumes(version).items() if use == OWN and not directory_of(name))


def directory_of(name: str) -> str:
    """Return the directory of a Docker volume; "" if it is absent, or mounts a share or a device."""
    volume = docker_api.engine("GET", f"/volumes/{quote(name)}")
    if not volume or volume.get("Driver", "local") != "local":
        return ""
    directory = service_data.bound_folder(volume["Options"]) if volume["Options"] else volume["Mountpoint"]
    return os.path.realpath(directory) if directory else ""


def _opted_out(version: AppVersion) -> list[str]:
    """Return the paths that the owner keeps out of the backups, where a checkpoint might go."""
    site_modes = json.loads(files.read(layout.BACKUP_SETTINGS) or "{}").get("volumes") or {}
    modes = {}
    for path in version.data_paths():
        users = [service for name, service in version.services.items() if path in version.mounted_by(name)]
        if {service["labels"].get(owner_labels.BACKUP) for service in users} - {None} == {"no"}:
            modes[path] = "no"
    for volume in version.compose["volumes"].values():
        if mode := site_modes.get(volume["name"]) or volume.get("labels", {}).get(owner_labels.BACKUP):
            modes[directory_of(volume["name"])] = mode
    modes |= site_modes
    return [os.path.realpath(path) for path, mode in modes.items() if mode == "no" and path.startswith("/")]
