"""Restore what a run of a node saved, on the board that took its place: folders outside /etc, then volumes
and bind mounts (wherever these are).

What belongs to a board itself (/etc: host keys, network, the minion's key) or is kept by the rest of the cluster
(swarm, Consul) is listed, and not restored.
"""

from __future__ import annotations

import contextlib
import os
import re
import tempfile
import time
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

from omega.backup import fetch, logins, pick, restic, restore, restore_volume, restored, state
from omega.backup.facts import is_bind, look, volume_path
from omega.backup.manifest import NAME as MANIFEST
from omega.backup.pick import RestoreError
from omega.backup.restic import Repository
from omega.backup.restic_errors import ResticError
from omega.backup.restore import Report, Wanted
from omega.backup.settings import Places
from omega.core.errors import Failure
from omega.core.service_data import within
from omega.docker.engine import asking

if TYPE_CHECKING:
    from docker import DockerClient

OF_BOARD = ("/etc", "/boot", "/var/lib/rpiomega", "/run", "/root")
# What the bootstrap has brought: the formula with the site file, and Salt, which may be made for this system's Python.
BROUGHT = ("/srv/rpiomega", "/opt/rpiomega", "/opt/saltstack")
CONSUL_VOLUME = "rpiomega-consul"  # not restored: its server gets the present data from the others
LOGIN = f"{logins.FOLDER}/{logins.KEYS}"


def newest_run(
    rows: list[dict[str, Any]], at: float | None, first: float | None
) -> tuple[str, dict[str, dict[str, Any]]]:
    """Return (ID, {group: snapshot}) of the run that a node is restored from.

    A run that saved the group `files` is preferred to one that saved only other groups.

    :param rows: all snapshots of the node
    :param at: the newest run up to then; None: the newest that is older than `first`, or the newest of all
    :param first: when this card's own first run began; None: there was none
    :raises RestoreError: not_found
    """
    runs: dict[str, dict[str, dict[str, Any]]] = {}
    for row in sorted(rows, key=pick.taken):
        name, group = pick.tag(row, "run"), pick.group_of(row)
        if name and group:
            runs.setdefault(name, {})[group] = row
    if not runs:
        raise RestoreError("not_found", "this node's repository has no run", "`rpiomega backup list` shows it", "node")
    if at is not None:
        found = {name: groups for name, groups in runs.items() if _began(groups) <= at}
        if not found:
            oldest = pick.shown(min(map(_began, runs.values())))
            raise RestoreError("not_found", f"the first run is of {oldest}", "give a later --at", "node")
        # Of a run that had begun by then and not ended, take only what it had saved by then.
        found = {
            name: {group: row for group, row in groups.items() if pick.taken(row) <= at}
            for name, groups in found.items()
        }
    else:
        before = {name: groups for name, groups in runs.items() if first and _ended(groups) < first}
        found = before or runs
    whole = [name for name, groups in found.items() if "files" in groups] or list(found)
    best = max(whole, key=lambda name: _ended(found[name]))
    return best, found[best]


def chosen_paths(row: dict[str, Any]) -> tuple[list[str], list[str]]:
    """Return the paths of a snapshot of the group `files` that are restored, and those that are not."""
    paths = [path for path in row.get("paths") or () if not path.endswith(f"/{MANIFEST}")]
    # A folder above one of them, such as /var, has the system's own state, too, and lacks Docker's data.
    of_board = [
        path
        for path in paths
        if path in BROUGHT or any(f"{path}/".startswith(f"{one}/") or one.startswith(f"{path}/") for one in OF_BOARD)
    ]
    return [path for path in paths if path not in of_board], of_board


