"""Drain, undrain and rebalance on real engines, while a client sends requests."""

import nodes_site
import pytest
import services_site
import swarm_site
from dockerds import missing
from salt.exceptions import CommandExecutionError
from services_site import Traffic
from swarm_site import until

from omega.cluster.swarm import maintenance

pytestmark = pytest.mark.skipif(bool(missing()), reason=missing() or "runs")
consul, formed, swarm = swarm_site.consul, services_site.formed, services_site.swarm


@pytest.mark.long
def test_no_request_fails_in_drain_undrain_and_rebalance(swarm):
    swarm.create("web", 4, web=True)
    swarm.create("single", 1, web=True, on="pi3")
    before = swarm.specs()
    with Traffic(swarm, "web") as web, Traffic(swarm, "single") as single:
        swarm.minion.call("swarm.drain", "pi3")
        assert swarm.spread("web") == {"pi1": 2, "pi2": 2}
        swarm.minion.call("swarm.undrain", "pi3")
        swarm.minion.call("swarm.drain", "pi2")
        swarm.minion.call("swarm.undrain", "pi2")
        assert swarm.minion.call("swarm.rebalance", test=True)["moves"] == {"web": 1}
        kept = set(swarm.tasks("web"))
        assert swarm.minion.call("swarm.rebalance")["moves"] == {"web": 1}
        assert len(kept & set(swarm.tasks("web"))) == 3, "more than one task was replaced"
        assert swarm.minion.call("swarm.rebalance") == {
            "result": True,
            "moves": {},
            "skipped": {},
            "comment": "no tasks to move",
        }
        assert max(swarm.spread("web").values()) - min(swarm.spread("web").values()) < 2
    assert (web.failed, single.failed) == ([], [])
    assert web.sent > 200
    assert swarm.specs() == before


@pytest.mark.long
@pytest.mark.parametrize("availability", ["pause", "drain"])
def test_c11_the_owners_availability_is_there_afterwards(swarm, availability):
    swarm.create("web", 3)
    swarm.set("pi2", availability, disk="ssd")
    before = swarm.specs()
    swarm.runs()
    swarm.minion.call("swarm.drain", "pi2")
    assert swarm.engine.find("pi2").availability == "drain"
    assert swarm.minion.call("swarm.undrain", "pi2")["availability"] == availability
    assert swarm.specs() == before


@pytest.mark.cluster
def test_owner_changes_during_maintenance_are_preserved(swarm):
    swarm.minion.call("swarm.drain", "pi2")
    swarm.set("pi2", "pause", disk="new")
    assert swarm.minion.call("swarm.undrain", "pi2")["availability"] == "pause"
    assert swarm.engine.find("pi2").labels == {"disk": "new"}


class Killed(BaseException):
    """The caller's end, at one of its writes."""


@pytest.mark.long
def test_c04_a_caller_that_dies_at_any_write_is_finished_by_the_same_call(swarm, monkeypatch):
    swarm.create("web", 3)
    swarm.create("bare", 2, placement=None)
    swarm.create("db", 1, volume="data", on="pi3")
    swarm.create("old", 2, order="stop-first")
    before, left = swarm.specs(), [0]

    def dying(function):
        def call(*args, **kwargs):
            result = function(*args, **kwargs)
            left[0] -= 1
            if left[0] == 0:
                raise Killed
            return result

        return call

    for thing, name in (
        (maintenance, "write"),
        (type(swarm.engine), "update_node"),
        (type(swarm.engine), "update_service"),
    ):
        monkeypatch.setattr(thing, name, dying(getattr(thing, name)))

    def killed_at(number, function):
        left[0] = number
        try:
            swarm.minion.call(function, "pi3")
        except Killed:
            return True
        finally:
            left[0] = 0
        return False

    moments = 0
    for function, other in (("swarm.drain", "swarm.undrain"), ("swarm.undrain", "swarm.drain")):
        if function == "swarm.undrain":
            swarm.minion.call("swarm.drain", "pi3")
        while killed_at(moments + 1, function):
            moments += 1
            # Alternately resumed and reverted.
            swarm.minion.call(function if moments % 2 else other, "pi3")
            wanted = "drain" if (function == "swarm.drain") == bool(moments % 2) else "active"
            assert swarm.engine.find("pi3").availability == wanted, (function, moments)
            swarm.minion.call(other, "pi3")
        assert moments > 3
        moments = 0
    swarm.minion.call("swarm.undrain", "pi3")
    swarm.runs()
    after = swarm.specs()
    for specs in (before, after):
        specs["services"]["bare"]["TaskTemplate"].pop("ForceUpdate")
    assert after == before


