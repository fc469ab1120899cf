"""A node goes into maintenance and comes back, and services are spread again: real engines, and a client that asks."""

import life_site
import nodes_site
import pytest
import swarm_site
from dockerds import missing
from life_site import Traffic
from salt.exceptions import CommandExecutionError
from swarm_site import until

from omega.swarm import maintenance

pytestmark = pytest.mark.skipif(bool(missing()), reason=missing() or "runs")
consul, formed, life = swarm_site.consul, life_site.formed, life_site.life


def test_a_node_is_drained_and_comes_back_as_it_was(life):
    life.create("web", 3)
    life.create("db", 1, volume="data", on="pi3")
    life.set("pi3", "active", disk="ssd")
    before, tasks = life.specs(), life.tasks("web")
    ahead = life.minion.call("swarm.drain", "pi3", test=True)
    assert (ahead["result"], life.specs()) == (None, before)

    done = life.minion.call("swarm.drain", "pi3", reason="a new fan")
    assert (done["result"], done["late"]) == (True, {}), done
    assert [done[key] for key in ("moves", "waits", "pauses")] == [ahead[key] for key in ("moves", "waits", "pauses")]
    assert (done["moves"], list(done["waits"])) == (["web"], ["db"])
    assert life.engine.find("pi3").availability == "drain"
    now = life.tasks("web")
    assert "pi3" not in now.values() and len(now) == 3
    assert {one for one, node in tasks.items() if node != "pi3"} < set(now), "a task on another node was restarted"
    assert life.tasks("db", running=False) == {}, "it started elsewhere, without its data"
    assert life.minion.call("swarm.maintenance")["pi3"]["reason"] == "a new fan"
    assert life.minion.call("swarm.drain", "pi3")["result"] is True

    assert life.minion.call("swarm.undrain", "pi3")["availability"] == "active"
    until(lambda: list(life.tasks("db").values()) == ["pi3"], 30, "db to run where its data is")
    assert life.specs() == before
    assert life.minion.call("swarm.maintenance") == {}


@pytest.mark.cluster
def test_no_request_fails_in_drain_undrain_and_rebalance(life):
    life.create("web", 4, web=True)
    life.create("single", 1, web=True, on="pi3")
    before = life.specs()
    with Traffic(life, "web") as web, Traffic(life, "single") as single:
        life.minion.call("swarm.drain", "pi3")
        assert life.spread("web") == {"pi1": 2, "pi2": 2}
        life.minion.call("swarm.undrain", "pi3")
        life.minion.call("swarm.drain", "pi2")
        life.minion.call("swarm.undrain", "pi2")
        assert life.minion.call("swarm.rebalance", test=True)["moves"] == {"web": 1}
        kept = set(life.tasks("web"))
        assert life.minion.call("swarm.rebalance")["moves"] == {"web": 1}
        assert len(kept & set(life.tasks("web"))) == 3, "more than one task was replaced"
        assert life.minion.call("swarm.rebalance") == {
            "result": True,
            "moves": {},
            "stays": {},
            "comment": "all services are spread",
        }
        assert max(life.spread("web").values()) - min(life.spread("web").values()) < 2
    assert (web.failed, single.failed) == ([], [])
    assert web.sent > 200
    assert life.specs() == before


@pytest.mark.long
def test_the_engines_own_drain_fails_requests(life):
    """What `swarm.drain` is for; and the client notices a pause."""
    life.create("single", 1, web=True, on="pi3")
    with Traffic(life, "single") as single:
        life.set("pi3", "drain")
        until(lambda: list(life.tasks("single").values()) not in (["pi3"], []), 60, "it to run elsewhere")
    assert single.failed


@pytest.mark.cluster
@pytest.mark.parametrize("availability", ["pause", "drain"])
def test_c11_the_owners_availability_is_there_afterwards(life, availability):
    life.create("web", 3)
    life.set("pi2", availability, disk="ssd")
    before = life.specs()
    life.runs()
    life.minion.call("swarm.drain", "pi2")
    assert life.engine.find("pi2").availability == "drain"
    assert life.minion.call("swarm.undrain", "pi2")["availability"] == availability
    assert life.specs() == before


@pytest.mark.cluster
def test_what_an_owner_sets_during_the_maintenance_stays(life):
    life.minion.call("swarm.drain", "pi2")
    life.set("pi2", "pause", disk="new")
    assert life.minion.call("swarm.undrain", "pi2")["availability"] == "pause"
    assert life.engine.find("pi2").labels == {"disk": "new"}


class Killed(BaseException):
    """The caller's end, at one of its writes."""


@pytest.mark.long
def test_c04_a_caller_that_dies_at_any_write_is_finished_by_the_same_call(life, monkeypatch):
    life.create("web", 3)
    life.create("bare", 2, placement=None)
    life.create("db", 1, volume="data", on="pi3")
    life.create("old", 2, order="stop-first")
    before, left = life.specs(), [0]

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
        (type(life.engine), "update_node"),
        (type(life.engine), "update_service"),
    ):
        monkeypatch.setattr(thing, name, dying(getattr(thing, name)))

    def killed_at(number, function):
        left[0] = number
        try:
            life.minion.call(function, "pi3")
        except Killed:
            return True
        finally:
            left[0] = 0
        return False

    moments = 0
    for function, other in (("swarm.drain", "swarm.undrain"), ("swarm.undrain", "swarm.drain")):
        if function == "swarm.undrain":
            life.minion.call("swarm.drain", "pi3")
        while killed_at(moments + 1, function):
            moments += 1
            # By turns: gone on with, and undone.
            life.minion.call(function if moments % 2 else other, "pi3")
            wanted = "drain" if (function == "swarm.drain") == bool(moments % 2) else "active"
            assert life.engine.find("pi3").availability == wanted, (function, moments)
            life.minion.call(other, "pi3")
        assert moments > 3
        moments = 0
    life.minion.call("swarm.undrain", "pi3")
    life.runs()
    after = life.specs()
    for specs in (before, after):
        specs["services"]["bare"]["TaskTemplate"].pop("ForceUpdate")
    assert after == before


