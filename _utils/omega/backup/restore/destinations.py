"""Decides where a snapshot may be restored, and removes privileges from restored files before they are installed.

Root on a node can write any snapshot to that node's repository. Restoring it must not give the same attacker root on
the board that replaces the node. See docs/security.md.
"""

from __future__ import annotations

import os
import pwd
import stat
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from omega.apps.data.model import NODE
from omega.apps.model import naming
from omega.apps.model.trees import Tree, is_directory, outermost
from omega.backup.facts import installed_versions, paths_below, real_claims
from omega.backup.groups import MASTER_PATHS, NODE_PATHS, is_system_location
from omega.backup.restore.equality import identical
from omega.repository.errors import RestoreError
from omega.system import files, mounts, process
from omega.system.service_data import DISPOSABLE, belongs_to_docker, within

INACTIVE_SUFFIX = ".from-backup"
COPY_TIMEOUT = 3600  # seconds
# containerd searches /opt/containerd/bin for its programs; the others are Salt's default file and pillar roots.
_RESERVED_PATHS = (*NODE_PATHS, *MASTER_PATHS, "/opt/containerd", "/srv/salt", "/srv/pillar")
# Files in a home that grant a login, run at login, or replace commands such as sudo, docker and python3. The account
# that rpiomega uses has sudo without a password.
_LOGIN_FILES = (
    *(".ssh/authorized_keys", ".ssh/authorized_keys2", ".ssh/environment", ".ssh/rc", ".pam_environment"),
    *(".profile", ".bashrc", ".bash_aliases", ".bash_login", ".bash_logout", ".bash_profile"),
    *(".zshenv", ".zshrc", ".zprofile", ".zlogin", ".config/fish"),
    *(".config/autostart", ".config/environment.d", ".config/systemd", ".local/share/systemd"),
    *("bin", ".local/bin", ".local/lib", ".docker/cli-plugins", ".docker/config.json"),
    *(".bash_completion", ".local/share/bash-completion", ".inputrc"),
)
_FIRST_USER_ID = 1000  # UID_MIN in login.defs(5)
_CAPABILITIES = "security.capability"  # capabilities(7)


def resolve_parent(path: str) -> str:
    """Return the path that a rename to `path` replaces: symlinks are resolved, except in the last component."""
    return os.path.join(os.path.realpath(os.path.dirname(path)), os.path.basename(path))


@dataclass(frozen=True)
class Destinations:
    """The locations on this node that a snapshot may replace.

    :param named: paths that the owner named in the site file or in the command; they may be system locations
    :param docker_root: Docker's data root; "" without Docker
    """

    named: tuple[str, ...] = ()
    docker_root: str = ""

    def is_reserved(self, path: str) -> bool:
        """Return whether a resolved path is never replaced: files of rpiomega, Salt or Docker, and login files."""
        reserved = self._reserved()
        if self._is_named(path) and not belongs_to_docker(path, self.docker_root):  # such as /var/lib/docker/appdata
            reserved.discard(self.docker_root)
        return any(within(path, other) for other in reserved)

    def require(self, path: str, subject: str) -> None:
        """Raise RestoreError (forbidden) unless a snapshot may replace this resolved path."""
        if self.is_reserved(path):
            hint = "inspect the data with `rpiomega restore file --to`"
            raise RestoreError("forbidden", f"{path} belongs to the node itself, and is not restored", hint, subject)
        if not self._is_permitted(path):
            cause = f"the backup names the system location {path}, but the site file does not"
            hint = f"only if a service of yours keeps its data there, add {path} to `backup.volumes`"
            raise RestoreError("forbidden", cause, hint, subject)

    def may_mount(self, path: str) -> bool:
        """Return whether a container that a snapshot describes may mount this path of the node."""
        real = os.path.realpath(path)
        return self._is_permitted(real) and not self.is_reserved(real) and not paths_below(real, self._reserved())

    def protect(self, target: str, restored: str) -> tuple[list[str], list[str]]:
        """Deactivate the restored copies of reserved paths below `target` by renaming them with INACTIVE_SUFFIX.

        :param restored: the restored copy of `target`, before it is moved into place
        :return: (action lines, the existing paths below `target` that must stay in place)
        :raises RestoreError: link: a symlink or a file would replace a directory with reserved paths, or the reverse
        """
        location = resolve_parent(target)
        names = [os.path.relpath(path, location) for path in paths_below(location, self._reserved())]
        if not names or identical(restored, target):
            return [], []
        if os.path.islink(target) or not is_directory(restored):
            cause = "is a directory in only one of the backup and this node, and holds the node's own files"
            raise RestoreError("link", f"{cause}; if it was a symlink, create that on the node", "", target)
        actions = []
        for name in names:
            entry = _first_non_directory(restored, name)
            saved = os.path.join(restored, entry)
            current = os.path.join(target, entry)
            if os.path.lexists(saved) and not identical(saved, current):
                files.remove_tree(saved + INACTIVE_SUFFIX)
                os.rename(saved, saved + INACTIVE_SUFFIX)
                actions.append(f"restore {current} as {current}{INACTIVE_SUFFIX}: review it before you use it")
        return actions, existing_paths(target, names)

    def _is_permitted(self, path: str) -> bool:
        return not is_system_location(path) or self._is_named(path)

    def _is_named(self, path: str) -> bool:
        return any(within(path, named) for named in self.named)

    def _reserved(self) -> set[str]:
        homes = [user.pw_dir for user in pwd.getpwall() if user.pw_uid == 0 or user.pw_uid >= _FIRST_USER_ID]
        paths = {os.path.join(home, name) for home in homes for name in _LOGIN_FILES}
        # A forged record of kept data would let `kept restore` write anywhere.
        paths |= {*_RESERVED_PATHS, naming.kept_of(NODE), self.docker_root} - {""}
        # A symlink on the way to a reserved path must not be replaced either.
        resolved_homes = {os.path.join(resolve_parent(home), name) for home in homes for name in _LOGIN_FILES}
        return paths | resolved_homes | {os.path.realpath(path) for path in paths}


