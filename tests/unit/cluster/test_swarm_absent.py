"""An interrupted removal is completed by the same command."""

from types import SimpleNamespace

import pytest

from omega.cluster.consul.client import ConsulError
from omega.cluster.swarm.absent import LeaveRun


class Store:
    node = "pi3"

    def snapshot(self):
        raise ConsulError("unreachable", "no agent answers")


def engine(state):
    local = SimpleNamespace(state=state, leaderless=False, control=False, node_id="n3", role="worker", cluster_id="c")
    return SimpleNamespace(local=lambda: local)


def test_a_node_that_has_left_needs_no_consul():
    """Regression: each retry queried the node's agent, which is removed right after the node leaves."""
    result, said = LeaveRun(engine("inactive"), Store()).run()
    assert (result, "pi3 is in no swarm" in said) == (True, True)
    with pytest.raises(ConsulError):
        LeaveRun(engine("active"), Store()).run()
