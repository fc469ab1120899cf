"""`rpiomega rebuild`: which data each app gets, and the order that keeps an app from starting on other data."""

import base64
import contextlib
import json
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
from fake_node import FakeNode

from omega.agent.board import Board
from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.apps.records import record_store
from omega.apps.records.record_store import AppRecord, StackRecord
from omega.apps.run import docker_api, lease, placement, release, replicas
from omega.apps.run.placement import NodeDetails, SwarmListing
from omega.cluster import damage, swarm_objects
from omega.cluster.services.service_states import wait_for_services
from omega.cluster.swarm_objects import SwarmObject
from omega.health.facts import damage as node_damage
from omega.health.facts.swarm import Engine
from omega.master.calls import (
    rotate_consul,
)
from omega.master.recovery import rebuild as on_node
from omega.master.recovery.rebuild import RebuildFacts
from omega.replication import memory
from omega.replication.protocol import Record
from omega.replication.transfer import TransferState
from omega.system import layout, local_api, process
from rpiomega.apps import lock
from rpiomega.errors import BadInput, NodeError, NodesFailed, Refused
from rpiomega.remote import reach
from rpiomega.remote.phases import run_phases
from rpiomega.remote.session import Session
from rpiomega.repair import rebuild, rebuild_plan
from rpiomega.repair.rebuild_plan import Survey
from rpiomega.site import Site

ROLES = {"m": ["master", "manager"], "a": ["manager"], "b": ["manager"], "w": ["worker"]}
NODES = {name: {"name": name, "address": f"10.0.0.{at}", "roles": ROLES[name]} for at, name in enumerate(ROLES, 1)}
SITE = Site.model_validate({"cluster": "home", "nodes": NODES})
BLANK = RebuildFacts(free_mb=10_000)
HAS_FOLDER = replace(BLANK, folders=["wiki"])


def app_on(node):
    return AppRecord(0.0, 60, node=node, version=AppVersion({"name": "wiki", "services": {}}))


def swarm_nodes(labelled=""):
    data = {labelled: {naming.label_of("wiki"): "here"}}
    return {f"id-{name}": NodeDetails(node["address"], False, data.get(name, {})) for name, node in NODES.items()}


def survey(recorded="a", without=(), **facts):
    found = Survey(SITE, {"wiki": app_on(recorded)}, {n: facts.get(n, BLANK) for n in NODES if n not in without})
    return replace(found, old_swarm=rebuild_plan.read_old_swarm(found))


def remembers(record, live=None):
    return replace(BLANK, records={"wiki": record}, live_epochs={"wiki": live} if live else {})


@pytest.mark.parametrize(
    "known",
    [
        survey(a=HAS_FOLDER),
        survey(),  # its disk is absent, and it waits for that
        survey(a=HAS_FOLDER, b=HAS_FOLDER, m=replace(BLANK, nodes=swarm_nodes("a"))),
        survey(a=HAS_FOLDER, w=replace(remembers(Record(9, "w"), live=9), nodes=swarm_nodes("w"))),
    ],
)
def test_an_app_returns_to_its_recorded_node(known):
    assert rebuild_plan.plan(known, {}).nodes == {"wiki": "a"}


@pytest.mark.parametrize(
    "known",
    [
        survey(a=HAS_FOLDER, b=HAS_FOLDER),
        survey(b=HAS_FOLDER),
        survey(w=HAS_FOLDER),
        survey(a=HAS_FOLDER, m=replace(BLANK, nodes=swarm_nodes("b"))),
        survey("w", without=["w"], b=HAS_FOLDER, m=replace(BLANK, nodes=swarm_nodes("w"))),
        survey(a=remembers(Record(1000, "a", serial=7), 1000), b=remembers(Record(1000, "b", serial=5), 1000)),
    ],
)
def test_it_does_not_guess_between_copies(known):
    with pytest.raises(Refused) as refused:
        rebuild_plan.plan(known, {})
    assert refused.value.kind == "ambiguous_data"


@pytest.mark.parametrize("choice", [{"wiki": "m"}, {"other": "a"}])
def test_a_choice_must_name_a_copy(choice):
    with pytest.raises(BadInput):
        rebuild_plan.plan(survey(a=HAS_FOLDER, b=HAS_FOLDER), choice)


BEFORE = Record(1, "a", "b", token="old", serial=3)
FAILED_OVER = Record(2, "b", "a", base="snapshot", claimed=True, token="new", serial=5, index=40)


