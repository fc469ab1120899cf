"""The upgrade of a simulated cluster: interrupted before each step and in the middle of it, and resumed."""

import json
import time
from types import SimpleNamespace

import pytest
from salt.exceptions import AuthenticationError, SaltClientError

from omega.consul.client import Entry
from omega.consul.servers import Server
from omega.upgrade import minions, save
from omega.upgrade import run as upgrade_run
from omega.upgrade.journal import Journal, read
from omega.upgrade.run import Handover, Options, Stopped, Upgrade, UpgradeError

OLD, NEW = "28.5.1", "28.5.2"
NAMES = ("pi1", "pi2", "pi3", "pi4")
ROLES = (["master", "manager"], ["manager"], ["manager"], ["worker"])
SITE = {"nodes": {name: {"roles": roles, "address": f"of {name}"} for name, roles in zip(NAMES, ROLES, strict=True)}}


NONE: dict = {"waits": {}, "pauses": {}, "late": {}}


class PowerCut(BaseException):
    """The run's process is gone: nothing of it is tidied up."""


class Cluster:
    """Nodes that answer as minions do; `crash`: the call after which the run's process dies."""

    def __init__(self):
        self.version = dict.fromkeys(NAMES, OLD)
        self.boots = dict.fromkeys(NAMES, 1)
        self.asks_reboot, self.drained, self.dead = set(), set(), set()
        self.connects = 0  # pings until pi4 is connected
        self.unhealthy = 0  # looks until a node is sound
        self.calls, self.crash, self.most_down = [], None, 0
        self.broken = self.backup = ""
        self.ports = {name: {"8080": "web"} for name in NAMES}  # that answer
        self.served = {"8080": "web", "9000": "never"}  # that have tasks
        self.loses_ports = set()  # nodes whose new engine has no routing mesh
        self.loses_names = set()  # nodes whose new engine does not hear of the others' tasks
        self.services = {"web": [2, 2]}  # how many tasks run, how many are wanted

    def ask(self, names, function, *arguments, timeout=0, **more):
        self.connects -= function == "test.ping"
        silent = self.dead | {"pi4"} if self.connects >= 0 else self.dead
        return {name: self.answer(name, function, arguments, more) for name in names if name not in silent}

    def do(self, name, function, *arguments, timeout=0, **more):
        answer = self.answer(name, function, arguments, more)
        if more.pop("test", False) or function == "upgrade.busy":
            return answer
        self.calls.append(f"{function} {' '.join([name, *arguments])}")
        if len(self.calls) == self.crash:
            raise PowerCut
        return answer

    def answer(self, name, function, arguments, more):
        return getattr(self, function.replace(".", "_"))(name, *arguments, **more)

    def test_ping(self, _name):
        return True

    def state_apply(self, name, _states, test=False, queue=True):
        if self.version[name] == NEW:
            return {}
        if name == self.broken and not test:
            return {"x": {"__id__": "docker.install", "result": False, "changes": {}, "comment": "the disk is full"}}
        if not test:
            assert name in self.drained
            self.version[name] = NEW
            if name in self.loses_ports:
                self.ports[name] = {}
        change = {"docker-ce": {"old": OLD, "new": NEW}}
        return {"x": {"__id__": "docker.install", "result": None if test else True, "changes": change, "comment": ""}}

    def upgrade_look(self, name, packages, backups):
        reboot = "an update has asked for it" if name in self.asks_reboot else ""
        boot = f"boot {self.boots[name]}"
        return {"packages": {}, "reboot": reboot, "free": 9000, "backup": {}, "identity": boot, "node_id": name}

    def upgrade_cluster(self, _name):
        self.most_down = max(self.most_down, len(self.drained))
        nodes = [
            {
                "id": name,
                "name": name,
                "ready": name not in self.dead,
                "reachable": name not in self.dead,
                "manager": name != "pi4",
                "leader": name == "pi2",
                "drained": name in self.drained,
                "resting": "rpiomega upgrade" * (name in self.drained),
            }
            for name in NAMES
        ]
        return {"nodes": nodes, "services": dict(self.services)}

    def upgrade_save_swarm(self, _name):
        return "/swarm.tar.gz"

    def swarm_drain(self, name, node, stop, reason="", by="", test=False):
        assert name != node
        if not test:
            self.drained.add(node)
        return {"waits": {"db": "its volume is there"} if node == "pi3" else {}, "pauses": {}, "late": {}}

    def swarm_undrain(self, _name, node):
        self.drained.discard(node)

    def swarm_rebalance(self, _name):
        return []

    def upgrade_busy(self, _name):
        return self.backup

    def upgrade_unhealthy(self, _name):
        self.unhealthy -= 1
        return "its Consul agent knows no leader yet" if self.unhealthy >= 0 else ""

    def upgrade_ports(self, name, node, address):
        assert (name != node, address) == (True, f"of {node}")
        silent = {port: service for port, service in self.served.items() if port not in self.ports[node]}
        return {"answering": self.ports[node], "silent": silent}

    def upgrade_tasks(self, _name):
        return {"of the stack": {"10.0.1.3": "web", "10.0.1.4": "db"}}

    def upgrade_known_tasks(self, name):
        deaf = name in self.loses_names and self.version[name] == NEW
        return {"of the stack": ["10.0.1.4"] if deaf else ["10.0.1.3", "10.0.1.4"]}

    def upgrade_install_packages(self, _name):
        return True

    def upgrade_identity(self, name):
        return f"boot {self.boots[name]}"

    def upgrade_reboot(self, name):
        self.boots[name] += 1
        self.asks_reboot.discard(name)


