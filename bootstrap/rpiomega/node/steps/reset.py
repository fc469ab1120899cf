"""The board as it was before the bootstrap. Needs neither Salt nor the cluster, and leaves the owner's data."""

from __future__ import annotations

import os
import re
import socket
from dataclasses import dataclass, field, replace

from omega.core import dockerd
from omega.core.undo import act, look, record, rest, system
from omega.core.undo.concerns import CONCERNS
from omega.core.undo.plan import Facts, Plan, decide
from omega.core.undo.record import Record
from omega.core.undo.system import UndoError
from rpiomega.node import boot_files, files, mark
from rpiomega.node.errors import Cancelled, StepError
from rpiomega.node.network.secret_files import PROFILES
from rpiomega.node.step import Diff, Step
from rpiomega.node.steps import network
from rpiomega.node.steps.hostname import edit_hosts, without_block
from rpiomega.node.steps.sources import CAS

SALT = ("salt-minion.service", "salt-master.service")
SWARM_TIMEOUT = 60.0
LOCALES = "/usr/lib/locale/locale-archive"


@dataclass(frozen=True)
class ResetResult:
    """`kept`, `deletes`: folder -> what it contains, for the owner's data that stays, or that `delete_data` deletes;
    `theirs`: files that their owner has edited since; `known`: whether it is known what was on the board before;
    `differs`: what else is not as before, kind -> names; `reboot`: why a reboot is needed, or empty.
    """

    kept: dict[str, str]
    deletes: dict[str, str]
    theirs: list[str]
    known: bool
    differs: dict[str, list[str]] = field(default_factory=dict)
    reboot: str = ""


