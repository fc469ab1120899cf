"""The upkeep of all nodes' backups, on the master: old snapshots are forgotten, and their space is given back.

A timer calls it (`rpiomega-backup-forget.timer`); it needs no Salt master.
"""

from salt.exceptions import CommandExecutionError

from omega.backup import restic, retention
from omega.core import execution


def __virtual__():
    return "backup_upkeep"


@execution.errors_of_node
def forget(folder=restic.FOLDER, record=retention.RECORD, program="restic"):
    """
    Forget the snapshots that the site's ``backup.keep`` does not keep, and prune, in the repository of each node.

    A repository that has a snapshot with a date in the future is skipped and reported: restic counts from the newest
    snapshot, so all others would be too old. Pruned data stays in the bucket, hidden, for ``backup.hidden_days`` days.

    :param folder: the folder that the state `backup` writes on the master
    :param record: file that gets the result
    :param program: the restic command
    :return: dict: node -> {kept, removed} (numbers of snapshots)
    :raises CommandExecutionError: a repository failed (one line for each; the others are done), or this node does not
        maintain them

    CLI Example:

    .. code-block:: bash

        salt-call --local backup_upkeep.forget
    """
    found = retention.forget_all(folder, record, program)
    bad = [f"{node}: {item['cause']}; {item['hint']}" for node, item in found.items() if not item["ok"]]
    if bad:
        raise CommandExecutionError("\n".join(bad))
    return {node: {"kept": item["kept"], "removed": item["removed"]} for node, item in found.items()}
