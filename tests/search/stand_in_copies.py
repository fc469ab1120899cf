"""
STAND-INS for restic and rsync in the fast search. They write file by file, so the power can be cut in the middle.

Like the programs, they cross mount points, and delete whatever their options do not protect.
"""

import argparse
import fnmatch
import hashlib
import os
import shutil
import stat
import time
from dataclasses import dataclass
from datetime import datetime, timezone
from pathlib import Path

from omega.repository.errors import ResticError
from tests.search import power


@dataclass(frozen=True)
class Saved:
    """A file, or with the `content` None a directory."""

    mode: int
    mtime: int
    content: bytes


def read_tree(root, is_excluded=lambda name: False):
    """Return {name: Saved} for a tree, parents first. The root's name is "", and the others begin with a slash."""
    tree = {}
    pending = [""]
    while pending:
        name = pending.pop()
        if not is_excluded(name):
            tree[name] = _read(root + name)
            if tree[name].content is None:
                pending += [f"{name}/{child}" for child in sorted(os.listdir(root + name))]
    return tree


def _read(path):
    status = os.lstat(path)
    content = None if stat.S_ISDIR(status.st_mode) else Path(path).read_bytes()
    return Saved(stat.S_IMODE(status.st_mode), status.st_mtime_ns, content)


def write_tree(root, tree):
    """Write a result of `read_tree` in place. A cut can leave a file empty."""
    for name, saved in tree.items():
        path = root + name
        if saved.content is None:
            os.makedirs(path, exist_ok=True)
        elif not os.path.exists(path) or _read(path).content != saved.content:
            with open(path, "wb") as file:
                power.step(f"write {path}")
                file.write(saved.content)
    with power.through(None):
        for name, saved in tree.items():
            os.chmod(root + name, saved.mode)
            os.utime(root + name, ns=(saved.mtime, saved.mtime))


def mirror(root, tree, is_excluded=lambda name: False):
    """Do what `rsync --archive --delete` does at its receiving end."""
    present = read_tree(root, is_excluded) if os.path.exists(root) else {}
    for name in sorted(present.keys() - tree.keys(), reverse=True):
        if present[name].content is not None:
            os.unlink(root + name)
        elif not os.listdir(root + name):
            os.rmdir(root + name)
    write_tree(root, tree)


def rsync(command):
    """Return the exit code and the output of a local rsync, which may be in bubblewrap's sandbox."""
    binds = {command[at + 2]: command[at + 1] for at, word in enumerate(command) if word in ("--bind", "--ro-bind")}
    source, target = (binds.get(path.rstrip("/") + "/", path.rstrip("/")) for path in command[-2:])
    is_excluded = matcher([word.removeprefix("--exclude=") for word in command if word.startswith("--exclude=")])
    try:
        if any(word.startswith("--delete") for word in command):
            mirror(target, read_tree(source, is_excluded), is_excluded)
        else:
            write_tree(target, read_tree(source, is_excluded))
    except OSError as error:
        return 11, f"rsync: {error}"
    return 0, ""


def matcher(patterns):
    """Return a function that tells whether a path, or a directory above it, matches. The last pattern decides."""

    def matches(path):
        parts = path.split("/")
        result = False
        for pattern in patterns:
            wanted = pattern.removeprefix("!").split("/")
            starts = range(len(parts) - len(wanted) + 1)
            if any(all(map(fnmatch.fnmatchcase, parts[start:], wanted)) for start in starts):
                result = not pattern.startswith("!")
        return result

    return matches


def _restic_options():
    parser = argparse.ArgumentParser("the stand-in for restic", allow_abbrev=False)
    parser.add_argument("words", nargs="*")
    for option in ("tag", "exclude", "include"):
        parser.add_argument(f"--{option}", action="append", default=[])
    for option in ("host", "new-host", "parent", "target", "overwrite", "mode", "from-repo"):
        parser.add_argument(f"--{option}")
    parser.add_argument("--from-password-file")
    for option in ("no-lock", "no-scan", "sparse", "delete", "verify", "recursive", "dry-run", "force"):
        parser.add_argument(f"--{option}", action="store_true")
    parser.usage = "see _restic_options"
    return parser


