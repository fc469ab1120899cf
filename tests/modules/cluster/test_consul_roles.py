"""Roles that change in the site file, on real agents: the commands that the states print are followed, one by one."""

import pathlib
import re

import pytest
from consul_server import wait_voters
from consul_site import ConsulSite, until
from dockerds import missing

from omega.board.site import nodes as site_nodes
from omega.cluster.consul import client as consul_client
from omega.cluster.consul import policies, retire
from omega.cluster.consul import servers as consul_servers

pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(missing()), reason=missing())]
MASTER, MANAGER, WORKER = ["master", "manager"], ["manager"], ["worker"]
THREE = {"pi1": MASTER, "pi2": MANAGER, "pi3": MANAGER, "pi4": WORKER}
FIVE = {"pi1": MASTER, "pi2": MANAGER, "pi3": MANAGER, "pi4": MANAGER, "pi5": MANAGER}
COMMAND = re.compile(r"`sudo salt ('\*'|[\w-]+) state\.apply(?: pillar='\{consul_retire: ([\w-]+)\}')?`")


class Owner:
    """Applies states and runs the printed commands in order; `left` has the voters after each retirement."""

    def __init__(self, site, states):
        self.site, self.states, self.left = site, states, []

    def apply(self, *names, **pillar):
        """Emulate `state.apply consul` on these nodes; return {name: the return of consul.config}."""
        names = names or tuple(self.site.agents)
        done = {name: self.site[name].configure(self.states, **pillar) for name in names}
        changed = [name for name in names if done[name]["result"] and done[name]["changes"]]
        if changed:
            results = self.site.together(lambda agent: agent.restart_with_lock(), *changed)
            assert {name: problem for name, (problem, _) in results.items()} == dict.fromkeys(changed)
        if self.site.master in names:
            self.site.tokens()
        for name in changed:
            self.site[name].client().wait_ready(60)
        return done

    def voters(self):
        """Wait until every peer is a healthy voter, as an operator would; return their names."""
        return {server.name for server in wait_voters(self.site["pi1"].management(), timeout=90)}

    def follow(self, comment):
        """Run the commands of a comment; return the comment of each that retires a server."""
        found, said = COMMAND.findall(comment), []
        assert found, comment
        for target, retired in found:
            if target == "'*'":
                done = self.apply()
                assert {name: ret["result"] for name, ret in done.items()} == dict.fromkeys(done, True), done
                continue
            flag = {"consul_retire": retired} if retired else {}
            self.voters()
            predicted = self.site[target].configure(self.states, test=True, **flag)
            done = self.apply(target, **flag)[target]
            assert done["result"] is True, done
            if retired:
                assert (predicted["result"], predicted["changes"]) == (None, done["changes"])
                said.append(done["comment"])
                self.left.append(self.voters())
        return said


@pytest.fixture
def owner(states):
    """owner(roles): an Owner whose site runs with these roles."""
    sites = []

    def start(roles):
        site = ConsulSite(roles)
        sites.append(site.__enter__())
        site.apply()
        found = Owner(site, states)
        wait_voters(site["pi1"].management(), site_nodes.consul_servers(site.site), 90)
        site["pi1"].management().put("rpiomega/swarm/record", {"state": "ready"})
        return found

    yield start
    for site in sites:
        site.__exit__(None, None, None)


CHANGES = {
    # name: (roles before, what changes, the servers that retire in their order)
    "3 managers to 1": (THREE, {"pi2": WORKER, "pi3": WORKER}, ["pi3", "pi2"]),
    "5 managers to 3, of which 2 were no servers": (FIVE, {"pi2": WORKER, "pi3": WORKER}, ["pi3", "pi2"]),
}


@pytest.mark.parametrize("change", CHANGES)
def test_g02_the_printed_commands_converge_consul_servers_to_the_site_file(owner, change):
    roles, changed, retiring = CHANGES[change]
    owner = owner(roles)
    owner.site.set_roles(**changed)
    wanted = set(site_nodes.consul_servers(owner.site.site))
    predicted = owner.site["pi3"].configure(owner.states, test=True)
    first = owner.apply()
    assert {name for name, ret in first.items() if ret["result"] is False} == set(retiring), first
    assert predicted["result"] is False
    for name in retiring:
        comment = first[name]["comment"]
        assert "\n" not in comment
        assert [target for target, flag in COMMAND.findall(comment) if flag] == retiring, comment
    assert first[retiring[-1]]["changes"] == {}
    said = owner.follow(first["pi3"]["comment"])
    before = set(site_nodes.consul_servers({"nodes": {name: {"roles": own} for name, own in roles.items()}}))
    gone = [set(retiring[: count + 1]) for count in range(len(retiring))]
    assert owner.left == [(before | wanted) - names for names in gone], "new servers first, then one after the other"
    assert owner.voters() == wanted
    for rest, comment in zip(range(len(retiring) - 1, -1, -1), said):
        assert len([flag for _, flag in COMMAND.findall(comment) if flag]) == rest, comment
    for agent in owner.site:
        assert agent.configure(owner.states)["changes"] == {}
        assert bool(retire.leftover_raft_dir(str(agent.data), str(agent.config))) is (agent.name in retiring)
        assert agent.client().get("rpiomega/swarm/record").json() == {"state": "ready"}
    for name in retiring:
        denied(owner.site[name], "manager" in site_nodes.roles(owner.site.site, name))
        forgets(owner.site[name], owner.site["pi1"].secrets()["consul"]["token"])


def test_a_retirement_interrupted_by_a_power_cut_leaves_no_voter(owner):
    """The agent came back as a client, and for Raft it was a dead voter: no other server could be upgraded."""
    site = (owner := owner(THREE)).site
    site.set_roles(pi3=WORKER)
    site["pi3"].stop(kill=True)
    site["pi3"].write()
    site["pi3"].start()
    master = site["pi1"].management()
    until(lambda: consul_servers.stale_voters(master) == ["pi3"], "pi3 to be a client with a vote")
    assert consul_servers.stale_voters(master, remove=True) == ["pi3"]
    assert owner.voters() == {"pi1", "pi2"}
    assert consul_servers.stale_voters(master) == []


def forgets(agent, token):
    """A former server's copies of other nodes' tokens are removed; its agent keeps running."""
    folder = retire.leftover_raft_dir(str(agent.data), str(agent.config))
    assert any(token.encode() in path.read_bytes() for path in pathlib.Path(folder).rglob("*") if path.is_file())
    assert retire.remove_raft_dir(folder, agent.client()) == ""
    assert not [path for path in agent.data.rglob("*") if path.is_file() and token.encode() in path.read_bytes()]
    assert agent.client().get("rpiomega/swarm/record").json() == {"state": "ready"}


def denied(agent, manager):
    """A former server's token has the rights of a client: it cannot take the restart lock."""
    with pytest.raises(consul_client.ConsulError) as caught:
        agent.client().put(policies.RESTART_LOCK, {})
    assert caught.value.kind == "denied"
    if not manager:
        with pytest.raises(consul_client.ConsulError) as caught:
            consul_servers.read(agent.client())
        assert caught.value.kind == "denied"
