"""Services are stopped for a backup, and start again after any failure: four daemons in a swarm, a real Consul."""

import random
import signal
import time

import pytest
import stopping_site
from dockerds import missing
from stopping_site import BACK, finish, kill
from swarm_site import until

from omega.backup.stopping import requester
from omega.consul import lock as consul_lock
from omega.consul.client import ConsulError
from omega.consul.policies import STOP, STOPPED

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(bool(missing()), reason=missing())]

ROLES = {"pi1": "manager", "pi2": "manager", "pi3": "manager", "pi4": "worker"}


@pytest.fixture(scope="module")
def formed(tmp_path_factory):
    with stopping_site.formed(tmp_path_factory.mktemp("site"), ROLES) as made:
        yield made


@pytest.fixture
def swarm(formed):
    """The swarm with its managers' programs, without a service."""
    formed.start()
    yield formed
    formed.clean()


def back_within(swarm, service, replicas, timeout=BACK, manager="pi1"):
    """Wait until a service has its replicas again, then until they run; return the seconds until it had them."""
    began = time.monotonic()
    until(lambda: swarm.is_back(service, replicas, manager), timeout, f"{replicas} replicas")
    seconds = time.monotonic() - began
    until(lambda: len(swarm.running(service, manager)) == replicas, 180, f"{replicas} tasks")
    return seconds


def is_over(swarm, node):
    """Whether this node's request is finished: its session has ended and the managers have completed it."""
    answer = swarm.answer(node)
    return not consul_lock.holder(swarm.consul(node), STOP + node) and (answer is None or answer.state == "over")


# -- normal operation ---------------------------------------------------------------------------------------


def test_a_worker_has_its_service_stopped_and_started(swarm):
    service = swarm.service("db", node="pi4", replicas=2)
    process = swarm.request("db", node="pi4")
    assert swarm.running(service) == []
    assert swarm.replicas(service) == 0
    assert swarm.answer("pi4").replicas == {service: 2}
    seconds, problem = finish(process)
    assert (seconds > 0, problem) == (True, "")
    back_within(swarm, service, 2, 30)


@pytest.mark.long
def test_the_site_file_selects_stop_mode_without_a_label(swarm):
    service = swarm.service("db", labels={})
    with pytest.raises(AssertionError, match="rpiomega.backup=stop"):
        swarm.request("db")
    assert swarm.replicas(service) == 2
    swarm.site_says({"db": "stop"})
    finish(swarm.request("db"))


def test_global_and_unschedulable_services_are_refused_and_keep_running(swarm):
    everywhere = swarm.service("all", mode={"Global": {}})
    with pytest.raises(AssertionError, match="is global"):
        swarm.request("all")
    assert len(swarm.running(everywhere)) == 1
    loose = swarm.service("loose", node=None, replicas=1)
    with pytest.raises(AssertionError, match="placement constraint"):
        swarm.request("loose")
    assert len(swarm.running(loose)) == 1


# -- crashes ------------------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("after", [0.3, 0.8, 1.2, 2.0, 4.0])
def test_a_requester_killed_at_any_moment_leaves_no_service_stopped(swarm, after):
    service = swarm.service("db")
    process = swarm.request("db", node="pi4", wait=False)
    time.sleep(after)  # not a wait: the moment is the parameter
    kill(process)
    until(lambda: is_over(swarm, "pi4"), BACK, "the end of the request")
    back_within(swarm, service, 2)


def test_a_killed_requester_is_detected_by_its_session(swarm):
    service = swarm.service("db")
    process = swarm.request("db", node="pi4")
    kill(process)
    assert back_within(swarm, service, 2) < BACK
    until(lambda: swarm.answer("pi4").state == "over", 10, "the end")


@pytest.mark.long
def test_another_manager_takes_over_after_a_power_loss(swarm):
    service = swarm.service("db")
    process = swarm.request("db", node="pi4")
    leader = next(node.hostname for node in swarm.engine().nodes() if node.leader)
    other = next(name for name in swarm.managers if name != leader)
    swarm.kill(leader)
    swarm.site.dockerds[leader].stop(9)
    try:
        kill(process)
        back_within(swarm, service, 2, BACK, other)
    finally:
        swarm.site.dockerds[leader].start()


@pytest.mark.long
def test_restarted_daemons_recover_the_stopped_service(swarm):
    service = swarm.service("db")
    process = swarm.request("db", node="pi4")
    kill(process)
    swarm.kill()
    for prefix in (STOP, STOPPED):  # and Consul has lost its data
        swarm.server.client().delete(prefix, recurse=True)
    assert swarm.replicas(service) == 0
    swarm.start("pi3")
    back_within(swarm, service, 2, 30)


@pytest.mark.long
def test_nothing_is_stopped_if_consul_is_down_before_the_request(swarm):
    service = swarm.service("db")
    asking = requester.services_stopped(swarm.consul("pi4"), "pi4", ["db"], [], 60)
    with swarm.server.frozen(), pytest.raises(ConsulError), asking:
        pass
    assert swarm.replicas(service) == 2


