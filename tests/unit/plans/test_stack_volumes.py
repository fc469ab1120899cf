"""A stack's services get the volumes that their images declare. tests/modules/cluster has the move of present data."""

import contextlib
from types import SimpleNamespace

import pytest

from omega.apps.data import task_volumes
from omega.apps.images import images
from omega.apps.records.record_store import StackRecord
from omega.plans import attempt, stack, stack_volumes

DATA = "/var/lib/postgresql/data"
VOLUME = "shop_db_var-lib-postgresql-data"
DECLARED = {"postgres": [f"{DATA}/"]}


def record_of(defined=None, **service):
    return StackRecord(0, 0, compose={"services": {"db": {"image": "postgres", **service}}, "volumes": defined or {}})


def mounted(record):
    """Return {container path: the volume's name}."""
    mounts = record.services["db"].get("volumes", [])
    return {mount["target"]: record.compose["volumes"][mount["source"]]["name"] for mount in mounts}


@pytest.mark.parametrize("deploy", [{}, {"replicas": 0}, {"replicas": 1}, {"mode": "global"}])
def test_a_declared_path_gets_a_volume_once(deploy):
    record = stack_volumes.with_declared("shop", record_of(deploy=deploy), DECLARED, None)
    assert mounted(record) == {DATA: VOLUME}
    assert stack_volumes.with_declared("shop", record, DECLARED, record) == record


@pytest.mark.parametrize(
    ("service", "warnings"),
    [
        ({"volumes": [{"type": "bind", "source": "/srv/db", "target": DATA}]}, 0),
        ({"labels": {"rpiomega.data": "disposable"}}, 0),
        ({"deploy": {"labels": {"rpiomega.data": f"disposable:{DATA}"}}}, 0),
        ({"deploy": {"mode": "replicated-job"}}, 0),
        ({"deploy": {"replicas": 2}}, 1),
    ],
)
def test_no_volume_for_a_mounted_or_disposable_path_a_job_or_replicas(service, warnings):
    record = record_of(**service)
    assert stack_volumes.with_declared("shop", record, DECLARED, None) == record
    assert len(stack_volumes.warnings("shop", record, DECLARED)) == warnings


def test_an_image_gets_no_other_volume_of_the_stack():
    record = record_of({"db_data": {"name": "shop_db_data"}})
    assert (
        mounted(stack_volumes.with_declared("shop", record, {"postgres": ["/data"]}, None))["/data"] != "shop_db_data"
    )


def test_an_image_that_cannot_be_read_keeps_its_volumes():
    previous = stack_volumes.with_declared("shop", record_of(), DECLARED, None)
    assert mounted(stack_volumes.with_declared("shop", record_of(), {}, previous)) == {DATA: VOLUME}


@pytest.mark.parametrize(
    ("volume", "service", "questions"),
    [
        ("/var/lib/postgresql", {}, 1),
        (DATA, {}, 0),
        ("/var/lib/postgresql", {"labels": {"rpiomega.data": "disposable"}}, 0),
    ],
)
def test_an_image_that_moves_data_which_has_no_named_volume_yet_is_a_question(volume, service, questions):
    known = {"postgres": images.ImageFacts([DATA], []), "postgres:18": images.ImageFacts([volume], [])}
    new = record_of(image="postgres:18", **service)
    assert len(attempt.data_path_questions(record_of(**service), new, known)) == questions


class FakeCluster:
    """Records what `deploy_stack` does. The service's task runs on pi2, with an anonymous volume unless it has one."""

    manager = "pi1"
    site = SimpleNamespace(addresses={}, ingress="")

    def __init__(self, record, is_readable, dry_run=False, stacks=()):
        self.placement = SimpleNamespace(node_name={"id2": "pi2"}.get, swarm=SimpleNamespace(stacks=stacks))
        self.record = record
        self.facts = {"postgres": images.ImageFacts([DATA], [])} if is_readable else {}
        self.dry_run = dry_run
        self.user = SimpleNamespace(on_interrupt=lambda hint: contextlib.nullcontext())
        self.events = []

    def read_record(self, name):
        return self.record

    def query(self, node, function, *args):
        return {images.inspect: self.facts, task_volumes.find_nodes: ["id2"]}[function]

    def query_all(self, nodes, function, *args):
        return {node: [] if self.record and mounted(self.record) else [DATA] for node in nodes}

    def call(self, node, function, *args):
        self.events.append((node, function, args))

    def deploy_services(self, name, record, wait):
        self.events.append((record.services["db"].get("deploy"), mounted(record), wait))
        self.record = record
        return {"changes": {}, "services": {}}

    def say(self, *lines):
        pass


MOVE = ("pi2", task_volumes.preserve, ("shop", "shop_db", {DATA: VOLUME}))
PINNED = ({"placement": {"constraints": ["node.hostname == pi2"]}}, {DATA: VOLUME})


@pytest.mark.parametrize(
    ("cluster", "events"),
    [
        (FakeCluster(None, True), [(None, {DATA: VOLUME}, True)]),
        (FakeCluster(None, False), [(None, {}, True), MOVE, (*PINNED, False)]),
        (FakeCluster(record_of(), True), [MOVE, (*PINNED, False), (*PINNED, True)]),
        (FakeCluster(record_of(), False), [MOVE, (*PINNED, False), (*PINNED, True)]),
        (FakeCluster(record_of(), True, dry_run=True), [(*PINNED, True)]),
        (FakeCluster(None, True, stacks=["shop"]), [MOVE, (*PINNED, True)]),
    ],
    ids=["new", "new, unreadable image", "running", "running, unreadable image", "dry run", "without a record"],
)
def test_present_data_is_moved_and_recorded_before_a_version_that_may_fail(cluster, events):
    stack.deploy_stack(cluster, "shop", record_of())
    assert cluster.events == events