class Site:
    """A cluster with its journal; each call of `run` is a new process on the master."""

    def __init__(self, monkeypatch, **options):
        self.cluster, self.content, self.options = Cluster(), {}, Options(**options)
        self.taken, self.notes = [], []
        monkeypatch.setattr(save, "consul", lambda client: "/consul.snap")
        monkeypatch.setattr(upgrade_run, "CONNECT_TIMEOUT", 0)
        monkeypatch.setattr(upgrade_run, "GATE_TIMEOUT", 0)
        monkeypatch.setattr(upgrade_run, "PORTS_TIMEOUT", 0)
        monkeypatch.setattr(upgrade_run, "RELEASE_TIMEOUT", 0)
        servers = [Server(name, "", True, name == "pi1", True, 1) for name in NAMES[:3]]
        monkeypatch.setattr(Upgrade, "_consul", lambda run: servers)

    def upgrade(self, stopped=lambda: False):
        def tell(event, **values):
            if event == "start":
                self.taken.append(f"{values['step']} {values['node']}".strip())
            elif event == "note":
                self.notes.append(values["text"])

        return Upgrade(SITE, None, self.cluster, self.options, tell, stopped)

    def plan(self):
        return [step.key for step in self.upgrade().look(self.content).steps]

    def run(self, stopped=lambda: False):
        journal = Journal(SimpleNamespace(write=lambda key, value, index: index + 1), self.content, 0)
        try:
            return self.upgrade(stopped).run(journal)
        finally:
            content = journal.content
            self.content = {} if content.get("ended") and not content["nodes"] else content

    def whole(self):
        return set(self.cluster.version.values()) == {NEW} and not self.cluster.drained and not self.content


@pytest.fixture
def site(monkeypatch):
    return Site(monkeypatch, parts=("docker",))


def test_the_run_takes_the_steps_of_the_dry_run(site):
    planned = site.plan()
    assert planned[:3] == ["save", "drain pi3", "install pi3"]
    assert site.cluster.calls == []
    assert site.upgrade().look({}).steps[1].pauses == {"db": "its volume is there"}
    assert site.run() == planned == site.taken
    assert site.whole()
    assert site.cluster.most_down == 1
    assert site.plan() == []


def test_a_power_cut_after_any_call_is_finished_by_the_same_command(monkeypatch):
    probe = Site(monkeypatch, parts=("docker",))
    probe.run()
    for crash in range(1, len(probe.cluster.calls) + 1):
        site = Site(monkeypatch, parts=("docker",))
        site.cluster.crash = crash
        with pytest.raises(PowerCut):
            site.run()
        planned = site.plan()
        assert site.run() == planned
        assert site.whole(), (crash, site.cluster.calls)
        assert site.cluster.calls[-2:] == ["swarm.rebalance pi1", "upgrade.tasks pi1"], crash
        assert site.cluster.most_down == 1, crash


def test_ctrl_c_before_any_step_leaves_no_node_drained(monkeypatch):
    for steps in range(1, 18):
        site = Site(monkeypatch, parts=("docker",))
        with pytest.raises(Stopped):
            site.run(lambda site=site, steps=steps: len(site.taken) == steps)
        assert site.cluster.drained == set(), steps
        site.run()
        assert site.whole()


