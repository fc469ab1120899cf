"""Evaluates a cluster view: pure functions that return the findings of `rpiomega status`."""

from __future__ import annotations

import shlex
import time
from collections.abc import Collection, Iterator
from dataclasses import replace

from omega.board import security_updates
from omega.board.formula import revisions
from omega.cluster import damage
from omega.health.facts.consul import ConsulMember
from omega.health.facts.model import NodeFacts
from omega.health.monitoring.alerts import NO_SAMPLES_HINT, MonitoringHealth
from omega.system.quorum import majority
from rpiomega import __version__, revision
from rpiomega.backup import findings as backup
from rpiomega.backup import target_findings
from rpiomega.health.doctor import certificates, storage
from rpiomega.health.status import new_data, remote, replication, services
from rpiomega.health.status.app_state import waits_for_maintenance
from rpiomega.health.status.view import ClusterView, NodeEntry, Quorum
from rpiomega.output.finding import Finding, apply_hint, ordered, up_hint
from rpiomega.output.report import node_list

# Checks that are expected to fail on a node that is switched off or rebooting.
OFFLINE_CHECKS = ("unreachable", "busy", "node", "swarm", "consul", "salt-minion", "salt-master", "monitoring", "pool")
OUTAGES = ("unreachable", "busy", "node", "link")  # the checks that report an offline node
NEED_QUORUM = ("swarm-quorum", "consul-quorum", "swarm", "consul")  # the checks that fail while most managers are off


def evaluate(cluster: ClusterView) -> list[Finding]:
    """Return all findings: unreachable nodes, then the others by severity."""
    findings = [
        *_unreachable(cluster),
        *_not_bootstrapped(cluster),
        *_not_applied(cluster),
        *_site_file(cluster),
        *_kit_files(cluster),
        *_formula(cluster),
        *_certificate(cluster),
        *_ingress_address(cluster),
        *_split_swarm(cluster),
        *_swarm_init(cluster),
        *_quorums(cluster),
        *_node_list(cluster),
        *_unfinished_joins(cluster),
        *services.check(cluster),
        *new_data.check(cluster),
        *replication.check(cluster),
        *target_findings.check(cluster.site, cluster.backups, list(filter(cluster.may_be_lost, cluster.switched_off))),
    ]
    for name in cluster.facts:
        findings += _node(cluster, name)
    about_remote = list(remote.check(cluster))
    explained = remote.explained(about_remote)
    findings = [finding for finding in findings if (finding.node, finding.check) not in explained] + about_remote
    findings = [finding for finding in findings if not _caused_by_maintenance(cluster, finding)]
    findings = [_with_feasible_hint(cluster, finding) for finding in findings]
    findings = _with_causes(ordered([*findings, *_maintenance(cluster)]), cluster.unreachable)
    # An offline node comes first, because it causes most of the other errors.
    return sorted(findings, key=lambda finding: finding.check != "unreachable")


def _with_feasible_hint(cluster: ClusterView, finding: Finding) -> Finding:
    """Replace a hint that cannot work while the master or most managers are off, or their state is unusable."""
    if finding.check in NEED_QUORUM and (hint := _switch_on_hint(cluster)):
        return replace(finding, hint=hint)
    if finding.check in (*NEED_QUORUM, "not-deployed") and _needs_rebuild(cluster):
        return replace(finding, hint=damage.HINT)
    damaged = cluster.facts.get(finding.node, NodeFacts()).damage
    if finding.check in ("swarm", "consul") and damaged.keys() & {"Docker", "Consul"}:
        return replace(finding, hint=damage.HINT)
    master = cluster.site.master.name
    if master in cluster.switched_off and finding.node != master and apply_hint() in finding.hint:
        return replace(finding, hint=f"switch the master {master} on; if this remains: {finding.hint}")
    return finding


def _needs_rebuild(cluster: ClusterView) -> bool:
    """Return whether a node was left out, a manager's or the master's state is unusable, or the swarm is gone."""
    if any(map(cluster.was_left_out, cluster.facts)):
        return True
    managers = [cluster.facts.get(node.name, NodeFacts()) for node in cluster.site.managers]
    if any(facts.damage for facts in [cluster.master, *managers]):
        return True
    have_left = all(facts.swarm.state == "inactive" or damage.lacks_raft_log(facts.swarm.error) for facts in managers)
    return have_left and cluster.record.get("state") == "ready" and not cluster.swarm_leader