class Restore:
    """One restore of this node.

    :param client: None: `problem` says why there is none
    :param wanted: `at`: of `newest_run`; `force`: as of `restore_volume`
    :param only: names in the report of an earlier restore that failed there; only these are restored; empty: all
    """

    def __init__(
        self,
        repository: Repository,
        client: DockerClient | None,
        node: str,
        wanted: Wanted,
        places: Places,
        problem: str = "",
        only: Iterable[str] = (),
    ):
        self.repository, self.client, self.node, self.wanted = repository, client, node, wanted
        self.places, self.problem, self.only = places, problem, set(only)
        self.report: dict[str, Any] = {}
        self._engine = ""  # the engine's data root
        self._links: list[str] = []  # paths of links whose target is not there yet
        self._reached: set[str] = set()  # the names of `only` that the run contains
        self._unread: Failure | None = None  # why a part of the run that may contain the others cannot be read

    def run(self) -> dict[str, Any]:
        """Restore; return the report, in which `left` lists what was not restored.

        :raises RestoreError, ResticError: there is no run, or the repository cannot be read
        """
        began = time.monotonic()
        if self.client:
            with asking("the Docker Engine does not say where its data is"):
                self._engine = self.client.info()["DockerRootDir"]
        rows = restic.snapshots(self.repository, [pick.TAG])
        first = state.read(self.places.report).get("first")
        try:
            name, groups = newest_run(rows, pick.moment(self.wanted.at), first)
        except RestoreError as error:
            if error.kind == "not_found" and not self.wanted.dry_run and not self.only:
                restored.note(self.places.report, "", 0.0, [])  # so that a restore of the cluster goes on
            raise
        any_row = groups.get("files") or next(iter(groups.values()))
        self.report = {"what": f"node {self.node}", "run": name, "snapshot": any_row["id"], "time": _ended(groups)}
        self.report.update(target="", dry_run=self.wanted.dry_run, files=0, bytes=0, actions=[], kept=[], left=[])
        self.report.update(in_use=[], stopped=[])
        if "files" in groups:
            self._files(groups["files"])
        # Dumps last: the container that loads one may need its service's other volumes.
        for group in sorted(groups, key=lambda group: (pick.mode_of(groups[group]) == "dump", _nesting(group, groups))):
            if group.startswith("volume:"):
                self._volumes(group, groups[group])
        if not self.only:
            self._others(groups, rows)
        if self._unread:
            for name in sorted(self.only - self._reached):
                self._left(name, self._unread.cause, f"rpiomega backup list --node {self.node}", failed=True)
        if not self.wanted.dry_run:
            failed = [one["name"] for one in self.report["left"] if one["failed"]]
            restored.note(self.places.report, name, self.report["time"], failed)
        self.report["seconds"] = round(time.monotonic() - began, 1)
        return self.report

    def _asked(self, *names: str) -> bool:
        """Return whether `only` is empty or has one of these names of the same thing."""
        self._reached |= self.only.intersection(names)
        return not self.only or bool(self.only.intersection(names))

    # -- folders --------------------------------------------------------------------------------------------

    def _files(self, row: dict[str, Any]) -> None:
        wanted, of_board = chosen_paths(row)
        for path in wanted:
            if self.only and not any(f"{one}/".startswith(f"{path}/") for one in self.only):
                continue
            with self._noted(path, f"rpiomega restore file {self.node}:{path}"):
                for entry in self._entries(row, path):
                    if entry in BROUGHT:
                        of_board.append(entry)
                        continue
                    for place in self._of(path, entry):
                        with self._noted(place, f"rpiomega restore file {self.node}:{place}", path):
                            self._file_or_below(row, place)
        # Their targets may have been restored in the loop above.
        for place in self._links:
            above = [one for one in self.only if f"{place}/".startswith(f"{one}/")]
            with self._noted(place, f"rpiomega restore file {self.node}:{place}", *above):
                self._file(row, place, last=True)
        for path in () if self.only else of_board:
            hint = f"rpiomega restore file {self.node}:{path} --to /root/saved"
            self._left(path, "it belongs to the board itself: look what of it you need", hint)

    def _of(self, path: str, entry: str) -> list[str]:
        """Return the entry if all of it is to be restored, else the paths of `only` below it."""
        if self._asked(path, entry):
            return [entry]
        below = sorted(one for one in self.only if one.startswith(f"{entry}/"))
        self._reached.update(below)
        return below

    def _entries(self, row: dict[str, Any], path: str) -> list[str]:
        """Return the entries of a saved folder: each is restored separately, so that others beside it stay."""
        found = restic.run(self.repository, ["ls", row["id"], path])
        below = [event["path"] for event in found if os.path.dirname(event.get("path", "")) == path]
        folder = any(event.get("path") == path and event.get("type") == "dir" for event in found)
        # `ls` does not print the bytes of a name that is not UTF-8: a folder with such a name is restored as a whole.
        return below if folder and not any("\ufffd" in name for name in below) else [path]

    def _file_or_below(self, row: dict[str, Any], path: str) -> None:
        """Restore an entry. If it contains a mount point or the engine's data, which stay, its own entries are restored
        one by one.
        """
        try:
            if f"{self._engine}/".startswith(f"{path}/"):
                raise RestoreError("mounted", "it contains the data of the Docker Engine", "", path)
            self._file(row, path)
        except RestoreError as error:
            below = self._entries(row, path)
            if error.kind != "mounted" or below == [path]:
                raise
            for inner in below:
                self._file_or_below(row, inner)

    def _file(self, row: dict[str, Any], path: str, last: bool = False) -> None:
        if os.path.lexists(path) and same(self.repository, row, path, path, (LOGIN, os.path.dirname(LOGIN))):
            self.report["actions"].append(f"leave {path}: it is as it was saved")
            return
        wanted = Wanted(pick.taken(row), self.wanted.dry_run)
        try:
            self._add(restore.restore_file(self.repository, path, wanted, None, self.places, self.client))
        except RestoreError as error:
            if error.kind != "link" or last:
                raise
            self._links.append(path)

    # -- volumes --------------------------------------------------------------------------------------------

    def _volumes(self, group: str, row: dict[str, Any]) -> None:
        if self.only and not any(name.startswith("volume") for name in self.only):
            return
        with self._noted(group, f"rpiomega backup list --node {self.node}"):
            with tempfile.TemporaryDirectory(prefix="rpiomega-") as scratch:
                manifest = fetch.manifest(self.repository, row, scratch) or {}
            names = [one["name"] for one in manifest.get("volumes") or ()] or [group.partition(":")[2]]
            if manifest.get("dump"):
                names = names[:1]  # it has the data of all
            for name in names:
                if not self._asked(group, f"volume {name}"):
                    continue
                if name == CONSUL_VOLUME:
                    self._left(f"volume {name}", "Consul gets its data from its other servers", "docs/consul.md")
                    continue
                hint = f"rpiomega restore volume {name} --node {self.node}"
                with self._noted(f"volume {name}", hint, group):
                    self._volume(row, name)

    def _volume(self, row: dict[str, Any], name: str) -> None:
        if self.client is None:
            raise RestoreError("not_restored", f"no Docker Engine answers ({self.problem})", "", f"volume {name}")
        there = restore_volume.inspect(self.client, name)
        failed = [one["name"].removeprefix("volume ") for one in self.report["left"] if one["failed"]]
        if outer := next((one for one in failed if within(name, one) and not os.path.exists(one)), ""):
            # Its restore would create that folder, and a service would start on it.
            raise RestoreError("not_restored", f"it is in {outer}, which was not restored", "", f"volume {name}")
        source = name if is_bind(name) and pick.covers(row, name) else pick.volume_path(row, name)
        # An empty folder may have another owner, which `same` does not compare.
        if (
            there
            and source
            and not (is_bind(name) and look(name).empty)
            and same(self.repository, row, source, volume_path(there))
        ):
            self.report["actions"].append(f"leave volume {name}: it is as it was saved")
            return
        wanted = Wanted(pick.taken(row), self.wanted.dry_run, self.wanted.force)
        done = restore_volume.restore_volume(self.repository, self.client, name, wanted, self.places)
        if done.in_use and self.wanted.dry_run and not self.wanted.force:
            raise RestoreError("in_use", f"used by {', '.join(done.in_use)}", "", f"volume {name}")
        self._add(done)

    # -- the report -----------------------------------------------------------------------------------------

    def _others(self, groups: dict[str, dict[str, Any]], rows: list[dict[str, Any]]) -> None:
        why = {
            "swarm": ("the swarm's managers have its state", "docs/operations.md, Quorum lost for ever"),
            "consul": ("Consul's servers have its data", "docs/consul.md, All servers lost their data"),
            "salt": ("it is the master's", "rpiomega restore master --kit FILE"),
        }
        for group, (cause, hint) in why.items():
            if group in groups:
                self._left(group, cause, hint)
        last = max(map(pick.taken, groups.values()))
        for group, row in pick.newest_of_groups(row for row in rows if pick.taken(row) <= last).items():
            if group not in groups and group.startswith("volume:"):
                name = group.partition(":")[2]
                if any(pick.has_volume(one, name) for one in groups.values()):
                    continue  # in a group with another name
                cause = f"it is not in this run; it was last saved at {pick.shown(pick.taken(row))}"
                self._left(f"volume {name}", cause, f"rpiomega restore volume {name} --node {self.node}")

    def _add(self, done: Report) -> None:
        self.report["files"] += done.files
        self.report["stopped"] += done.stopped
        self.report["bytes"] += done.bytes
        self.report["actions"] += [f"{done.what}: {line}" if "volume" in done.what else line for line in done.actions]
        if done.kept and os.path.lexists(done.kept):
            self.report["kept"].append(done.kept)

    def _left(self, name: str, why: str, hint: str, failed: bool = False) -> None:
        self.report["left"].append({"name": name, "why": why, "hint": hint, "failed": failed})

    @contextlib.contextmanager
    def _noted(self, name: str, hint: str, *within: str) -> Iterator[None]:
        """List a failure of the block as not restored, and go on. `within`: other names that `only` may have for it."""
        try:
            yield
        except Failure as error:
            if getattr(error, "kind", "") in ("unreachable", "denied", "wrong_password", "busy"):
                raise  # the others would fail for the same reason
            if not self._asked(name, *within):  # restored by an earlier run, so it must not count as failed
                self._unread = error
                return
            force = " --force" if getattr(error, "kind", "") == "in_use" else ""
            self._left(name, error.cause, hint + force, failed=True)


