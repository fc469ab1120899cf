"""`rpiomega replace`: a blank board takes the place of a dead node."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from omega.backup.master_restore import MasterFile
from omega.board.salt.eviction import BlockNode, read_eviction
from omega.board.salt.keys import DeleteKey
from omega.board.salt.minion import RestartMinion
from omega.cluster.swarm import calls as swarm
from omega.repository.backup_disk import DiskLocation
from omega.system import layout
from omega.system.pillar import OURS_ONLY
from omega.system.polling import until
from omega.system.service_data import within
from rpiomega.apps import replication
from rpiomega.backup import master_archive
from rpiomega.backup.account import AdminKey
from rpiomega.backup.archive import live
from rpiomega.backup.archive.content import PKI
from rpiomega.backup.backup_access import OLD_MASTER_NOTE, KeyRevocation
from rpiomega.backup.restore_call import BackupNotFound
from rpiomega.errors import BadInput, NodeError, Refused
from rpiomega.output import report
from rpiomega.remote import reach, states
from rpiomega.remote.bulk import Row
from rpiomega.remote.managers import connect_manager
from rpiomega.remote.phases import AnyPhase, NodePhase, Phase, run_phases
from rpiomega.remote.run_lock import run_lock
from rpiomega.remote.session import Session, require_board
from rpiomega.repair import new_board as board
from rpiomega.repair.evict import Eviction
from rpiomega.repair.recovery import TOOLS, Recovery
from rpiomega.repair.remove import Removal, RemovalRequest
from rpiomega.setup import upload
from rpiomega.setup.accept import accept
from rpiomega.setup.apply import accept_phase, bootstrap_phase
from rpiomega.setup.keys import unresponsive_minions
from rpiomega.site import Site, load
from rpiomega.site.load import unknown_node

# Seconds until the swarm and Consul report a node as down, with a margin.
OFFLINE_TIMEOUT = 180.0
FAILURE_HINT = "fix the cause; the next run restores only these. To let the node join without them: rpiomega apply"


@dataclass(frozen=True)
class ReplaceRequest:
    """The arguments of `rpiomega replace`.

    :param host: the new board's current address; empty: where the site file expects the node
    :param source: for the master: the recovery kit, or its archive, which `passphrase_file` opens
    :param new_swarm: for a master that was the only manager: create a new swarm instead of restoring the old one
    :param at: restore the newest backup up to this time, in seconds since 1970; 0: the newest
    :param admin_key: see `KeyRevocation`
    :param compromised: for a master that was stolen: replace every secret that its card had
    :param disk: with `source`: where the backup disk is now, if not where the site file or the kit says
    """

    name: str
    host: str = ""
    source: master_archive.Source | None = field(default=None, repr=False)
    passphrase_file: Path | None = None
    new_swarm: bool = False
    at: float = 0.0
    admin_key: Callable[[], AdminKey | None] = lambda: None
    compromised: bool = False
    disk: DiskLocation | None = None


def replace(session: Session, request: ReplaceRequest) -> bool:
    """Replace a node; return False after a dry run or if the user declined.

    :raises BadInput: the request is invalid for this node
    :raises Refused: ``alive``, ``not_blank`` (see `board.require_blank`); ``locked``: another run replaces the node;
        ``key_not_revoked``: the node is replaced, but the old board's B2 key is still valid
    :raises Failure: a phase failed, or services are down or built images are missing afterwards
    """
    session.print_steps = False
    site_missing = not session.has_site_file
    if not site_missing:
        _validate(load(session.site_file, files=False), request)
    session.require_confirmable()
    files = []
    if request.source:
        files = master_archive.load(session, request.source, request.passphrase_file, disk=request.disk).files
    if files and site_missing and session.dry_run:
        session.say(f"cannot check the board without {session.site_file}")
        return False
    _validate(session.site, request)
    session.site = board.with_host(session.site, request.name, request.host)
    if not session.dry_run:
        upload.check_workstation(session)
    replacement = Replacement(session, request, files)
    with run_lock(session, "replace", request.name):
        if not run_phases(session, replacement.phases(), confirm=True):
            return False
    recovery = replacement.recovery
    session.say(f"logs: {session.log_folder}", *(f"note: {line}" for line in recovery.lost))
    if not request.compromised:  # that voids the kit
        recovery.record_kit(request.source)
    if eviction := replacement.eviction:
        replacement.keys.rotate_all()
        session.say(*eviction.report())
    if files and session.site.backup.enabled and not request.compromised:
        session.say(f"note: {OLD_MASTER_NOTE}")
    session.warn(*recovery.outdated)
    if recovery.unbuilt:
        session.warn(*recovery.unbuilt_lines())
        cause = f"{request.name} is replaced, but the images of {', '.join(sorted(recovery.unbuilt))} are missing"
        raise NodeError(cause, "run `rpiomega deploy` again for each of these stacks, then `rpiomega status`")
    if recovery.outdated:
        raise NodeError(f"{request.name} is replaced, but an app may lack its newest data", "see above")
    if recovery.down:
        cause = f"{request.name} is replaced, but {report.count(len(recovery.down), 'service')} did not start"
        raise NodeError(cause, "rpiomega status")
    replacement.keys.require_complete(f"{request.name} is replaced")
    return True


def _validate(site: Site, request: ReplaceRequest) -> None:
    name = request.name
    has_source = request.source is not None
    require_board(site, name, "remove it and add it again: see `rpiomega help cloud`")
    if problem := unknown_node(site, [name]):
        raise BadInput(problem)
    if name == site.master.name and not has_source:
        hint = "add --from FILE: the recovery kit, or the archive that `rpiomega backup master FILE` saves while the "
        hint += "master runs; if you have neither, see `rpiomega help restore disaster-recovery`"
        raise BadInput(f"{name} is the master", hint)
    if name != site.master.name and has_source:
        raise BadInput(f"{name} is not the master", "omit --from")
    if request.disk and not has_source:
        raise BadInput("--disk is only for --from", "set backup.disk and backup.node in the site file instead")
    if request.compromised and name != site.master.name:
        raise BadInput(f"{name} is not the master", f"run `rpiomega remove {name} --compromised`")
    if request.new_swarm and not (site.backup.enabled and name == site.master.name and site.managers == [site.master]):
        raise BadInput("--new-swarm is only for a master with backups that was the only manager", "omit --new-swarm")


class Replacement:
    """The phases of one replacement. `files`: those of the lost master, if the node is the master."""

    new_board: board.NewBoard  # set by the first phase

    def __init__(self, session: Session, request: ReplaceRequest, files: list[MasterFile]):
        self.session = session
        self.site = session.site
        self.name = request.name
        self.new_swarm = request.new_swarm
        self.files = files
        self.recovery = Recovery(session, FAILURE_HINT, request.at, has_survivors=True)
        self.removal = Removal(session, RemovalRequest(self.name, replace=True))
        self.keys = KeyRevocation(session, [self.name], request.admin_key, stolen_master=request.compromised)
        self.resumed = False
        paths = [item.path for item in files if item.kind != "folder"]
        self.eviction = Eviction.of_master(session, paths) if request.compromised else None

    def phases(self) -> list[AnyPhase]:
        """Return the phases. The node joins the swarm in "Apply the states", so all data is restored before that."""
        site = self.site
        recovery = self.recovery
        nodes = [self.name]
        is_master = self.name == site.master.name
        trust = Phase("Trust the new board's host key", self._trust)
        bootstrap = bootstrap_phase(self.session, nodes, reboot=True)
        revoke_key = self.keys.phases(lambda _name: bool(self.new_board.membership.node), restored_master=is_master)
        phases: list[AnyPhase] = [Phase("Check the new board", self._check_board, read_only=True)]
        if self.eviction:
            others = [name for name in site.nodes if name != self.name]
            phases += [
                trust,
                Phase("Restore the master's files, without Salt's keys", self._restore_secrets, done=self._has_salt),
                *revoke_key,
                bootstrap,
                Phase("Give the other nodes the new master key", lambda: self._repin(others), done=lambda: not others),
                accept_phase(self.session, self.session.select()),
            ]
        elif is_master:
            phases += [
                trust,
                Phase("Restore the master's secrets and keys", self._restore_secrets),
                *revoke_key,
                bootstrap,
                Phase("Reconnect the other nodes to the master", self._reconnect_minions),
            ]
        else:
            # In a resumed run, the credentials under this name already belong to the new board.
            phases += [
                Phase("Check that the old board is off", self._wait_offline, done=self._is_resumed, read_only=True),
                Phase("Revoke the old board's Consul token, secrets and Salt key", self._revoke, done=self._is_resumed),
                *revoke_key,
                trust,
                bootstrap,
                accept_phase(self.session, nodes),
            ]
        if site.replication.size and not self.eviction:  # their copies are newer than the node's backup
            phases.append(
                Phase("Fail its replicated apps over", lambda: replication.evacuate(self.session, nodes, True))
            )
        if site.backup.enabled:
            phases += [*recovery.serve_disk(), recovery.install(nodes), recovery.restore_data(nodes)]
        if site.backup.enabled and is_master and self._is_only_consul_server():
            phases += [
                recovery.install(nodes, with_consul=nodes),
                NodePhase("Restore Consul and the swarm", nodes, self._restore_cluster_state),
            ]
        phases += recovery.start_registry(self.files)
        phases.append(Phase("Apply the states on the node and on the managers", self._apply))
        if site.swarm.enabled:
            phases.append(Phase("End the node's maintenance, if any", self._end_maintenance))
            if site.backup.enabled:
                phases.append(recovery.restore_moved_apps(nodes))
            phases.append(recovery.wait_for_services(lambda: connect_manager(self.session, avoid=self.name)[0]))
        if self.eviction:
            phases += self.eviction.rotation_phases()
        phases += [recovery.install_tools(nodes), *recovery.apply_owners_states(nodes)]
        return [*phases, Phase("Mark the replacement as complete", self._finish)]

    def _is_only_consul_server(self) -> bool:
        return self.site.consul_servers == [self.name]

    def _is_resumed(self) -> bool:
        return self.resumed

    def _has_salt(self) -> bool:
        return self.resumed and bool(self.new_board.membership.master_finger)

    def _check_board(self) -> None:
        self.new_board = new = board.probe(self.session, self.name)
        self.resumed = board.is_resumed(self.site, self.name, new.marker, time.time())
        if not self.resumed:
            board.require_blank(self.site, self.name, new.membership)
        self.session.say(f"{self.name}: the new board is at {new.address}, host key {new.fingerprint}")

    def _wait_offline(self) -> None:
        """Wait until the swarm and Consul report the old board as down.

        :raises Refused: ``alive``: they do not within OFFLINE_TIMEOUT; other kinds: see `remove.check_removal`
        """

        def probe() -> bool:
            self.removal.preflight()
            return True

        def still_alive(error: BaseException) -> bool:
            return isinstance(error, Refused) and error.kind == "alive"

        self.session.say(f"{self.name}: waiting up to {OFFLINE_TIMEOUT:g} s for the swarm and Consul to report it down")
        rest = self.session.pool.rest
        until(
            probe,
            OFFLINE_TIMEOUT,
            retry_on=still_alive,
            pause=5.0,
            failure=lambda timeout: timeout.error,
            sleep=rest,
            extend=False,
        )

    def _revoke(self) -> None:
        self.removal.preflight()  # again: the old board may have come back while the user was asked
        self.removal.revoke()
        self.session.master().step(BlockNode(self.name, blocked=False))

    def _trust(self) -> None:
        remote = reach.board(self.session.pool, self.site, self.site.nodes[self.name], any_mark=True)
        board.trust(remote, self.new_board)
        remote.connect(self.session.wait)
        board.write_marker(remote, board.marker_text(self.site, self.name, time.time()))

    def _restore_secrets(self) -> None:
        files = self.files
        if self.eviction:  # Salt generates new keys, and the minions' keys are verified again
            files = [item for item in files if not within(item.path, PKI)]
        if self._is_only_consul_server():  # with the marker it would wait for other servers
            files = [item for item in files if item.path != layout.CONSUL_MARKER]
            if not self.site.backup.enabled:
                self.recovery.lost.append("Consul starts without its data: the site has no backups")
        written = live.write(self.session.master(), files, resume=True)
        self.session.say(f"{self.name}: {report.count(written, 'file')} written")

    def _repin(self, names: list[str]) -> None:
        """Pin the new master's key on all other nodes. A node that is skipped would still obey the stolen key."""
        bootstrap_phase(self.session, names, reboot=False, new_master=True).run()

    def _reconnect_minions(self) -> None:
        reachable = []
        for name in self.site.nodes:
            if name == self.name:
                continue
            try:
                # The old master lost power without closing its connections, so a minion may wait minutes for it.
                self.session.node(name, wait=0).step(RestartMinion())
                reachable.append(name)
            except NodeError as error:
                self.session.say(f"{name}: skipped: {error.message}")
        if reachable:
            self._accept_changed_keys(reachable)
        for name in unresponsive_minions(self.session.pool, self.site, reachable):
            self.session.say(f"{name}: does not respond to the master yet: rpiomega doctor {name}")

    def _accept_changed_keys(self, names: list[str]) -> None:
        """Accept the keys that are new or have changed since the master was saved, by their fingerprints."""
        session = self.session
        stale = [key.name for key in accept(session, session.bulk(names)) if key.state == "mismatch"]
        if not stale:
            return
        session.say(f"{', '.join(stale)}: the Salt key has changed since the master was saved; accepting the new key")
        for name in stale:
            session.master().step(DeleteKey(name))
            session.node(name).step(RestartMinion())
        accept(session, session.bulk(stale))

    def _restore_cluster_state(self, row: Row) -> None:
        """Restore Consul, and the swarm if the master was its only manager, before the states create new ones."""
        try:
            self.recovery.restore_state(row, "consul")
        except BackupNotFound as error:
            self.recovery.lost.append(f"Consul and the swarm start without their data: {error.message}")
            return
        if self.site.swarm.enabled and self.site.managers == [self.site.master]:
            self.recovery.restore_state(row, "new_swarm" if self.new_swarm else "swarm")

    def _apply(self) -> None:
        session = self.session
        site = self.site
        targets = list(dict.fromkeys([self.name, site.master.name, *(node.name for node in site.managers)]))
        unresponsive = unresponsive_minions(session.pool, site, targets)
        if self.name in unresponsive:
            raise NodeError(f"{self.name} does not respond to the master", f"rpiomega doctor {self.name}")
        for name in unresponsive:
            session.say(f"{name}: skipped: does not respond to the master")
        self._restore_labels()
        responsive = [name for name in targets if name not in unresponsive]
        runs = states.apply_highstate(session, responsive, exclude=TOOLS, pillar=OURS_ONLY)
        session.say(*states.lines(runs, changes=False), states.summary(runs))
        for run in runs.values():
            self.recovery.record_unbuilt(run)
        if failures := runs[self.name].failures:
            raise NodeError(f"{report.count(len(failures), 'state')} failed", subject=self.name)

    def _restore_labels(self) -> None:
        """Let an evicted worker's successor join, and give it the data labels that were lost with the swarm entry.

        The managers do not place data on a worker merely because the worker reports that it has the data.
        """
        session = self.session
        if self.site.nodes[self.name] in self.site.managers:
            return
        record = session.master().query(read_eviction, self.name)
        if not (record and record.exposure and record.exposure.labels):
            return
        states.apply_on_node(session, self.site.master.name, ["consul"])  # registers the node's token
        # Its labels bring it tasks at once, which need the supervisor's image and the registry's CA.
        states.apply_on_node(session, self.name, ["registry", "apps", "swarm"])
        connect_manager(session)[1].invoke(swarm.restore_labels, self.name, record.exposure.labels)

    def _end_maintenance(self) -> None:
        _, manager = connect_manager(self.session, avoid=self.name)
        if manager.query(swarm.is_in_maintenance, self.name):
            self.session.say(*manager.invoke(swarm.undrain, self.name)["comment"].splitlines())

    def _finish(self) -> None:
        if self.eviction:
            self.eviction.require_complete()  # first: without the marker, the command cannot resume
        board.remove_marker(self.session.node(self.name).remote)
