"""Which node the services of a stack get, given their mounts and what the nodes have."""

import itertools
from unittest import mock

import pytest
from test_drain_plan import node, view

from omega.core import service_data
from omega.core.service_data import BIND, VOLUME, Data
from omega.services import pinning, placement
from omega.services.placement import Survey
from omega.swarm.api import Node, SwarmError
from omega.swarm.nodes import labels
from omega.swarm.record import Membership

DB, MEDIA = Data(VOLUME, "db"), Data(BIND, "/mnt/media")


def spec(name, *mounts, constraints=(), label="", replicas=1, **driver):
    """Mounts are written as in a compose file."""
    made = []
    for text in mounts:
        source, target, *flags = text.split(":") if ":" in text else ("", text)
        kind = "bind" if source.startswith("/") else "volume"
        options = {"VolumeOptions": {"DriverConfig": driver}}
        made.append({"Type": kind, "Source": source, "Target": target, "ReadOnly": "ro" in flags, **options})
    container = {"Mounts": made, "Labels": {"rpiomega.data": label}}
    template = {"ContainerSpec": container, "Placement": {"Constraints": list(constraints)}}
    mode = {"Replicated": {"Replicas": replicas}} if replicas else {"Global": {}}
    return {"Name": name, "Mode": mode, "TaskTemplate": template}


def nodes(**labelled):
    return [node(name, **labelled.get(name, {})) for name in "abc"]


def placed(*specs, has=None, swarm=None, managers=()):
    """Return {service: its node}. `has`: {node: {data: "data" or "empty"}}."""
    now = swarm or view(nodes(b={"disk": "ssd"}))
    found = {f"id-{name}": {one.label: what for one, what in (has or {}).get(name, {}).items()} for name in "abc"}
    survey, taken = Survey(found, managers=managers), []
    for group in placement.groups([placement.with_named_volumes(one) for one in specs], now):
        taken.append((group, placement.locate(group, now, survey) or placement.choose(group, now, survey, taken)))
    return {name: node_id[-1] for group, node_id in taken for name in group.pins}


@pytest.mark.parametrize(
    "one",
    [
        spec("s", "db:/x", constraints=["node.hostname == b"]),
        spec("s", "db:/x", constraints=["node.labels.disk == ssd"]),
        spec("s", "db:/x", replicas=0),
        spec("s", "db:/x", Options={"type": "nfs", "device": ":/x"}),
        spec("s", "db:/x", Name="rclone"),
        spec("s", "/var/run/docker.sock:/var/run/docker.sock", "/etc/localtime:/etc/localtime", "/:/host"),
        spec("s", "/mnt/media:/media:ro"),
        spec("s", "db:/x", "/mnt/nas:/nas", label="disposable:/x, shared:/mnt/nas"),
        spec("s", "/scratch", replicas=2),
    ],
)
def test_what_is_left_alone(one):
    assert placed(one) == {}


@pytest.mark.parametrize("mount", ["db:/x", "db:/x:ro", "/etc/pihole:/etc/pihole", "/srv/a b/ü:/x", "/anonymous"])
def test_what_is_pinned(mount):
    one = placement.with_named_volumes(spec("s", mount, "/tmp:/tmp", constraints=["node.role == manager"]))
    (group,) = placement.groups([one], view(nodes()))
    assert service_data.pinned_labels(placement.pinned(one, group.data)) == [group.data[0].label]


def test_services_that_share_data_stay_together_and_the_others_are_spread():
    found = placed(
        spec("download", "/mnt/media/tv:/tv", "state:/state"),
        spec("player", "/mnt/media:/media:ro"),
        spec("tool", "state:/state"),
        spec("other", "db:/x"),
    )
    assert found["download"] == found["player"] == found["tool"] != found["other"]


def test_a_service_follows_one_that_its_owner_has_pinned():
    assert placed(spec("db", "db:/x", constraints=["node.hostname==c"]), spec("dump", "db:/x")) == {"dump": "c"}


def test_the_node_that_has_the_folder_gets_the_service():
    has = {"a": {MEDIA: "empty"}, "c": {MEDIA: "data"}}
    assert placed(spec("s", "/mnt/media:/x"), has=has) == {"s": "c"}
    assert placed(spec("s", "/mnt/media:/x"), has={"b": {MEDIA: "empty"}}) == {"s": "b"}
    assert placed(spec("s", "db:/x", "/mnt/media:/m:ro"), has={"c": {MEDIA: "data"}}) == {"s": "c"}


