"""Finds the working master, and the steps until the site file's master has replaced it. Pure."""

from __future__ import annotations

from dataclasses import dataclass, field

from rpiomega.errors import NodeError
from rpiomega.node.steps.membership import Membership
from rpiomega.site import Site
from rpiomega.site.document import TOP, Document

TEXTS = {
    "copy": "install a Salt master on {new}, which does not run yet, and copy secrets, keys and files from {old}",
    "switch": "stop the master of {old}, copy what changed since, start that of {new}: it has to answer",
    "take": "start the master of {new} with its copy: {old} does not answer any more",
    "retire": "end what only a master has on {old}; its other roles stay",
    "connect": "let all minions obey {new}: the key they know is the same",
    "apply": "apply the states on all nodes",
    "forget": "delete the master's keys and secrets from {old}",
}


@dataclass(frozen=True)
class Plan:
    """`old`: the working master; `retired`: nodes with parts of a master, which are to be removed."""

    old: str
    steps: list[str] = field(default_factory=list)
    retired: list[str] = field(default_factory=list)

    def text(self, step: str, new: str) -> str:
        """Return what a step does, for the user."""
        retired = ", ".join(self.retired) or "the former master"
        return TEXTS[step].format(old=retired if step in ("retire", "forget") else self.old, new=new)


def plan(site: Site, found: dict[str, Membership]) -> Plan:
    """Return what remains to be done.

    :param site: its master is the new one
    :param found: node -> what it belongs to, of those that answer
    :raises NodeError: no master answers, or the new one is no minion of it
    """
    new = site.master
    serving, takeover = _serving(site, found), found[new.name].takeover
    old = _working(site, found, serving)
    if not old and takeover.get("stage") == "copied" and takeover["from"] not in found:
        return Plan(takeover["from"], ["take", "connect", "apply"])
    if not old:
        hint = "switch it on; if its card died: `rpiomega replace NODE --saved FILE`, with the old site file"
        raise NodeError(f"no node that answers is the master of cluster {site.cluster}", hint)
    retired = [name for name in found if name != new.name and (name in serving or found[name].takeover)]
    if old != new.name:
        if new.name not in found[old].accepted:
            hint = f"with the old site file: `rpiomega bootstrap {new.name}`, `rpiomega accept {new.name}`, then apply"
            raise NodeError(f"{new.name} is no minion of the master {old} yet", hint)
        return Plan(old, ["copy", "switch", "retire", "connect", "apply", "forget"], retired)
    away = any(data.master not in ("", new.address) for data in found.values())
    begun = bool(retired or away or takeover or found[new.name].held)
    kept = any(data.kept for data in found.values())
    steps = ["retire"] * bool(retired) + ["connect", "apply"] * begun + ["forget"] * bool(retired or kept)
    return Plan(old, steps, retired)


def refuse_more(before: Site, site: Site) -> None:
    """Raise NodeError if a site file changes more than the role `master`, or which nodes are Consul's servers."""
    old, new = before.master.name, site.master.name
    was, shall = _without_master(before), _without_master(site)
    more = sorted(key for key in was | shall if was.get(key) != shall.get(key))
    if more:
        cause = f"the site file changes more than the role master: {', '.join(more)}"
        raise NodeError(cause, f"give that role to {old} again, apply the other change, then move the master")
    wanted, servers = set(site.consul_servers), set(before.consul_servers)
    if wanted == servers:
        return
    if len(site.managers) < 3:
        cause = f"with fewer than three managers {old} is Consul's only server, and its data would not come along"
        raise NodeError(cause, "make three nodes managers first (docs/operations.md, Change a role)")
    able = [name for name in servers if set(_with_master(site, name).consul_servers) == servers and name != old]
    cause = f"with the master on {new} Consul's servers would be {', '.join(sorted(wanted))}"
    raise NodeError(
        cause, f"choose {' or '.join(sorted(able)) or 'a server of Consul'}: its servers stay the same then"
    )


def _without_master(site: Site) -> dict[str, object]:
    """Return section or node -> its settings, without the role `master`."""
    found = site.model_dump(mode="json")
    for name, node in found.pop("nodes").items():
        found[f"node {name}"] = node | {"roles": "manager" in node["roles"]}
    return found


def _with_master(site: Site, name: str) -> Site:
    nodes = {
        other: node.model_copy(update={"roles": [role for role in node.roles if role != "master"]})
        for other, node in site.nodes.items()
    }
    nodes[name] = nodes[name].model_copy(update={"roles": ["master", *nodes[name].roles]})
    return site.model_copy(update={"nodes": nodes})


def _serving(site: Site, found: dict[str, Membership]) -> list[str]:
    """Return the nodes that serve this cluster's site file as a master."""
    return [name for name, data in found.items() if _cluster(data.site) == site.cluster]


def _cluster(text: str) -> str:
    body = Document(text).data if text else None
    body = body.get(TOP) if isinstance(body, dict) else None
    return str(body.get("cluster", "")) if isinstance(body, dict) else ""


def _working(site: Site, found: dict[str, Membership], serving: list[str]) -> str:
    """Return the working master: one that has taken over, else one that is not being set up; "" if there is none.

    Of several it is the one that most minions have as their master.
    """
    done = [name for name in serving if found[name].takeover.get("stage") == "done"]
    whole = done or [name for name in serving if not found[name].takeover]
    return max(whole, key=lambda name: _obeyed(site, found, name), default="")


def _obeyed(site: Site, found: dict[str, Membership], name: str) -> int:
    return sum(data.master == site.nodes[name].address for data in found.values())
