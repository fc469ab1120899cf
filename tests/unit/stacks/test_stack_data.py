"""A stack's service with local data names its node, and starts only where that data is."""

from types import SimpleNamespace

import pytest
from test_drain_plan import node

from omega.apps.model import naming
from omega.cluster.swarm import data_labels
from omega.cluster.swarm.api import SwarmEntry, SwarmError
from omega.cluster.swarm.nodes import labels
from omega.cluster.swarm.record import SwarmMembership
from omega.stacks import data_guard, data_rules
from omega.system.constraints import constraints_of, meets
from omega.system.service_data import BIND, VOLUME, Data

SITE = {"nodes": {"a": {"roles": ["manager"]}, "b": {}, "c": {}, "vps": {"remote": True}}}
FOLDER = Data(BIND, naming.folder_of("shop"))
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


def on(name, mount="db:/x", service="s"):
    return spec(service, mount, constraints=[f"node.hostname == {name}"])


class Swarm:
    """Stands in for a manager's engine, for Consul and for the nodes' answers. `disks`: {node: {label: content}}."""

    def __init__(self):
        self.entries = {name: node(name, **{labels.MEMBER: "true"}) for name in SITE["nodes"]}
        self.disks = {name: {} for name in self.entries}
        self.specs = []
        self.tasks = []
        self.peers = data_labels.Peers({"id": "manager"}, {"publish.publish": self.publish})

    def publish(self, names, *_arguments, timeout):
        return {name: {"found": self.disks[name]} for name in names}

    def snapshot(self):
        return SimpleNamespace(published={name: SwarmMembership(entry["ID"]) for name, entry in self.entries.items()})

    def raw_nodes(self):
        return list(self.entries.values())

    def nodes(self):
        return [SwarmEntry.of(entry) for entry in self.raw_nodes()]

    def services(self):
        return [{"ID": item["Name"], "Spec": item} for item in self.specs]

    def listed(self, _kind):
        return self.tasks

    def update_node(self, node_id, change):
        entry = self.entries[node_id.removeprefix("id-")]
        entry["Spec"] = change(entry["Spec"])

    def labels(self, name):
        return self.entries[name]["Spec"]["Labels"]

    def deploy(self, *specs, guard=None):
        """Deploy services; return the nodes on which the first may start."""
        guard = guard or data_guard.DataGuard(self, self, self.peers, SITE)
        specs = [data_rules.with_named_volumes(item) for item in specs]
        guard.check(specs)
        guard.plan_labels()
        guard.set_labels()
        self.specs = [guard.guarded(item) for item in specs]
        return self.eligible()

    def deploy_app(self, recorded_node):
        guard = data_guard.AppGuard(self, self, self.peers, SITE, "shop", recorded_node)
        return self.deploy(spec("shop_supervisor", constraints=[FOLDER.constraint]), guard=guard)

    def eligible(self):
        rules = constraints_of(self.specs[0])
        return [name for name, entry in self.entries.items() if all(meets(rule, entry) for rule in rules)]

    def refusal(self, *specs):
        with pytest.raises(SwarmError) as error:
            self.deploy(*specs)
        assert error.value.kind == "refused"
        return str(error.value)


@pytest.fixture
def swarm():
    return Swarm()


@pytest.mark.parametrize(
    "one",
    [
        spec("s", "db:/x", replicas=0),
        spec("s", "db:/x", Options={"type": "nfs", "device": ":/x"}),
        spec("s", "db:/x", Name="rclone"),
        spec("s", "/var/run/docker.sock:/var/run/docker.sock", "/etc/localtime:/etc/localtime", "/:/host"),
        spec("s", "/mnt/media:/media:ro"),
        spec("s", "db:/x", "/mnt/nas:/nas", label="disposable:/x, shared:/mnt/nas"),
        spec("s", "/scratch", replicas=2),
    ],
)
def test_a_service_without_local_data_needs_no_node(swarm, one):
    assert swarm.deploy(one) == list(SITE["nodes"])


@pytest.mark.parametrize("mount", ["db:/x", "db:/x:ro", "/etc/pihole:/etc/pihole", "/srv/a b/ü:/x", "/anonymous"])
def test_local_data_without_a_node_is_refused_with_the_constraint_to_add(swarm, mount):
    assert "node.hostname == b" in swarm.refusal(spec("s", mount, constraints=["node.hostname != a"]))


@pytest.mark.parametrize(
    "rules",
    [
        ["node.role == manager"],
        ["node.labels.disk == ssd"],
        ["node.hostname == x"],
        ["node.hostname==a", "node.hostname==b"],
    ],
)
def test_only_the_hostname_of_one_node_of_the_site_names_a_node(swarm, rules):
    swarm.refusal(spec("s", "db:/x", constraints=rules))


