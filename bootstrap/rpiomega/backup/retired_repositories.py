"""Lists and deletes the repositories that no node backs up to any more; see `omega.repository.generations`."""

from __future__ import annotations

from collections.abc import Callable, Collection

from omega.backup.backup_secrets import BackupSecrets
from omega.backup.disk import DeleteRetiredRepositories
from omega.backup.jobs import read_backup_state
from omega.repository import backup_disk, generations
from rpiomega.backup import kit as kits
from rpiomega.backup.account import Account, AdminKey, kit_account
from rpiomega.errors import NodeError, Refused
from rpiomega.output.report import size
from rpiomega.remote.session import Session


def sizes(session: Session, names: Collection[str] = ()) -> dict[str, int]:
    """Return node -> the bytes of its retired repositories on all targets, for the nodes that have any.

    :param names: empty: all nodes, including those that have left the cluster
    :raises Failure: the master or a target is unreachable
    """
    master = session.master()
    recorded = master.step(BackupSecrets(), dry_run=True).generations
    current = {name: number for name, number in recorded.items() if number > 1 and (name in names or not names)}
    if not current:
        return {}
    stored = dict.fromkeys(current, 0)
    if session.site.backup.bucket:
        kit = kits.read_from_master(master.remote, session.site.master.name)
        stored = {name: _call(kit_account(kit), "stored_bytes", kit["bucket"], name, current[name]) for name in current}
    if session.site.backup.disk:
        for name, number in current.items():
            stored[name] += _delete_from_disk(session, name, number, dry_run=True)
    return {name: amount for name, amount in stored.items() if amount}


def delete(session: Session, name: str, admin_key: Callable[[], AdminKey], force: bool = False) -> None:
    """Delete all file versions of a node's retired repositories, after a confirmation. A second run resumes.

    :param force: even if they have the node's last complete backup
    :raises Refused: ``not_retired``: the node has no retired repository; ``last_backup``: see `force`
    :raises B2Error: a request failed
    """
    session.require_confirmable()
    stored = session.master().step(BackupSecrets(), dry_run=True)
    total = sizes(session, [name]).get(name)
    if not total:
        cause = f"{name} has no retired repository, and a current repository cannot be deleted"
        raise Refused("not_retired", cause, "`rpiomega backup list` ends with the retired repositories")
    current = stored.generations[name]
    site = session.site
    urls = []
    retired = []
    if site.backup.disk:
        urls.append(backup_disk.url(site.nodes[site.backup_node].address, backup_disk.PORT, name, current))
        retired += [f"{backup_disk.repository_name(name, number)} on the disk" for number in range(1, current)]
    if site.backup.bucket:
        urls.append(generations.url(stored.bucket, name, current))
        retired += [f"{generations.prefix(name, number)} in the bucket" for number in range(1, current)]
    if not force:
        _require_newer_backup(session, name, urls)
    session.say(f"{name}: permanently delete the retired repositories ({size(total)}): {', '.join(retired)}")
    if name in site.backed_up:
        session.say(f"{name}: keep the current repository, number {current}")
    if not session.confirm():
        return
    locked = 0
    if site.backup.bucket:
        account = Account(*admin_key(), endpoint=site.b2.endpoint)
        locked = _call(account, "delete_files", stored.bucket["bucket"], name, current)
    if site.backup.disk:
        _delete_from_disk(session, name, current)
    session.say(f"{name}: {size(total - locked)} deleted")
    if locked:
        days = session.site.backup.hidden_days
        session.say(f"{name}: {size(locked)} under object lock could only be hidden; B2 deletes that in {days} days")


def _require_newer_backup(session: Session, name: str, urls: list[str]) -> None:
    """Raise Refused (``last_backup``) unless a node has all its data, and has backed it up to each of `urls`."""
    hint = f"rpiomega backup now {name}"
    if name not in session.site.backed_up:
        reason = "it has left the cluster"
        hint = f"restore its data with `rpiomega replace {name}`"
    else:
        try:
            state = session.node(name).query(read_backup_state).state
        except NodeError as error:
            raise Refused(
                "last_backup", f"cannot ask {name} for its last backup: {error.message}", error.hint
            ) from None
        if failed := (state.get("restored") or {}).get("failed"):
            reason = f"its restore left out {', '.join(failed)}"
            hint = f"rpiomega restore node {name}"
        elif set(urls) <= {item.get("repository") for item in state.get("targets", {}).values() if item.get("success")}:
            return
        else:
            reason = "its current repository has no complete backup"
    cause = f"the retired repositories may have the only backup of {name}: {reason}"
    raise Refused("last_backup", cause, f"{hint}; to delete them anyway, add --force")


def _delete_from_disk(session: Session, node: str, current: int, dry_run: bool = False) -> int:
    """Delete the generations before `current`, and return the bytes that they still take."""
    site = session.site
    step = DeleteRetiredRepositories(site.backup.disk, site.cluster, node, current)
    return session.node(site.backup_node).step(step, dry_run)


def _call(account: Account, operation: str, bucket: str, node: str, current: int) -> int:
    """Call an operation on all generations before `current`. The current generation is a folder inside them."""
    prefix = generations.prefix(node)
    exclude = generations.prefix(node, current)
    return int(account.call(operation, f"bucket {bucket}", name=bucket, prefix=prefix, exclude=exclude))
