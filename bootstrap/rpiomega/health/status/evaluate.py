"""What is wrong with the cluster, why it matters, and the hint. Pure."""

from __future__ import annotations

import time
from collections.abc import Iterator

from rpiomega.health.doctor import backup, system
from rpiomega.health.doctor.backup import APPLY
from rpiomega.health.doctor.finding import Finding, ordered
from rpiomega.health.status import services
from rpiomega.health.status.view import Entry, Picture
from rpiomega.node.steps.cluster import ClusterStatus, Member, Swarm

# Checks whose findings are normal for a node that is off or restarts.
AWAY = ("reach", "swarm", "consul", "salt-minion", "salt-master")


def judge(picture: Picture) -> list[Finding]:
    """Return the findings, the worst first."""
    found = [
        *_reach(picture),
        *_blank(picture),
        *_bare(picture),
        *_other_site(picture),
        *_one_swarm(picture),
        *_quorums(picture),
        *_unknown_nodes(picture),
        *_unfinished(picture),
        *services.check(picture),
    ]
    for name, facts in picture.facts.items():
        found += _card(picture, name)
        if facts.blank:
            continue
        found += _services(picture, name)
        if _is_bare(facts):
            continue
        found += [*_swarm_role(picture, name), *_consul_member(picture, name)]
        found += _saved(picture, name)
        found += backup.check(name, picture.backups.get(name), picture.site)
    return ordered([*(one for one in found if not _expected(picture, one)), *_maintenance(picture)])


def _expected(picture: Picture, found: Finding) -> bool:
    """Return whether a finding is normal because its node is in maintenance, and may be off."""
    record = picture.maintenance.get(found.node)
    ended = not record or record.get("state") == "ending" or picture.is_over(found.node)
    return not ended and found.check in AWAY


def _maintenance(picture: Picture) -> Iterator[Finding]:
    deployed = picture.services
    for name, record in picture.maintenance.items():
        end, over = record.get("until", ""), picture.is_over(name)
        by = f" by {record['by']}" if record.get("by") else ""
        reason = f" ({record['reason']})" if record.get("reason") else ""
        doing = f"; {record['progress']}" if record.get("progress") else ""
        waiting = ", ".join(service for service, tasks in deployed.items() if services.awaits(tasks, record))
        if record.get("state") == "ending" and name in picture.unreached:
            what = f"its maintenance was ended while it was off; these services wait for it: {waiting or 'none'}"
            yield Finding(
                name, "maintenance", "warning", what, "the managers finish when it is on", f"switch {name} on"
            )
            continue
        doing += f"; stopped until it is back: {waiting}" if waiting else ""
        yield Finding(
            name,
            "maintenance",
            "warning" if over else "note",
            f"maintenance since {record.get('since', '?')}{f', until {end}' if end else ''}{by}{reason}{doing}",
            "its end has passed: the managers give it back within minutes"
            if over
            else "it gets no services until the maintenance ends",
            f"rpiomega maintenance {name} --end",
        )


def _all(names: list[str]) -> str:
    return " and on ".join(names)


def _reach(picture: Picture) -> Iterator[Finding]:
    for name, error in picture.unreached.items():
        lost = f"; if the board is lost: rpiomega replace {name}" if _was_here(picture, name) else ""
        yield Finding(name, "reach", "error", error.cause, "nothing is known of this node", error.hint + lost)


def _was_here(picture: Picture, name: str) -> bool:
    """Return whether the cluster knows a node that does not answer, or is blank now."""
    return name in picture.members or any(node.name == name for node in picture.swarm_nodes)