class Restic:
    """All repositories, in memory."""

    _OPTIONS = _restic_options()

    def __init__(self):
        self._listed = {}  # {URL: its snapshots}
        self._trees = {}  # by the ID of their snapshot

    def run(self, repository, arguments, on_event=None, timeout=None):
        """Replaces `omega.repository.restic.run`."""
        command, *rest = [word for word in arguments if word != "--"]
        power.step(f"restic {command}", counts=command in ("backup", "rewrite", "copy"))
        if command in ("key", "cat", "stats"):
            return []
        snapshots = self._listed.setdefault(repository.url, [])
        try:
            events = getattr(self, f"_{command}")(snapshots, self._OPTIONS.parse_intermixed_args(rest))
        except OSError as error:
            raise ResticError("failed", f"restic {command}: {error}") from None
        if command == "ls" and on_event:
            for event in events:
                on_event(event)
        return events

    def files(self, url, snapshot):
        """Return {path: content} of a snapshot."""
        tree = self._trees[self._find(self._listed[url], snapshot)["id"]]
        return {path: saved.content for path, saved in tree.items() if saved.content is not None}

    def _add(self, snapshots, fields, tree):
        snapshot = hashlib.sha256(str(len(self._trees)).encode()).hexdigest()
        self._trees[snapshot] = tree
        snapshots.append({**fields, "id": snapshot, "short_id": snapshot[:8], "tree": fields.get("tree", snapshot)})
        return snapshot

    def _find(self, snapshots, prefix):
        for snapshot in snapshots:
            if snapshot["id"].startswith(prefix):
                return snapshot
        raise ResticError("failed", f"no matching ID found for prefix {prefix}")

    def _backup(self, snapshots, options):
        is_excluded = matcher(options.exclude)
        tree = {}
        for root in options.words:
            tree |= {str(parent): _read(parent) for parent in reversed(Path(root).parents[:-1])}
            tree |= {root + name: saved for name, saved in read_tree(root).items() if not is_excluded(root + name)}
        sizes = [len(saved.content) for saved in tree.values() if saved.content is not None]
        summary = {"total_files_processed": len(sizes), "total_bytes_processed": sum(sizes), "data_added": sum(sizes)}
        if options.dry_run:
            return [{"message_type": "summary", **summary}]
        now = datetime.fromtimestamp(time.time(), timezone.utc).isoformat()
        fields = {"time": now, "paths": sorted(options.words), "tags": options.tag, "hostname": options.host or ""}
        snapshot = self._add(snapshots, {**fields, "excludes": options.exclude, "summary": summary}, tree)
        return [{"message_type": "summary", "snapshot_id": snapshot, **summary}]

    def _snapshots(self, snapshots, options):
        return [dict(item) for item in snapshots if item["id"].startswith(tuple(options.words) or "")]

    def _ls(self, snapshots, options):
        snapshot, *directories = options.words
        is_below = matcher(directories)
        listed = []
        for path, saved in self._trees[self._find(snapshots, snapshot)["id"]].items():
            is_near = path in directories or os.path.dirname(path) in directories
            if is_near or not directories or (options.recursive and is_below(path)):
                kind = "dir" if saved.content is None else "file"
                node = {"message_type": "node", "struct_type": "node", "name": os.path.basename(path), "path": path}
                node |= {"type": kind, "mode": saved.mode, "uid": 0, "gid": 0, "size": len(saved.content or b"")}
                listed.append(node)
        return listed

    def _restore(self, snapshots, options):
        snapshot, _, root = options.words[0].partition(":")
        whole = self._trees[self._find(snapshots, snapshot)["id"]]
        root = root.rstrip("/")
        if root and root not in whole:
            raise ResticError("failed", f"path {root}: not found")
        is_excluded = matcher(options.exclude)
        tree = {path.removeprefix(root): saved for path, saved in whole.items() if path.startswith(f"{root}/")}
        tree = {name: saved for name, saved in tree.items() if not is_excluded(name)}
        if options.include:
            included = list(filter(matcher(options.include), tree))
            tree = {name: tree[name] for name in tree if any(f"{path}/".startswith(f"{name}/") for path in included)}
        sizes = [len(saved.content) for saved in tree.values() if saved.content is not None]
        if not options.dry_run:
            os.makedirs(options.target, 0o700, exist_ok=True)
            write_tree(options.target, tree)
            if options.delete:
                _delete_others(options.target, tree, is_excluded)
        return [{"message_type": "summary", "total_files": len(tree), "total_bytes": sum(sizes)}]

    def _rewrite(self, snapshots, options):
        original = self._find(snapshots, options.words[0])
        is_excluded = matcher(options.exclude)
        tree = {path: saved for path, saved in self._trees[original["id"]].items() if not is_excluded(path)}
        self._add(snapshots, {**original, "hostname": options.new_host}, tree)
        return []

    def _copy(self, snapshots, options):
        for original in list(self._listed[options.from_repo]):
            if original["hostname"] == options.host:
                self._add(snapshots, original, self._trees[original["id"]])
        return []


def _delete_others(root, tree, is_excluded):
    """restic removes a directory that the snapshot lacks as a whole, with any excluded path in it."""
    for name in sorted(read_tree(root, is_excluded).keys() - {"", *tree}):
        if os.path.isdir(root + name):
            shutil.rmtree(root + name)
        elif os.path.exists(root + name):
            os.unlink(root + name)