def test_a_node_that_has_just_rebooted_is_given_back_after_ctrl_c(monkeypatch):
    site = Site(monkeypatch, parts=("os",))
    monkeypatch.setattr(upgrade_run, "RELEASE_TIMEOUT", 30)
    site.cluster.asks_reboot, site.cluster.unhealthy = {"pi3"}, 2
    with pytest.raises(Stopped):
        site.run(lambda: site.taken[-1:] == ["reboot pi3"])
    assert site.cluster.drained == set()
    assert site.notes[-1] == "pi3 is in use again"


def test_the_master_hands_its_reboot_over_and_the_run_goes_on(monkeypatch):
    site = Site(monkeypatch, parts=("docker", "os"))
    site.cluster.asks_reboot = {"pi1", "pi4"}
    planned = site.plan()
    with pytest.raises(Handover):
        site.run()
    assert site.cluster.drained == {"pi1"}
    site.cluster.upgrade_reboot("pi1")
    site.run()
    assert site.taken == planned
    assert site.whole()
    assert site.cluster.boots == {"pi1": 2, "pi2": 1, "pi3": 1, "pi4": 2}


def test_a_reboot_that_an_interrupted_run_still_wanted_is_made_up_for(monkeypatch):
    site = Site(monkeypatch, parts=("os",))
    site.content = {"nodes": {"pi3": {"boot": "boot 1", "drained": True}}, "saved": ["x"]}
    assert site.plan() == ["drain pi3", "reboot pi3", "wait pi3", "undrain pi3", "rebalance"]
    site.cluster.boots["pi3"] = 2
    assert site.plan() == ["wait pi3", "undrain pi3", "rebalance"]


def test_a_failed_step_stops_the_run_and_its_node_stays_in_use(site):
    site.cluster.broken = "pi1"
    with pytest.raises(UpgradeError, match="pi1: the disk is full"):
        site.run()
    assert site.cluster.version == {"pi1": OLD, "pi2": OLD, "pi3": NEW, "pi4": OLD}
    assert site.cluster.drained == set()
    assert site.notes[-1] == "pi1 is in use again"


def test_a_published_port_that_is_lost_stops_the_run_until_it_answers(site):
    site.cluster.loses_ports = {"pi3"}
    lost = "pi3: port 8080 of service web answered before the upgrade, and not .*on pi3: `sudo systemctl restart"
    for _ in range(2):
        with pytest.raises(UpgradeError, match=lost):
            site.run()
        assert site.cluster.version == {"pi1": OLD, "pi2": OLD, "pi3": NEW, "pi4": OLD}
        assert site.cluster.drained == set()
        assert site.taken[-1] == "wait pi3"
    site.cluster.ports["pi3"] = {"8080": "web"}
    site.run()
    assert site.whole()


def test_a_run_cut_short_after_the_install_knows_which_ports_answered_before(site):
    site.cluster.loses_ports = {"pi3"}
    site.cluster.crash = 4
    with pytest.raises(PowerCut):
        site.run()
    assert site.cluster.calls[-1] == "state.apply pi3 docker"
    with pytest.raises(UpgradeError, match="port 8080 of service web"):
        site.run()
    assert site.cluster.version["pi1"] == OLD


def test_a_port_whose_service_has_no_tasks_any_more_is_not_expected(site):
    site.cluster.loses_ports = set(NAMES)
    del site.cluster.served["8080"]
    site.run()
    assert site.whole()


def test_ports_of_tasks_that_come_back_are_tried_after_the_node_is_in_use(site, monkeypatch):
    def undrain(_name, node):
        site.cluster.drained.discard(node)
        site.cluster.served["5432"] = "db"

    site.cluster.ports["pi3"]["5432"] = "db"
    site.cluster.loses_ports = {"pi3"}
    del site.cluster.served["8080"]
    monkeypatch.setattr(site.cluster, "swarm_undrain", undrain)
    with pytest.raises(UpgradeError, match="pi3: port 5432 of service db"):
        site.run()
    assert site.taken[-1] == "undrain pi3"


def test_an_engine_that_does_not_find_tasks_any_more_stops_the_run(site):
    site.cluster.loses_names = {"pi3"}
    lost = "pi3: .* have not found all tasks of service web: .*systemctl restart docker"
    with pytest.raises(UpgradeError, match=lost):
        site.run()
    assert site.cluster.version == {"pi1": OLD, "pi2": OLD, "pi3": NEW, "pi4": OLD}
    site.cluster.loses_names = set()
    site.run()
    assert site.whole()


