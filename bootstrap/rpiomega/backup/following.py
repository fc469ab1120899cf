"""Follows a systemd unit on a node until it ends, and connects again if the connection is lost."""

from __future__ import annotations

from typing import Any

from rpiomega.node import answers, job_steps
from rpiomega.remote import agent
from rpiomega.remote.bulk import Row
from rpiomega.remote.ssh import Remote, SshError

# Connections in a row that may be lost before one of them shows progress.
LOSSES = 5


def follow(remote: Remote, step: job_steps.JobStep, row: Row, what: str, wait: float) -> answers.Followed:
    """Run a step that follows a unit until it has ended, and return its answer.

    :param what: for the log of a lost connection, such as ``restore``
    :param wait: seconds to wait for SSH after a connection was lost
    :raises SshError: the login is refused, or the connection was lost too often; NodeError, Stopped
    """
    lost = 0

    def event(found: dict[str, Any]) -> None:
        nonlocal lost
        if found["event"] == "progress":
            lost = 0
        row.event(found)

    while True:
        try:
            # A dry run does not take the board's lock, so a bootstrap can run at the same time.
            return job_steps.answer(answers.Followed, agent.ask(remote, step, event, dry_run=True))
        except SshError as error:
            lost += 1
            if not error.transient or lost > LOSSES:
                raise
            row.log(f"connection lost ({error.cause}): the {what} goes on, connecting again")
            remote.end_master()
            remote.connect(wait)
