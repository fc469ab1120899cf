"""A cluster of which no board is left: what is decided from plain values."""

import contextlib
import json

import pytest
from fake_node import FakeNode

from omega.backup.master_restore import MasterFile
from omega.backup.restore.common import RestoreOptions
from omega.cluster.membership import Membership
from omega.cluster.services import service_states
from omega.cluster.services.service_states import Service
from omega.master.recovery import consul
from rpiomega.backup.archive.content import MasterArchive, parse_site
from rpiomega.errors import NodeError, Refused
from rpiomega.remote.states import apply_states
from rpiomega.repair.restore_cluster import files_for_new_boards, refuse_live_node, require_former_manager


def test_new_boards_get_no_keys_of_lost_minions_and_no_mark_of_a_lost_consul():
    keys = "/etc/salt/pki/master"
    paths = [f"{keys}/master.pem", f"{keys}/minions/pi1", f"{keys}/minions/pi2", f"{keys}/minions_denied/pi3"]
    paths += ["/etc/rpiomega/secrets/consul/ca.pem", "/etc/rpiomega/secrets/consul/bootstrapped"]
    files = [MasterFile(f"{keys}/minions", "folder"), *(MasterFile(path, "file") for path in paths)]
    site = parse_site("rpiomega: {cluster: home, nodes: {pi1: {address: 10.0.0.1, roles: [master, manager]}}}", "test")
    kept = files_for_new_boards(MasterArchive(site, 0, files))
    assert [item.path for item in kept] == [f"{keys}/minions", paths[0], paths[1], paths[4]]


@pytest.mark.parametrize(
    ("swarm", "restored", "refused"), [(True, {}, True), (True, {"run": "1"}, False), (False, {}, False)]
)
def test_a_board_that_lives_is_refused(swarm, restored, refused):
    with pytest.raises(Refused) if refused else contextlib.nullcontext():
        refuse_live_node(Membership(start=[], swarm=swarm), restored)


def test_a_service_is_reported_with_its_last_error():
    entry = {"ID": "1", "Spec": {"Mode": {"Global": {}}, "TaskTemplate": {}}}

    def task(service, day, state, error):
        created = f"2026-01-0{day}T00:00:00Z"
        status = {"State": state, "Err": error, "Timestamp": created}
        return {"ServiceID": service, "DesiredState": "shutdown", "CreatedAt": created, "Status": status}

    tasks = [
        task("1", 2, "rejected", "No such image: own:1"),
        task("1", 1, "failed", "older"),
        task("2", 3, "failed", "of another"),
    ]
    # Global: while its tasks wait to be started again the engine wants none.
    found = service_states.service({**entry, "ServiceStatus": {}}, tasks, [])
    assert found == Service(running=0, desired=1, error="No such image: own:1", is_global=True, error_time=1767312000)


@pytest.mark.parametrize(
    "returned", [{"a": {"__id__": "a", "result": False, "comment": "no space"}}, ["Rendering SLS failed"], {}, None]
)
def test_states_that_failed_or_did_not_run_are_an_error(returned):
    apply_states(FakeNode({"state.apply": {"a": {"result": True}}}), ["docker"])
    with pytest.raises(NodeError) as caught:
        apply_states(FakeNode({"state.apply": returned}), ["docker"])
    assert "salt-call state.apply docker" in caught.value.hint


class Consul:
    """Consul after a restore that was cut off: the catalog has the lost agents, so that the new one is not admitted."""

    def __init__(self, catalog):
        self.catalog = catalog

    def wait_ready(self):
        """It has a leader."""

    def request(self, method, path, *_params, data=None, **_how):
        if method == "put":
            del self.catalog[data["Node"]]
            self.catalog.setdefault("pi1", "new")
        known = [{"Node": name} for name in self.catalog]
        healthy = [{"Node": name, "CheckID": "serfHealth", "ServiceID": ""} for name in self.catalog]
        answers = {"/v1/kv/": ["rpiomega/swarm/record"], "/v1/agent/self": {"Config": {"NodeID": "new"}}}
        answers |= {"/v1/catalog/nodes": known, "/v1/health/state/passing": healthy}
        answers |= {f"/v1/catalog/node/{name}": {"Node": {"ID": its}} for name, its in self.catalog.items()}
        return 200, answers.get(path)


@pytest.mark.parametrize("catalog", [{"pi1": "old", "pi2": "old"}, {"pi1": "old"}, {"pi1": "new", "pi2": "new"}])
def test_a_restore_of_consul_that_was_cut_off_is_completed(catalog):
    """Its data was there, so the next run left it, and no agent could ever register."""
    client, lost = Consul(dict(catalog)), "old" in catalog.values()
    done = consul.restore(None, client, "pi1", RestoreOptions(), None)
    assert client.catalog == ({"pi1": "new"} if lost else catalog)
    assert len(done["actions"]) == 1 + len(catalog) * lost


def test_the_swarm_is_not_restored_from_the_backup_of_a_former_worker():
    def site(manager, worker):
        nodes = {"pi1": ["master", "worker"], manager: ["manager"], worker: ["worker"]}
        content = {name: {"address": f"10.0.0.{name[-1]}", "roles": roles} for name, roles in nodes.items()}
        return parse_site(json.dumps({"rpiomega": {"cluster": "home", "nodes": content}}), "test")

    require_former_manager(site("pi2", "pi3"), site("pi2", "pi3"))
    with pytest.raises(Refused) as caught:
        require_former_manager(site("pi3", "pi2"), site("pi2", "pi3"))
    assert caught.value.kind == "not_a_manager"
