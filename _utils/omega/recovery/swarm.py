"""Restores the swarm after all its managers were lost, from the saved state of one, which is the only manager then.

ClusterID, services, networks, configs and `docker secret`s are in that state (the Raft log) and nowhere else.
"""

from __future__ import annotations

import contextlib
import functools
import os
import tempfile
import time
from collections.abc import Iterable, Mapping
from typing import Any

from omega.backup import fetch, manifest, pick, placing, restic
from omega.backup.pick import RestoreError
from omega.backup.restic import Repository
from omega.backup.restore import Wanted, alone, disk, progress
from omega.backup.settings import Places
from omega.core import files
from omega.core.polling import NotYet, until
from omega.docker.service import Service
from omega.recovery import source
from omega.services import pinning
from omega.swarm import check
from omega.swarm.api import Engine, Local, SwarmError, describe
from omega.swarm.certificate import autolocked
from omega.swarm.record import PREFIX, READY, Store
from omega.swarm.recover import Survivor, ensure_gossip
from omega.swarm.settings.key import KEY_FILE, Keyring
from omega.swarm.unlocked import unlock

AROUND = 86400.0  # seconds between the groups of one run, at most
STARTED = 180.0  # seconds until an engine with a manager's state says what it is; it waits 20 s for a leader
IN_VAIN = "the same command with --new-swarm makes a new one, and lists what is lost"


class Restore:
    """One restore of the swarm on a node that was a manager.

    :param managers: {name: address} of the other managers of the site, none of which may live
    :param keyring: where this node keeps the unlock key of an autolocked swarm
    :param service: Docker's unit
    """

    def __init__(
        self,
        repository: Repository,
        engine: Engine,
        store: Store,
        managers: Mapping[str, str],
        wanted: Wanted,
        places: Places,
        keyring: Keyring | None = None,
        service: Service | None = None,
    ):
        self.repository, self.engine, self.store, self.managers = repository, engine, store, managers
        self.wanted, self.places, self.service = wanted, places, service or Service()
        self.keyring, self.autolock = keyring or Keyring(), False
        self._keys = list(self.keyring.keys())

    def run(self) -> dict[str, Any]:
        """Restore the swarm; return a report as of `source.report`. An interrupted restore is completed.

        :raises RestoreError: there is no record or no saved state; this node is in another swarm
        :raises SwarmError: another manager lives, or the engine refused
        :raises ResticError, ConsulError: the repository or Consul cannot be read
        """
        cluster_id, local = self._recorded(), self.engine.local()
        if local.cluster_id == cluster_id and local.state == "active" and not local.leaderless:
            done = source.report("swarm", self.wanted)
            done["actions"].append("swarm: already restored")
            return done if self.wanted.dry_run or not local.control else self._checked(done)
        if local.state == "inactive":
            done = self._placed(local)
        elif local.cluster_id == cluster_id:
            done = source.report("swarm", self.wanted)
            done["actions"].append("go on with the state that an interrupted restore left")
        else:
            hint = "run `docker swarm leave --force` there if nothing of that swarm is needed, then run this again"
            raise RestoreError("in_use", f"{describe(local)}, and the saved one is {cluster_id}", hint, "swarm")
        done["actions"].append(f"make this node the only manager of swarm {cluster_id}; the others join it again")
        if self.wanted.dry_run:
            return done
        self._loaded(cluster_id)
        local = self.engine.local()
        if local.state == "active" and not local.leaderless:
            done["actions"].append("it was the only manager in the saved state, too, and leads the swarm again")
            self._pin(done)
            return self._checked(done)
        self.store.client.wait_ready(STARTED)  # its agent was restarted with the engine
        # After an interrupted restore, only the kept unlock key shows that the swarm is autolocked.
        locked = self.autolock or self.keyring.exists()
        pin = functools.partial(self._pin, done)
        survivor = Survivor(self.engine, self.store, self.managers, autolock=locked, restart=self._restart, pin=pin)
        done["actions"].append(f"give up {len(survivor.run(cluster_id)['given_up'])} lost managers")
        self.store.client.wait_ready(STARTED)  # the survivor may have restarted the engine
        return done

    def _pin(self, done: dict[str, Any]) -> None:
        """Keep the restored services from starting without their data: the swarm schedules as soon as it is led."""
        pinned = pinning.pin_in_place(self.engine)
        done["actions"] += [f"pin service {name} to the node that had its data" for name in pinned]
        pinning.withhold_missing(self.engine)

    def _checked(self, done: dict[str, Any]) -> dict[str, Any]:
        """Return the report once other nodes can join."""
        if ensure_gossip(self.engine, self._restart, STARTED):
            done["actions"].append("restart the engine, which did not listen on the gossip port")
        self.store.client.wait_ready(STARTED)
        return done

    def _restart(self) -> str | None:
        """Restart the engine. An autolocked manager is locked after that, and gets its key."""
        problem = self.service.restart()
        self.engine.close()
        if not problem and self.engine.local().state == "locked":
            for key in self._keys:
                with contextlib.suppress(SwarmError):
                    self.engine.unlock(key)
                    break
        return problem

    def _recorded(self) -> str:
        record = self.store.record()
        if record is None or record.state != READY:
            hint = f"restore Consul first: rpiomega restore cluster; {IN_VAIN}"
            raise RestoreError("not_found", "Consul has no record of the swarm", hint, "swarm")
        return str(record.cluster_id)

    def _placed(self, local: Local) -> dict[str, Any]:
        """Put the saved state in the engine's folder; what was there is kept."""
        row = source.chosen(self.repository, "swarm", self.wanted, self.places)
        saved = next(path for path in row["paths"] if not path.endswith(f"/{manifest.NAME}"))
        place = os.path.join(local.data_root, "swarm")
        size = fetch.measured(self.repository, row, saved)
        done = source.report("swarm", self.wanted, row)
        done.update(target=place, files=size["files"], bytes=size["bytes"])
        done["actions"].append(f"restore {place} with the engine stopped")
        if self.wanted.dry_run:
            return done
        fetch.room(local.data_root, size["bytes"], "swarm")
        with alone(self.places), disk("swarm"):
            staging = placing.cleared(place)
            try:
                made = fetch.into(self.repository, row, saved, staging, progress(self.places, "swarm", size["bytes"]))
                self._unlocked(staging, pick.taken(row))
                done["kept"] = self._exchanged(made, place)
            finally:
                files.remove_tree(staging)
        return done

    def _unlocked(self, folder: str, at: float) -> None:
        self.autolock = bool(autolocked(folder))
        self._keys += self._saved_keys(at, folder)
        if not unlock(folder, self._keys):
            hint = f"write the swarm's unlock key into {self.keyring.path} on this node; without it: {IN_VAIN}"
            cause = "the saved swarm is autolocked, and no unlock key on this node opens it"
            raise RestoreError("not_restored", cause, hint, "swarm")

    def _exchanged(self, made: str, place: str) -> str:
        """Put the restored state in its place with the engine stopped; return where the one before is, "" if none."""
        self._must(self.service.stop())
        try:
            there = os.path.isdir(place) and os.listdir(place)
            kept = placing.kept_name(place, pick.stamp(time.time())) if there else ""
            placing.put(made, place, kept or None)
        finally:
            self.engine.close()
            self._must(self.service.restart())
        return kept

    def _saved_keys(self, at: float, scratch: str) -> list[str]:
        """Return the unlock keys that this node had kept, from its backup."""
        found: list[str] = []
        for row in restic.snapshots(self.repository, [pick.TAG]):
            if (
                pick.group_of(row) in ("salt", "files")
                and pick.taken(row) <= at + AROUND
                and pick.covers(row, KEY_FILE)
            ):
                with contextlib.suppress(RestoreError):
                    path = fetch.into(self.repository, row, KEY_FILE, os.path.join(scratch, "key"))
                    found = [(files.read(path) or "").strip(), *found][:3]
                    files.remove(path)
        return found

    @staticmethod
    def _must(problem: str | None) -> None:
        if problem:
            raise RestoreError("not_restored", problem, "correct that, then run the same command again", "swarm")

    def _loaded(self, cluster_id: str) -> None:
        """Wait until the engine says that it is a manager of that swarm."""

        def look() -> bool:
            local = self.engine.local()
            if not (local.control and local.cluster_id == cluster_id):
                raise NotYet(describe(local))
            return True

        failure = RestoreError("not_restored", "the engine does not take the saved state", IN_VAIN, "swarm")
        until(look, STARTED, "the engine with the saved state", failure=failure)