@pytest.mark.long
def test_a_killed_drain_does_not_block_the_next(swarm):
    swarm.create("web", 3)
    patch = (
        "import os, signal; from omega.cluster.swarm import api; old = api.Engine.update_service; "
        "api.Engine.update_service = lambda *a: (old(*a), os.kill(os.getpid(), signal.SIGKILL))"
    )
    run = swarm.site.call("pi2", "swarm.drain", "pi3", patch=patch)
    assert run.process.wait(120) == -9
    assert swarm.minion.call("swarm.maintenance")["pi3"]["state"] == "draining"
    assert swarm.minion.call("swarm.drain", "pi3")["result"] is True
    assert "pi3" not in swarm.tasks("web").values()


@pytest.mark.long
def test_a_service_that_does_not_start_elsewhere_leaves_the_node_in_service(swarm):
    swarm.create("web", 2)
    swarm.create("picky", 1, on="pi3")
    tasks = swarm.tasks("picky")
    with swarm.image_only_on("pi3"):
        before = swarm.specs()
        with pytest.raises(CommandExecutionError, match=r"pi3 .*picky"):
            swarm.minion.call("swarm.drain", "pi3", timeout=20)
        assert swarm.specs() == before
        assert swarm.minion.call("swarm.maintenance") == {}
        assert swarm.tasks("picky") == tasks


@pytest.mark.long
def test_a_service_that_does_not_start_elsewhere_is_not_spread(swarm):
    swarm.create("picky", 2, on="pi3")
    with swarm.image_only_on("pi3"):
        before = swarm.specs()
        with pytest.raises(CommandExecutionError, match="picky .*No such image"):
            swarm.minion.call("swarm.rebalance", timeout=15)
        assert swarm.specs() == before
        until(lambda: swarm.spread("picky") == {"pi3": 2}, 30, "the old tasks to be left")


@pytest.mark.long
def test_a_paused_node_gets_the_service_back_whose_data_it_has(swarm):
    swarm.create("db", 1, volume="data", on="pi3")
    swarm.create("each", global_=True)
    swarm.set("pi3", "pause")
    before = swarm.specs()
    done = swarm.minion.call("swarm.drain", swarm.engine.find("pi3").id)
    assert (done["node"], list(done["waits"]), list(done["pauses"])) == ("pi3", ["db"], ["each"])
    assert swarm.minion.call("swarm.undrain", "pi3")["availability"] == "pause"
    until(lambda: list(swarm.tasks("db").values()) == ["pi3"], 30, "db to run where its data is")
    assert swarm.specs() == before


@pytest.mark.cluster
def test_a_task_that_never_reached_the_node_does_not_hold_up_its_drain(swarm):
    swarm.create("large", global_=True, memory=1 << 50, wait=False)
    until(lambda: "pi3" in swarm.tasks("large", running=False).values(), 30, "a pending task for pi3")
    assert swarm.minion.call("swarm.drain", "pi3", timeout=20)["result"] is True


@pytest.mark.cluster
def test_the_managers_give_a_node_back_whose_record_is_lost(swarm):
    swarm.create("web", 2)
    swarm.minion.call("swarm.drain", "pi3")
    swarm.store.client.delete(maintenance.KEYS + "pi3")
    nodes_site.reconcile(swarm.site, "pi1")
    assert swarm.engine.find("pi3").availability == "active"
