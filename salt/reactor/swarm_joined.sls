#!py
# A node has joined the swarm as a worker: every manager reconciles the swarm's nodes, by the roles in the site file and
# the NodeIDs in Consul. The event only names the managers.
import pathlib
import time

# Seconds. Any minion can send the event, and each job is a process. A job waits this long, and so also serves the
# events that are dropped meanwhile.
DELAY = 3


def run():
    last = pathlib.Path(__opts__["cachedir"], "rpiomega-joined")
    if last.exists() and abs(time.time() - last.stat().st_mtime) < DELAY:
        return {}
    last.touch()
    managers = data.get("data", {}).get("managers")
    target = [{"tgt": managers or "*"}, {"tgt_type": "list" if managers else "glob"}]
    job = {"local.swarm.reconcile_nodes": [*target, {"args": [{"delay": DELAY}]}]}
    return {"reconcile_the_swarms_nodes": job}