def _switch_on_hint(cluster: ClusterView) -> str:
    """Return which managers to switch on for a quorum; "" if enough of them are on."""
    managers = [node.name for node in cluster.site.managers]
    off = [name for name in managers if name in cluster.switched_off]
    missing = majority(len(managers)) - (len(managers) - len(off))
    if cluster.swarm_leader or not off or missing <= 0:
        return ""
    if len(off) == missing:
        return f"switch {' and '.join(off)} on; the rest then returns by itself"
    number = "another manager" if missing == 1 else f"{missing} managers"
    return f"switch {number} on: {' or '.join(off)}; the rest then returns by itself"


def _with_causes(findings: list[Finding], offline: Collection[str]) -> list[Finding]:
    """Make the findings about an offline node consequences of its outage. Drop the causes that have no finding."""
    outages = {finding.node: finding for finding in findings if finding.check in OUTAGES and finding.node in offline}
    result = []
    for finding in findings:
        cause = next((node for node in (finding.cause, finding.node) if node in outages), "")
        result.append(replace(finding, cause="" if finding in outages.values() else cause))
    return result


def _node(cluster: ClusterView, name: str) -> Iterator[Finding]:
    """Yield the findings of one node, except those that only follow from a missing bootstrap or apply."""
    facts = cluster.facts[name]
    yield from storage.file_systems(name, facts.file_systems, target_findings.disk_of(cluster.site, name))
    if facts.blank:
        return
    yield from _salt_services(cluster, name)
    yield from _damage(cluster, name)
    yield from storage.damaged_files(name, facts.damaged_files)
    if _awaits_first_apply(facts):
        return
    yield from check_last_apply(cluster, name)
    yield from _swarm_membership(cluster, name)
    yield from _consul_membership(cluster, name)
    yield from _master_archive(cluster, name)
    yield from _unattended_updates(cluster, name)
    yield from backup.check(name, facts.backup, cluster.site)
    yield from _monitoring(name, facts.monitoring)


def check_last_apply(cluster: ClusterView, name: str) -> Iterator[Finding]:
    """Yield a finding if the master or a manager has applied something that a node lacks, or its apply failed."""
    trusted = {cluster.site.master.name, *(node.name for node in cluster.site.managers)}
    peers = [facts.applied for other, facts in cluster.facts.items() if other in trusted]
    own = replace(cluster.facts[name].applied, node=name)
    if own.failures:
        message = "a state has failed in its last apply, so it may still accept a key that was revoked"
        yield Finding(name, "failed-apply", "warning", message, f"this names the state: {apply_hint(name)}")
    elif revisions.has_missed_apply(own, peers):
        message = "has missed an apply, and may still accept a key that was revoked"
        hint = f"after a boot it catches up by itself while the master is on; otherwise: {apply_hint(name)}"
        yield Finding(name, "missed-apply", "warning", message, hint)


def _damage(cluster: ClusterView, name: str) -> Iterator[Finding]:
    facts = cluster.facts[name]
    is_worker = "manager" not in cluster.site.nodes[name].roles
    for finding in storage.damaged_state(name, facts.damage):
        if is_worker and cluster.swarm_leader and facts.swarm.state == "error":
            yield replace(finding, hint=f"on {name}: sudo docker swarm leave; then here: {apply_hint()}")
        else:
            yield finding


def _unattended_updates(cluster: ClusterView, name: str) -> Iterator[Finding]:
    if cluster.facts[name].has_failed_security_updates:
        hint = f"on {name}: {security_updates.HINT}"
        yield Finding(name, "security-updates", "warning", "its security updates have failed", hint)
    if name != cluster.site.master.name:
        return
    for notice in cluster.facts[name].update_problems:
        yield Finding(name, "update", "warning", f"{notice.summary}: {notice.details}", notice.hint)


def _monitoring(name: str, health: MonitoringHealth) -> Iterator[Finding]:
    if health.stale:
        yield Finding(name, "monitoring", "error", f"{health.stale}, so no alert can start", NO_SAMPLES_HINT)
    for unit in health.stopped:
        hint = f"{apply_hint(name)}; if it stops again, on {name}: sudo journalctl -u {unit}"
        yield Finding(name, "monitoring", "warning", f"{unit} is not running, so no alert can be sent", hint)
    for receiver, error in health.errors.items():
        message = f"the receiver {receiver} is not accepting alerts: {error}"
        yield Finding(name, "alert-delivery", "warning", message, "rpiomega alerts test")