def refuse_app_data(target: Tree, volume: str = "") -> None:
    """Raise RestoreError (app_data) if replacing a tree would replace an installed app's mount that has files.

    Only a release does that: with the version that wrote the data, and with an entry in `rpiomega kept`.

    :param target: with its real path, which is "" if it does not exist
    :param volume: the name of the volume whose data it is
    """
    if not target.path:
        return
    for version in installed_versions():
        paths = [claim.path for claim in real_claims([version]) if claim.use != DISPOSABLE]
        if volume in version.external("volumes"):
            paths.append(target.path)
        for path in filter(target.covers, paths):
            if Tree(path).without(target.excluded_paths).has_files():
                app = version.name
                hint = f"rpiomega restore app {app}; for a library or single files: rpiomega restore file {app}:PATH"
                raise RestoreError("app_data", f"the app {app} has data in {path}", hint, volume or target.path)


def refuse_mounts(target: str) -> None:
    """Raise RestoreError (mounted) if renaming `target` would move a mounted file system."""
    hint = "restore the files to another directory with `rpiomega restore file --to`"
    # os.path.ismount does not detect a bind mount from the same file system.
    if os.path.realpath(target) in mounts.known():
        raise RestoreError("mounted", "cannot replace a mount point", hint, target)
    if inside := mounts.inside(target):
        cause = f"contains the mount point {inside[0]}, which would be moved along with the current files"
        raise RestoreError("mounted", cause, hint, target)


def existing_paths(target: str, names: Iterable[str]) -> list[str]:
    """Return the paths of the relative `names` that exist below the directory `target`."""
    paths = () if os.path.islink(target) else (os.path.join(target, name) for name in names)
    return [path for path in paths if os.path.lexists(path)]


def copy_reserved(target: str, restored: str, reserved: Iterable[str]) -> None:
    """Copy the paths that `Destinations.protect` has returned into `restored`, which will replace all of `target`.

    :raises RestoreError: not_restored
    """
    for name in outermost(_first_non_directory(target, os.path.relpath(path, target)) for path in reserved):
        files.remove_tree(os.path.join(restored, _first_non_directory(restored, name)))
        command = ["env", f"--chdir={target}", "cp", "--archive", "--parents", "--", name, restored]
        result = process.run(command, COPY_TIMEOUT)
        if result.returncode:
            raise RestoreError("not_restored", f"cannot keep {name}: {result.error}", "see `df -h`", target)


def remove_privileges(restored: str) -> list[str]:
    """Delete device files, and clear setuid bits, setgid bits and capabilities of files, at and below a path.

    :return: an action line if anything was changed
    """
    changed = []
    for path in _non_directories(restored):
        mode = os.lstat(path).st_mode
        if stat.S_ISBLK(mode) or stat.S_ISCHR(mode):
            os.remove(path)
            changed.append(path)
        elif stat.S_ISREG(mode):
            has_capabilities = bool(mode & 0o111) and _CAPABILITIES in os.listxattr(path)
            if has_capabilities:
                os.removexattr(path, _CAPABILITIES)
            if has_capabilities or mode & (stat.S_ISUID | stat.S_ISGID):
                os.chmod(path, stat.S_IMODE(mode) & ~(stat.S_ISUID | stat.S_ISGID))
                changed.append(path)
    if not changed:
        return []
    first = os.path.relpath(changed[0], os.path.dirname(restored))
    more = f" and {len(changed) - 1} more" if len(changed) > 1 else ""
    return [f"omit setuid bits, capabilities and device files: {first!a}{more}"]


def _non_directories(top: str) -> Iterator[str]:
    if not is_directory(top):
        yield top
        return
    for folder, _, names in os.walk(top):
        yield from (os.path.join(folder, name) for name in names)


def _first_non_directory(top: str, name: str) -> str:
    """Return the shortest prefix of the relative path `name` that is not a directory below `top`, or else `name`."""
    parts = name.split("/")
    prefixes = ("/".join(parts[:depth]) for depth in range(1, len(parts)))
    return next((prefix for prefix in prefixes if not is_directory(os.path.join(top, prefix))), name)
