"""Invariants over the history of a cluster under random faults. Pure: entries in, violations out.

An entry is a dict with `t` (seconds since the epoch) and `kind`:

- `invoke`, `healed`: {"fault": name, "nodes": [...]}: a fault starts and is reverted
- `observe`: {"clusters": {node: ClusterID}, "record": {...}, "managers": {of: [names]}, "tasks": {node: container}}
- `lock`: {"node", "event": "held" | "written" | "lost" | "released", "fence", "seconds"}: from holder.py
- `converged`: {"seconds"}, or {"seconds": None, "problems": [...]} on a timeout
- `apply`: {"failures": {node: [comments]}, "healed": whether all faults were reverted first}; an apply that repairs an
  operator action adds {"moved": [nodes], "whole": whether they were healthy afterwards}
- `outage`: {"app", "seconds"}: the longest time without an answer while a quorum and a usable copy existed
- `hint`: {"command", "node", "why"}: a command printed by a state was run after healing; `why` is its error, or ""
"""

from __future__ import annotations

# Faults that may replace a node's tasks.
TOUCHING = {"power", "freeze", "partition", "engine", "quality", "leave", "node rm", "rename", "hang"}
# Operator actions that demote a manager until the cluster is repaired.
UNSEATING = {"demote", "swap"}
MAX_OUTAGE = 180  # seconds


def violations(entries: list[dict], managers: list[str]) -> list[str]:
    """Return the violations, each with its timestamp; empty for a valid history."""
    ordered = sorted(entries, key=lambda entry: entry["t"])
    start = ordered[0]["t"] if ordered else 0
    found = [*clusters(ordered), *records(ordered), *locks(ordered), *tasks(ordered), *seats(ordered, managers)]
    found += [*convergence(ordered), *applies(ordered), *hints(ordered), *outages(ordered)]
    return [f"{moment - start:.0f} s: {text}" for moment, text in found]


def _of(entries, kind):
    return [entry for entry in entries if entry["kind"] == kind]


def clusters(entries):
    """There is never a second ClusterID, at any moment, on any node."""
    first = None
    for entry in _of(entries, "observe"):
        for node, known in entry["clusters"].items():
            first = first or known
            if known != first:
                yield entry["t"], f"{node} is in swarm {known}, the cluster's is {first}"


def records(entries):
    """The record's fence never decreases, and its identity never changes."""
    fence, known = 0, None
    for entry in _of(entries, "observe"):
        record = entry.get("record") or {}
        if not record:
            continue
        if (record.get("fence") or 0) < fence:
            yield entry["t"], f"the record's fence fell from {fence} to {record.get('fence')}"
        if known and record.get("cluster_id") != known:
            yield entry["t"], f"the record names {record.get('cluster_id')} instead of {known}"
        fence, known = max(fence, record.get("fence") or 0), known or record.get("cluster_id")


def locks(entries):
    """No fence has two holders, and no write that starts after a higher fence was issued succeeds."""
    holders, since = {}, {}
    for entry in _of(entries, "lock"):
        if entry["event"] == "held":
            if holders.get(entry["fence"], entry["node"]) != entry["node"]:
                yield entry["t"], f"{entry['node']} holds fence {entry['fence']} of {holders[entry['fence']]}"
            holders[entry["fence"]] = entry["node"]
            since[entry["fence"]] = entry["t"]
    for entry in _of(entries, "lock"):
        if entry["event"] != "written":
            continue
        began = entry["t"] - entry.get("seconds", 0)
        later = [fence for fence, moment in since.items() if fence > entry["fence"] and moment < began]
        if later:
            yield (
                entry["t"],
                f"{entry['node']} wrote with fence {entry['fence']} after fence {max(later)} was given out",
            )


def tasks(entries):
    """A running task keeps its container unless a fault affected the node.

    If two run briefly because the swarm marked a partitioned node as down, one must remain. A manager demoted by an
    operator while the swarm has no leader may have to rejoin with a new NodeID, which stops its tasks.
    """
    known, touched, demoted, ids = {}, set(), set(), {}
    for entry in entries:
        if entry["kind"] == "invoke" and entry["fault"] in TOUCHING:
            touched.update(entry["nodes"])
        elif entry["kind"] == "invoke" and entry["fault"] == "demote":
            demoted.update(entry["nodes"])
        elif entry["kind"] == "converged":
            touched.clear()
            demoted.clear()
            known = {}
        elif entry["kind"] == "observe":
            seen = entry.get("ids", {})
            touched.update(node for node in demoted & ids.keys() if seen.get(node) != ids[node])
            ids.update(seen)
            for node, containers in entry["tasks"].items():
                now = set(containers.split())
                if node in touched:
                    known.pop(node, None)
                    continue
                before = known.get(node, now)
                known[node] = before & now or now
                if not before & now:
                    yield entry["t"], f"{node}: the service ran in {short(before)}, now in {short(now)}"


def short(containers):
    return " and ".join(sorted(container[:12] for container in containers))


def seats(entries, managers):
    """Only an operator demotes a manager of the site: the product never causes a quorum loss."""
    unseated = set()
    for entry in entries:
        if entry["kind"] == "invoke" and entry["fault"] in UNSEATING:
            unseated.update(entry["nodes"])
        elif entry["kind"] == "converged":
            unseated.clear()
        elif entry["kind"] == "observe":
            for observer, listed in entry["managers"].items():
                if missing := sorted(set(managers) - set(listed) - unseated):
                    yield entry["t"], f"{observer} lists {', '.join(missing)} as no manager"


def convergence(entries):
    """After healing, the cluster becomes healthy within the timeout."""
    for entry in _of(entries, "converged"):
        if entry["seconds"] is None:
            yield entry["t"], f"not whole after healing: {'; '.join(entry['problems'])}"


def applies(entries):
    """A failed state gives a cause; no state fails without a fault; no apply succeeds while a node is misplaced."""
    for entry in _of(entries, "apply"):
        if entry.get("moved") and not entry["whole"] and not entry["failures"]:
            yield entry["t"], f"all states succeeded though {', '.join(entry['moved'])} had lost their place"
        for node, comments in entry["failures"].items():
            if entry.get("healed"):
                yield entry["t"], f"{node}: an apply after healing failed: {str(comments)[:300]}"
                continue
            for comment in comments if isinstance(comments, list) else [str(comments)]:
                if "Traceback" in comment:
                    yield entry["t"], f"{node}: {comment[:200]}"


def hints(entries):
    """Commands that a state prints for the operator succeed."""
    for entry in _of(entries, "hint"):
        if entry["why"]:
            yield entry["t"], f"`{entry['command']}` was printed, and failed on {entry['node']}: {entry['why']}"


def outages(entries):
    """With a quorum and a usable copy, a replicated app answers again in time."""
    for entry in _of(entries, "outage"):
        if entry["seconds"] > MAX_OUTAGE:
            yield entry["t"], f"{entry['app']} was down for {entry['seconds']:.0f} s"


def longest_gap(answers: list[float], since: float, until: float) -> float:
    """Return the longest time between two moments in which there was none of the `answers`."""
    moments = [since, *sorted(moment for moment in answers if since < moment < until), until]
    return max(after - before for before, after in zip(moments, moments[1:]))