def _caused_by_maintenance(cluster: ClusterView, finding: Finding) -> bool:
    """Return whether a finding is expected because its node is in maintenance and may be off."""
    record = cluster.maintenance.get(finding.node)
    if not record or record.get("state") == "ending" or cluster.maintenance_expired(finding.node):
        return False
    return finding.check in OFFLINE_CHECKS


def _maintenance(cluster: ClusterView) -> Iterator[Finding]:
    for name, record in cluster.maintenance.items():
        stopped = [
            service_name for service_name, service in cluster.services.items() if waits_for_maintenance(service, record)
        ]
        waiting = f"; services waiting for this node: {', '.join(stopped)}" if stopped else ""
        if record.get("state") == "ending" and name in cluster.unreachable and name not in cluster.busy:
            message = f"maintenance cannot end while the node is off{waiting}"
            yield Finding(name, "maintenance", "warning", message, f"switch {name} on")
            continue
        message = f"in maintenance since {record.get('since', '?')}"
        for key, template in (("until", ", until {}"), ("by", " by {}"), ("reason", " ({})"), ("progress", "; {}")):
            if record.get(key):
                message += template.format(record[key])
        severity = "note"
        if cluster.maintenance_expired(name):
            severity = "warning"
            message += "; expired, the managers will end it within minutes"
        yield Finding(name, "maintenance", severity, message + waiting, f"rpiomega maintenance {name} --end")


def _unreachable(cluster: ClusterView) -> Iterator[Finding]:
    for name, error in cluster.unreachable.items():
        if name in cluster.busy:
            yield Finding(name, "busy", "error", error.message, error.hint)
            continue
        lost = cluster.is_member(name) and cluster.may_be_lost(name) and name in cluster.site.home_nodes
        new_board = f"; if the board is lost: {cluster.site.replace_command(name)}" if lost else ""
        yield Finding(name, "unreachable", "error", error.message, error.hint + new_board)


def _not_bootstrapped(cluster: ClusterView) -> Iterator[Finding]:
    """Yield a finding for each blank board that replaces a member, and one finding for all other blank boards."""
    blank = [name for name in cluster.site.nodes if name in cluster.facts and cluster.facts[name].blank]
    new = []
    for name in blank:
        if cluster.seen_alive(name):
            message = "SSH reaches a blank board, but the cluster is still in contact with a node of this name"
            hint = "check its `host` and `address` in the site file; after a change of card, wait a minute"
            yield Finding(name, "bootstrap", "error", message, hint)
        elif cluster.is_member(name):
            message = "the board is blank, but its predecessor is still a member of the cluster"
            yield Finding(name, "bootstrap", "error", message, cluster.site.replace_command(name))
        else:
            new.append(name)
    if new:
        hint = "rpiomega up" if len(new) == len(cluster.site.nodes) else up_hint(cluster.site, new)
        yield Finding(new[0], "bootstrap", "error", f"not bootstrapped yet: {node_list(new)}", hint)


def _awaits_first_apply(facts: NodeFacts) -> bool:
    """Return whether a node is bootstrapped, but has none of the software that the states install."""
    return not (facts.blank or facts.b2 or facts.consul.members) and facts.swarm.state in ("", "inactive")


def _not_applied(cluster: ClusterView) -> Iterator[Finding]:
    """Yield one finding for all nodes to which the states were never applied."""
    names = [name for name in cluster.site.nodes if name in cluster.facts and _awaits_first_apply(cluster.facts[name])]
    if names:
        apply = apply_hint() if len(names) == len(cluster.site.nodes) else apply_hint(*names)
        hint = f"rpiomega accept, then {apply}; if an apply is running, wait for it"
        yield Finding(names[0], "states", "error", f"states not applied yet: {node_list(names)}", hint)


def _site_file(cluster: ClusterView) -> Iterator[Finding]:
    if cluster.site_file_differs:
        message = "the master's site file differs from yours; the states use the master's"
        hint = f"if yours is the newer one: {apply_hint()}; otherwise: `rpiomega site fetch`"
        yield Finding(cluster.site.master.name, "site-file", "warning", message, hint)


def _kit_files(cluster: ClusterView) -> Iterator[Finding]:
    """Yield a reminder for each recovery kit that is still a file: `up` writes one while the owner is away."""
    hint = "print it, keep the paper away from the boards, and delete the file and its .svg"
    for path in cluster.kit_files:
        yield Finding(cluster.site.master.name, "kit-file", "note", f"the recovery kit is still in {path}", hint)


