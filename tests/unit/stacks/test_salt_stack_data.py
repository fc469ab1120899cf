"""The data of a stack that `swarm.stack` deploys from files. A fake replaces the engine and the CLI's dry run."""

import copy
from types import SimpleNamespace

import pytest

from omega.apps.images import remote_image
from omega.apps.model import read_only_backups
from omega.apps.records.record_store import StackRecord
from omega.cluster.swarm import confinement
from omega.cluster.swarm.api import SwarmError
from omega.stacks import routing
from omega.stacks.deployed import RecordDeployment
from omega.stacks.proxy import Mutation
from omega.stacks.run import StackDeployment

DATA = "/var/lib/postgresql/data"
CONFIG = {"Volumes": {f"{DATA}/": {}}}
IN_REGISTRY = "postgres@sha256:" + "1" * 64
PHOTOS = {"Type": "bind", "Source": "/srv/photos", "Target": "/p", "ReadOnly": True}


def spec(image="postgres", mode=None, **container):
    container = {"Image": image, "CapabilityDrop": ["CAP_NET_RAW"], **container}
    mode = mode or {"Replicated": {"Replicas": 1}}
    return {"Name": "shop_db", "Labels": {}, "Mode": mode, "TaskTemplate": {"ContainerSpec": container}}


@pytest.fixture
def plan(monkeypatch):
    """plan(spec, deployed) returns the deployment after its dry run, with its `changes`."""
    registry = {IN_REGISTRY: remote_image.RemoteImage(CONFIG, [], [])}
    monkeypatch.setattr(remote_image, "read", lambda image, _: registry.get(image))
    monkeypatch.setattr(routing, "read_extensions", lambda *_: {})

    def plan(wanted, deployed=None, is_recorded=False):
        services = [{"ID": "1", "Spec": confinement.confined(deployed, [])}] if deployed else []
        engine = SimpleNamespace(services=lambda: services, listed=lambda *_: [], nodes=list)
        engine.image_config = {"postgres": CONFIG, "nginx": {}}.get
        if is_recorded:
            stack = RecordDeployment(engine, None, "shop", StackRecord(0, 0), None, {})
        else:
            stack = StackDeployment(engine, None, "shop", [], None, None)
        mutation = Mutation(verb="update" if deployed else "create", kind="services", target="1", body={})
        mutation.body = copy.deepcopy(wanted)
        stack._command.files = SimpleNamespace(paths=[])
        stack._command.dry_run = lambda _: ([mutation], [])
        stack.changes = stack._spec_changes()
        return stack

    return plan


@pytest.mark.parametrize("wanted", [spec(), spec(IN_REGISTRY), spec(mode={"Global": {}})])
def test_a_new_service_whose_image_has_data_without_a_volume_is_refused(plan, wanted):
    with pytest.raises(SwarmError, match=f"shop_db.*{DATA}.*volumes:"):
        plan(wanted)


def test_a_running_one_is_not_restarted(plan):
    unchanged = plan(spec(), spec())
    assert not unchanged.changes
    assert [DATA in warning for warning in unchanged.warnings] == [True]
    with pytest.raises(SwarmError, match="rpiomega deploy"):
        plan(spec(Env=["A=1"]), spec())


@pytest.mark.parametrize(
    ("wanted", "warnings"),
    [
        (spec("nginx"), 0),
        (spec(Mounts=[{"Type": "tmpfs", "Target": DATA}]), 0),
        (spec(Labels={"rpiomega.data": "disposable"}), 0),
        (spec(Labels={"rpiomega.data": f"disposable:{DATA}"}), 0),
        (spec(IN_REGISTRY, Labels={"rpiomega.data": f"disposable:{DATA}"}), 0),
        (spec(mode={"ReplicatedJob": {}}), 0),
        (spec(mode={"Replicated": {"Replicas": 2}}), 1),
        (spec("unreadable"), 1),
    ],
)
def test_other_services_are_deployed(plan, wanted, warnings):
    stack = plan(wanted)
    assert (bool(stack.changes), len(stack.warnings)) == (True, warnings)


@pytest.mark.parametrize("is_recorded", [False, True])
@pytest.mark.parametrize("label", ["disposible", "shared:/nowhere"])
def test_a_mistyped_label_is_refused(plan, label, is_recorded):
    with pytest.raises(SwarmError, match=label.rpartition(":")[2]):
        plan(spec("nginx", Labels={"rpiomega.data": label}), is_recorded=is_recorded)


def test_a_label_for_an_unreadable_image_is_refused_only_for_a_new_service(plan):
    wanted = spec("unreadable", Labels={"rpiomega.data": f"disposable:{DATA}"})
    assert not plan(wanted, wanted).changes
    with pytest.raises(SwarmError, match=DATA):
        plan(wanted)


def test_a_record_is_deployed_as_it_is(plan):
    stack = plan(spec(Mounts=[PHOTOS]), is_recorded=True)
    assert (bool(stack.changes), stack.warnings, saved(stack)) == (True, [], {})


def saved(stack):
    (sent,) = stack._specs()
    return read_only_backups.of_labels(sent["TaskTemplate"]["ContainerSpec"]["Labels"])


def test_a_new_read_only_path_is_saved_and_an_earlier_one_restarts_nothing(plan):
    wanted = spec("nginx", Mounts=[PHOTOS, {**PHOTOS, "Source": "/etc/localtime"}])
    first = plan(wanted)
    assert saved(first) == {"/srv/photos": True}
    assert not plan(wanted, first._specs()[0]).changes
    assert not plan(wanted, wanted).changes