def test_a_replicated_app_stays_with_the_failover_that_its_former_primary_has_missed():
    plan = rebuild_plan.plan(survey(a=remembers(BEFORE, 1), b=remembers(FAILED_OVER, 2)), {})
    record = plan.replica_records["wiki"]
    assert plan.nodes == {"wiki": "b"}
    assert (record.epoch, record.primary, record.standby, record.base) == (2, "b", "a", "snapshot")
    assert memory.is_newer(record, FAILED_OVER)
    assert not record.claimed, "the standby would take over without checking its copy"
    assert record.token != FAILED_OVER.token


def test_a_lost_primary_is_not_replaced_by_an_older_copy():
    plan = rebuild_plan.plan(survey(without=["b"], a=remembers(BEFORE, 1), m=remembers(FAILED_OVER)), {})
    assert plan.nodes == {"wiki": "b"}


def test_writable_data_outranks_an_older_record():
    plan = rebuild_plan.plan(survey(a=remembers(BEFORE, 1), b=remembers(BEFORE, 2)), {})
    assert plan.nodes == {"wiki": "b"}


def test_the_owners_choice_outranks_all_records():
    plan = rebuild_plan.plan(survey(a=remembers(BEFORE, 1), b=remembers(FAILED_OVER, 2)), {"wiki": "a"})
    assert (plan.nodes["wiki"], plan.replica_records["wiki"].epoch) == ("a", memory.ERA)


@pytest.mark.parametrize("without", [["m"], ["a", "b"]])
def test_the_master_and_most_managers_must_take_part(without):
    rebuild.require_majority(SITE, ["a", "w"])
    with pytest.raises(BadInput):
        rebuild.require_majority(SITE, without)


@pytest.mark.parametrize("facts", [replace(BLANK, now=86400.0), replace(BLANK, free_mb=100)])
def test_a_node_that_could_not_join_again_is_refused(facts):
    with pytest.raises(NodeError):
        rebuild.require_able_to_join(SITE, "a", facts, now=0.0)


def test_only_what_no_record_has_is_named_as_lost():
    objects = [SwarmObject("service", "wiki_supervisor", "wiki"), SwarmObject("service", "mine_db", "mine")]
    objects += [SwarmObject("service", "rpiomega-ingress_traefik", "rpiomega-ingress"), SwarmObject("secret", "key")]
    assert rebuild_plan.losses(survey(a=replace(BLANK, objects=objects))) == ["secret key", "service mine_db"]


def test_a_stacks_missing_volume_is_named():
    service = {"deploy": {"placement": {"constraints": ["node.hostname == w"]}}, "volumes": [{"source": "db"}]}
    stacks = {
        "shop": StackRecord(0.0, 60, compose={"services": {"db": service}, "volumes": {"db": {"name": "shop_db"}}})
    }
    present = replace(BLANK, volumes=["shop_db"])
    assert not list(rebuild_plan.empty_volumes(Survey(SITE, stacks, {"w": present})))
    assert len(list(rebuild_plan.empty_volumes(Survey(SITE, stacks, {"a": present, "w": BLANK})))) == 1


class Cluster:
    """Fake nodes. `events`: (node, operation, arguments) in order."""

    def __init__(self, monkeypatch, session):
        self.session = session
        self.facts = {"a": HAS_FOLDER}
        self.jobs = {}
        self.events = []
        self.on_set_aside = lambda name: None
        self.highstate = True
        answers = {
            on_node.read_rebuild_facts: lambda node, _: replace(
                self.facts.get(node.remote.name, BLANK), now=time.time()
            ),
            on_node.export_consul_keys: True,
            on_node.set_state_aside: self._set_aside,
            on_node.start_app: self._record("start", ""),
            on_node.stop_app: self._record("stop"),
            release.renumber: None,
            on_node.allow_new_consul: self._record("allow"),
            record_store.save: self._record("save"),
            record_store.read_earlier: None,
            placement.read: SwarmListing(swarm_nodes(), {}),
            placement.move_label: self._record("label"),
            wait_for_services: SimpleNamespace(services={}),
            "state.apply": self._apply,
            rotate_consul: self._record("rotate", None),
            "saltutil.refresh_pillar": True,
            "saltutil.is_running": lambda node, _: self.jobs.get(node.remote.name, []),
            "saltutil.term_job": self._record("end"),
        }
        FakeNode(answers).install(monkeypatch)
        monkeypatch.setattr(reach, "connected", lambda _pool, _site, name, *_: SimpleNamespace(name=name))
        monkeypatch.setattr(rebuild.records, "read", lambda *_: {"wiki": app_on("a")})
        monkeypatch.setattr(lock, "hold", self._hold)
        self.locked = set()

    @contextlib.contextmanager
    def _hold(self, _session, name, _timeout):
        self.locked.add(name)
        yield lock.DeploymentLock(name)
        self.locked.remove(name)

    def _record(self, operation, result=None):
        def record(node, arguments):
            assert self.locked or operation not in ("start", "stop", "save", "label")
            self.events.append((node.remote.name, operation, arguments))
            return result

        return record

    def _set_aside(self, node, _arguments):
        self.events.append((node.remote.name, "aside", {}))
        return self.on_set_aside(node.remote.name) or "/kept"

    def _apply(self, node, arguments):
        operation = (arguments.get("mods") or "highstate").split(",")[-1]
        self.events.append((node.remote.name, operation, arguments))
        return {"state": {"result": self.highstate or operation != "highstate"}}

    def rebuild(self, without=(), **choices):
        run = rebuild.Rebuild(self.session, choices, without)
        run.check()
        run_phases(self.session, [run.salt_phase(), *run.teardown_phases(), *run.build_phases()])
        return run

    def sent(self, operation):
        return [(node, arguments) for node, name, arguments in self.events if name == operation]