def _formula(cluster: ClusterView) -> Iterator[Finding]:
    """Yield a finding if the master's formula is not the workstation's, unless the master follows a git remote."""
    master = cluster.site.master.name
    facts = cluster.master
    if cluster.site.formula.remote or not cluster.own_formula or facts.formula_digest in ("", cluster.own_formula):
        return
    versions = f"({facts.formula_version}) than this rpiomega ({__version__})"
    if revision.is_older(facts.formula_version, __version__):
        yield Finding(master, "formula-older", "warning", f"the cluster runs an older formula {versions}", apply_hint())
    elif revision.is_older(__version__, facts.formula_version):
        message = f"the cluster runs a newer formula {versions}"
        yield Finding(master, "formula-newer", "warning", message, revision.DOWNGRADE_HINT)
    else:
        message = f"the cluster runs the formula of another build of rpiomega {__version__}"
        yield Finding(master, "formula-differs", "warning", message, f"to send this build's formula: {apply_hint()}")


def _certificate(cluster: ClusterView) -> Iterator[Finding]:
    record = cluster.master.certificate
    master = cluster.site.master.name
    if not record or cluster.master.blank:
        return
    names = f"*.{cluster.site.ingress.domain}"
    hint = "rpiomega certificate"
    if not record.expires:
        yield Finding(master, "certificate", "warning", f"there is no certificate for {names} yet", hint)
    elif record.renewal_error or certificates.expires_soon(record.expires, cluster.now):
        day = time.strftime("%Y-%m-%d", time.localtime(record.expires))
        cause = record.renewal_error or "no attempt has failed, so rpiomega-acme.timer has probably not run"
        message = f"the certificate for {names}, valid until {day}, was not renewed: {cause}"
        yield Finding(master, "certificate", "error" if record.expires < cluster.now else "warning", message, hint)


def _ingress_address(cluster: ClusterView) -> Iterator[Finding]:
    """Yield a finding if several managers hold the address. VRRP has no quorum: each side of a partition takes it."""
    holders = [node.name for node in cluster.site.managers if cluster.facts.get(node.name, NodeFacts()).has_ingress]
    if len(holders) > 1:
        address = cluster.site.ingress.address
        message = f"{' and '.join(holders)} hold the ingress address {address}, so some devices may not reach the apps"
        hint = "unless it was just moving, they probably cannot hear each other: `rpiomega help names partitions`"
        yield Finding(holders[0], "ingress-address", "warning", message, hint)


def _split_swarm(cluster: ClusterView) -> Iterator[Finding]:
    for cluster_id, managers in cluster.cluster_ids.items():
        if cluster_id == cluster.cluster_id:
            continue
        names = ", ".join(managers)
        message = f"a second swarm {cluster_id} runs on {names}; the cluster's swarm is {cluster.cluster_id}"
        hint = (
            f"move its services, then on {names}: sudo docker swarm leave --force (deletes that swarm), "
            f"then {apply_hint(*managers)}"
        )
        if cluster.record.get("cluster_id") != cluster.cluster_id:  # chosen only by its number of managers
            message = f"two swarms are running: {cluster_id} on {names}, and {cluster.cluster_id}"
            hint = f"compare `sudo docker service ls` in both; to delete the swarm {cluster_id}, {hint}"
        yield Finding(managers[0], "split-swarm", "error", message, hint)


def _swarm_init(cluster: ClusterView) -> Iterator[Finding]:
    if cluster.record.get("state") == "initializing":
        name = cluster.record.get("by") or ""
        message = "the swarm's initialisation did not finish; the other nodes are waiting for it"
        yield Finding(name, "swarm-init", "error", message, apply_hint(name))


def _quorums(cluster: ClusterView) -> Iterator[Finding]:
    master = cluster.site.master.name
    for finding in (
        *_quorum(master, "Swarm", cluster.swarm, cluster.swarm_leader, "nothing can be deployed or rescheduled"),
        *_quorum(master, "Consul", cluster.consul, cluster.consul_leader, "no node can join or be promoted"),
    ):
        yield replace(finding, cause=cluster.offline_manager)


