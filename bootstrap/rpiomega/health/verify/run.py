"""`rpiomega verify`: run the checks on several nodes."""

from __future__ import annotations

from rpiomega.errors import NodeError
from rpiomega.health.verify import checks
from rpiomega.health.verify.checks import NodeResult
from rpiomega.remote.bulk import Row
from rpiomega.remote.session import Session


def run_checks(
    session: Session, names: list[str], only: str, salt: bool, install: bool
) -> tuple[dict[str, NodeResult], bool]:
    """Return the results of each node, and False if the run was interrupted.

    :param only: an expression for pytest's -k; empty: all checks
    :param salt: run the checks on the master through Salt, instead of over SSH
    :param install: with `salt`, install the test tools on the master if they are missing
    """
    site = session.site
    results = {name: NodeResult() for name in names}

    def work(row: Row) -> None:
        remote = session.node(row.name, row).remote
        row.start("checks")
        if not salt:
            results[row.name].checks = checks.over_ssh(session.site_file, site.nodes[row.name], remote, only)
            return
        for check in checks.through_salt(site, remote, names, only, install):
            results.setdefault(check.node, NodeResult()).checks.append(check)

    bulk = session.bulk([site.master.name] if salt else names, quiet=True)
    finished = bulk.run(work, session.pool.cancel)
    for name, result in results.items():
        result.error = bulk.errors.get(site.master.name if salt else name)
        # A node on which no check ran must not count as passed.
        if not result.error and not any(check.result in ("ok", "failed") for check in result.checks):
            result.error = _no_checks_error(only, finished)
    return results, finished


def _no_checks_error(only: str, finished: bool) -> NodeError:
    if not finished:
        return NodeError("interrupted before a check ran", "run the command again")
    if only:
        return NodeError(f"no check named {only} applies to this node", "rpiomega verify --list")
    return NodeError("no check ran: its minion did not respond", "rpiomega status")