@pytest.fixture
def cluster(monkeypatch, tmp_path):
    with Session(log_dir=tmp_path, yes=True) as session:
        session.site = SITE
        yield Cluster(monkeypatch, session)


def test_nothing_new_exists_beside_the_old_and_no_supervisor_before_its_label(cluster):
    cluster.rebuild()
    order = [operation for _, operation, _ in cluster.events if operation != "start"]
    assert order == [*["aside"] * 4, "allow", "consul", *["swarm"] * 4, "label", *["highstate"] * 4]
    assert all(arguments["exclude"] == [{"id": "swarm.stack.wiki"}] for _, arguments in cluster.sent("swarm"))
    assert cluster.sent("label") == [("m", {"label": naming.label_of("wiki"), "node_id": "id-a"})]
    assert cluster.sent("start") == [("a", {"name": "wiki"})]


def test_no_consul_is_created_while_a_node_has_the_old_one(cluster):
    cluster.on_set_aside = lambda name: NodeError("power cut") if name == "b" else None
    with pytest.raises(NodesFailed):
        cluster.rebuild()
    assert not cluster.sent("allow")


@pytest.mark.parametrize(("left_out", "expected"), [("b", ["allow", "rotate", "consul"]), ("w", ["allow", "consul"])])
def test_the_old_card_of_a_server_that_was_left_out_has_no_keys_for_the_new_consul(cluster, left_out, expected):
    cluster.rebuild(without=[left_out])
    assert [operation for _, operation, _ in cluster.events if operation in ("allow", "rotate", "consul")] == expected
    assert not any(arguments["compromised"] for _, arguments in cluster.sent("rotate")), "devices trust the local CA"


@pytest.mark.parametrize(("facts", "excluded"), [(BLANK, [{"id": "swarm.stack.wiki"}]), (remembers(BEFORE), [])])
def test_only_a_replicated_app_is_deployed_without_its_node(cluster, facts, excluded):
    cluster.facts = {"m": facts}
    cluster.rebuild(without=["a"])
    assert [arguments["exclude"] for _, arguments in cluster.sent("highstate")] == [excluded] * 3


def test_an_apply_that_waits_for_the_old_consul_is_ended_first(cluster):
    cluster.jobs["b"] = [{"fun": "state.apply", "jid": "20270104133824316915", "pid": 7}]
    cluster.rebuild()
    assert cluster.events[0] == ("b", "end", {"jid": "20270104133824316915"})


def test_a_failover_after_the_confirmation_counts(cluster):
    cluster.facts = {"a": remembers(BEFORE, 1)}
    cluster.on_set_aside = lambda _name: cluster.facts.update(b=remembers(FAILED_OVER, 2))
    cluster.rebuild()
    ((_, arguments),) = cluster.sent("allow")
    assert arguments["replica_records"]["wiki"]["primary"] == "b"
    assert cluster.sent("label")[0][1]["node_id"] == "id-b"
    assert not cluster.sent("start")


def test_the_owners_choice_is_recorded(cluster):
    cluster.facts["w"] = replace(HAS_FOLDER, versions={"wiki": app_on("a").version.id})
    cluster.rebuild(wiki="w")
    on_nodes = [(node, operation) for node, operation, _ in cluster.events if operation in ("stop", "start")]
    assert on_nodes == [("a", "stop"), ("w", "start")]
    assert record_store.parse(cluster.sent("save")[0][1]["text"]).node == "w"
    assert cluster.sent("label")[0][1]["node_id"] == "id-w"