@dataclass
class Reset(Step[ResetResult]):
    """Removes all that bootstrap and states have set up.

    :param packages: names that the site adds to those of the states
    :param delete_data: also delete the owner's data
    :param leave_swarm: also reset a member of a swarm, which leaves it by force
    """

    step_name = "reset"

    packages: list[str] = field(default_factory=list)
    delete_data: bool = False
    leave_swarm: bool = False

    def check(self) -> Diff:
        diff, plan = Diff(), self._plan()
        if self.facts.swarm:
            if not self.leave_swarm:
                cause = "this node is a member of a swarm, and others may need it"
                raise StepError(cause, "`rpiomega reset --all` for the whole cluster, or --force")
            diff.add("leave the swarm")
        diff.lines += plan.lines
        known = self.facts.known or self.finished or not any(map(self.board.exists, record.SIGNS))
        deletes = {path: self.facts.data[path] for path in plan.data}
        self._result = ResetResult(plan.kept, deletes, plan.theirs, known)
        return diff

    def apply(self) -> None:
        before = self.facts.record
        network.resolve_pending(self.board)  # first: the reset removes the rollback of an unconfirmed address
        try:
            self._quiet()
            if self.facts.swarm:
                self._leave()
            # Salt's jobs, which have just ended, may have installed something since the first plan.
            plan = self._plan()
            act.carry_out(plan, before, self._say)
            self._host_name(before, "/etc/hosts" in plan.theirs)
            self._boot_files(plan)
            if any(path.startswith(CAS) for path in plan.files) and self.board.has("update-ca-certificates"):
                self.board.shell.run(["update-ca-certificates", "--fresh"], timeout=300, finish=True)
            for path in (mark.PATH, "/etc/rpiomega/secrets", "/etc/rpiomega"):
                if os.path.lexists(path) and not any(f"{kept}/".startswith(f"{path}/") for kept in plan.kept):
                    act.remove(path, before)
            self._finish(before, plan)
        except UndoError as error:
            raise StepError(error.cause, error.hint or "run the same command again") from None

    def verify(self) -> None:
        """Look again: what is left is data, or the owner's."""
        result = self._result
        left = self.check()
        self._result = result
        if left:
            raise StepError(f"still there after the reset: {left.lines[0]}", "run the same command again")

    def result(self) -> ResetResult:
        return replace(self._result, reboot=self.reboot)

    def _plan(self) -> Plan:
        names = list(CONCERNS)
        try:
            self.facts: Facts = look.look(names, self.packages)
        except UndoError as error:
            raise StepError(error.cause, error.hint or "see this node's log") from None
        self.finished = bool(self.facts.record and not self.facts.record.taken)
        return decide(names, self.facts, self.delete_data, whole=True)

    def _say(self, line: str) -> None:
        if self.board.cancelled.is_set():
            raise Cancelled
        self.board.log(line)
        if " packages: " in line:
            self.board.tell("progress", step=self.step_name, what=line.partition(":")[0])

    def _quiet(self) -> None:
        """End Salt with all its jobs: a state that is being applied would install again what the reset removes."""
        for unit in SALT:
            self.board.shell.run(["systemctl", "disable", "--quiet", unit])
            # The unit leaves its jobs alone (KillMode=process).
            self.board.shell.run(["systemctl", "kill", "--kill-who=all", unit])
            self.board.shell.run(["systemctl", "stop", unit], timeout=120)

    def _leave(self) -> None:
        status, answer = dockerd.ask("POST", "/swarm/leave?force=true", SWARM_TIMEOUT)
        if status not in (200, 406, 503):  # 503: it is in none
            cause = f"the node does not leave its swarm: {(answer or {}).get('message', status)}"
            raise StepError(cause, "see `journalctl -u docker`, then run the same command again")

    def _host_name(self, before: Record | None, theirs: bool) -> None:
        """Restore the former host name; `theirs`: also in /etc/hosts, which its owner has edited and which stays."""
        hosts = self.board.read("/etc/hosts") or ""
        new = edit_hosts(hosts, before.hostname, os.uname().nodename, {}) if before and theirs else without_block(hosts)
        if new != hosts:
            files.write("/etc/hosts", new)
        name = (self.board.read("/etc/hostname") or "").strip()
        if before and name == before.hostname and re.fullmatch(r"[\w.-]+", name):
            socket.sethostname(name)
            if self.board.has("avahi-daemon"):  # it asks for the name only at its start
                self.board.shell.run(["systemctl", "try-restart", "avahi-daemon"], timeout=30)

    def _boot_files(self, plan: Plan) -> None:
        """Generate the boot loader's file again if its source has changed."""
        changed = [path for path in plan.texts if path.startswith(("/boot/", "/etc/"))]
        for boot in boot_files.find(self.board):
            if boot.path in changed:
                self.reboot = "the kernel starts with the command line of before"
                if boot.generate:
                    self.board.shell.must(
                        list(boot.generate), f"run `sudo {boot.generate[0]}`", timeout=300, finish=True
                    )

    def _finish(self, before: Record | None, plan: Plan) -> None:
        """Report what differs from before, and reduce the record to the data that stays."""
        if before and self.facts.known:
            self._result.differs.update(rest.differences(before, rest.now()))
        if "/etc/locale.gen" in plan.texts:
            self._result.differs.setdefault("changed", []).append(LOCALES)
        kept = sorted(path for path in plan.kept if os.path.exists(path))
        for name in os.listdir("/var/lib/rpiomega") if os.path.isdir("/var/lib/rpiomega") else []:
            path = f"/var/lib/rpiomega/{name}"
            if name == "network" and self.board.glob(f"{PROFILES}/*"):
                # The profiles that the board had before its static address, which stays.
                self._result.differs.setdefault("its network settings", []).append(PROFILES)
            elif path not in kept and name != "before.json":
                act.remove(path, before)
        if kept:
            self._result.differs.setdefault("new", []).append(record.PATH)  # so that a later run knows whose they are
            record.write(replace(Record(), kept=kept))
        else:
            act.remove(record.PATH, before)
        system.run("systemctl", "reset-failed")
