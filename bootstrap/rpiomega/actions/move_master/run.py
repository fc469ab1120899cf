"""Moves the master, step by step.

During a move no Salt master starts at boot, on either node: a drop-in (HELD) requires a file in /run, which this run
creates and a reboot removes. So at most one of the two masters runs, whatever fails, and the same command resumes the
move.
"""

from __future__ import annotations

import json
import time
from dataclasses import dataclass, field
from pathlib import Path

from rpiomega.actions.apply import apply
from rpiomega.actions.move_master import plan
from rpiomega.actions.move_master.plan import Plan
from rpiomega.backup import master as backups
from rpiomega.backup.saved import master as saved
from rpiomega.errors import NodeError, Stopped, last_line
from rpiomega.node import mark
from rpiomega.node.steps.master_restore import MasterFile, MasterRestore
from rpiomega.node.steps.master_retire import MasterRetire
from rpiomega.node.steps.master_saved import MasterSaved
from rpiomega.node.steps.membership import HELD, KEPT, TAKEOVER, Membership
from rpiomega.provision import preflight
from rpiomega.provision.bootstrap import Bootstrap, Options
from rpiomega.provision.keys import silent
from rpiomega.remote import report
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote, shell
from rpiomega.site import Site

ALLOWED = "/run/rpiomega-master"
_TEXT = f"# rpiomega move-master was cut short: run it again.\\n[Unit]\\nConditionPathExists={ALLOWED}\\n"
# HELD is not written again: `_switch` copies the files that are newer than it.
_HOLD = (
    f"{{ grep -qs {ALLOWED} {HELD} || (umask 022; mkdir -p {Path(HELD).parent}; printf '{_TEXT}' > {HELD}); }} "
    "&& systemctl daemon-reload"
)
# The master keeps running, does not start at boot, and is no longer marked as one that is being set up.
STAY = f"touch {ALLOWED} && {_HOLD} && rm -f {TAKEOVER} && systemctl start salt-master"
# Stops the master and keeps it from starting. `systemctl stop` also fails if the unit does not exist yet.
STOP = (
    f"rm -f {ALLOWED} && {_HOLD} && {{ systemctl stop salt-master 2>/dev/null; "
    "! systemctl is-active --quiet salt-master || { echo 'salt-master does not stop' >&2; false; }; }"
)
# Makes it a normal master again: it runs, and starts at boot.
FREE = f"rm -f {HELD} && systemctl daemon-reload && systemctl start salt-master"
UPGRADES = "f=/run/rpiomega/upgrade/lock; [ ! -e $f ] || flock --nonblock --shared $f true"  # omega.upgrade
# What belongs to the node itself, master or not, and is not copied.
OWN = ("/etc/salt/pki/minion", "/etc/salt/minion.d", f"{backups.SECRETS}/swarm", backups.SITE)
KEYS = "/etc/salt/pki/master/minions"
# What a master has collected besides its secrets, keys and settings; paths are relative to /.
GATHERED = (
    "srv/rpiomega/files",
    "var/lib/rpiomega/consul-snapshots",
    "var/lib/rpiomega/upgrade",
    "var/log/rpiomega/upgrade.log",
)
ALIVE = """
import socket, sys
for port in sys.argv[2:]:
    try:
        socket.create_connection((sys.argv[1], int(port)), 3).close()
        print("alive")
    except OSError:
        pass
"""