def test_a_copy_whose_version_the_master_does_not_know_is_refused_before_any_change(cluster):
    cluster.facts["w"] = replace(HAS_FOLDER, versions={"wiki": "f00d"})
    with pytest.raises(Refused) as raised:
        cluster.rebuild(wiki="w")
    assert raised.value.kind == "permission"
    assert not cluster.events


def test_a_failed_highstate_does_not_ask_for_another_rebuild(cluster):
    cluster.highstate = False
    assert all(run.failures for run in cluster.rebuild().results.values())


def write(root, path, text):
    file = root / path.lstrip("/")
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    return file


def test_the_new_consul_gets_the_owners_keys_of_an_interrupted_run_but_not_the_old_swarm(tmp_path):
    marker = write(tmp_path, layout.CONSUL_MARKER, "")
    earlier = [{"Key": key, "Value": None, "Flags": 0} for key in ("mine", "rpiomega/swarm/record")]
    export = write(tmp_path, layout.CONSUL_EXPORT, json.dumps(earlier))
    on_node.allow_new_consul(Board(str(tmp_path)), {"wiki": FAILED_OVER})
    items = {item["Key"]: item["Value"] for item in json.loads(export.read_text())}
    assert list(items) == ["mine", "rpiomega/replicas/wiki"]
    assert json.loads(base64.b64decode(items["rpiomega/replicas/wiki"]))["primary"] == "b"
    assert not marker.exists()
    assert not export.stat().st_mode & 0o077


def test_no_standby_takes_over_with_its_copy_from_before_a_rebuild(tmp_path, monkeypatch):
    for name in ("POOL", "REPLICA_RECORDS", "APP_RUNTIME"):
        monkeypatch.setattr(layout, name, str(tmp_path / name))
    write(tmp_path, replicas.SETTINGS, "{}")
    write(tmp_path, "REPLICA_RECORDS/diary", '{"epoch": 12, "primary": "a"}')
    TransferState("diary").complete_at = lease.now()
    age_at_command = {}
    board = Board(str(tmp_path))

    def run(command, **_):
        age_at_command[" ".join(command)] = TransferState("diary").copy_age()
        return process.Result(0)

    monkeypatch.setattr(process, "logged", run)
    monkeypatch.setattr(docker_api, "engine", lambda *_: [])

    on_node.set_state_aside(board)
    assert TransferState("diary").copy_age() is None
    # A daemon that still ran could finish a copy afterwards.
    assert age_at_command["systemctl stop rpiomega-replication.service"] is not None


def test_the_facts_need_no_docker(tmp_path, monkeypatch):
    monkeypatch.setattr(layout, "POOL", str(tmp_path / "pool"))
    monkeypatch.setattr(layout, "REPLICA_RECORDS", str(tmp_path / "replicas"))
    write(tmp_path, "replicas/diary", '{"epoch": 12, "primary": "a"}')
    write(tmp_path, "replicas/damaged", "\0\0")
    write(tmp_path, "pool/diary/live-12/file", "")
    write(tmp_path, layout.DOCKER_CONFIG, '{"data-root": "/mnt/docker"}')
    write(tmp_path, f"{layout.APP_DATA}/wiki/file", "")
    (tmp_path / layout.APP_DATA.lstrip("/") / "empty").mkdir()
    write(tmp_path, "/mnt/docker/volumes/shop_db/_data/file", "")
    swarm_objects.save(f"{tmp_path}/mnt/docker", [SwarmObject("service", "mine"), SwarmObject("secret", "key")])
    facts = on_node.read_rebuild_facts(Board(str(tmp_path)))
    assert (facts.folders, facts.volumes, facts.live_epochs) == (["wiki"], ["shop_db"], {"diary": 12})
    assert facts.objects == [SwarmObject("service", "mine"), SwarmObject("secret", "key")]
    assert facts.records == {"diary": Record(12, "a")}
    assert facts.nodes is None


@pytest.mark.parametrize(
    ("error", "is_damage"),
    [
        ("manager stopped: can't initialize raft node: irreparable WAL error: walpb: crc mismatch", True),
        ("certificate (1 - x) not valid after Sat, 04 Apr 2026 09:43:00 UTC", True),
        ("panic: tocommit(51) is out of range [lastIndex(12)]", True),
        ("error while loading TLS certificate in swarm-node.crt: certificate (1 - x) not valid before Sat", False),
        ("x509: certificate has expired or is not yet valid: current time 2020 is before 2026", False),
        ("manager stopped: can't initialize raft node: rpc error: connection refused", False),
        ("The swarm does not have a leader.", False),
    ],
)
def test_neither_a_slow_clock_nor_an_absent_manager_is_damage(error, is_damage):
    assert bool(damage.of_swarm(error)) is is_damage


