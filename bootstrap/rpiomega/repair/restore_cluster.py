"""`rpiomega restore cluster`: restores a cluster on blank boards after all nodes were lost."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from omega.backup.master_restore import MasterFile
from omega.cluster.membership import Membership
from omega.repository import catalog
from omega.repository.backup_disk import DiskLocation
from omega.system import layout, rfc3339
from rpiomega.backup import master_archive
from rpiomega.backup.account import AdminKey
from rpiomega.backup.archive import live
from rpiomega.backup.archive.content import MINION_KEYS, MasterArchive
from rpiomega.backup.archive.encrypted import EncryptedArchive
from rpiomega.backup.backup_access import OLD_MASTER_NOTE, KeyRevocation
from rpiomega.backup.repositories import Repositories, open_repositories
from rpiomega.errors import BadInput, Refused
from rpiomega.remote import reach, sudo
from rpiomega.remote.bulk import Row
from rpiomega.remote.phases import AnyPhase, NodePhase, run_phases
from rpiomega.remote.session import Session
from rpiomega.repair.recovery import Recovery
from rpiomega.setup import preflight, upload
from rpiomega.setup.apply import accept_phase, bootstrap_phase
from rpiomega.site import Site, load

FAILURE_HINT = "fix the cause, or add --skip-failed: a service that you created by hand then starts without that data"
NO_DATA = "all volumes, folders, swarm secrets and configs, and Consul's data: the site has no backups"


@dataclass(frozen=True)
class ClusterRestoreRequest:
    """The arguments of `rpiomega restore cluster`.

    :param source: the recovery kit, or the master archive, which `passphrase_file` opens
    :param at: restore the newest backups up to this time, in seconds since 1970; 0: the newest
    :param new_swarm: create a new swarm instead of restoring the old swarm's state
    :param force: also replace files on the master that differ
    :param skip_failed: continue even if a folder or volume cannot be restored
    :param admin_key: see `KeyRevocation`
    :param disk: where the backup disk is now, if not where the site file or the kit says
    """

    source: master_archive.Source = field(repr=False)
    passphrase_file: Path | None = None
    at: float = 0.0
    new_swarm: bool = False
    force: bool = False
    skip_failed: bool = False
    admin_key: Callable[[], AdminKey | None] = lambda: None
    disk: DiskLocation | None = None


def restore_cluster(session: Session, request: ClusterRestoreRequest) -> tuple[list[str], KeyRevocation]:
    """Restore the cluster. A dry run only reads the backups, so it also works beside a live cluster.

    :return: one line for each item that was not restored, and for each service that is down; and the revocation of the
        old boards' B2 keys, for the caller to check
    :raises Refused: see `master_archive.load` and `require_former_manager`
    :raises NodesFailed: a phase failed, or a node is still running
    """
    session.print_steps = False
    source = request.source
    archive = master_archive.load(session, source, request.passphrase_file, request.at, request.disk)
    session.site = load(session.site_file, files=not session.dry_run) if session.site_file.exists() else archive.site
    recovery = Recovery(session, FAILURE_HINT, request.at, request.skip_failed)
    if not session.site.backup.enabled:
        if request.at:
            raise BadInput("--at selects a backup, but the site has no backups", "omit --at")
        session.warn("warning: the site has no backups, so no data is restored; if you have a recovery kit, use that")
        recovery.lost.append(NO_DATA)
    elif isinstance(source, EncryptedArchive):
        session.say("the data comes from the nodes' backups")
    elif session.dry_run:
        own_site = session.site if session.site_file.exists() else None
        with open_repositories(session, source, own_site, request.disk) as repositories:
            for name in session.site.nodes:
                session.say(f"{name}: {_describe_backup(repositories, name, request.at)}")
    if session.site.backup.enabled and session.site.swarm.enabled and not request.new_swarm:
        require_former_manager(session.site, archive.site)
    if not session.dry_run:
        upload.check_workstation(session)
    sudo.offer_passwordless_on_nodes(session, session.select())
    keys = KeyRevocation(session, session.select(), request.admin_key)
    completed = run_phases(
        session, phases(recovery, keys, files_for_new_boards(archive), request.new_swarm, request.force)
    )
    if completed:
        session.say(f"logs: {session.log_folder}")
    if completed and session.site.backup.enabled:
        recovery.record_kit(source)
        session.say(f"note: {OLD_MASTER_NOTE}")
    return recovery.lost + recovery.outdated + recovery.unbuilt_lines() + recovery.down, keys


def require_former_manager(site: Site, saved_site: Site) -> None:
    """Raise Refused (``not_a_manager``) if the swarm would be restored from the repository of a former worker.

    :param saved_site: the site file in the master's backup or archive
    """
    name = _swarm_source(site)
    if name != site.master.name and name not in [node.name for node in saved_site.managers]:
        cause = f"the swarm would be restored from the backup of {name}, which was not a manager"
        raise Refused("not_a_manager", cause, "list a former manager first in the site file, or add --new-swarm")


def _swarm_source(site: Site) -> str:
    """Return the node whose saved state becomes the swarm."""
    return site.master.name if site.master in site.managers or not site.managers else site.managers[0].name


def files_for_new_boards(archive: MasterArchive) -> list[MasterFile]:
    """Return the archive's files without the keys of the lost minions, and without the marker of the lost Consul."""
    # The prefix includes minions_pre, minions_denied and minions_rejected.
    keys = {item.path for item in archive.files if item.path.startswith(MINION_KEYS) and item.kind != "folder"}
    keys.discard(f"{MINION_KEYS}/{archive.site.master.name}")  # the archive has the key of the master's own minion
    return [item for item in archive.files if item.path not in keys and item.path != layout.CONSUL_MARKER]