def same(repository: Repository, row: dict[str, Any], source: str, place: str, but: tuple[str, ...] = ()) -> bool:
    """Return whether what is at `place` has the names and contents of `source` in a snapshot, and no other file.

    A dry run of restic tells what a restore would write; it reports every folder as written. With `--overwrite
    if-changed` it would take an equal mtime for equal content.

    :param but: entries below `place` that may differ
    """
    if os.path.islink(place):
        return False
    apart = [os.path.join(place, one) for one in pick.excluded_below(row, source)]
    top, options = place, ["--overwrite", "always", "--dry-run", "--verbose=2", "--target"]
    command = ["restore", f"{row['id']}:{source}", *options, place, "--delete"]
    if not os.path.isdir(place):
        top = os.path.dirname(place)
        command = [*fetch.selection(row, source), *options, top]
    try:
        events = restic.run(repository, command)
    except ResticError as error:
        if re.search(r"path .*: not a directory", error.cause):
            return False  # a file or a link was saved
        raise
    for event in events:
        item, action = str(event.get("item", "")), event.get("action")
        path = item if item.startswith(f"{top}/") else os.path.join(top, item.lstrip("/"))
        if event.get("message_type") != "verbose_status" or action == "unchanged" or path[len(top) + 1 :] in but:
            continue
        if any(within(path, one) for one in apart):
            continue
        if action != "restored" or not os.path.isdir(path) or os.path.islink(path):
            return False
    return True


def _nesting(group: str, groups: dict[str, dict[str, Any]]) -> tuple[int, str]:
    """Return a sort key that puts a group after those that leave its folders out."""
    paths = groups[group].get("paths") or ()
    outer = (row for row in groups.values() if any(within(path, one) for path in paths for one in pick.excluded(row)))
    return sum(pick.group_of(row) != "files" for row in outer), group


def _began(groups: dict[str, dict[str, Any]]) -> float:
    return min(map(pick.taken, groups.values()))


def _ended(groups: dict[str, dict[str, Any]]) -> float:
    return max(map(pick.taken, groups.values()))