def test_a_minion_that_connects_late_after_the_masters_reboot_is_awaited(site, monkeypatch):
    monkeypatch.setattr(upgrade_run, "CONNECT_TIMEOUT", 30)
    site.cluster.connects = 2
    site.run()
    assert site.whole()


def test_a_node_that_does_not_answer_stops_the_run_before_anything_changes(site):
    site.cluster.dead = {"pi4"}
    with pytest.raises(UpgradeError, match="--skip pi4"):
        site.run()
    assert site.cluster.calls == []
    assert site.content == {}


def test_a_node_that_does_not_come_back_stops_the_run_and_is_finished_later(monkeypatch):
    site = Site(monkeypatch, parts=("docker", "os"))
    monkeypatch.setattr(upgrade_run, "BOOT_TIMEOUT", 0)
    monkeypatch.setattr(site.cluster, "upgrade_reboot", lambda name: site.cluster.dead.add(name))
    site.cluster.asks_reboot = {"pi3"}
    with pytest.raises(UpgradeError, match="pi3 has not come back.*--skip pi3"):
        site.run()
    assert site.cluster.version == {"pi1": OLD, "pi2": OLD, "pi3": NEW, "pi4": OLD}
    site.options = Options(parts=("docker", "os"), skip=("pi3",))
    with pytest.raises(UpgradeError, match="pi1 was not upgraded: pi3 is in maintenance|would lose its quorum"):
        site.run()
    assert site.cluster.version["pi1"] == OLD
    site.cluster.dead, site.cluster.asks_reboot = set(), set()
    site.cluster.boots["pi3"] += 1
    site.options = Options(parts=("docker", "os"))
    assert site.plan()[:2] == ["wait pi3", "undrain pi3"]
    site.run()
    assert site.whole()


def test_a_node_whose_backup_runs_is_left_alone(site):
    site.cluster.backup = "a backup runs on it"
    with pytest.raises(UpgradeError, match="pi3 was not upgraded: a backup runs on it; wait for its end"):
        site.run()
    assert set(site.cluster.version.values()) == {OLD}


def test_services_are_spread_also_where_only_that_was_left(site):
    site.run()
    site.content = {"nodes": {}, "saved": ["x"], "moved": True}
    assert site.plan() == site.run() == ["rebalance"]
    assert site.whole()


def test_a_drained_node_is_given_back_also_where_another_hinders_the_upgrade(site, monkeypatch):
    site.cluster.drained, site.content = {"pi3"}, {"nodes": {"pi3": {"drained": True}}}
    monkeypatch.setattr(upgrade_run.preflight, "FREE", 10_000)
    with pytest.raises(UpgradeError, match="has 9000 MB free"):
        site.run()
    assert site.cluster.drained == set()


def test_a_node_that_was_removed_meanwhile_hinders_nobody(site):
    site.content = {"nodes": {"pi9": {"drained": True, "boot": "", "ports": {}}}, "saved": ["x"], "moved": True}
    site.run()
    assert site.whole()


def test_a_manager_with_modules_of_before_is_understood(site):
    site.cluster.services = {"web": 2}
    site.run()
    assert site.whole()


def test_missing_tasks_are_seen_with_modules_of_before(site, monkeypatch):
    def undrain(_name, node):
        site.cluster.drained.discard(node)
        site.cluster.services = {"web": 0}

    monkeypatch.setattr(upgrade_run, "SERVICES_TIMEOUT", 0)
    monkeypatch.setattr(site.cluster, "swarm_undrain", undrain)
    with pytest.raises(UpgradeError, match="web runs 0 of 2 tasks"):
        site.run()


def test_workers_are_upgraded_while_the_only_manager_is_skipped(monkeypatch):
    roles = (["master", "manager"], ["worker"], ["worker"], ["worker"])
    nodes = {name: {"roles": own, "address": f"of {name}"} for name, own in zip(NAMES, roles, strict=True)}
    monkeypatch.setitem(SITE, "nodes", nodes)
    site = Site(monkeypatch, parts=("docker",), skip=("pi1",))
    site.run()
    assert site.cluster.version == {"pi1": OLD, "pi2": NEW, "pi3": NEW, "pi4": NEW}