@pytest.mark.parametrize(
    ("one", "has"),
    [
        (spec("s", "db:/x"), {"a": {DB: "data"}, "b": {DB: "data"}}),
        (spec("s", "db:/x", "/mnt/media:/m"), {"a": {DB: "data"}, "b": {MEDIA: "data"}}),
        (spec("s", "db:/x", constraints=["node.hostname != a"]), {"a": {DB: "data"}}),
    ],
)
def test_no_node_is_guessed_if_data_would_be_left_behind(one, has):
    with pytest.raises(SwarmError):
        placed(one, has=has)


def test_a_label_decides_between_copies_unless_its_data_is_gone():
    swarm = view(nodes(b={DB.label: "here"}))
    assert placed(spec("s", "db:/x"), has={"a": {DB: "data"}, "b": {DB: "data"}}, swarm=swarm) == {"s": "b"}
    assert placed(spec("s", "db:/x"), has={"c": {DB: "data"}}, swarm=swarm) == {"s": "c"}


def test_a_service_whose_node_was_removed_does_not_start_empty():
    one = spec("s", "db:/x")
    swarm = view(nodes(), ({"ID": "s", "Spec": placement.pinned(one, [DB])}, []))
    with pytest.raises(SwarmError):
        placed(one, swarm=swarm)


@pytest.mark.parametrize("label", ["disposible", "shared:/nowhere"])
def test_a_mistyped_label_is_refused(label):
    with pytest.raises(SwarmError):
        placement.check_label(spec("s", "db:/x", label=label))


def test_labels_of_data_outlast_the_site_files_and_are_unconfirmed_on_a_new_entry():
    site = {"nodes": {"a": {}}, "swarm": {"labels": "replace"}}
    former = Node.of(node("a", state="down", **{MEDIA.label: "here"}))
    before = labels.of(Node.of(node("a", own="x", **{DB.label: "here"})))
    expected = {DB.label: "here", MEDIA.label: "missing", labels.MEMBER: "true", labels.REMOTE: "false"}
    assert labels.from_site(site, "a", [former])(before)["Labels"] == expected


def with_secret(one):
    one["TaskTemplate"]["ContainerSpec"]["Secrets"] = [{"SecretName": "password"}]
    return one


@pytest.mark.parametrize(
    ("one", "deployed"),
    [
        (with_secret(spec("s", "db:/x")), []),
        (spec("s", "db:/x"), [spec("s", "db:/x")]),
        (spec("s", "db:/x"), [placement.pinned(spec("s", "db:/x"), [DB])]),
    ],
    ids=["new with a secret", "not pinned", "its node was removed"],
)
def test_a_workers_claim_to_have_the_data_needs_the_owners_label(one, deployed):
    def swarm(**own):
        return view(nodes(c=own), *[({"ID": "s", "Spec": item}, []) for item in deployed])

    has = {"c": {DB: "data"}}
    with pytest.raises(SwarmError) as refused:
        placed(one, has=has, swarm=swarm(role="worker"))
    assert f"--label-add {DB.label}=here id-c" in str(refused.value)
    assert placed(one, has=has, swarm=swarm(role="worker", **{DB.label: "here"})) == {"s": "c"}
    assert placed(one, has=has, swarm=swarm(role="manager")) == {"s": "c"}
    assert placed(one, has=has, swarm=swarm(role="worker"), managers=["id-c"]) == {"s": "c"}, "it is not yet promoted"


def test_a_new_service_without_secrets_follows_its_data_to_a_worker():
    assert placed(spec("s", "db:/x"), has={"c": {DB: "data"}}, swarm=view(nodes(c={"role": "worker"}))) == {"s": "c"}


def test_a_stack_waits_until_the_node_with_its_data_has_its_labels(monkeypatch):
    """Another manager may still be about to vouch for a node that has just joined."""
    vouched = {labels.MEMBER: "true", labels.REMOTE: "false"}
    views = itertools.chain([view([node("a")])] * 2, itertools.repeat(view([node("a", **vouched)])))
    monkeypatch.setattr(pinning, "read_view", lambda _: next(views))
    store = mock.Mock(**{"snapshot.return_value.published": {"a": Membership("id-a")}})
    peers = pinning.Peers(["a"], lambda *_: {"a": {"found": {DB.label: "data"}, "free": 1}})
    run = pinning.Pinning(mock.Mock(), store, peers, {"nodes": {"a": {}}})
    run.plan([spec("s", "db:/x")])
    assert run.locate() == {str(DB): {"old": None, "new": "a"}}
