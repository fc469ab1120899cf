"""`rpiomega remove`: the preflight checks, and which node runs which phase."""

from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from omega.board.formula.site_files import SiteFiles
from omega.board.salt.keys import DeleteKey, read_minion_keys, wait_for_minions
from omega.cluster.membership import Membership, read_membership
from omega.cluster.services.service_states import is_swarm_manager
from omega.cluster.swarm.calls import (
    drop_entries,
    read_swarm_remains,
)
from omega.cluster.swarm.removal import RemainingEntry, SwarmRemains
from omega.master.calls import (
    disable_minion,
    forget_node,
    leave_cluster,
    read_consul_remains,
)
from omega.master.removal import ConsulRemains
from rpiomega.commands import cli
from rpiomega.errors import CallError, Refused
from rpiomega.remote import reach
from rpiomega.repair.remove import NodeRemovalFacts, RemovalRequest, check_removal

SITE = """\
rpiomega:
  cluster: omega
  nodes:
    m: {address: 192.168.1.10, roles: [master, manager]}
    w: {address: 192.168.1.11}
"""
DOWN = {"id": "x", "state": "down", "role": "worker", "availability": "active", "recorded": True, "refused": ""}
READY = {**DOWN, "state": "ready"}
LAST_MANAGER = {**DOWN, "role": "manager", "refused": "the quorum would be lost"}
GONE = {"address": "", "state": "absent", "refused": "", "token": False, "policy": False, "secrets": False}


@pytest.fixture
def site_file(tmp_path):
    path = tmp_path / "site.sls"
    path.write_text(SITE)
    return path


def call(site_file, *arguments):
    return CliRunner().invoke(cli.main, ["remove", "--site", str(site_file), *arguments])


def test_a_node_of_the_site_file_is_refused_with_its_line(site_file):
    done = call(site_file, "w")
    assert done.exit_code == 2
    assert f"{site_file}:5" in done.output


@pytest.mark.parametrize("arguments", [("m",), ("a b",), ()])
def test_bad_input_fails_before_any_request(site_file, arguments):
    assert call(site_file, *arguments).exit_code == 2


def facts(responds=False, entries=(), published="x", data=None, **consul):
    swarm = SwarmRemains(published, [RemainingEntry(**entry) for entry in entries], data or {})
    return NodeRemovalFacts(True, responds, ConsulRemains(**{**GONE, **consul}), swarm)


