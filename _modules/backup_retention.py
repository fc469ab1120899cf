"""Apply the retention policy to the backups of all nodes. Runs on the master.

``rpiomega-backup-forget.timer`` calls this module with ``salt-call --local``.
"""

from salt.exceptions import CommandExecutionError

from omega.backup import retention
from omega.core import execution, layout


def __virtual__():
    return "backup_retention"


@execution.errors_of_node
def forget(folder=layout.BACKUP_CONFIG, record=layout.RETENTION_RECORD, program="restic"):
    """Forget the snapshots that ``backup.keep`` does not retain, and prune the repository of each node.

    A repository with a snapshot dated in the future is skipped and reported, because restic counts back from the latest
    snapshot and would expire all others. Pruned data stays hidden in the bucket for ``backup.hidden_days`` days.

    :param folder: configuration directory that the state ``backup`` writes on the master
    :param record: file to write the result to
    :param program: the restic executable
    :return: dict: node -> snapshot counts ``{"kept", "removed"}``
    :raises CommandExecutionError: this node is not the master, or a repository failed (one line each; the others are
        still processed)

    CLI Example:

    .. code-block:: bash

        salt-call --local backup_retention.forget
    """
    results = retention.forget_all(folder, record, program)
    errors = [f"{node}: {item['message']}; {item['hint']}" for node, item in results.items() if not item["ok"]]
    if errors:
        raise CommandExecutionError("\n".join(errors))
    return {node: {"kept": item["kept"], "removed": item["removed"]} for node, item in results.items()}
