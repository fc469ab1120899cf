"""The phases of `rpiomega move-master`.

At most one of the two masters runs, whatever fails. During a move neither starts at boot: a systemd drop-in (HELD)
requires a file in /run, which this action creates and a reboot removes. The new master records the stage of the move
(TAKEOVER), so the same command resumes it from any workstation.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from pathlib import Path

from omega.core import built_images, layout
from omega.core.errors import Failure
from omega.core.process import last_line
from omega.core.service_data import within
from rpiomega.actions import build, states
from rpiomega.actions.move_master.plan import MovePlan, check_site_change, plan_move
from rpiomega.actions.run_lock import run_lock
from rpiomega.backup.archive import content, live
from rpiomega.backup.archive.content import MINION_KEYS, SITE_FILE
from rpiomega.errors import BadInput, NodeError, Refused, Stopped
from rpiomega.node import mark
from rpiomega.node.steps.master_restore import MasterRestore
from rpiomega.node.steps.master_retire import MasterRetire
from rpiomega.node.steps.master_saved import MasterSaved
from rpiomega.node.steps.membership import HELD, KEPT, SUCCESSOR, TAKEOVER, Membership
from rpiomega.provision import preflight
from rpiomega.provision.bootstrap import Bootstrap, Options
from rpiomega.provision.keys import unresponsive_minions
from rpiomega.remote import report
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Node
from rpiomega.remote.phases import Phase, run_phases
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote, shell
from rpiomega.site import Site

START_ALLOWED = "/run/rpiomega-master"
_DROP_IN = f"# rpiomega move-master was interrupted: run it again.\\n[Unit]\\nConditionPathExists={START_ALLOWED}\\n"
# An existing drop-in is not rewritten: `_switch` copies the files that are newer than it.
_WRITE_DROP_IN = (
    f"{{ grep -qs {START_ALLOWED} {HELD} || (umask 022; mkdir -p {Path(HELD).parent}; printf '{_DROP_IN}' > {HELD}); }}"
    " && systemctl daemon-reload"
)
# The master runs until the next boot, and is no longer marked as being set up.
RUN_UNTIL_BOOT = f"touch {START_ALLOWED} && {_WRITE_DROP_IN} && rm -f {TAKEOVER} && systemctl start salt-master"
# The master stops and cannot start. `systemctl stop` also fails if the unit does not exist yet.
DISABLE = (
    f"rm -f {START_ALLOWED} && {_WRITE_DROP_IN} && {{ systemctl stop salt-master 2>/dev/null; "
    "! systemctl is-active --quiet salt-master || { echo 'salt-master does not stop' >&2; false; }; }"
)
# The master runs, and starts at boot.
ENABLE = f"rm -f {HELD} {SUCCESSOR} && systemctl daemon-reload && systemctl start salt-master"
NO_UPGRADE_RUNNING = f"[ ! -e {layout.UPGRADE_LOCK} ] || flock --nonblock --shared {layout.UPGRADE_LOCK} true"
HAS_REGISTRY = f"test -e {layout.SECRETS}/{built_images.ENABLED}"

# The files of the archive that are not copied: the node has its own, and the bootstrap writes the new site file.
NOT_COPIED = ("/etc/salt/pki/minion", "/etc/salt/minion.d", SITE_FILE)
# Copied in addition to the archive, without a size limit. Relative to /.
DATA_PATHS = [
    path.lstrip("/")
    for path in (layout.STACK_FILES, layout.CONSUL_SNAPSHOTS, layout.UPGRADE_JOURNAL, built_images.STORAGE)
]
# Arguments: address, ports. Prints a line for each port that accepts a connection.
PROBE_PORTS = """
import socket, sys
for port in sys.argv[2:]:
    try:
        socket.create_connection((sys.argv[1], int(port)), 3).close()
        print(port)
    except OSError:
        pass