def _quorum(node: str, component: str, quorum: Quorum, leader: str, impact: str) -> Iterator[Finding]:
    check = f"{component.lower()}-quorum"
    voters = f"{quorum.up} of {quorum.total} voters up"
    if not quorum.total:
        return
    if not quorum.is_met:
        hint = f"bring {quorum.needed - quorum.up} of them back (check power and network), then rpiomega doctor"
        yield Finding(node, check, "error", f"{component} has lost its quorum ({voters}): {impact}", hint)
    elif not leader:
        hint = (
            "wait a minute for the election, then rpiomega status; if there is still no leader: rpiomega doctor, "
            f"and if that finds nothing: {damage.HINT}"
        )
        yield Finding(node, check, "error", f"{component} has no leader ({voters}): {impact}", hint)
    elif quorum.total >= 3 and quorum.failure_tolerance == 0:
        message = f"the cluster does not survive the loss of another manager ({voters})"
        yield Finding(node, check, "warning", message, "bring the missing nodes back before any restart or upgrade")


def _master_archive(cluster: ClusterView, name: str) -> Iterator[Finding]:
    """Yield a finding if the file of `rpiomega backup master` is stale. Having none is fine: there may be backups."""
    saved = cluster.facts[name].saved
    if name == cluster.site.master.name and saved.get("stale"):
        day = time.strftime("%Y-%m-%d", time.localtime(saved["at"]))
        message = f"the master archive of {day} is out of date: secrets, keys or stacks have changed"
        yield Finding(name, "saved-master", "warning", message, "rpiomega backup master FILE")


def _node_list(cluster: ClusterView) -> Iterator[Finding]:
    """Yield a finding for each entry of the swarm's node list that does not match a node of the site file."""
    for node in cluster.swarm_nodes:
        if _is_unfinished_join(node):
            continue
        is_unvouched = not node.vouched and node.state != "down"
        if node.name not in cluster.site.nodes:
            message = f"in the swarm ({node.id}, {node.state}), but not in the site file"
            hint = f"{_removal_hint(cluster, node)}; to keep it, add it to the site file and bootstrap it"
            yield Finding(node.name, "unknown-node", "error" if is_unvouched else "warning", message, hint)
            continue
        reported = cluster.facts.get(node.name, NodeFacts()).swarm
        # A stopped, locked or broken engine does not report its NodeID, so the entry may still be its own.
        has_other_id = (reported.node_id or reported.state == "inactive") and node.id != reported.node_id
        if is_unvouched:
            message = f"no manager has vouched for the swarm node with this name ({node.id}), so it gets no tasks"
            hint = f"if it has just joined: {apply_hint()}; otherwise see `rpiomega help access a-stolen-board`"
            yield Finding(node.name, "unvouched", "error", message, hint)
        elif not (has_other_id or node.is_former):
            yield from _hostname(cluster, node)
        elif node.state == "down":
            message = f"the swarm still lists an old entry for this node ({node.id}, down)"
            yield Finding(node.name, "stale-node", "warning", message, f"on a manager: {_remove_command(node)}")
        elif reported.node_id:
            message = f"a second swarm node uses this name ({node.id}, {node.state}) and can run your services"
            hint = (
                f"on a manager: docker node update --availability drain {node.id}; if it is a copy of the SD card of "
                f"{node.name}, switch that board off, wait until it is down, then {_remove_command(node)}"
            )
            yield Finding(node.name, "duplicate-node", "warning", message, hint)


def _demote_prefix(node: NodeEntry) -> str:
    """Return the command that must precede `docker node rm`, which refuses to remove a manager."""
    return f"docker node demote {node.id} && " if node.manager else ""


def _remove_command(node: NodeEntry) -> str:
    return f"{_demote_prefix(node)}docker node rm {node.id}"


def _removal_hint(cluster: ClusterView, node: NodeEntry) -> str:
    """Return how to remove a swarm node that is not in the site file."""
    remove = f"rpiomega remove {shlex.quote(node.name)}"  # a node chooses its own hostname
    if node.name in cluster.published:
        return remove
    if node.state == "down":
        hint = f"on a manager: {_remove_command(node)}"
    else:
        hint = (
            f"on a manager: {_demote_prefix(node)}docker node update --availability drain {node.id}, then switch that "
            f"machine off and run: docker node rm {node.id}"
        )
    if cluster.published:  # Consul lists our nodes, and this is not one of them
        return hint
    return f"if it was one of your nodes: {remove}; otherwise {hint}"


def _hostname(cluster: ClusterView, node: NodeEntry) -> Iterator[Finding]:
    if node.hostname.casefold() in ("", node.name.casefold()):
        return
    rename = f"on {node.name}: sudo hostnamectl set-hostname {node.name}"
    if node.hostname.casefold() in map(str.casefold, cluster.site.nodes):
        message = f"has the hostname of {node.hostname}, to which its services may be pinned; the managers drain it"
        hint = f"unless the node is compromised, {rename}; a minute later, here: {apply_hint()}"
        yield Finding(node.name, "hostname", "error", message, hint)
    else:
        message = f"the hostname is {node.hostname}, so constraints on node.hostname do not match"
        yield Finding(node.name, "hostname", "warning", message, f"{rename} (the swarm notices within a minute)")