def phases(
    recovery: Recovery, keys: KeyRevocation, files: list[MasterFile], new_swarm: bool, force: bool
) -> list[AnyPhase]:
    """Return the phases. `files`: those of the lost master; for the others see `ClusterRestoreRequest`."""
    session = recovery.session
    site = recovery.session.site
    nodes = session.select()
    salt_master = site.master.name
    manager = _swarm_source(site)

    resumed: set[str] = set()  # the nodes whose new board an earlier run has bootstrapped

    def check_board(row: Row) -> None:
        if _check_board(recovery, row).node:
            resumed.add(row.name)

    def restore_secrets(row: Row) -> None:
        live.write(session.node(row.name, row), files, force)

    def restore_state(title: str, node: str, component: str) -> NodePhase:
        return NodePhase(title, [node], lambda row: recovery.restore_state(row, component))

    result: list[AnyPhase] = []
    if not session.dry_run:
        result.append(NodePhase("Check the boards", nodes, check_board, read_only=True))
    result += [
        NodePhase("Restore the master's secrets and keys", [salt_master], restore_secrets),
        *keys.phases(lambda name: name in resumed, restored_master=True),
        bootstrap_phase(session, nodes, reboot=True),
        accept_phase(session, nodes),
    ]
    if site.backup.enabled:
        result += [
            *recovery.serve_disk(),
            recovery.install(nodes, with_consul={salt_master, manager}),
            recovery.restore_data(nodes),
            restore_state("Restore Consul", salt_master, "consul"),
        ]
        if site.swarm.enabled and new_swarm:
            result.append(restore_state("Discard the old swarm", salt_master, "new_swarm"))
        elif site.swarm.enabled:
            result.append(restore_state("Restore the swarm", manager, "swarm"))
    result += recovery.start_registry(files)
    result.append(NodePhase("Apply the states", nodes, recovery.apply))
    if site.swarm.enabled:
        if site.backup.enabled:
            result.append(recovery.restore_moved_apps(nodes))
        result.append(recovery.wait_for_services(lambda: manager))
    return [*result, recovery.install_tools(nodes), *recovery.apply_owners_states(nodes)]


def refuse_live_node(membership: Membership, restored: dict[str, Any]) -> None:
    """Raise Refused (``alive``) for a working node, whose data is newer than its backup.

    :param restored: the node's record of an earlier restore on this card
    """
    if membership.swarm and not restored:
        hint = (
            "recover single nodes with `rpiomega replace NODE` (the master: add --from FILE); finish a new swarm by "
            "applying the states"
        )
        raise Refused("alive", "this node is still a member of the swarm, so the cluster is not lost", hint)


def _check_board(recovery: Recovery, row: Row) -> Membership:
    session = recovery.session
    row.start("ssh")
    remote = reach.board(session.pool, session.site, session.site.nodes[row.name], row.log, any_mark=True)
    remote.connect(session.wait)
    membership = preflight.membership(remote)
    if membership.node:
        refuse_live_node(membership, recovery.read_restored(row))
    return membership


def _describe_backup(repositories: Repositories, name: str, at: float) -> str:
    """Return the time and the groups of the backup that a node would get."""
    if name not in repositories.kit["nodes"]:
        return "not in the kit: would start without data"
    snapshots = [
        snapshot for snapshot in repositories.snapshots(name) if not at or rfc3339.seconds(snapshot["time"]) <= at
    ]
    if not snapshots:
        return "no backup from that time or earlier: would start without data"
    # As in `omega.backup.restore.node.select_run`: the first backup of an app is no backup of its node.
    of_node = [snapshot for snapshot in snapshots if catalog.group_of(snapshot) == "files"] or snapshots
    run = [snapshot for snapshot in snapshots if catalog.tag(snapshot, "run") == catalog.tag(of_node[-1], "run")]
    groups = sorted(filter(None, map(catalog.group_of, run)))
    created = rfc3339.local(catalog.time_of(run[-1]))
    return f"backup of {created}: {', '.join(groups)}"
