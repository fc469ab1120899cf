"""Determines the active master, and the phases that remain until the site file's master has replaced it. Pure."""

from __future__ import annotations

from dataclasses import dataclass, field

from rpiomega.errors import Refused
from rpiomega.node.steps.membership import Membership
from rpiomega.site import Site
from rpiomega.site.document import TOP, Document


@dataclass(frozen=True)
class MovePlan:
    """The remaining work of a move.

    :param old: the active master, from which the role moves; the new master once that has taken over
    :param phases: names of phases, see `MasterMove.phases`; empty if the move is complete
    :param retired: other nodes that still have services or files of a master
    """

    old: str
    phases: list[str] = field(default_factory=list)
    retired: list[str] = field(default_factory=list)


def plan_move(site: Site, members: dict[str, Membership]) -> MovePlan:
    """Return the remaining work.

    :param site: its master is the new master
    :param members: the membership of each reachable node
    :raises Refused: ``no_master``: no master is reachable; ``not_a_minion``: the master does not know the new master;
        ``two_masters``: another node claims to be the active master
    """
    new = site.master
    takeover = members[new.name].takeover
    masters = [name for name, member in members.items() if _cluster_name(member.site) == site.cluster]
    old = _active_master(site, members)
    rivals = [name for name in masters if name != old and not members[name].held]
    if old not in masters:
        if not rivals and takeover.get("stage") == "copied" and old and old not in members:
            return MovePlan(old, ["take_over", "reconnect", "apply"])
        hint = "switch the master on; if its card died: `rpiomega replace NODE --from FILE`, with the old site file"
        raise Refused("no_master", f"the master of {new.name} ({old or 'unknown'}) is unreachable or retired", hint)
    if rivals:
        cause = f"{rivals[0]} claims to be the master, but {new.name} knows {old} as the master"
        hint = f"unless you made {rivals[0]} a master, it is compromised: see docs/security.md"
        raise Refused("two_masters", cause, hint)
    retired = [name for name in members if name != new.name and (name in masters or members[name].takeover)]
    if old != new.name:
        if new.name not in members[old].accepted:
            hint = f"with the old site file: `rpiomega up {new.name}`"
            raise Refused("not_a_minion", f"{new.name} is not yet a minion of the master {old}", hint)
        return MovePlan(old, ["copy", "switch", "retire", "reconnect", "apply", "clean_up"], retired)
    phases = ["retire"] if retired else []
    uses_other_master = any(member.master not in ("", new.address) for member in members.values())
    if retired or uses_other_master or takeover or members[new.name].held:
        phases += ["reconnect", "apply"]
    if retired or any(member.kept for member in members.values()):
        phases.append("clean_up")
    return MovePlan(old, phases, retired)


def check_site_change(before: Site, site: Site) -> None:
    """Refuse a site file that changes more than the role `master`, or that changes the set of Consul servers.

    :raises Refused: ``other_changes``, ``single_consul_server``, ``consul_servers``
    """
    old, new = before.master.name, site.master.name
    current, desired = _settings_without_master(before), _settings_without_master(site)
    changed = sorted(key for key in current | desired if current.get(key) != desired.get(key))
    if changed:
        cause = f"the site file changes more than the role master: {', '.join(changed)}"
        hint = f"give that role back to {old}, apply the other changes, then move the master"
        raise Refused("other_changes", cause, hint)
    servers, new_servers = set(before.consul_servers), set(site.consul_servers)
    if new_servers == servers:
        return
    if len(site.managers) < 3:
        cause = f"with fewer than three managers {old} is the only Consul server, and its data would be lost"
        raise Refused("single_consul_server", cause, "promote three managers first (docs/how-to/nodes.md)")
    cause = f"with the master on {new} Consul's servers would be {', '.join(sorted(new_servers))}"
    candidates = " or ".join(sorted(servers - {old}))
    hint = f"choose {candidates}, and list the current servers first in the site file, so that they stay the same"
    raise Refused("consul_servers", cause, hint)


def _settings_without_master(site: Site) -> dict[str, object]:
    """Return the settings of each section and each node, without the role `master`."""
    settings = site.model_dump(mode="json")
    for name, node in settings.pop("nodes").items():
        settings[f"node {name}"] = node | {"roles": "manager" in node["roles"]}
    return settings


def _cluster_name(site_text: str) -> str:
    body = Document(site_text).data if site_text else None
    body = body.get(TOP) if isinstance(body, dict) else None
    return str(body.get("cluster", "")) if isinstance(body, dict) else ""


def _active_master(site: Site, members: dict[str, Membership]) -> str:
    """Return the name of the active master; empty if it is not a node of the site.

    Any node can claim to be a master, so only two are believed: the new master, which the owner chose, and the node
    that it knows as its master. If that node has handed the role over, it names its successor.
    """
    new = members[site.master.name]
    if new.takeover.get("stage") == "done":
        return site.master.name
    configured = next((node.name for node in site.nodes.values() if node.address == new.master), "")
    name = str(new.takeover.get("from") or configured)
    successor = members[name].successor if name in members else ""
    if successor in members and members[successor].site and members[successor].takeover.get("stage", "done") == "done":
        return successor
    return name if name in site.nodes else ""