"""


def move_master(session: Session, name: str) -> bool:
    """Move the master to a node. Return False if there was nothing to do, after a dry run, or if the user declined.

    :raises BadInput: the site file gives the role to another node
    :raises Refused: ``locked``; see also `MasterMove.plan`
    """
    session.require_confirmable()
    if name != session.site.master.name:
        cause = f"{session.site_file} gives the role master to {session.site.master.name}"
        raise BadInput(cause, f"give that role to {name} in the site file first")
    with run_lock(session, "move-master"):
        move = MasterMove(session)
        plan = move.plan()
        if not plan.phases:
            session.say(f"{name} is the master, and all minions are connected to it: nothing to do")
            return False
        try:
            return run_phases(session, move.phases(plan), confirm=True)
        except (Failure, Stopped, KeyboardInterrupt) as error:
            error.add_note(
                f"{move.active} is the master now." if move.active else "No master is running; services continue."
            )
            raise


@dataclass
class MasterMove:
    """One run of a move to the master of the session's site. `plan` sets the other fields."""

    session: Session
    members: dict[str, Membership] = field(default_factory=dict)  # of the reachable nodes
    old: str = ""
    active: str = ""  # the node whose master is running; empty if none is

    @property
    def site(self) -> Site:
        """The site, with the new master."""
        return self.session.site

    @property
    def new(self) -> str:
        """The name of the new master."""
        return self.site.master.name

    def plan(self) -> MovePlan:
        """Query all nodes, and return the remaining work. Changes nothing.

        :raises Refused: ``upgrade_running``, ``old_master_alive``; see also `plan_move` and `check_site_change`
        """
        self._read_members()
        plan = plan_move(self.site, self.members)
        self.old = plan.old
        self.active = "" if "take_over" in plan.phases or self.members[plan.old].held else plan.old
        if "copy" in plan.phases:
            check_site_change(self._old_site(), self.site)
            if self._remote(self.old).run(Remote.as_root(NO_UPGRADE_RUNNING)).returncode:
                raise Refused(
                    "upgrade_running", f"an upgrade is running on the master {self.old}", "wait until it ends"
                )
        if "take_over" in plan.phases:
            self._require_old_master_down()
        return plan

    def phases(self, plan: MovePlan) -> list[Phase]:
        """Return the phases of a plan."""
        old, new, retired = self.old, self.new, ", ".join(plan.retired) or "the old master"
        phases = {
            "copy": Phase(
                f"Install a standby master on {new}, and copy secrets, keys and files from {old}", self._copy
            ),
            "switch": Phase(
                f"Stop the master on {old}, copy the last changes, start the master on {new}", self._switch
            ),
            "take_over": Phase(f"Start the master on {new} from its copy: {old} is unreachable", self._take_over),
            "retire": Phase(f"Disable the master's services on {retired}", lambda: self._retire(plan.retired)),
            "reconnect": Phase(f"Connect all minions to {new}", self._reconnect),
            "apply": Phase("Apply the states", self._apply),
            "clean_up": Phase(f"Delete the master's keys and secrets from {retired}", self._clean_up),
        }
        return [*(phases[name] for name in plan.phases), Phase("Mark the move as complete", self._finish)]

    # -- phases --------------------------------------------------------------------------------------------

    def _copy(self) -> None:
        try:
            self._make_standby()
            self._run_as_root(self.old, f"{RUN_UNTIL_BOOT} && echo {shell(self.new)} > {SUCCESSOR} && sync {SUCCESSOR}")
            self.active = self.old
            self._copy_archive()  # first: the bootstrap refuses a master without the key that its own minion knows
            self._bootstrap([self.new], standby=True)
            self._copy_data()
            self._run_as_root(self.new, self._record_stage("copied"))
        except BaseException:
            self._roll_back()
            raise

    def _switch(self) -> None:
        """Stop the old master and start the new master. Roll back after any error before the takeover."""
        try:
            self.active = ""
            self._run_as_root(self.old, DISABLE)
            self._copy_archive()
            self._copy_data(f"--newer={HELD}")  # HELD was written when the copy began
            if self._secrets_digest(self.old) != self._secrets_digest(self.new):
                raise NodeError(f"the secrets on {self.new} differ from those on {self.old} after the copy")
            self._take_over()
        except BaseException:
            if self.active != self.new:
                self._roll_back()
            raise

    def _take_over(self) -> None:
        """Start the new master, and commit to it once its own minion has responded."""
        self._run_as_root(self.new, f"touch {START_ALLOWED}")
        self._bootstrap([self.new])
        if unresponsive_minions(self.session.pool, self.site, [self.new]):
            hint = f"on {self.new}: journalctl -u salt-master -u salt-minion"
            raise NodeError(f"the minion on {self.new} does not respond to the new master", hint)
        self._run_as_root(self.new, f"{self._record_stage('done')} && {ENABLE}")
        self.active = self.new

    def _retire(self, names: list[str]) -> None:
        for name in names:
            Node(self._remote(name)).step(MasterRetire())

    def _reconnect(self) -> None:
        self._run_as_root(self.new, ENABLE)
        self.active = self.new
        # Including the new master's minion: an abandoned move may have left it connected to the other master.
        self._bootstrap([self.new, *(name for name in self.members if name != self.new)])

    def _apply(self) -> None:
        unresponsive = unresponsive_minions(self.session.pool, self.site, list(self.members))
        for name in unresponsive:
            self.session.say(f"{name}: skipped: does not respond to the new master: rpiomega doctor {name}")
        targets = [name for name in self.members if name not in unresponsive]
        for name in targets:
            if name != self.new:  # a former master still has the schedule of the state `repo`
                Node(self._remote(name)).call("schedule.delete", name="rpiomega-formula")
        if not self._remote(self.new).run(Remote.as_root(HAS_REGISTRY)).returncode:
            # The highstate gives the built images the new master's address, so all nodes must be able to pull first.
            self.session.run(targets, self._set_up_registry).check()
        runs = states.apply_highstate(self.session, targets)
        self.session.say(*states.lines(runs), states.summary(runs))
        failed = states.failed_nodes(runs)
        if failed or unresponsive:
            raise NodeError(f"the states were not applied on {', '.join([*failed, *unresponsive])}")

    def _set_up_registry(self, row: Row) -> None:
        states.apply_states(self.session.node(row.name, row), build.STATES)

    def _clean_up(self) -> None:
        """Delete the files that `MasterRetire` set aside. The new master has them, and has proved to work."""
        for name in self.members:
            self._run_as_root(name, f"rm -rf -- {SUCCESSOR} {KEPT.format('*')}")

    def _finish(self) -> None:
        self._run_as_root(self.new, f"rm -f {TAKEOVER}")

    # -- helpers -------------------------------------------------------------------------------------------

    def _read_members(self) -> None:
        def read(row: Row) -> None:
            remote = self.session.node(row.name, row, min(self.session.wait, 10)).remote
            self.members[row.name] = preflight.membership(remote)

        errors = self.session.run(self.site.nodes, read, quiet=True).errors
        if self.new in errors:
            errors[self.new].subject = self.new
            raise errors[self.new]
        self.session.say(*(f"{name}: skipped: unreachable; run this command again when it is back" for name in errors))

    def _require_old_master_down(self) -> None:
        """Raise Refused if any node can reach the old master, which this workstation cannot reach."""
        command = ["python3", "-Ic", PROBE_PORTS, self.site.nodes[self.old].address, str(self.site.users.port), "4506"]
        for name in self.members:
            if self._remote(name).run(shell(*command)).stdout:
                cause = f"{self.old} is reachable from {name}, but not from here: there would be two masters"
                raise Refused("old_master_alive", cause, f"run `rpiomega doctor {self.old}`, or switch it off")

    def _make_standby(self) -> None:
        """Disable the master on the new node, and connect that node's minion to the old master."""
        setting = f"master: {self.site.nodes[self.old].address}"
        reconnect = f"sed -i 's/^master: .*/{setting}/' {mark.MINION} && systemctl restart salt-minion"
        use_old_master = f"{{ grep -qx '{setting}' {mark.MINION} || {{ {reconnect}; }}; }}"
        self._run_as_root(self.new, f"{self._record_stage('begun')} && {DISABLE} && {use_old_master}")

    def _roll_back(self) -> None:
        """Make the old master the only master again. If either node is unreachable, change neither."""
        try:
            # After Ctrl-C the session opens no more connections.
            with self.session.fork() as self.session:
                self._remote(self.old)  # if the old master is lost, the copy is all that is left and must stay valid
                self._make_standby()
                self._run_as_root(self.old, ENABLE)
            self.active = self.old
        except (NodeError, Stopped) as error:
            self.session.say(f"cannot roll back to {self.old}: {error}")

    def _old_site(self) -> Site:
        return content.parse_site(self.members[self.old].site, self.old)

    def _copy_archive(self) -> None:
        """Give the new master exactly the old master's secrets, keys and settings."""
        archive = live.read(self._remote(self.old), self._old_site())
        files = [item for item in archive.files if not any(within(item.path, path) for path in NOT_COPIED)]
        remote = self._remote(self.new)
        written = Node(remote).step(MasterRestore(files, force=True)).written
        # An earlier run may have copied files that the old master has deleted since, such as the key of a removed node.
        find = f"find {layout.SECRETS} {MINION_KEYS} -type f -print0"
        present = remote.run(remote.as_root(find)).stdout.decode(errors="surrogateescape").split("\0")
        obsolete = sorted({*filter(None, present)} - {item.path for item in files})
        if obsolete:
            self._run_as_root(self.new, shell("rm", "-f", "--", *obsolete))
        self.session.say(f"{self.new}: {report.count(len(written), 'file')} written")

    def _copy_data(self, *tar_options: str) -> None:
        """Stream DATA_PATHS from the old master to the new master."""
        # Logs change while they are read.
        tar = f'tar {shell("-cf", "-", *tar_options)} "$@" || [ $? = {live.TAR_FILE_CHANGED} ]'
        read = f"cd /; {live.select_existing(*DATA_PATHS)}; {tar}"
        old, new = self._remote(self.old), self._remote(self.new)
        old.pipe_to(old.as_root(read), new, new.as_root("exec tar -C / --keep-directory-symlink --warning=none -xpf -"))

    def _secrets_digest(self, name: str) -> str:
        return Node(self._remote(name)).step(MasterSaved(), dry_run=True)

    def _record_stage(self, stage: str) -> str:
        """Return a script that records the stage of the move on the new master: begun, copied or done."""
        text = shell(json.dumps({"from": self.old, "stage": stage}))
        return f"(umask 022; mkdir -p /etc/rpiomega; echo {text} > {TAKEOVER}.new) && mv {TAKEOVER}.new {TAKEOVER}"

    def _bootstrap(self, names: list[str], standby: bool = False) -> None:
        bulk = self.session.bulk(names)
        Bootstrap(self.session, Options(standby=standby)).run(bulk)
        self.session.say(*bulk.notes())
        bulk.check()

    def _run_as_root(self, name: str, script: str) -> None:
        process = self._remote(name).run(Remote.as_root(script), timeout=180)
        if process.returncode:
            raise NodeError(last_line(process.stderr), f"rpiomega doctor {name}", subject=name)

    def _remote(self, name: str) -> Remote:
        return self.session.node(name).remote