def _blank(picture: Picture) -> Iterator[Finding]:
    """Yield one finding for all boards that were never bootstrapped: they lack everything else as well."""
    names = [name for name in picture.site.nodes if name in picture.facts and picture.facts[name].blank]
    lost = [name for name in names if _was_here(picture, name)]
    names = [name for name in names if name not in lost]
    for name in lost:
        what, why = "a blank board is in the place of this node", "its old board is still a member of the cluster"
        yield Finding(name, "bootstrap", "error", what, why, f"rpiomega replace {name}")
    if names:
        what = f"these boards have no cluster yet: {', '.join(names)}" if names[1:] else "this board has no cluster yet"
        only = names if len(names) < len(picture.site.nodes) else []
        hint = " ".join(["rpiomega bootstrap", *only])
        yield Finding(names[0], "bootstrap", "error", what, "the bootstrap has not run there", hint)


def _is_bare(facts: ClusterStatus) -> bool:
    """Return whether a node that was bootstrapped has nothing of what the states install."""
    return not (facts.blank or facts.b2 or facts.consul.members) and facts.swarm.state in ("", "inactive")


def _bare(picture: Picture) -> Iterator[Finding]:
    """Yield one finding for all nodes to which no state was applied."""
    names = [name for name in picture.site.nodes if name in picture.facts and _is_bare(picture.facts[name])]
    if names:
        target = f"-L '{','.join(names)}'" if len(names) < len(picture.site.nodes) else "'*'"
        hint = f"rpiomega accept, then on the master: sudo salt {target} state.apply; if that runs already, wait for it"
        what = f"the states were not applied yet to {', '.join(names)}"
        yield Finding(names[0], "states", "error", what, "no service can run there", hint)


def _other_site(picture: Picture) -> Iterator[Finding]:
    """Yield a finding if the states follow another site file than the one given here."""
    if picture.other_site:
        name, what = picture.site.master.name, "the master has another site file than yours"
        hint = "rpiomega bootstrap, then on the master: sudo salt '*' state.apply"
        yield Finding(name, "site-file", "warning", what, "the states follow the master's", hint)


def _one_swarm(picture: Picture) -> Iterator[Finding]:
    others = {known: names for known, names in picture.cluster_ids.items() if known != picture.cluster_id}
    for known, names in others.items():
        yield Finding(
            names[0],
            "one-swarm",
            "error",
            f"{', '.join(names)} manage another swarm ({known}) than the cluster's ({picture.cluster_id})",
            "services of the two swarms know nothing of each other",
            f"move its services, then on {_all(names)}: sudo docker swarm leave --force (deletes that swarm), then "
            f"on the master: sudo salt -L '{','.join(names)}' state.apply",
        )
    if picture.record.get("state") == "initializing":
        by = picture.record.get("by", "")
        yield Finding(
            by,
            "record",
            "error",
            f"{by} began to make the swarm and did not finish",
            "the other nodes wait for it, so that there are never two swarms",
            APPLY.format(name=by),
        )


def _quorums(picture: Picture) -> Iterator[Finding]:
    master = picture.site.master.name
    for what, quorum, leader, matters in (
        ("swarm", picture.swarm, picture.swarm_leader, "running services go on, but nothing is scheduled or changed"),
        ("Consul", picture.consul, picture.consul_leader, "no node can join or be promoted; the swarm itself goes on"),
    ):
        check = f"{what.lower()}-quorum"
        if quorum.total and not (quorum.holds and leader):
            yield Finding(
                master,
                check,
                "error",
                f"{what} has no leader: {quorum.up} of {quorum.total} voters answer, {quorum.needed} are needed",
                matters,
                f"bring back {quorum.needed - quorum.up} of them: power, network, then rpiomega doctor"
                if not quorum.holds
                else "wait a minute for the election, then rpiomega status; if it goes on: rpiomega doctor",
            )
        elif quorum.total >= 3 and quorum.to_lose == 0:
            yield Finding(
                master,
                check,
                "warning",
                f"{what}: {quorum.up} of {quorum.total} voters answer, no further one may fail",
                "the next failure stops all changes",
                "bring back the missing ones before any restart or upgrade",
            )