def _is_unfinished_join(node: NodeEntry) -> bool:
    """Return whether an entry belongs to an engine that never received its certificate, and so has no hostname."""
    return node.name == node.id and node.state != "ready"


def _unfinished_joins(cluster: ClusterView) -> Iterator[Finding]:
    node_ids = [node.id for node in cluster.swarm_nodes if _is_unfinished_join(node)]
    if node_ids:
        message = f"the swarm lists unfinished joins: {', '.join(node_ids)}"
        hint = (
            "an apply removes them once they are 10 minutes old; if no node is joining, on a manager: "
            f"docker node rm {' '.join(node_ids)}"
        )
        yield Finding(cluster.site.master.name, "unfinished-join", "note", message, hint)


def _salt_services(cluster: ClusterView, name: str) -> Iterator[Finding]:
    units = ["salt-minion", "salt-master"] if "master" in cluster.site.nodes[name].roles else ["salt-minion"]
    for unit in units:
        if cluster.facts[name].services.get(unit):
            continue
        message = f"{unit} is not running"
        hint = f"rpiomega bootstrap {name}, or on {name}: sudo systemctl start {unit}"
        running_on = next((node for node, facts in cluster.facts.items() if facts.services.get(unit)), "")
        if unit == "salt-master" and running_on and not cluster.facts[name].site:
            message = f"the site file makes this node the master, but salt-master runs on {running_on}"
            hint = f"give the role master back to {running_on}; to change its board: rpiomega replace NODE --from FILE"
        yield Finding(name, unit, "error", message, hint)


def _swarm_membership(cluster: ClusterView, name: str) -> Iterator[Finding]:
    if not cluster.site.swarm.enabled:
        return
    swarm = cluster.facts[name].swarm
    desired = cluster.site.nodes[name]
    if cluster.was_left_out(name):
        message = "is in another swarm, probably because a rebuild has left it out"
        yield Finding(name, "left-out", "error", message, damage.HINT)
        return
    if cluster.is_unlisted(name):
        if swarm.manager:  # a manager leaves only with --force, which the owner has to type
            hint = f"on {name}: sudo docker swarm leave --force; then here: {apply_hint(name)}"
        else:
            hint = f"on the master: sudo salt '*' swarm.reconcile_nodes; then here: {apply_hint(name)}"
        message = f"removed from the swarm's node list ({swarm.node_id}), so it gets no tasks"
        yield Finding(name, "unlisted", "error", message, hint)
        return
    if swarm.state != "active":
        messages = {"": "Docker is not responding", "inactive": "not in the swarm"}
        message = messages.get(swarm.state, f"the swarm state is {swarm.state}")
        detail = f" ({swarm.error})" if swarm.error else ""
        yield Finding(name, "swarm", "error", message + detail, apply_hint(name))
        return
    if swarm.manager != ("manager" in desired.roles):
        role, desired_role = ("manager", "worker") if swarm.manager else ("worker", "manager")
        message = f"is a {role}, but the site file says {desired_role}"
        yield Finding(name, "role", "warning", message, apply_hint(name))
    if swarm.address != desired.address:
        message = f"its swarm address is {swarm.address}, but the site file says {desired.address}"
        yield Finding(name, "address", "warning", message, "rpiomega up; if that leaves this warning: rpiomega rebuild")
    if swarm.manager and swarm.error:
        yield Finding(name, "swarm", "error", f"Docker reports: {swarm.error}", f"rpiomega doctor {name}")


def _consul_membership(cluster: ClusterView, name: str) -> Iterator[Finding]:
    error = cluster.facts[name].consul.error
    state = cluster.members.get(name, ConsulMember()).state
    servers = {cluster.site.master.name, *(node.name for node in cluster.site.managers)}
    if error and cluster.consul_stale and servers & cluster.unreachable.keys():
        return  # a consequence of the unreachable server
    if error:
        yield Finding(name, "consul", "error", f"Consul agent: {error}", apply_hint(name))
    elif state != "alive":
        message = f"the other nodes see its Consul agent as {state}"
        yield Finding(name, "consul", "error", message, "rpiomega doctor (tests the ports between the nodes)")
