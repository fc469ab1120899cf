"""
Finish a formula update once no job is running: sync the minions' modules, and restart the Salt master.

The script waits because `salt` reports a job as lost if the master restarts, and because modules must not be replaced
during an apply. `state.apply NAME` does not sync, so without this script a node would run new states with old modules.
It asks the minions, so it also sees what the workstation runs with ``salt-call``, such as a deployment.
`formula.followed` starts it in a transient unit (systemd-run(1)), whose journal has the output::

      python -I omega/board/formula/finish.py MASTER_CONFIG SERVICE
"""

from __future__ import annotations

import os
import sys
import time

IDLE_TIMEOUT = 1800  # seconds; the first `state.apply` on slow boards can take this long
POLL_INTERVAL = 3
SYNC_TIMEOUT = 60


def main(master_config: str, service: str) -> None:
    """Wait until two consecutive polls find no running job, sync the minions, then restart `service`."""
    deadline = time.monotonic() + IDLE_TIMEOUT
    idle_polls = 0
    while idle_polls < 2:
        running = active_jobs(master_config)
        idle_polls = 0 if running else idle_polls + 1
        if time.monotonic() > deadline:
            print(f"jobs are still running after {IDLE_TIMEOUT} s: {running}; continuing anyway")
            break
        print(f"waiting until no job runs: {running or 'none'}", flush=True)
        time.sleep(POLL_INTERVAL)
    print(f"modules synced on: {', '.join(sync_minions(master_config)) or 'no minion'}", flush=True)
    os.execvp("systemctl", ["systemctl", "restart", service])


def active_jobs(master_config: str) -> dict[str, str]:
    """Return ``{job ID: function}`` of the jobs that run on minions."""
    import salt.client

    # Not the runner jobs.active: as root, it leaves folders in the job cache that the master's user cannot write to.
    with salt.client.LocalClient(master_config) as client:
        answers = client.cmd("*", "saltutil.running")
    running = [job for jobs in answers.values() if isinstance(jobs, list) for job in jobs]
    return {job["jid"]: job.get("fun", "") for job in running}


def sync_minions(master_config: str) -> list[str]:
    """Sync the modules of all minions, and return the names of those that succeeded."""
    import salt.client

    with salt.client.LocalClient(master_config) as client:
        # With `force`: until its restart, the master may be unable to render the new revision's pillar.
        answers = client.cmd("*", "state.apply", ["rpiomega.modules", "force=True"], timeout=SYNC_TIMEOUT)
    return sorted(name for name, answer in answers.items() if isinstance(answer, dict))


if __name__ == "__main__":
    main(*sys.argv[1:])
