"""`rpiomega cloud` with a provider and a cluster that answer from tables."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest
import yaml
from click.testing import CliRunner
from fake_node import FakeNode, has_sent
from public_keys import public_key

from omega.board.salt.keys import DeleteKey, read_minion_keys, wait_for_minions
from omega.cluster.membership import Membership, read_membership
from omega.cluster.services.service_states import is_swarm_manager
from omega.cluster.swarm.calls import (
    drop_entries,
    read_swarm_remains,
)
from omega.cluster.swarm.removal import RemainingEntry
from omega.master.calls import (
    disable_minion,
    forget_node,
    leave_cluster,
    read_consul_remains,
)
from rpiomega.commands import cli
from rpiomega.errors import NodeError
from rpiomega.remote import reach
from rpiomega.remote.cloud import driver, inventory
from rpiomega.remote.cloud.driver import CloudError, Instance, Offer
from rpiomega.remote.phases import Phase
from rpiomega.remote.session import Session
from rpiomega.repair import cloud
from rpiomega.setup import apply, cloud_instance

REGION = "eu-central-1"
NODES = {
    "m": {"address": "192.168.1.10", "roles": ["master", "manager"]},
    "c1": {"cloud": {"provider": "aws", "region": REGION, "type": "t4g.small", "lifetime": "8h"}},
}
RUNNING = Instance("aws", REGION, "c1", "running", "i-1", "t4g.small", "203.0.113.1", 1.0)
ORPHAN = replace(RUNNING, location="us-east-1", node="forgotten", id="i-2", address="203.0.113.2")
ENDED = Instance("aws", REGION, "c1", "ended")
APPLIED = {"state": {"result": True}}


class World:
    """AWS, and a cluster whose master is up. `events` lists the changes to both, in order."""

    def __init__(self, folder, monkeypatch):
        self.instances, self.events, self.error, self.networks = [], [], None, ["172.31.0.0/20"]
        self.is_member, self.responds, self.data = False, False, {}
        self.site_file = folder / "site.sls"
        users = {"identity": "key", "known_hosts": "known_hosts"}
        self.site_file.write_text(yaml.safe_dump({"rpiomega": {"cluster": "home", "nodes": NODES, "users": users}}))
        (folder / "key").touch()
        (folder / "key.pub").write_text(public_key("owner"))
        monkeypatch.setenv("XDG_STATE_HOME", str(folder))
        monkeypatch.setenv("RPIOMEGA_CACHE", str(folder))
        monkeypatch.setattr(driver, "load", self._load)
        monkeypatch.setattr(reach, "connected", lambda pool, site, name, *_: SimpleNamespace(name=name))
        monkeypatch.setattr(cloud_instance, "first_contact", lambda *_, **__: None)
        monkeypatch.setattr(cloud.CloudUp, "_apply_states", lambda run: None)
        for phase in ("bootstrap_phase", "accept_phase"):
            monkeypatch.setattr(apply, phase, lambda *_, **__: Phase("", lambda: None))
        self.node = FakeNode(self._answers()).install(monkeypatch)

    def _load(self, provider, *_):
        if provider != "aws":
            raise CloudError("no_sdk", "not installed")
        if self.error:
            raise self.error
        return self

    def _answers(self):
        def consul(*_):
            state = "alive" if self.responds else "failed" if self.is_member else "absent"
            credentials = dict.fromkeys(("token", "policy", "secrets"), self.is_member)
            return {"address": "", "state": state, "refused": "", **credentials}

        def swarm(*_):
            entries = [RemainingEntry("x", "down", "worker", "active", True, "")] if self.is_member else []
            return {"published": "x" if self.is_member else None, "entries": entries, "data": self.data}

        def event(name, result=None):
            return lambda *_: self.events.append(name) or result

        return {
            read_membership: Membership(["m"], accepted=["m"]),
            read_minion_keys: lambda _, given: {
                name: {"accepted": "aa"} if self.is_member else {} for name in given["fingerprints"]
            },
            wait_for_minions: lambda _, given: [] if self.responds else given["names"],
            is_swarm_manager: True,
            read_consul_remains: consul,
            read_swarm_remains: swarm,
            "state.single": event("leave", APPLIED),
            "state.apply": APPLIED,
            **dict.fromkeys((leave_cluster, disable_minion)),
            drop_entries: event("drop", ["x"]),
            forget_node: event("forget", []),
            DeleteKey: event("delete key"),
            "swarm.probe_node": event("task", {"task": "t"}),
        }

    def preflight(self, _cloud):
        return Offer("arm64", self.networks)

    def create(self, spec):
        self.events.append("create")
        self.instances.append(replace(RUNNING, expires=spec.expires))

    def list(self, location=""):
        return [instance for instance in self.instances if location in ("", instance.location)]

    def delete(self, instance):
        self.events.append(f"delete {instance.id or 'rule'}")
        self.instances.remove(instance)

    def run(self, *arguments):
        return CliRunner().invoke(cli.main, ["cloud", *arguments, "--site", str(self.site_file)])

    def must(self, *arguments):
        done = self.run(*arguments)
        assert done.exit_code == 0, (done.output, done.exception)

    def nodes(self, refresh):
        with Session(self.site_file) as session:
            if refresh:
                inventory.refresh(session)
            return list(session.site.nodes)


@pytest.fixture
def world(tmp_path, monkeypatch):
    return World(tmp_path, monkeypatch)


def test_b8_a_second_run_keeps_the_instance_even_after_its_region_was_edited(world):
    world.must("up")
    world.site_file.write_text(world.site_file.read_text().replace(REGION, "eu-west-1"))
    world.must("up")
    assert world.events == ["create", "task", "task"]
    assert "c1" in world.nodes(refresh=True)


def test_a_dry_run_creates_nothing(world):
    world.must("up", "--dry-run")
    assert world.events == []


@pytest.mark.parametrize("network", ["192.168.0.0/20", "172.16.4.0/24", "172.27.0.0/24"])
def test_an_overlapping_subnet_is_refused_before_anything_costs_money(world, network):
    world.networks = [network]
    done = world.run("up")
    assert (done.exit_code, world.events) == (1, [])
    assert network in done.output


def test_no_instance_is_created_while_the_master_is_unreachable(world):
    world.node.answers[read_membership] = NodeError("off")
    assert (world.run("up").exit_code, world.events) == (1, [])


def test_no_instance_is_created_for_a_name_that_is_still_blocked(world):
    world.node.answers[read_membership] = Membership(["m"], accepted=["m"], evicted=["c1"])
    done = world.run("up")
    assert (done.exit_code, done.exception.__cause__.kind, world.events) == (1, "evicted", [])


def test_a_failure_after_the_creation_says_how_to_delete_the_instance(world):
    world.node.answers["swarm.probe_node"] = NodeError("no task")
    done = world.run("up")
    assert done.exit_code == 1
    assert "rpiomega cloud down c1" in done.output


def test_b12_up_clears_an_ended_instance_before_it_creates_the_next(world):
    world.instances, world.is_member = [ENDED], True
    world.must("up")
    assert world.events == ["drop", "forget", "delete key", "delete rule", "create", "task"]


def test_b9_a_node_leaves_before_its_instance_is_deleted(world):
    world.instances, world.is_member, world.responds = [RUNNING], True, True
    world.must("down", "c1", "--yes")
    assert world.events == ["leave", "delete i-1", "drop", "forget", "delete key"]
    assert world.nodes(refresh=False) == ["m"]


@pytest.mark.parametrize("problem", ["data", "home is off"])
def test_only_force_deletes_an_instance_despite_a_problem(world, problem):
    world.instances, world.is_member = [RUNNING], True
    if problem == "data":
        world.data = {"db": "volume db"}
    else:
        world.node.answers[read_minion_keys] = NodeError("off")
    done = world.run("down", "c1", "--yes")
    assert (done.exit_code, world.instances) == (1, [RUNNING])
    assert "--force" in done.output

    done = world.run("down", "c1", "--yes", "--force")
    assert (done.exit_code, world.instances) == (0 if problem == "data" else 1, [])


@pytest.mark.parametrize("arguments", [("down", "c1"), ("down", "m", "--yes"), ("down", "--orphans"), ("up", "m")])
def test_bad_input_and_a_missing_confirmation_change_nothing(world, arguments):
    world.instances = [RUNNING, ORPHAN]
    assert (world.run(*arguments).exit_code, world.events) == (2, [])


def test_b10_an_unknown_instance_fails_the_list_until_it_is_deleted(world):
    duplicate = replace(RUNNING, id="i-3", created=2.0, address="203.0.113.3")
    world.instances = [duplicate, RUNNING, ORPHAN]
    done = world.run("list", "--json")
    assert done.exit_code == 1
    assert {row["id"]: row["orphan"] for row in json.loads(done.stdout)} == {"i-1": False, "i-2": True, "i-3": True}
    world.must("down", "--orphans", "--yes")
    assert world.instances == [RUNNING]
    world.must("list")


def test_a_provider_that_cannot_be_queried_never_passes_for_an_empty_list(world):
    world.error = CloudError("no_credentials", "no credentials")
    done = world.run("list")
    assert (done.exit_code, done.stdout) == (1, "")
    assert "aws" in done.stderr


def test_an_instance_counts_as_ended_only_if_the_provider_says_so(world):
    world.instances = [RUNNING]
    assert "c1" not in world.nodes(refresh=False)
    assert "c1" in world.nodes(refresh=True)
    world.instances, world.error = [ENDED], CloudError("credentials", "expired")
    assert "c1" in world.nodes(refresh=True)
    world.error = None
    assert "c1" not in world.nodes(refresh=True)


@pytest.mark.parametrize("instances", [[RUNNING], []])
def test_a_node_whose_entry_was_deleted_needs_cloud_down_and_not_remove(world, instances):
    served = world.site_file.read_text()
    has_sent(world.site_file, served)
    world.site_file.write_text(yaml.safe_dump({"rpiomega": {"cluster": "home", "nodes": {"m": NODES["m"]}}}))
    world.node.answers[read_membership] = Membership(["m"], site=served, accepted=["m", "c1"])
    world.instances, world.is_member = list(instances), True
    done = CliRunner().invoke(cli.main, ["remove", "c1", "--yes", "--force-dead", "--site", str(world.site_file)])
    assert (done.exit_code, world.events) == (2, [])
    world.must("down", "c1", "--yes")
    assert (world.instances, world.events[-1]) == ([], "delete key")