def _saved(picture: Picture, name: str) -> Iterator[Finding]:
    """Yield a finding if the file of `rpiomega save-master` is stale. No file is fine: there may be backups."""
    saved = picture.facts[name].saved
    if name == picture.site.master.name and saved.get("stale"):
        day = time.strftime("%Y-%m-%d", time.localtime(saved["at"]))
        what = f"secrets or keys have changed since `rpiomega save-master` of {day}"
        why = "a master that is restored from that file lacks them"
        yield Finding(name, "saved-master", "warning", what, why, "rpiomega save-master FILE")


def _unknown_nodes(picture: Picture) -> Iterator[Finding]:
    for node in picture.swarm_nodes:
        if node.name == node.id and node.state != "ready":
            continue
        said = picture.facts.get(node.name, ClusterStatus()).swarm
        # Without an engine, or with a locked or broken one, a node cannot tell which entry is its own.
        tells = said.node_id or said.state == "inactive"
        foreign = bool(tells) and node.id != said.node_id
        # The engine removes no manager.
        demotion = f"docker node demote {node.id} && " if node.manager else ""
        if node.name in picture.site.nodes and not (foreign or node.is_former):
            yield from _misnamed(node)
        elif node.name not in picture.site.nodes:
            yield Finding(
                node.name,
                "unknown-node",
                "warning",
                f"the swarm has a node {node.name} ({node.id}, {node.state}) that the site file lacks",
                "it may run services and reads what they read",
                f"{_eviction(picture, node, demotion)}; to keep it, add it to the site file and bootstrap it",
            )
        elif node.state == "down":
            yield Finding(
                node.name,
                "old-entry",
                "warning",
                f"the swarm keeps an old entry {node.id} of {node.name}, which is down",
                "it counts as a node that should come back",
                f"on a manager: {demotion}docker node rm {node.id}",
            )
        elif said.node_id:
            yield Finding(
                node.name,
                "twin",
                "warning",
                f"the swarm has a second node {node.name} ({node.id}, {node.state}), which is not the one at "
                f"{picture.site.nodes[node.name].address}",
                "it runs services and reads what they read under a name you trust",
                f"if it stays, on a manager: docker node update --availability drain {node.id}; if it is a copy of "
                f"the card of {node.name} in another board, switch that off and wait until it is down, then "
                f"{demotion}docker node rm {node.id}",
            )


def _card(picture: Picture, name: str) -> Iterator[Finding]:
    """Return the errors of a node's file systems; `rpiomega doctor` also shows the warnings."""
    found = system.file_systems(name, picture.facts[name].file_systems)
    return (one for one in found if one.severity == "error")


def _eviction(picture: Picture, node: Entry, demotion: str) -> str:
    ours = f"if it was a node of yours: rpiomega remove {node.name}; else "
    if node.name in picture.published:
        return f"rpiomega remove {node.name}"
    ours = "" if picture.published else ours  # Consul has records of our nodes, and none of this one
    if node.state == "down":
        return f"{ours}on a manager: {demotion}docker node rm {node.id}"
    return (
        f"{ours}on a manager: {demotion}docker node update --availability drain {node.id}, then switch that machine "
        f"off and: docker node rm {node.id}"
    )


def _misnamed(node: Entry) -> Iterator[Finding]:
    if node.hostname and node.hostname.casefold() != node.name.casefold():
        yield Finding(
            node.name,
            "hostname",
            "warning",
            f"it calls itself {node.hostname}; by its NodeID it is {node.name}",
            "placement by node.hostname does not find it",
            f"on the node: sudo hostnamectl set-hostname {node.name} (the swarm sees it within a minute)",
        )


def _unfinished(picture: Picture) -> Iterator[Finding]:
    """Yield a finding for entries of joins that did not finish: their engines never got a certificate."""
    found = [node.id for node in picture.swarm_nodes if node.name == node.id and node.state != "ready"]
    if found:
        yield Finding(
            picture.site.master.name,
            "unfinished-join",
            "note",
            f"the swarm has entries without a hostname: {', '.join(found)}",
            "a join that is under way adds one, and one that broke off leaves it; it gets no tasks",
            "10 minutes after it began, the managers remove it at their next apply, or on the master: sudo salt '*' "
            f"swarm.reconcile_nodes; at once, if no node is joining, on a manager: docker node rm {' '.join(found)}",
        )