def test_services_that_share_data_name_the_same_node(swarm):
    swarm.disks["a"] = swarm.disks["b"] = {MEDIA.label: "data"}
    writer = on("a", "/mnt/media:/x")
    swarm.refusal(writer, spec("reader", "/mnt/media/tv:/x:ro"))
    swarm.refusal(writer, on("b", "/mnt/media:/x:ro", "reader"))
    assert swarm.deploy(on("A", "/mnt/media:/x:ro", "reader"), writer) == ["a"]


def test_a_worker_with_the_hostname_of_the_named_node_does_not_get_the_service(swarm):
    swarm.entries["c"]["Description"]["Hostname"] = "b"
    assert swarm.deploy(on("b")) == ["b"]


@pytest.mark.parametrize("target", ["a", "vps"])
def test_an_edited_constraint_does_not_leave_the_data_behind(swarm, target):
    swarm.deploy(on("b"))
    swarm.disks[target][DB.label] = "data"  # an old copy
    swarm.refusal(on(target))
    assert "node.hostname == b" in swarm.refusal(spec("s", "db:/x"))


def test_the_label_of_a_removed_stack_counts_while_its_node_may_have_data(swarm):
    swarm.labels("b")[DB.label] = "here"
    swarm.disks["b"][DB.label] = "data"
    swarm.refusal(on("c"))
    swarm.disks["b"][DB.label] = "empty"
    swarm.entries["b"]["Status"]["State"] = "down"
    swarm.refusal(on("c"))
    swarm.entries["b"]["Status"]["State"] = "ready"
    assert swarm.deploy(on("c")) == ["c"]
    assert DB.label not in swarm.labels("b")


def test_a_service_that_was_deployed_by_hand_keeps_its_node(swarm):
    swarm.specs = [spec("s", "db:/x")]
    status = {"State": "running", "ContainerStatus": {"ContainerID": "1"}}
    task = {"ServiceID": "s", "NodeID": "id-c", "CreatedAt": "", "DesiredState": "running", "Status": status}
    swarm.tasks = [{**task, "Spec": swarm.specs[0]["TaskTemplate"]}]
    swarm.disks["c"][DB.label] = "data"
    swarm.refusal(on("a"))
    assert swarm.deploy(on("c")) == ["c"]


def test_a_blank_board_runs_the_service_only_after_the_restore(swarm):
    swarm.deploy(on("b"))
    swarm.labels("b")[DB.label] = "missing"
    data_labels.confirm(swarm, swarm, swarm.peers)
    assert swarm.deploy(on("b")) == []
    swarm.disks["b"][DB.label] = "data"
    data_labels.confirm(swarm, swarm, swarm.peers)
    assert swarm.eligible() == ["b"]


@pytest.mark.parametrize("target", ["b", "c"], ids=["eviction", "move"])
def test_a_lost_label_returns_only_with_the_data(swarm, target):
    swarm.deploy(on("b"))
    del swarm.labels("b")[DB.label]
    swarm.refusal(on(target))
    swarm.disks[target][DB.label] = "data"
    assert swarm.deploy(on(target)) == [target]


@pytest.mark.parametrize("one", [on("b", "/mnt/media:/x"), {**on("b"), "Labels": {"rpiomega.external": "db"}}])
def test_a_directory_or_an_external_volume_must_exist(swarm, one):
    swarm.refusal(one)
    swarm.disks["b"] = "a malformed answer"
    swarm.refusal(one)
    swarm.disks["b"] = {DB.label: "empty", MEDIA.label: "empty"}
    assert swarm.deploy(one) == ["b"]


def test_a_node_gets_no_label_before_the_managers_have_vouched_for_it(swarm, monkeypatch):
    monkeypatch.setattr(data_guard, "JOIN_TIMEOUT", 0.01)
    swarm.labels("b").clear()
    swarm.refusal(on("b"))


@pytest.mark.parametrize(("with_data", "expected"), [("b", ["b"]), ("a", ["a"]), ("bc", ["b"]), ("c", []), ("", [])])
def test_an_app_in_a_new_swarm_finds_its_data_on_its_recorded_node_or_a_manager(swarm, with_data, expected):
    for name, disk in swarm.disks.items():
        disk[FOLDER.label] = "data" if name in with_data else "empty"
    assert swarm.deploy_app("b") == expected


def test_only_the_label_decides_between_two_copies_of_an_app(swarm):
    swarm.disks["a"] = swarm.disks["b"] = {FOLDER.label: "data"}
    with pytest.raises(SwarmError):
        swarm.deploy_app("b")
    swarm.labels("a")[FOLDER.label] = "here"
    assert swarm.deploy_app("b") == ["a"]


def test_labels_of_data_outlast_the_site_files_and_are_unconfirmed_on_a_new_entry():
    site = {"nodes": {"a": {}}, "swarm": {"labels": "replace"}}
    former = SwarmEntry.of(node("a", state="down", **{MEDIA.label: "here"}))
    before = labels.of(SwarmEntry.of(node("a", own="x", **{DB.label: "here"})))
    expected = {DB.label: "here", MEDIA.label: "missing", labels.MEMBER: "true", labels.REMOTE: "false"}
    assert labels.from_site(site, "a", [former])(before)["Labels"] == expected
