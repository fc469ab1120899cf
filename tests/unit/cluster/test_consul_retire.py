"""Which commands bring Consul's servers to the site file, and when one may leave. On agents: test_consul_roles.py."""

import pytest

from omega.cluster.consul import policies, retire
from omega.cluster.consul.servers import Server

LAST = "sudo salt '*' state.apply"


def site(**roles):
    return {"nodes": {name: {"roles": own.split()} for name, own in roles.items()}}


def peers(*names, bad=()):
    return [Server(name, f"{name}:8300", True, name == "m", name not in bad, 1) for name in names]


def gone(name):
    return f"sudo salt {name} state.apply pillar='{{consul_retire: {name}}}'"


@pytest.mark.parametrize(
    ("roles", "now", "commands"),
    [
        ({"m": "master manager", "a": "manager", "b": "manager"}, "mab", []),
        ({"m": "master manager", "a": "worker", "b": "worker"}, "mab", [gone("b"), gone("a"), LAST]),
        ({"m": "master manager", "a": "manager", "b": "worker"}, "mab", [gone("b"), gone("a"), LAST]),
        (
            {"m": "master manager", "a": "manager", "b": "worker", "c": "manager"},
            "mab",
            ["sudo salt c state.apply", gone("b"), LAST],
        ),
        ({"m": "master manager", "a": "manager", "b": "worker", "c": "manager"}, "mabc", [gone("b"), LAST]),
        ({"m": "master worker", "a": "worker", "b": "manager"}, "mab", [gone("b"), gone("a"), LAST]),
        ({"m": "master manager", "a": "manager", "b": "manager"}, "mabx", []),  # x: `rpiomega remove`
    ],
)
def test_servers_are_added_first_and_retired_one_at_a_time(roles, now, commands):
    assert retire.commands(site(**roles), peers(*now)) == commands


SWAP = {"m": "master manager", "a": "manager", "b": "worker", "c": "manager"}


@pytest.mark.parametrize(
    ("now", "bad", "hint"),
    [
        ("mabc", "", None),
        ("mabc", "b", None),  # its own health does not matter to the others
        ("mab", "", "`sudo salt c state.apply`"),
        ("mabc", "a", "bring a back"),
        ("mabcx", "x", "`rpiomega remove x`"),
    ],
)
def test_a_server_leaves_only_while_the_others_are_healthy(now, bad, hint):
    problem = retire.blocker(site(**SWAP), peers(*now, bad=bad), "b")
    if hint is None:
        assert problem is None
    else:
        assert hint in problem
        assert gone("b") in problem


def test_a_raft_peer_keeps_server_permissions_in_or_out_of_the_site():
    for name in ("b", "former"):
        for peer in (True, False):
            rules = policies.rules(site(**SWAP), name, peer)
            assert ('operator = "read"' in rules, policies.RESTART_LOCK in rules) == (peer, peer)