@pytest.mark.long
def test_a_killed_process_keeps_nobody_out(life):
    life.create("web", 3)
    patch = (
        "import os, signal; from omega.swarm import api; old = api.Engine.update_service; "
        "api.Engine.update_service = lambda *a: (old(*a), os.kill(os.getpid(), signal.SIGKILL))"
    )
    run = life.site.call("pi2", "swarm.drain", "pi3", patch=patch)
    assert run.process.wait(120) == -9
    assert life.minion.call("swarm.maintenance")["pi3"]["state"] == "draining"
    assert life.minion.call("swarm.drain", "pi3")["result"] is True
    assert "pi3" not in life.tasks("web").values()


@pytest.mark.cluster
def test_a_service_without_another_place_refuses_before_anything_moves(life):
    life.set("pi3", "active", disk="ssd")
    life.create("web", 3)
    life.create("files", 1, constraints=["node.labels.disk==ssd"])
    before, tasks = life.specs(), life.tasks("web")
    with pytest.raises(CommandExecutionError, match=r"service files: .* constraint node.labels.disk==ssd.*stop=True"):
        life.minion.call("swarm.drain", "pi3")
    assert (life.specs(), life.tasks("web"), life.minion.call("swarm.maintenance")) == (before, tasks, {})
    assert list(life.minion.call("swarm.drain", "pi3", stop=True)["waits"]) == ["files"]
    life.minion.call("swarm.undrain", "pi3")
    life.runs()
    assert life.specs() == before


@pytest.mark.cluster
def test_a_service_that_does_not_start_elsewhere_leaves_the_node_in_service(life):
    life.create("web", 2)
    life.create("picky", 1, on="pi3")
    tasks = life.tasks("picky")
    with life.image_only_on("pi3"):
        before = life.specs()
        with pytest.raises(CommandExecutionError, match=r"pi3 is not drained, it is in service as before: .*picky"):
            life.minion.call("swarm.drain", "pi3", timeout=20)
        assert life.specs() == before
        assert life.minion.call("swarm.maintenance") == {}
        assert life.tasks("picky") == tasks


@pytest.mark.cluster
def test_a_service_that_does_not_start_elsewhere_is_not_spread(life):
    life.create("picky", 2, on="pi3")
    with life.image_only_on("pi3"):
        before = life.specs()
        with pytest.raises(CommandExecutionError, match="service picky stays as it was: .*No such image"):
            life.minion.call("swarm.rebalance", timeout=15)
        assert life.specs() == before
        until(lambda: life.spread("picky") == {"pi3": 2}, 30, "the old tasks to be left")


@pytest.mark.cluster
def test_the_managers_respect_a_maintenance_and_end_it(life):
    site = life.site
    site.set_node("pi2", availability="active", labels={"disk": "hdd"})
    try:
        life.minion.call("swarm.drain", "pi2", until="1h")
        run = nodes_site.reconcile(site, "pi3")
        assert "pi2 is in maintenance since" in run.comment
        node = life.engine.find("pi2")
        assert (node.availability, node.labels["disk"]) == ("drain", "hdd")
        assert life.minion.call("swarm.end_maintenance") == []

        record = maintenance.records(life.store.client)["pi2"]
        life.store.client.put(maintenance.KEYS + "pi2", {**record.value(), "until": "2026-01-01T00:00:00Z"})
        assert nodes_site.reconciler(site, "pi1").predict()[0] is None
        assert nodes_site.reconcile(site, "pi3").changes["back from maintenance"] == ["pi2"]
        assert life.engine.find("pi2").availability == "active"
        assert nodes_site.reconcile(site, "pi1").changes == {}
    finally:
        site.set_node("pi2", availability=None, labels=None)


@pytest.mark.cluster
def test_a_paused_node_gets_the_service_back_whose_data_it_has(life):
    life.create("db", 1, volume="data", on="pi3")
    life.create("each", global_=True)
    life.set("pi3", "pause")
    before = life.specs()
    done = life.minion.call("swarm.drain", life.engine.find("pi3").id)
    assert (done["node"], list(done["waits"]), list(done["pauses"])) == ("pi3", ["db"], ["each"])
    assert life.minion.call("swarm.undrain", "pi3")["availability"] == "pause"
    until(lambda: list(life.tasks("db").values()) == ["pi3"], 30, "db to run where its data is")
    assert life.specs() == before


@pytest.mark.cluster
def test_the_managers_give_a_node_back_whose_record_is_lost(life):
    life.create("web", 2)
    life.minion.call("swarm.drain", "pi3")
    life.store.client.delete(maintenance.KEYS + "pi3")
    nodes_site.reconcile(life.site, "pi1")
    assert life.engine.find("pi3").availability == "active"