@dataclass
class Run:
    """One run. The master of the session's site is the new one."""

    session: Session
    found: dict[str, Membership] = field(default_factory=dict)
    old: str = ""
    working: str = ""  # the node whose master answers now, "" if none does; printed after an error

    @property
    def site(self) -> Site:
        """Return the site."""
        return self.session.site

    @property
    def new(self) -> str:
        """Return the name of the new master."""
        return self.site.master.name

    def look(self) -> Plan:
        """Ask all nodes what they are; return what remains to be done. Changes nothing. Raise NodeError, Stopped."""
        self._ask()
        found = plan.plan(self.site, self.found)
        self.old = found.old
        self.working = "" if "take" in found.steps or self.found[found.old].held else found.old
        if "copy" in found.steps:
            plan.refuse_more(self._before(), self.site)
            if self._remote(self.old).run(Remote.as_root(UPGRADES)).returncode:
                raise NodeError(f"an upgrade runs on the master {self.old}", "wait for its end, then run this again")
        if "take" in found.steps:
            self._refuse_alive()
        return found

    def _ask(self) -> None:
        def ask(row: Row) -> None:
            remote = self.session.node(row.name, row, min(self.session.wait, 10)).remote
            self.found[row.name] = preflight.membership(remote)

        bulk = self.session.run(self.site.nodes, ask, quiet=True)
        for row in bulk.failed():
            if row.name == self.new and row.error:
                raise row.error
            self.session.say(f"{row.name}: does not answer, and is left out; once it does, run the same command again")

    def do(self, todo: Plan) -> None:
        """Carry the steps out. Raise NodeError at the first that cannot be done, Stopped if interrupted."""
        for number, step in enumerate(todo.steps, 1):
            self.session.say(f"step {number} of {len(todo.steps)}: {todo.text(step, self.new)}")
            {
                "copy": self._copy,
                "switch": self._switch,
                "take": self._start,
                "retire": lambda: self._retire(todo.retired),
                "connect": self._connect,
                "apply": self._apply,
                "forget": self._forget,
            }[step]()
        self._root(self.new, f"rm -f {TAKEOVER}")

    # -- steps ---------------------------------------------------------------------------------------------

    def _copy(self) -> None:
        try:
            self._aside()
            self._root(self.old, STAY)
            self.working = self.old
            self._bring()  # first: a master without the key that its own minion knows is refused
            self._bootstrap([self.new], standby=True)
            self._gather()
            self._root(self.new, self._record("copied"))
        except BaseException:
            self._back()
            raise

    def _switch(self) -> None:
        """Stop the old master and start the new one. After any error the old one is started again."""
        try:
            self.working = ""
            self._root(self.old, STOP)
            self._bring()
            self._gather(f"--newer={HELD}")  # written as the copy began
            if self._digest(self.old) != self._digest(self.new):
                raise NodeError(f"the secrets on {self.new} are not those of {self.old}", "run the same command again")
            self._start()
        except BaseException:
            if self.working != self.new:
                self._back()
            raise

    def _start(self) -> None:
        """Start the new master, and make it the master for good once its own minion has answered it."""
        self._root(self.new, f"touch {ALLOWED}")
        self._bootstrap([self.new])
        if silent(self.session.pool, self.site, [self.new]):
            cause = f"the new master's own minion does not answer it on {self.new}"
            raise NodeError(cause, f"see `journalctl -u salt-master -u salt-minion` on {self.new}")
        self._root(self.new, f"{self._record('done')} && {FREE}")
        self.working = self.new

    def _retire(self, names: list[str]) -> None:
        for name in names:
            Node(self._remote(name)).step(MasterRetire())

    def _connect(self) -> None:
        self._root(self.new, FREE)
        self.working = self.new
        # The new master's own minion, too: an abandoned move may have left it connected to the other master.
        self._bootstrap([self.new, *[name for name in self.found if name != self.new]])

    def _apply(self) -> None:
        quiet = silent(self.session.pool, self.site, list(self.found))
        for name in quiet:
            self.session.say(f"{name}: does not answer the new master, and is left out: rpiomega doctor {name}")
        there = [name for name in self.found if name not in quiet]
        remote = self._remote(self.new)
        # The schedule of state `repo`, which a former master has; others say that they have none.
        for name in there:
            if name != self.new:
                Node(self._remote(name)).call("schedule.delete", name="rpiomega-formula")
        failed = {name: problems for name, problems in apply(remote, there, self.session.say).items() if problems}
        for name, problems in failed.items():
            for problem in problems:
                self.session.say(f"{name}: FAILED: {problem}")
        if failed or quiet:
            cause = f"states are not applied on {', '.join([*failed, *quiet])}"
            raise NodeError(cause, "correct that, then run the same command again")

    def _forget(self) -> None:
        """Delete what `_retire` has moved away: all of it is on the new master, which works."""
        for name in self.found:
            self._root(name, f"rm -rf -- {KEPT.format('*')}")

    # -- parts ---------------------------------------------------------------------------------------------

    def _aside(self) -> None:
        """Stop the master on the new node, and connect the node's minion to the old master."""
        line = f"master: {self.site.nodes[self.old].address}"
        obey = f"sed -i 's/^master: .*/{line}/' {mark.MINION} && systemctl restart salt-minion"
        again = f"{{ grep -qx '{line}' {mark.MINION} || {{ {obey}; }}; }}"
        self._root(self.new, f"{self._record('begun')} && {STOP} && {again}")

    def _back(self) -> None:
        """Make the old master the only one again. Where one of the two does not answer both stay as they are."""
        try:
            # Ctrl-C has ended the connections of the other pool, which opens no new ones.
            with self.session.fork() as self.session:
                self._remote(self.old)  # it has to answer before the copy is given up, which may be all that is left
                self._aside()
                self._root(self.old, FREE)
            self.working = self.old
        except (NodeError, Stopped) as error:
            self.session.say(f"{self.old} and {self.new} stay as they are: {error}")

    def _refuse_alive(self) -> None:
        """Raise NodeError if any node reaches the old master, which does not answer this workstation."""
        command = ["python3", "-c", ALIVE, self.site.nodes[self.old].address, str(self.site.users.port), "4506"]
        for name in self.found:
            if self._remote(name).run(shell(*command)).stdout:
                cause = f"{self.old} answers {name}, but not this workstation: there would be two masters"
                raise NodeError(cause, f"`rpiomega doctor {self.old}`, or switch it off; then run this again")

    def _before(self) -> Site:
        """Return the site as the working master serves it."""
        return backups.parsed(self.found[self.old].site, f"the master {self.old}")

    def _bring(self) -> None:
        """Make the new master's secrets, keys and settings those of the old one."""
        found, _ = saved.collect(self._remote(self.old), self._before(), time.time())
        files = [item for item in found.files if not _own(item)]
        remote = self._remote(self.new)
        data = Node(remote).step(MasterRestore(files, force=True))
        # Delete what the old master does not have any more since an earlier run, such as the key of a removed node.
        find = f"find {backups.SECRETS} {KEYS} -path {backups.SECRETS}/swarm -prune -o -type f -print0"
        there = remote.run(remote.as_root(find)).stdout.decode(errors="surrogateescape").split("\0")
        gone = sorted({*filter(None, there)} - {item.path for item in files})
        if gone:
            self._root(self.new, shell("rm", "-f", "--", *gone))
        written = data.written
        self.session.say(f"{self.new}: {report.count(len(written), 'file')} written")

    def _gather(self, *options: str) -> None:
        """Copy GATHERED from the old master to the new one; `options`: for the tar that reads it."""
        names = f'cd /; set --; for one in {shell(*GATHERED)}; do [ ! -e "$one" ] || set -- "$@" "$one"; done'
        read = f'tar {shell("-cf", "-", *options)} "$@" || [ $? = 1 ]'  # 1: a file changed meanwhile, as a log does
        read = f"{names}; [ $# != 0 ] || set -- --files-from=/dev/null; {read}"
        old, new = self._remote(self.old), self._remote(self.new)
        old.pipe_to(old.as_root(read), new, new.as_root("exec tar -C / --keep-directory-symlink --warning=none -xpf -"))

    def _digest(self, name: str) -> str:
        return Node(self._remote(name)).step(MasterSaved(), dry_run=True)

    def _record(self, stage: str) -> str:
        """Return a script that records on the new master how far the move is: begun, copied or done."""
        text = shell(json.dumps({"from": self.old, "stage": stage}))
        return f"(umask 022; mkdir -p /etc/rpiomega; echo {text} > {TAKEOVER}.new) && mv {TAKEOVER}.new {TAKEOVER}"

    def _bootstrap(self, names: list[str], standby: bool = False) -> None:
        bulk = self.session.bulk(names)
        Bootstrap(self.session, Options(standby=standby)).run(bulk)
        self.session.say(*report.notes(bulk))
        bulk.check()

    def _root(self, name: str, script: str) -> None:
        done = self._remote(name).run(Remote.as_root(script), timeout=180)
        if done.returncode:
            said = last_line(done.stderr)
            raise NodeError(f"{name}: {said}", "correct that, then run the same command again")

    def _remote(self, name: str) -> Remote:
        return self.session.node(name).remote


def _own(item: MasterFile) -> bool:
    return any(f"{item.path}/".startswith(f"{own}/") for own in OWN)