@pytest.mark.parametrize(
    ("log", "is_damage"),
    [
        ('[ERROR] agent: error="Failed to start Consul server: Failed to start Raft: invalid database"', True),
        ("panic: runtime error: index out of range\n\ngithub.com/boltdb/bolt.(*DB).page(...)", True),
        ("==> failed to setup node ID: NodeID in /consul/data/node-id is invalid: uuid string is wrong length", True),
        ('[ERROR] agent: error="Failed to configure keyring: unexpected end of JSON input"', True),
        # hashicorp/consul#19720
        ('[ERROR] agent: startup error: error="error reading server metadata: unexpected end of JSON input"', True),
        ("==> failed to setup node ID: failed to write NodeID to disk: no space left on device", False),
        ('[ERROR] agent: error="Failed to start Consul server: bind: cannot assign requested address"', False),
    ],
)
def test_a_missing_address_is_no_damage_of_consul(log, is_damage):
    assert bool(damage.of_consul(log)) is is_damage


BOLT_PANIC = "panic: invalid freelist page: 0\n\ngoroutine 1 [running]:\ngo.etcd.io/bbolt.Open()\n"


@pytest.mark.parametrize(
    ("log", "store"),
    [
        (f"{BOLT_PANIC}github.com/docker/docker/builder/builder-next.newController()", "buildkit"),
        ("failed to open database file /var/lib/docker/buildkit/snapshots.db: invalid database", "buildkit"),
        ("invalid database", "buildkit"),
        ('level=fatal msg="Error starting cluster component: invalid character"', "swarm"),
    ],
)
def test_the_error_or_the_stack_of_docker_names_its_damaged_store(log, store):
    assert damage.of_docker(log).path == store


@pytest.mark.parametrize(
    "log",
    [
        "failed to start daemon: Error initializing network controller: error creating default bridge network",
        "failed to start daemon: error while opening volume store metadata database: timeout",
        "error initializing buildkit: write /var/lib/docker/buildkit/cache.db: no space left on device",
        'time="2027-01-08T17:00:00Z" level=warning msg="libnetwork: unexpected EOF"',
        "panic: nil map\n\ngoroutine 7 [running]:\nlibnetwork.New()\n\ngoroutine 8 [select]:\ngo.etcd.io/bbolt.Open()",
    ],
)
def test_dockers_other_failures_cost_it_no_store(log):
    assert damage.of_docker(log) is None


STARTING, BOOTED = 'level=info msg="starting containerd"\n', 'level=info msg="containerd successfully booted in 1s"\n'
NO_PLUGIN = 'level=warning msg="failed to load plugin" error="{}" id=io.containerd.metadata.v1.bolt\n'


@pytest.mark.parametrize(
    ("log", "is_damage"),
    [
        (STARTING + BOLT_PANIC, True),
        (STARTING + BOLT_PANIC + STARTING, True),
        (STARTING + NO_PLUGIN.format("invalid database") + BOOTED, True),
        (STARTING + BOLT_PANIC + STARTING + BOOTED, False),
        (STARTING + NO_PLUGIN.format("no space left on device") + BOOTED, False),
        (
            STARTING + "panic: nil map\n\ngoroutine 7 [running]:\ncri.New()\n\ngoroutine 8 [select]:\nbbolt.Open()",
            False,
        ),
        ("", False),
    ],
)
def test_only_the_last_start_of_containerd_shows_a_damaged_database(log, is_damage):
    assert bool(damage.of_containerd(log)) is is_damage


@pytest.mark.parametrize(
    ("has_marker", "peers", "is_damage"), [(True, None, True), (True, ["10.0.0.1:8300"], False), (False, None, False)]
)
def test_a_consul_without_peers_is_damaged_only_once_it_has_had_a_cluster(
    tmp_path, monkeypatch, has_marker, peers, is_damage
):
    if has_marker:
        write(tmp_path, layout.CONSUL_MARKER, "")
    monkeypatch.setattr(local_api, "request", lambda *_: SimpleNamespace(status=200, data=peers))
    assert bool(node_damage.of_daemons(Board(str(tmp_path)), Engine({"Swarm": {}}))) is is_damage
