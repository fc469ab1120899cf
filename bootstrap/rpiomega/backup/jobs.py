"""Sets up, runs and queries the backups of several nodes."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from omega.backup.backup_secrets import BackupSecrets
from omega.backup.disk import replace_disk_logins
from omega.backup.jobs import read_backup_state
from omega.backup.status import BackupState
from omega.cluster.membership import read_membership
from omega.repository.generations import EXPOSED, key_path
from rpiomega.backup import phrase, runs, target_findings
from rpiomega.backup.account import Account, AdminKey
from rpiomega.backup.findings import check
from rpiomega.backup.init import BackupSetup
from rpiomega.errors import NodeError, is_silent
from rpiomega.output.finding import Finding, ordered
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.managers import NodeDown, connect_unless_down
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.remote.states import apply_on_node, apply_states
from rpiomega.site import Site


def init(session: Session, admin_key: AdminKey | None, **options: bool) -> list[str] | None:
    """Set up the bucket and its keys, and give the nodes the keys that were replaced. `options`: see `BackupSetup`.

    :param admin_key: None for a site without a bucket; a rotation also covers the disk
    :return: the commands that the user must run next; None if there was nothing to do
    :raises NodesFailed: a node did not get its new key
    """
    site = session.site
    if admin_key is None:
        return _rotate_without_bucket(session, options.get("rotate", False), options.get("rotate_all", False))
    account = Account(*admin_key, endpoint=site.b2.endpoint)
    setup = BackupSetup(site, account, session.master(), session.say, session.dry_run, **options)
    if not setup.run():
        return None
    written = setup.secrets.files
    replaced = setup.secrets.replace
    if site.backup.disk and (setup.rotate or setup.rotate_all):
        _rotate_disk_logins(session)
    elif replaced:
        _deliver_keys(session, [name for name in site.nodes if key_path(name) in replaced or name == site.master.name])
    is_new = any(path not in replaced for path in written)
    commands = [_apply_command(site, setup.master)] if is_new else []
    if replaced:
        commands.append("rpiomega backup now")  # the master's last backup has the old keys
    if is_new or "reader" in written:
        commands.append("rpiomega backup kit")
    return [] if session.dry_run else commands


def _rotate_without_bucket(session: Session, rotate: bool, rotate_all: bool) -> list[str] | None:
    master = session.master()
    stored = master.step(BackupSecrets(), dry_run=True)
    rotate_all |= stored.keys.get("recovery") == EXPOSED
    if not (rotate or rotate_all):
        return None
    commands = ["rpiomega backup now"]
    if rotate_all:
        session.say(f"{'would ' if session.dry_run else ''}generate the recovery phrase, and start new repositories")
        following = {name: number + 1 for name, number in stored.generations.items()}
        step = BackupSecrets({"recovery": phrase.generate() + "\n"}, {"recovery": ""}, following, {"recovery": ""})
        master.step(step, session.dry_run)
        commands.append("rpiomega backup kit")
    _rotate_disk_logins(session)
    return [] if session.dry_run else commands


def _rotate_disk_logins(session: Session) -> None:
    session.say(f"{'would ' if session.dry_run else ''}replace the logins and the certificate of the disk's server")
    if session.dry_run:
        return
    site = session.site
    session.master().invoke(replace_disk_logins, site.backed_up, certificates=True)
    try:
        apply_on_node(session, site.backup_node, ["backup.server"])  # first: the master needs the new server
    finally:
        _deliver_keys(session, site.backed_up)


def _apply_command(site: Site, master: Node) -> str:
    """Return the command that brings new keys to the nodes. `apply` refuses nodes that are not in the cluster yet."""
    accepted = master.query(read_membership).accepted
    return "rpiomega apply" if set(site.backed_up) <= set(accepted) else "rpiomega up --reboot"


def _deliver_keys(session: Session, names: list[str]) -> None:
    """Apply the state `backup`: the nodes' old keys are deleted, so their next backups would fail."""
    session.say(f"apply the state `backup` on {', '.join(names)}")
    bulk = session.run(names, lambda row: apply_states(session.node(row.name, row), ["backup"]))
    if bulk.errors:
        session.warn("the keys are replaced; finish with `rpiomega apply`, and check the recovery kit")
    bulk.check()


@dataclass(frozen=True)
class JobReport:
    """The outcome of `run`.

    :param bulk: for the caller to check
    :param results: of each node that has one, even if its run failed
    :param skipped: the nodes that are down
    """

    bulk: Bulk
    results: dict[str, dict[str, Any]] = field(default_factory=dict)
    skipped: list[str] = field(default_factory=list)


def run(session: Session, names: list[str], job: str, skip_down: bool = False) -> JobReport:
    """Run a ``backup`` or a ``drill`` on nodes. `skip_down`: a node that is down is no error."""
    session.require_backups()
    report = JobReport(session.bulk(names, quiet=True))

    def run_on_node(row: Row) -> None:
        try:
            node = connect_unless_down(session, row.name, row)
        except NodeDown:
            if not skip_down:
                raise
            row.show("skipped: it is down")
            report.skipped.append(row.name)
        else:
            runs.run(node, row, job, report.results)

    report.bulk.run(run_on_node, session.pool.cancel)
    return report


def read_state(session: Session, row: Row) -> BackupState:
    """Return the backup state of a row's node. Takes no lock on the node."""
    return session.node(row.name, row).query(read_backup_state)


def read_states(session: Session, names: list[str]) -> tuple[dict[str, BackupState], dict[str, NodeError]]:
    """Return the backup state of each reachable node, and the error of each other node."""
    states: dict[str, BackupState] = {}

    def query(row: Row) -> None:
        states[row.name] = connect_unless_down(session, row.name, row).query(read_backup_state)

    return states, session.run(names, query, quiet=True).errors


def status(session: Session, names: list[str]) -> tuple[dict[str, BackupState], list[Finding]]:
    """Return the backup state of each reachable node, and the findings, the most severe first."""
    session.require_backups()
    states, errors = read_states(session, names)
    findings = [Finding(name, "unreachable", "error", error.message, error.hint) for name, error in errors.items()]
    for name, state in states.items():
        findings += check(name, state, session.site)
    offline = [name for name, error in errors.items() if is_silent(error)]
    findings += target_findings.check(session.site, states, offline)
    return states, ordered(findings)


def errors_of_backup(session: Session, nodes: list[str]) -> dict[str, str]:
    """Back up nodes, and return the errors by node."""
    bulk = run(session, nodes, "backup").bulk
    if session.pool.stop.is_set():
        bulk.check()  # an interrupted backup has no error
    return {node: str(error) for node, error in bulk.errors.items()}