@pytest.mark.parametrize(
    ("node", "option", "kind"),
    [
        (facts(True, [READY], state="alive"), None, None),
        (facts(entries=[DOWN], state="failed"), None, "unreachable"),
        (facts(entries=[DOWN], state="failed"), "force_dead", None),
        (facts(entries=[READY]), "force_dead", "alive"),
        (facts(state="alive"), "force_dead", "alive"),
        (facts(entries=[LAST_MANAGER], state="failed"), "force_dead", "quorum"),
        (facts(True, refused="only 1 healthy"), None, "quorum"),
        (facts(True, [READY], data={"db": "volume db"}), None, "data"),
        (facts(True, [READY], data={"db": "volume db"}), "reset", None),
        (facts(entries=[DOWN], data={"db": "volume db"}), "force_dead", None),
        (facts(entries=[DOWN], published="", state="left", token=True), None, None),  # an interrupted removal
        (facts(True), "replace", "responds"),
        (facts(entries=[READY]), "replace", "alive"),
        (facts(entries=[LAST_MANAGER], state="failed"), "replace", None),
        (facts(state="failed", refused="only 1 healthy"), "replace", "quorum"),
    ],
)
def test_preflight(node, option, kind):
    request = RemovalRequest("w", **({option: True} if option else {}))
    if kind is None:
        check_removal(request, node)
        return
    with pytest.raises(Refused) as refused:
        check_removal(request, node)
    assert refused.value.kind == kind


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """A cluster with a running worker `old` that is no longer in the site file. `changes` lists (node, request)."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    fake = FakeNode(
        {
            read_membership: Membership(["m"]),
            read_minion_keys: {"old": {"accepted": "aa:bb"}},
            wait_for_minions: [],
            read_consul_remains: {**GONE, "address": "192.168.1.12", "state": "alive", "token": True},
            is_swarm_manager: True,
            read_swarm_remains: {"published": "x", "entries": [READY], "data": {}},
        }
    ).install(monkeypatch)
    fake.changes, fake.marks = [], {"192.168.1.10": "m", "192.168.1.11": "w", "192.168.1.12": "old"}
    results = {
        SiteFiles: None,
        "state.single": {"state": {"result": True, "comment": "left"}},
        "state.apply": {"state": {"result": True}},
        leave_cluster: None,
        disable_minion: None,
        drop_entries: ["x"],
        forget_node: [],
        DeleteKey: None,
    }
    for key, result in results.items():
        fake.answers[key] = lambda node, _, key=key, result=result: (
            fake.changes.append((node.remote.name, key)) or result
        )

    def connected(pool, site, name, *_):
        address = site.nodes[name].address
        mark = SimpleNamespace(node=fake.marks[address])
        return SimpleNamespace(name=name, at=address, machine=SimpleNamespace(mark=mark))

    monkeypatch.setattr(reach, "connected", connected)
    return fake


def test_the_node_leaves_before_its_credentials_are_revoked(cluster, site_file):
    done = call(site_file, "old", "--yes")
    assert done.exit_code == 0, done.output
    assert cluster.changes[:-3] == [
        ("m", SiteFiles),
        ("old", "state.single"),
        ("old", leave_cluster),
        ("old", "state.apply"),
        ("old", disable_minion),
        ("m", drop_entries),
        ("m", forget_node),
    ]
    assert sorted(cluster.changes[-3:-1]) == [("m", "state.apply"), ("w", "state.apply")]  # the firewalls
    assert cluster.changes[-1] == ("m", DeleteKey)
    assert (drop_entries, {"node": "old", "dead": False}) in cluster.sent
    assert "rpiomega reset old --at 192.168.1.12" in done.output


def test_a_dead_node_is_not_contacted(cluster, site_file):
    cluster.answers[wait_for_minions] = ["old"]
    cluster.answers[read_consul_remains]["state"] = "failed"
    cluster.answers[read_swarm_remains]["entries"] = [DOWN]
    del cluster.marks["192.168.1.12"]
    assert call(site_file, "old", "--yes", "--force-dead").exit_code == 0
    firewalls = ["state.apply", "state.apply"]
    assert [key for _, key in cluster.changes] == [SiteFiles, drop_entries, forget_node, *firewalls, DeleteKey]
    assert (drop_entries, {"node": "old", "dead": True}) in cluster.sent


@pytest.mark.parametrize("function", [leave_cluster, drop_entries, forget_node])
def test_a_failed_call_ends_the_removal(cluster, site_file, function):
    cluster.answers[function] = CallError("killed", "it was killed")
    done = call(site_file, "old", "--yes")
    assert (done.exit_code, done.exception.__cause__.kind) == (1, "killed")
    assert cluster.sent[-1][0] == function


@pytest.mark.parametrize("states", [["Passed invalid arguments"], {}, {"state": {"result": False, "comment": "no"}}])
def test_a_node_that_did_not_leave_the_swarm_stays_in_consul(cluster, site_file, states):
    cluster.answers["state.single"] = states
    assert (call(site_file, "old", "--yes").exit_code, cluster.changes) == (1, [("m", SiteFiles)])


def test_a_dry_run_changes_nothing(cluster, site_file):
    assert (call(site_file, "old", "--dry-run").exit_code, cluster.changes) == (0, [])


def test_a_node_that_is_already_removed_changes_nothing(cluster, site_file):
    cluster.answers |= {
        read_minion_keys: {"old": {}},
        read_consul_remains: GONE,
        read_swarm_remains: {"published": None, "entries": []},
    }
    assert (call(site_file, "old", "--yes").exit_code, cluster.changes) == (0, [])


def test_another_machine_at_the_advertised_address_is_not_touched(cluster, site_file):
    cluster.marks["192.168.1.12"] = "w"
    done = call(site_file, "old", "--yes")
    assert (done.exception.__cause__.kind, cluster.changes) == ("identity", [])


def test_a_refused_removal_does_not_update_the_masters_site_file(cluster, site_file):
    cluster.answers[read_consul_remains]["refused"] = "it is the last server"
    done = call(site_file, "old", "--yes")
    assert (done.exception.__cause__.kind, cluster.changes) == ("quorum", [])


def test_a_site_file_that_lacks_a_second_node_does_not_reach_the_master(cluster, site_file):
    served = SITE + "    old: {address: 192.168.1.12}\n    other: {address: 192.168.1.13}\n"
    cluster.answers[read_membership] = Membership(["m"], site=served, accepted=["m", "w", "old", "other"])
    done = call(site_file, "old", "--yes")
    assert (done.exit_code, cluster.changes) == (1, [])
    assert "rpiomega remove other" in done.output
