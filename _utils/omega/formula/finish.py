"""Finish an update of the formula once no job runs: minions sync their modules, the Salt master is restarted.

It waits for the jobs, because `salt` reports a job as lost if the master restarts meanwhile, and because an apply must
not find half of its modules replaced. `state.apply NAME` syncs nothing, so without this script a node would run old
modules with new states. The state starts the script in its own unit (systemd-run(1)) and ends; the output is in that
unit's journal.

    python -I omega/formula/finish.py MASTER_CONFIG [SERVICE]
"""

from __future__ import annotations

import os
import sys
import time

TIMEOUT_SECONDS = 1800  # as long as a first `state.apply` of slow boards may take
PAUSE_SECONDS = 3
SYNC_SECONDS = 60


def main(master_config: str, service: str = "") -> None:
    """Wait until no job runs, twice in a row; have the minions sync; then run `systemctl restart SERVICE`."""
    deadline, quiet = time.monotonic() + TIMEOUT_SECONDS, 0
    while quiet < 2:
        running = active(master_config)
        quiet = 0 if running else quiet + 1
        if time.monotonic() > deadline:
            print(f"jobs still run after {TIMEOUT_SECONDS} s: {running}; going on all the same")
            break
        print(f"waiting until no job runs: {running or 'none'}", flush=True)
        time.sleep(PAUSE_SECONDS)
    print(f"modules synced on: {', '.join(synced(master_config)) or 'no minion'}", flush=True)
    if service:
        os.execvp("systemctl", ["systemctl", "restart", service])


def active(master_config: str) -> dict[str, str]:
    """Return ``{job ID: function}`` of the jobs that run on minions."""
    import salt.config
    import salt.runner

    opts = salt.config.master_config(master_config)
    found = salt.runner.RunnerClient(opts).cmd("jobs.active", [], print_event=False)
    return {jid: job.get("Function", "") for jid, job in found.items()}


def synced(master_config: str) -> list[str]:
    """Have all minions sync modules, states and utils; return the names of those that answered."""
    import salt.client

    with salt.client.LocalClient(master_config) as client:
        answers = client.cmd("*", "saltutil.sync_all", timeout=SYNC_SECONDS)
    return sorted(name for name, answer in answers.items() if isinstance(answer, dict))


if __name__ == "__main__":
    main(*sys.argv[1:])