def give_up(
    repository: Repository,
    engine: Engine,
    store: Store,
    managers: Mapping[str, str],
    stacks: Iterable[str],
    wanted: Wanted,
    places: Places,
) -> dict[str, Any]:
    """Delete what Consul has of the lost swarm, so that the state `swarm` makes a new one; list what is lost by name.

    :param store: with the management token
    :param managers: {name: address} of the other managers of the site, none of which may live
    :param stacks: of the site file, which the states deploy again
    :return: a report as of `source.report`; ``left`` has what is lost
    :raises RestoreError: in_use: a manager lives
    :raises ResticError, ConsulError: the repository or Consul cannot be read
    """
    done = source.report("swarm", wanted)
    local, record = engine.local(), store.record()
    if record is None:
        done["actions"].append("leave Consul: it has no record of a swarm")
        return done
    if local.state == "active" and local.cluster_id == record.cluster_id and not local.leaderless:
        done["actions"].append(f"leave swarm {record.cluster_id}: this node is in it")
        return done
    living = sorted({*store.client.alive()} & {*managers} | {*check.answering(dict(managers))})
    if local.state != "inactive" or living:
        cause = f"{', '.join(living)} may be a manager of it" if living else describe(local)
        hint = "if it is lost: `sudo docker swarm leave --force` there, then run the same command again"
        raise RestoreError("in_use", f"{record.cluster_id} is not given up: {cause}", hint, "swarm")
    done["actions"].append(f"give up swarm {record.cluster_id or '(not made yet)'}: the states make a new one")
    done["left"] = _lost(repository, tuple(stacks), wanted, places)
    if not wanted.dry_run:
        store.client.delete(PREFIX, recurse=True)
    return done


def _lost(repository: Repository, stacks: tuple[str, ...], wanted: Wanted, places: Places) -> list[dict[str, Any]]:
    try:
        row = source.chosen(repository, "swarm", wanted, places)
    except RestoreError:
        row = {}
    with tempfile.TemporaryDirectory(prefix="rpiomega-") as scratch:
        names = ((fetch.manifest(repository, row, scratch) if row else None) or {}).get("swarm")
    if not names:
        why = "the backup does not say what the swarm had"
        return [_gone("services and docker secrets", why, "deploy your stacks again")]
    found = []
    for kind in ("secret", "config"):
        hint = f"docker {kind} create {{}} FILE, on a manager"
        found += [
            _gone(f"docker {kind} {name}", "only the lost swarm had it", hint.format(name))
            for name in names[f"{kind}s"]
        ]
    for name, image in names["services"].items():
        if not any(name.startswith(f"{stack}_") for stack in stacks):
            found.append(_gone(f"service {name}", f"it is in no stack of the site file ({image})", "deploy it again"))
    return found


def _gone(name: str, why: str, hint: str) -> dict[str, Any]:
    return {"name": name, "why": why, "hint": hint, "failed": False}
