"""`rpiomega restore cluster`: restores a cluster from its backups after all nodes were lost."""

from __future__ import annotations

import time
from typing import Any

from omega.core.rfc3339 import seconds
from rpiomega.actions.master_files import read_backup
from rpiomega.actions.recovery import Recovery
from rpiomega.backup import master
from rpiomega.backup.reading import Reader
from rpiomega.errors import Refused
from rpiomega.node.steps.master_restore import MasterFile
from rpiomega.node.steps.membership import Membership
from rpiomega.provision import preflight
from rpiomega.remote import reach
from rpiomega.remote.bulk import Row
from rpiomega.remote.phases import AnyPhase, NodePhase, run_phases
from rpiomega.remote.session import Session

FAILURE_HINT = "fix the cause, or add --skip-failed: a service that you pinned yourself then starts without that data"


def restore_cluster(
    session: Session, kit: dict[str, Any], *, at: float, new_swarm: bool, force: bool, skip_failed: bool
) -> list[str]:
    """Restore the cluster. A dry run reads the backups and contacts no node, so it also works beside a live cluster.

    :param at: restore the newest backups up to this time, in seconds since 1970; 0: the newest
    :param new_swarm: create a new swarm instead of restoring the old swarm's state
    :param force: also replace files on the master that differ
    :param skip_failed: continue even if a folder or volume cannot be restored
    :return: one line for each item that was not restored, and for each service that is down
    """
    backup, site, reader = read_backup(session, kit, at)
    session.site = site or master.parsed(backup.site, "the backup")
    if session.dry_run:
        session.say(*(f"{name}: {_describe_backup(reader, name, at)}" for name in session.site.nodes))
    recovery = Recovery(session, FAILURE_HINT, at, skip_failed)
    run_phases(session, phases(recovery, master.for_new_boards(backup), new_swarm, force))
    return recovery.lost + recovery.down


def phases(recovery: Recovery, files: list[MasterFile], new_swarm: bool, force: bool) -> list[AnyPhase]:
    """Return the phases. `files`: those of the lost master; the other arguments are those of `restore_cluster`."""
    session, site = recovery.session, recovery.session.site
    nodes, salt_master = session.select(), site.master.name
    # The node whose saved state becomes the swarm.
    manager = salt_master if site.master in site.managers or not site.managers else site.managers[0].name

    def restore_secrets(row: Row) -> None:
        master.bring(session.node(row.name, row).remote, files, force)

    def restore_state(title: str, node: str, component: str) -> NodePhase:
        return NodePhase(title, [node], lambda row: recovery.restore_state(row, component))

    result: list[AnyPhase] = []
    if not session.dry_run:
        result.append(NodePhase("Check the boards", nodes, lambda row: _check_board(recovery, row), read_only=True))
    result += [
        NodePhase("Restore the master's secrets and keys", [salt_master], restore_secrets),
        recovery.bootstrap(nodes),
        recovery.accept(nodes),
        recovery.install(nodes, with_consul={salt_master, manager}),
        recovery.restore_data(nodes),
        restore_state("Restore Consul", salt_master, "consul"),
    ]
    if site.swarm.enabled and new_swarm:
        result.append(restore_state("Discard the old swarm", salt_master, "new_swarm"))
    elif site.swarm.enabled:
        result.append(restore_state("Restore the swarm", manager, "swarm"))
    result.append(NodePhase("Apply the states", nodes, recovery.apply))
    if site.swarm.enabled:
        result.append(recovery.wait_for_services(lambda: manager))
    return result


def refuse_live_node(membership: Membership, restored: dict[str, Any]) -> None:
    """Raise Refused (``alive``) for a working node, whose data is newer than its backup.

    :param restored: the node's record of an earlier restore on this card
    """
    if membership.swarm and not restored:
        hint = "to recover single nodes use `rpiomega replace NODE`"
        raise Refused("alive", "this node is still a member of the swarm, so the cluster is not lost", hint)


def _check_board(recovery: Recovery, row: Row) -> None:
    session = recovery.session
    row.start("ssh")
    remote = reach.board(session.pool, session.site, session.site.nodes[row.name], row.log, any_mark=True)
    remote.connect(session.wait)
    membership = preflight.membership(remote)
    if membership.node:
        refuse_live_node(membership, recovery.read_restored(row))


def _describe_backup(reader: Reader, name: str, at: float) -> str:
    """Return the time and the groups of the backup that a node would get."""
    if name not in reader.kit["nodes"]:
        return "not in the kit: would start without data"
    snapshots = [snapshot for snapshot in reader.snapshots(name) if not at or seconds(snapshot["time"]) <= at]
    if not snapshots:
        return "no backup from that time or earlier: would start without data"
    tags = [dict(tag.partition("=")[::2] for tag in snapshot.get("tags") or ()) for snapshot in snapshots]
    groups = sorted(tag["group"] for tag in tags if tag.get("run") == tags[-1].get("run") and tag.get("group"))
    created = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds(snapshots[-1]["time"])))
    return f"backup of {created}: {', '.join(groups)}"
