"""`rpiomega verify`: run the checks on several nodes."""

from __future__ import annotations

from rpiomega.errors import NodeError
from rpiomega.health.verify import checks
from rpiomega.health.verify.checks import NodeResult
from rpiomega.remote.bulk import Row
from rpiomega.remote.session import Session


def run_checks(session: Session, names: list[str], only: str) -> tuple[dict[str, NodeResult], bool]:
    """Return the results of each node, and False if the run was interrupted.

    :param only: an expression for pytest's -k; empty: all checks
    """
    site = session.site
    results = {name: NodeResult() for name in names}

    def work(row: Row) -> None:
        remote = session.node(row.name, row).remote
        row.start("checks")
        results[row.name].checks = checks.over_ssh(session.site_file, site.nodes[row.name], remote, only)

    bulk = session.bulk(names, quiet=True)
    finished = bulk.run(work, session.pool.cancel)
    for name, result in results.items():
        result.error = bulk.errors.get(name)
        # A node on which no check ran must not count as passed.
        if not result.error and not any(check.result in ("ok", "failed") for check in result.checks):
            result.error = _no_checks_error(only, finished)
    return results, finished


def _no_checks_error(only: str, finished: bool) -> NodeError:
    if not finished:
        return NodeError("interrupted before a check ran", "run the command again")
    return NodeError(f"no check named {only or '*'} applies to this node", "rpiomega verify --list")