def _services(picture: Picture, name: str) -> Iterator[Finding]:
    services = picture.facts[name].services
    wanted = ["salt-minion", *(["salt-master"] if "master" in picture.site.nodes[name].roles else [])]
    for unit in wanted:
        if not services.get(unit):
            why, hint = "states cannot be applied to this node", f"rpiomega bootstrap {name}"
            hint += f", or on the node: sudo systemctl start {unit}"
            if unit == "salt-master":
                why = "no state can be applied"
                other = next((node for node, facts in picture.facts.items() if facts.services.get(unit)), "")
                if other:
                    why = f"{other} is the master still, the site file gives that role to {name}"
                    hint = f"rpiomega move-master {name}, or give the role master to {other} again"
            yield Finding(name, unit, "error", f"{unit} is not running", why, hint)


def _swarm_role(picture: Picture, name: str) -> Iterator[Finding]:
    if not picture.site.swarm.enabled:
        return
    swarm = picture.facts[name].swarm
    wanted = "manager" in picture.site.nodes[name].roles
    hint = APPLY.format(name=name)
    if picture.unlisted(name):
        # A manager's state is left only by force, which is for a person to type.
        leave = f"on {name}: sudo docker swarm leave --force; " if swarm.manager else ""
        look = "" if leave else "sudo salt '*' swarm.reconcile_nodes, then "
        yield Finding(
            name,
            "unlisted",
            "error",
            f"the swarm's node list has no entry {swarm.node_id} of it: somebody removed it",
            "it gets no tasks, though its own engine does not see that",
            f"{leave}on the master: {look}sudo salt '{name}' state.apply (it leaves and joins again)",
        )
        return
    if swarm.state != "active":
        what = {"": "the Docker Engine does not answer", "inactive": "not in the swarm"}.get(swarm.state)
        what = what or f"the swarm's state here is {swarm.state}"
        detail = f" ({swarm.error})" if swarm.error else ""
        yield Finding(name, "swarm", "error", what + detail, "it takes no work", hint)
        return
    if swarm.manager != wanted:
        is_now, shall = ("manager", "worker") if swarm.manager else ("worker", "manager")
        yield Finding(
            name, "role", "warning", f"{is_now}, the site file says {shall}", "the quorum is not what was planned", hint
        )
    address = picture.site.nodes[name].address
    if swarm.address != address:
        yield Finding(
            name,
            "address",
            "warning",
            f"the swarm knows it at {swarm.address}, the site file says {address}",
            "a node's address cannot change while it is a member",
            _readdress(picture, name, swarm),
        )
    if swarm.manager and swarm.error:
        yield Finding(name, "swarm", "error", swarm.error, "the engine reports a problem", f"rpiomega doctor {name}")


def _readdress(picture: Picture, name: str, swarm: Swarm) -> str:
    managers = [node for node in picture.swarm_nodes if node.manager]
    if swarm.manager and len(managers) < 2:
        return f"write {swarm.address} into the site file, or see docs/operations.md, address of the only manager"
    again = f"sudo salt '{name}' state.single swarm.member name=swarm readdress=True"
    return f"rpiomega bootstrap {name} gives it that address; then on the master: {again}"


def _consul_member(picture: Picture, name: str) -> Iterator[Finding]:
    consul = picture.facts[name].consul
    if consul.error:
        what, hint = f"Consul's agent: {consul.error}", APPLY.format(name=name)
        yield Finding(name, "consul", "error", what, "the node cannot take part in elections or join", hint)
    elif picture.members.get(name, Member()).state != "alive":
        yield Finding(
            name,
            "consul",
            "error",
            f"the other nodes see its Consul agent as {picture.members.get(name, Member()).state}",
            "it cannot join the swarm or be promoted",
            f"rpiomega doctor {name} tries the ports between the nodes",
        )