@pytest.mark.long
def test_a_service_is_started_at_its_deadline_without_consul(swarm):
    service = swarm.service("db")
    client = swarm.consul("pi4")
    with consul_lock.hold(client, f"{STOP}pi4", "pi4") as lock:
        lock.write(f"{STOP}pi4/request", {"fence": lock.fence, "volumes": ["db"], "seconds": 20}, 0)
        until(lambda: swarm.answer("pi4") and swarm.answer("pi4").state == "stopped", 20, "the stop")
        with swarm.server.frozen():
            back_within(swarm, service, 2, 75)


# -- concurrent changes by the owner ------------------------------------------------------------------------


def test_a_concurrent_replica_change_is_kept_and_reported(swarm):
    service = swarm.service("db")
    process = swarm.request("db", node="pi4")
    swarm.scale(service, 3)
    until(lambda: len(swarm.running(service)) == 3, 30, "the owner's tasks")
    assert "db was started" in finish(process)[1]
    back_within(swarm, service, 3, 30)


@pytest.mark.long
def test_a_concurrent_service_update_is_kept(swarm):
    service = swarm.service("db")
    process = swarm.request("db", node="pi4")
    swarm.change(service, lambda spec: {**spec, "Labels": {**spec["Labels"], "mine": "new"}})
    assert finish(process)[1] == ""
    back_within(swarm, service, 2, 30)
    assert swarm.spec(service)["Labels"] == {"mine": "new"}


# -- a compromised node -------------------------------------------------------------------------------------


def test_a_worker_writes_its_own_request_and_nothing_else(swarm):
    client = swarm.consul("pi4")
    for key in (f"{STOP}pi3", f"{STOP}pi3/request", f"{STOPPED}pi4", f"{STOPPED}pi3"):
        with pytest.raises(ConsulError) as caught:
            client.put(key, {})
        assert caught.value.kind == "denied"


def test_a_worker_cannot_stop_a_service_of_another_node(swarm):
    service = swarm.service("db", node="pi2")
    with pytest.raises(AssertionError, match="StopError"):
        swarm.request("db", node="pi4")
    assert (swarm.answer("pi4").state, len(swarm.running(service))) == ("refused", 2)


@pytest.mark.long
def test_a_malicious_request_stops_no_daemon_and_no_service(swarm):
    service = swarm.service("db", node="pi3")
    client = swarm.consul("pi4")
    with consul_lock.hold(client, f"{STOP}pi4", "pi4") as lock:
        for value in (b"\xff", "[" * 5000, {"fence": lock.fence, "volumes": {"db": 1}, "seconds": "x"}, "1e999"):
            client.put(f"{STOP}pi4/request", value)
            time.sleep(1)
        finish(swarm.request("db", node="pi3"))
    back_within(swarm, service, 2)
    assert [program.poll() for program in swarm.programs.values()] == [None] * 3


# -- combined faults ----------------------------------------------------------------------------------------


@pytest.mark.long
def test_a_rollback_to_the_spec_of_the_backup_does_not_leave_it_stopped(swarm):
    service = swarm.service("db")
    finish(swarm.request("db", node="pi4"))
    back_within(swarm, service, 2)
    swarm.rollback(service)
    back_within(swarm, service, 2)


@pytest.mark.long
def test_a_frozen_manager_does_no_harm_when_it_resumes(swarm):
    service = swarm.service("db")
    frozen = [swarm.programs["pi1"], swarm.programs["pi3"]]
    process = swarm.request("db", node="pi4", wait=False)
    until(lambda: swarm.answer("pi4"), 60, "the first answer")
    for program in frozen:
        program.send_signal(signal.SIGSTOP)
    assert process.stdout.readline() == "stopped db\n"
    assert finish(process)[1] == ""
    back_within(swarm, service, 2)
    for program in frozen:
        program.send_signal(signal.SIGCONT)
    time.sleep(3)
    back_within(swarm, service, 2)


@pytest.mark.long
def test_the_node_and_all_managers_killed_at_random_moments(swarm):
    service, moments = swarm.service("db"), random.Random(13)
    for _ in range(6):
        until(lambda: is_over(swarm, "pi4"), BACK, "the end of the last request")
        before = swarm.answer("pi4")
        process = swarm.request("db", node="pi4", wait=False)
        until(lambda before=before: swarm.answer("pi4") != before, 60, "an answer")
        time.sleep(moments.uniform(0, 2))
        swarm.kill()
        kill(process)
        swarm.start(moments.choice(swarm.managers))
        back_within(swarm, service, 2)
        swarm.kill()
        swarm.start()


@pytest.mark.long
def test_a_consul_outage_fails_at_most_the_backup(swarm):
    service = swarm.service("db")
    process = swarm.request("db", node="pi4")

    def expired(lock):
        try:
            lock.check()
        except ConsulError:
            return True
        return False

    # This lock has the same TTL as the requester's, so the outage lasts until such a lock counts as lost.
    with consul_lock.hold(swarm.consul("pi3"), f"{STOP}pi3", "pi3") as lock, swarm.server.frozen():
        until(lambda: expired(lock), BACK, "the lock to expire")
    finish(process)
    back_within(swarm, service, 2)
