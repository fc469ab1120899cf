"""Carries out the steps of a replacement. A step that was done before changes nothing."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from omega.core.polling import NotYet, TimedOut, until
from rpiomega.actions.apply import apply
from rpiomega.actions.managers import Managers
from rpiomega.actions.remove import Answers, Master, NotDead, Removal
from rpiomega.actions.remove import Options as Removing
from rpiomega.actions.replace import board, plan
from rpiomega.actions.restore_cluster import STATES, services
from rpiomega.actions.states import apply_states
from rpiomega.backup import master
from rpiomega.backup import restore as restores
from rpiomega.errors import NodeError
from rpiomega.node.steps.backup import ReadBackupState
from rpiomega.node.steps.master_restore import MasterFile
from rpiomega.provision.accept import accept
from rpiomega.provision.bootstrap import Bootstrap, Options
from rpiomega.provision.keys import silent
from rpiomega.provision.salt_builds import Cache, default_folder
from rpiomega.remote import reach, report
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Pool, Remote, shell
from rpiomega.site import Site

# Seconds until swarm and Consul have noticed that a board is off, with time to spare.
DEATH_TIMEOUT = 180.0
# Takes a connection to the new board; returns the lost master's files for it.
Files = Callable[[Remote], list[MasterFile]]


@dataclass
class Run:
    """One run. `files`: of a lost master; `new_swarm`: give up its swarm; `say` gets each line for the user."""

    site: Site
    site_file: Path
    name: str
    pool: Pool
    wait: float
    logs: Path
    say: Callable[[str], None]
    files: Files | None = None
    new_swarm: bool = False

    def look(self) -> tuple[board.New, list[str]]:
        """Return the new board and the steps that remain. Changes nothing. Raise NodeError if it cannot be done."""
        new = board.look(self.pool, self.site, self.name, self.wait)
        steps = plan.steps(self.site, plan.Facts(self.name, new.at, new.standing, new.record, time.time()))
        return new, steps

    def preview(self, steps: list[str]) -> None:
        """If step `clear` remains, wait until the old board is known to be off, and print what would be deleted."""
        if "clear" in steps:
            self._dead()

    def do(self, new: board.New, steps: list[str]) -> None:
        """Carry out the steps. Raise NodeError at the first that cannot be done, Stopped if interrupted."""
        for number, step in enumerate(steps, 1):
            self.say(f"{self.name}: step {number} of {len(steps)}: {plan.TEXTS[step]}")
            {
                "clear": self._clear,
                "trust": lambda: self._trust(new),
                "secrets": self._secrets,
                "bootstrap": self._bootstrap,
                "accept": self._accept,
                "connect": self._connect,
                "cluster": self._cluster,
                "apply": self._apply,
                "restore": self._restore,
                "services": self._services,
            }[step]()
        board.end(self._remote(self.name))

    # -- steps ---------------------------------------------------------------------------------------------

    def _clear(self) -> None:
        self._removal().run()

    def _trust(self, new: board.New) -> None:
        remote = reach.board(self.pool, self.site, self.site.nodes[self.name], any_mark=True)
        board.trust(remote, new)
        remote.connect(self.wait)
        # From here on the board is the replacement: the next run does not take it for the dead one.
        board.begin(remote, plan.record(self.site, self.name, time.time()))
        self.say(f"{self.name}: host key {new.finger} is known for it now")

    def _secrets(self) -> None:
        remote = self._remote(self.name)
        assert self.files, "the command refuses a master without them"
        written = master.bring(remote, master.for_site(self.site, self.files(remote)), again=True)
        self.say(f"{self.name}: {report.count(written, 'file')} written" if written else f"{self.name}: all is there")

    def _bootstrap(self) -> None:
        options = Options(wait=self.wait, reboot=True)
        run = Bootstrap(self.site, self.site_file, self.pool, Cache(default_folder()), options)
        with self._rows([self.name]) as rows:
            rows.ended(run.run(rows.bulk))

    def _accept(self) -> None:
        with self._rows([self.name]) as rows:
            accept(self.site, self.pool, rows.bulk, self.wait)
            rows.ended(not self.pool.stop.is_set())

    def _connect(self) -> None:
        """Let the minions of all other nodes connect to the new master, and accept their keys there."""
        others = [name for name in self.site.nodes if name != self.name]
        there = []
        # A minion may wait minutes for an answer of the old master, whose power went off without closing connections.
        for name in others:
            try:
                self._remote(name, 0).run(Remote.as_root("systemctl restart salt-minion"))
                there.append(name)
            except NodeError as error:
                self.say(f"{name}: is left out: {error.cause}")
        if there:
            self._keys(there)
        for name in silent(self.pool, self.site, there):
            self.say(f"{name}: does not answer the master yet: rpiomega doctor {name}")

    def _keys(self, names: list[str]) -> None:
        """Accept keys that are new or have changed since the master was saved, if their boards have the same ones."""
        with self._rows(names) as rows:
            found = accept(self.site, self.pool, rows.bulk, self.wait)
        stale = [key.name for key in found if key.state == "mismatch"]
        if stale:
            command = shell("salt-key", "--yes", "--delete", ",".join(stale))
            self._remote(self.name).run(Remote.as_root(command), timeout=120)
            self.say(f"{', '.join(stale)}: got a new key since the master was saved; it is accepted by its fingerprint")
            for name in stale:
                self._remote(name).run(Remote.as_root("systemctl restart salt-minion"))
            with self._rows(stale) as rows:
                accept(self.site, self.pool, rows.bulk, self.wait)

    def _cluster(self) -> None:
        """Restore Consul's data, and the swarm if the master was its only manager, before a state makes a new one."""
        parts = ["consul"]
        if self.site.swarm.enabled and self.site.managers == [self.site.master]:
            parts.append("new_swarm" if self.new_swarm else "swarm")

        def work(row: Row) -> None:
            apply_states(Node(self._remote(row.name), row.event, self.wait), [*STATES, "consul"])
            for what in parts:
                try:
                    done = restores.run(self.pool, self.site, row, restores.RestoreRequest(what), self.wait)
                except restores.NotSaved as error:
                    if what != "consul":
                        raise
                    row.notes.append(f"Consul and the swarm start without their former data: {error.cause}")
                    return
                row.notes += [*done["actions"], *(f"{one['name']}: {one['why']}" for one in done["left"])]

        with self._rows([self.name]) as rows:
            rows.ended(rows.bulk.run(work, self.pool.cancel))

    def _apply(self) -> None:
        site = self.site
        wanted = dict.fromkeys([self.name, site.master.name, *(node.name for node in site.managers)])
        quiet = silent(self.pool, site, list(wanted))
        if self.name in quiet:
            raise NodeError(
                "its minion does not answer the master", f"rpiomega doctor {self.name}, then run the same command again"
            )
        for name in quiet:
            self.say(f"{name}: does not answer the master, and is left out")
        there = [name for name in wanted if name not in quiet]
        failed = apply(self._remote(site.master.name), there, self.say)
        for name, problems in failed.items():
            for problem in problems:
                self.say(f"{name}: FAILED: {problem}")
        if failed[self.name]:
            raise NodeError(
                f"{report.count(len(failed[self.name]), 'state')} failed",
                "correct that, then run the same command again",
            )

    def _restore(self) -> None:
        """Restore folders and volumes, while the board is not in the swarm yet."""
        data = Node(self._remote(self.name)).step(ReadBackupState(), dry_run=True)
        restored = data.state.get("restored") or {}
        wanted, result = restores.remaining(restored), {}
        if wanted is None:
            self.say(f"{self.name}: its folders and volumes are back since the run before")
            return

        def work(row: Row) -> None:
            apply_states(Node(self._remote(row.name), row.event, self.wait), STATES)
            try:
                result.update(restores.run(self.pool, self.site, row, wanted, self.wait))
            except restores.NotSaved as error:
                if wanted.only:
                    raise
                row.notes.append(f"nothing to restore: {error.cause}")

        with self._rows([self.name]) as rows:
            rows.ended(rows.bulk.run(work, self.pool.cancel))
        if not result:
            return
        for line in restores.lines(self.name, result):
            self.say(line)
        if failures := restores.failures(result):
            hint = (
                "correct that, then run the same command again: it restores these alone. To let the node join without "
                "them, on the master: sudo salt '*' state.apply"
            )
            raise NodeError(f"not restored: {', '.join(failures)}", hint)

    def _services(self) -> None:
        """End the node's maintenance, if it is in one, and list the services once they run."""
        managers = Managers(self.pool, self.site, self.wait, self.say)
        if self.name in managers.call("swarm.maintenance"):
            self.say(managers.call("swarm.undrain", self.name, node=self.name)["comment"])
        manager, lines, down = managers.one(self.name), list[str](), list[str]()

        def work(row: Row) -> None:
            lines[:], down[:] = services(self._remote(manager), row)

        with self._rows([manager]) as rows:
            rows.ended(rows.bulk.run(work, self.pool.cancel))
        for line in lines:
            self.say(line)
        if down:
            board.end(self._remote(self.name))
            raise NodeError(
                f"{self.name} is replaced, but {report.count(len(down), 'service')} down", "rpiomega status"
            )

    # -- parts ---------------------------------------------------------------------------------------------

    def _removal(self, dry_run: bool = False) -> Removal:
        master = Master(self._remote(self.site.master.name), self.site.master.name)
        options = Removing(replace=True, dry_run=dry_run)
        return Removal(self.site, self.site_file, self.name, options, master, self.say)

    def _dead(self) -> None:
        """Print what would be deleted of the old board, as soon as swarm and Consul have noticed that it is off.

        :raises NotDead: they do not, or its minion answers
        """
        removal = self._removal(dry_run=True)
        self.say(
            f"{self.name}: waiting until swarm and Consul report the old board as off (at most {DEATH_TIMEOUT:g} s)"
        )

        def look() -> bool:
            try:
                removal.run()
            except Answers:
                raise
            except NotDead as error:
                raise NotYet(error.cause) from None
            return True

        def failure(late: TimedOut) -> NodeError:
            return NotDead(late.seen, "switch the old board off, then run this again")

        until(look, DEATH_TIMEOUT, pause=5.0, failure=failure, sleep=self.pool.rest)

    def _remote(self, name: str, wait: float | None = None) -> Remote:
        return reach.connected(self.pool, self.site, name, self.wait if wait is None else wait)

    def _rows(self, names: Iterable[str]) -> report.Rows:
        return report.Rows(Bulk(names, self.logs, 1, report.console()))