def test_a_skipped_manager_that_is_off_is_not_asked_to_drain_the_only_other_one(monkeypatch):
    roles = (["master", "manager"], ["manager"], ["worker"], ["worker"])
    nodes = {name: {"roles": own, "address": f"of {name}"} for name, own in zip(NAMES, roles, strict=True)}
    monkeypatch.setitem(SITE, "nodes", nodes)
    site = Site(monkeypatch, parts=("docker",), skip=("pi2",))
    asked, answer = set(), site.cluster.answer

    def noted(name, function, arguments, more):
        asked.add(name)
        return answer(name, function, arguments, more)

    monkeypatch.setattr(site.cluster, "answer", noted)
    monkeypatch.setattr(site.cluster, "swarm_drain", lambda _name, node, **_: site.cluster.drained.add(node) or NONE)
    monkeypatch.setattr(site.cluster, "upgrade_ports", lambda *_: {"answering": {}, "silent": {}})
    site.run()
    assert "pi2" not in asked
    assert site.cluster.version == {"pi1": NEW, "pi2": OLD, "pi3": NEW, "pi4": NEW}


@pytest.mark.parametrize(
    ("after", "stops"),
    [([1, 1], False), (None, False), ([0, 0], False), ([1, 2], True), ([0, 2], True), ([1, None], True)],
)
def test_services_have_as_many_tasks_after_a_turn_as_their_owner_wants(site, monkeypatch, after, stops):
    """He may scale one down or remove it meanwhile, and a task may just have ended as it should."""

    def undrain(_name, node):
        site.cluster.drained.discard(node)
        site.cluster.services = {"web": after} if after else {}

    monkeypatch.setattr(upgrade_run, "SERVICES_TIMEOUT", 0)
    monkeypatch.setattr(site.cluster, "swarm_undrain", undrain)
    if stops:
        with pytest.raises(UpgradeError, match=f"web runs {after[0]} of 2 tasks"):
            site.run()
    else:
        site.run()


@pytest.mark.parametrize(("hours", "resumed"), [(1, True), (25, False)])
def test_a_run_that_nobody_resumed_for_a_day_is_over(hours, resumed):
    """What it has saved is no way back from a later upgrade."""
    value = {"nodes": {"pi3": {}}, "saved": ["x"], "since": 1, "written": time.time() - hours * 3600}
    entry = Entry("run", json.dumps(value).encode(), 7)
    content, index = read(SimpleNamespace(get=lambda key: entry))
    assert (index, content["nodes"], "saved" in content) == (7, {"pi3": {}}, resumed)


def test_a_minion_that_is_off_is_given_up_long_before_the_timeout(monkeypatch):
    monkeypatch.setattr(minions, "ASK", 0)
    monkeypatch.setattr(minions, "SILENT", 0.1)
    caller = minions.Minions.__new__(minions.Minions)
    caller._client = SimpleNamespace(
        run_job=lambda *_, **__: {"jid": "1"},
        get_cache_returns=lambda jid: {"pi1": {"ret": "done"}},
        cmd=lambda names, *_, **__: dict.fromkeys(names, "Minion did not return. [Not connected]"),
    )
    began = time.monotonic()
    assert caller.ask(["pi1", "pi2"], "state.apply", timeout=5) == {"pi1": "done"}
    assert time.monotonic() - began < 3


def test_a_restart_of_the_master_does_not_end_the_run(monkeypatch):
    """An update of the formula restarts it, also while an upgrade runs."""
    monkeypatch.setattr(minions, "ASK", 0)
    monkeypatch.setattr(minions.Minions, "_connect", lambda self: None)
    ids, answers = [], [{}, {}, {"pi1": {"ret": "done"}}]
    away = [SaltClientError("The salt master could not be contacted"), AuthenticationError("of the former key")]

    def run_job(*_, jid, **__):
        ids.append(jid)
        if away:
            raise away.pop()
        return {"jid": jid}

    def find_job(*_, **__):
        raise SaltClientError("Salt request timed out")

    caller = minions.Minions()
    caller._client = SimpleNamespace(run_job=run_job, get_cache_returns=lambda jid: answers.pop(0), cmd=find_job)
    assert caller.do("pi1", "state.apply", "docker") == "done"
    assert len(ids) == 3
    assert len(set(ids)) == 1  # a minion does it once


def test_a_master_that_stays_away_is_an_error_of_the_run(monkeypatch):
    monkeypatch.setattr(minions, "RESTART", 0)
    monkeypatch.setattr(minions.Minions, "_connect", lambda self: None)

    def run_job(*_, **__):
        raise SaltClientError("The salt master could not be contacted")

    caller = minions.Minions()
    caller._client = SimpleNamespace(run_job=run_job)
    with pytest.raises(minions.MinionError, match="the Salt master takes no job"):
        caller.do("pi1", "state.apply", "docker")
