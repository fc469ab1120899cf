"""The rolling upgrade of a simulated cluster: completed, failed, interrupted at every point, and resumed."""

import contextlib
import itertools
from types import SimpleNamespace

import pytest
from salt.exceptions import AuthenticationError, SaltClientError

from omega.cluster.consul.servers import Server
from omega.health.monitoring import silence
from omega.master.upgrade import facts, minions, preflight, save
from omega.master.upgrade import run as upgrade_run
from omega.master.upgrade.errors import UpgradeError
from omega.master.upgrade.journal import UpgradeJournal
from omega.master.upgrade.run import Interrupted, MasterRebootRequired, RollingUpgrade, UpgradeRequest

OLD, NEW = "28.5.1", "28.5.2"
NAMES = ("pi1", "pi2", "pi3", "pi4")
ONLY_PI3_UPGRADED = {"pi1": OLD, "pi2": OLD, "pi3": NEW, "pi4": OLD}


class PowerCut(BaseException):
    """The upgrade's process dies without any cleanup."""


class FakeMinions:
    """Four nodes that respond like minions. A method `module_function` implements the function `module.function`."""

    def __init__(self):
        self.version = dict.fromkeys(NAMES, OLD)
        self.boots = dict.fromkeys(NAMES, 1)
        self.reboot_required, self.drained, self.offline, self.contacted = set(), set(), set(), set()
        self.pings_until_connected = 0  # of pi4
        self.probes_until_healthy = 0
        self.calls = []  # without those of `gather`, previews, snapshots and preflight checks
        self.crash_after = None  # number of `calls`
        self.max_drained = 0
        self.saved = []  # the versions at each snapshot
        self.failing_node = ""
        self.traefik = "traefik:old"
        self.backup_running = False
        self.open_ports = {name: {"8080": "web"} for name in NAMES}
        self.expected_ports = {"8080": "web", "9000": "never"}
        self.loses_ports = set()  # nodes whose new engine has no routing mesh
        self.loses_endpoints = set()  # nodes whose new engine does not learn the other nodes' tasks
        self.change = {"docker-ce": {"old": OLD, "new": NEW}}
        self.services = {"web": {"running": 2, "desired": 2}}

    def gather(self, names, function, *arguments, timeout=0, **keywords):
        self.pings_until_connected -= function == "test.ping"
        offline = self.offline | {"pi4"} if self.pings_until_connected >= 0 else self.offline
        return {name: self.respond(name, function, arguments, keywords) for name in names if name not in offline}

    def call(self, name, function, *arguments, timeout=0, **keywords):
        result = self.respond(name, function, arguments, keywords)
        if keywords.get("test") or function in ("upgrade.backup_running", "upgrade.save_swarm"):
            return result
        self.calls.append(" ".join([function, name, *arguments]))
        if len(self.calls) == self.crash_after:
            raise PowerCut
        return result

    def respond(self, name, function, arguments, keywords):
        self.contacted.add(name)
        return getattr(self, function.replace(".", "_"))(name, *arguments, **keywords)

    def cmd_retcode(self, name, command):
        self.calls.append(f"{name}: {command}")
        return 1

    def test_ping(self, _name):
        return True

    def state_apply(self, name, _states, test=False, queue=True):
        if self.version[name] == NEW:
            return {}
        if name == self.failing_node and not test:
            return {"x": {"__id__": "docker.install", "result": False, "changes": {}, "comment": "the disk is full"}}
        if not test:
            assert name in self.drained
            self.version[name] = NEW
            if name in self.loses_ports:
                self.open_ports[name] = {}
        change = self.change
        return {"x": {"__id__": "docker.install", "result": None if test else True, "changes": change, "comment": ""}}

    def upgrade_facts(self, name, packages, backups):
        return {
            "packages": {},
            "reboot_reason": "a new kernel" if name in self.reboot_required else "",
            "free_mb": 9000,
            "backup": {},
            "boot_id": self.upgrade_boot_id(name),
            "node_id": name,
            "socket_containers": ["watchtower"] if name == "pi4" else [],
        }

    def upgrade_swarm_status(self, _name):
        self.max_drained = max(self.max_drained, len(self.drained))
        nodes = [
            {
                "id": name,
                "name": name,
                "ready": name not in self.offline,
                "reachable": name not in self.offline,
                "manager": name != "pi4",
                "leader": name == "pi2",
                "drained": name in self.drained,
                "maintenance": upgrade_run.MAINTENANCE_REASON if name in self.drained else "",
            }
            for name in NAMES
        ]
        return {
            "nodes": nodes,
            "services": dict(self.services),
            "socket_services": ["traefik"],
            "traefik": self.traefik,
        }

    def state_single(self, name, _function, _image, queue):
        return {"x": {"result": name != self.failing_node, "comment": "manifest unknown"}}

    def upgrade_update_traefik(self, _name, image):
        self.traefik = image

    def swarm_drain(self, _name, node, stop, reason="", by="", test=False):
        if not test:
            self.drained.add(node)
        return {"waits": {"db": "local volume"} if node == "pi3" else {}, "pauses": {}, "late": {}}

    def swarm_undrain(self, _name, node):
        self.drained.discard(node)

    def swarm_rebalance(self, _name):
        return []

    def upgrade_backup_running(self, _name):
        return self.backup_running

    def upgrade_health_problem(self, _name):
        self.probes_until_healthy -= 1
        return "no leader" if self.probes_until_healthy >= 0 else ""

    def upgrade_probe_ports(self, _name, node, address):
        assert address == f"{node}.lan"
        closed = {port: service for port, service in self.expected_ports.items() if port not in self.open_ports[node]}
        return {"open": self.open_ports[node], "closed": closed}

    def upgrade_overlay_tasks(self, _name):
        return {"network": {"10.0.1.3": "web", "10.0.1.4": "db"}}

    def upgrade_overlay_endpoints(self, name):
        broken = name in self.loses_endpoints and self.version[name] == NEW
        return {"network": ["10.0.1.4"] if broken else ["10.0.1.3", "10.0.1.4"]}

    def upgrade_save_swarm(self, _name):
        self.saved.append(dict(self.version))
        return "/swarm.tar.gz"

    def upgrade_install_packages(self, _name):
        return True

    def upgrade_boot_id(self, name):
        return f"boot {self.boots[name]}"

    def upgrade_reboot(self, name):
        self.boots[name] += 1
        self.reboot_required.discard(name)


class MemoryJournal(UpgradeJournal):
    def update(self, **changes):
        self.content = {**self.content, **changes}


class Cluster:
    """The minions with their journal. Each call of `run` stands for a new process on the master."""

    def __init__(self, monkeypatch, components=("docker",), managers=3, skip=()):
        self.minions, self.journal, self.request = FakeMinions(), {}, UpgradeRequest(components, skip=skip)
        self.started, self.notes = [], []
        roles = {name: ["manager" if name in NAMES[:managers] else "worker"] for name in NAMES}
        roles["pi1"].append("master")
        self.site = {"nodes": {name: {"roles": roles[name], "address": f"{name}.lan"} for name in NAMES}}
        self.site["ingress"] = {"image": "traefik:new"}
        monkeypatch.setattr(save, "consul", lambda client: "/consul.snap")
        for name in ("CONNECT", "PREFLIGHT", "NETWORK", "RELEASE", "SERVICES", "BOOT"):
            monkeypatch.setattr(upgrade_run, f"{name}_TIMEOUT", 0)
        servers = [Server(name, "", True, name == "pi1", True, 1) for name in NAMES[:3]]
        monkeypatch.setattr(RollingUpgrade, "_consul_servers", lambda upgrade: servers)

    def upgrade(self, interrupted=lambda: False):
        return RollingUpgrade(self.site, None, self.minions, self.request, self.report, interrupted)

    def report(self, line):
        if ": started" in line:
            self.started.append(line.partition(":")[0])
        elif ": done" not in line:
            self.notes.append(line)

    def plan(self):
        return [step.label for step in self.upgrade().create_plan(self.journal).steps]

    def run(self, interrupted=lambda: False):
        journal = MemoryJournal(self.journal)
        try:
            return [step.label for step in self.upgrade(interrupted).run(journal)]
        finally:
            self.journal = journal.content

    def is_upgraded(self):
        unfinished = self.journal.get("nodes") or self.journal.get("rebalance")
        return set(self.minions.version.values()) == {NEW} and not self.minions.drained and not unfinished


@pytest.fixture
def cluster(monkeypatch):
    return Cluster(monkeypatch)


@contextlib.contextmanager
def fails(kind, *details):
    """Expect an UpgradeError of this kind that mentions the details."""
    with pytest.raises(UpgradeError) as raised:
        yield
    assert raised.value.kind == kind, raised.value
    for detail in details:
        assert detail in str(raised.value)


def test_traefik_is_upgraded_once_and_before_the_nodes(monkeypatch):
    cluster = Cluster(monkeypatch, ("docker", "traefik"))
    assert cluster.run()[:2] == ["ingress", "drain pi3"]
    assert cluster.minions.traefik == "traefik:new"
    assert cluster.plan() == []
    cluster.request = UpgradeRequest(("traefik",), site={"ingress": {"image": "traefik:newer"}})
    assert cluster.plan() == ["ingress"], "a dry run uses the workstation's site file"
    cluster.minions.traefik = ""
    assert cluster.plan() == [], "the cluster has no ingress"


def test_traefik_keeps_running_if_a_manager_cannot_pull_its_image(monkeypatch):
    cluster = Cluster(monkeypatch, ("traefik",))
    cluster.minions.failing_node = "pi3"
    with fails("state_failed", "pi3"):
        cluster.run()
    assert cluster.minions.traefik == "traefik:old"
    cluster.request = UpgradeRequest(("traefik",), skip=("pi3",))
    assert cluster.run() == ["ingress"]
    assert cluster.minions.saved == [], "the snapshots from before the last upgrade of the nodes are kept"


def test_one_snapshot_is_saved_before_the_first_change(cluster):
    cluster.minions.crash_after = 2
    with pytest.raises(PowerCut):
        cluster.run()
    cluster.run()
    cluster.run()
    assert cluster.minions.saved == [dict.fromkeys(NAMES, OLD)]


def test_an_upgrade_that_is_resumed_between_two_nodes_keeps_its_snapshots(cluster):
    with pytest.raises(Interrupted):
        cluster.run(lambda: "undrain pi3" in cluster.started)
    cluster.run()
    assert cluster.minions.saved == [dict.fromkeys(NAMES, OLD)]
    cluster.minions.version = dict.fromkeys(NAMES, OLD)
    cluster.run()
    assert len(cluster.minions.saved) == 2, "the next upgrade saves its own"


@pytest.mark.parametrize(
    ("change", "warned"),
    [
        ({"docker-ce": {"old": "5:28.5.1-1~debian.13~trixie", "new": "5:29.0.0-1~debian.13~trixie"}}, True),
        ({"docker-ce": {"old": "5:27.5.1-1", "new": "30"}}, True),
        ({"docker-ce": {"old": "", "new": "latest"}, "docker.io": {"old": "26.1.5+dfsg1-9", "new": ""}}, True),
        ({"docker-ce": {"old": "5:27.5.1-1", "new": "5:28.5.1-1"}}, False),
        ({"docker-ce": {"old": "5:29.0.0-1", "new": "5:29.7.2-1"}}, False),
        ({"containerd.io": {"old": "1.7.28-1", "new": "2.1.5-1"}}, False),
    ],
)
def test_an_upgrade_to_docker_29_names_the_users_of_the_socket(cluster, change, warned):
    cluster.minions.change = change
    warnings = cluster.upgrade().create_plan({}).warnings
    assert [name in " ".join(warnings) for name in ("traefik", "watchtower")] == [warned, warned]
    cluster.run()
    assert any("traefik" in note for note in cluster.notes) is warned


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        *[(source, True) for source in ("/var/run/docker.sock", "/run/docker.sock", "/var/run/", "//run")],
        *[(source, False) for source in ("/run/dbus", "/srv/docker.sock.d", "/")],
    ],
)
def test_mounts_of_the_docker_socket(source, expected):
    assert facts.mounts_socket([{"Type": "tmpfs"}, {"Type": "bind", "Source": source}]) is expected


def test_the_upgrade_runs_the_steps_of_the_dry_run(cluster):
    planned = cluster.plan()
    assert planned[:2] == ["drain pi3", "install pi3"]
    assert cluster.minions.calls == []
    assert cluster.upgrade().create_plan({}).steps[0].downtime == {"db": "local volume"}
    assert cluster.run() == planned == cluster.started
    assert cluster.is_upgraded()
    assert cluster.minions.max_drained == 1
    assert cluster.plan() == []


def test_a_node_is_drained_and_probed_by_another_manager(cluster):
    cluster.run()
    calls = [call.split() for call in cluster.minions.calls if call.startswith(("swarm.drain", "upgrade.probe_ports"))]
    assert {node for _, manager, node, *_ in calls if manager != node} == set(NAMES)
    assert all(manager != node for _, manager, node, *_ in calls)


def test_a_power_cut_after_any_call_is_resumed(monkeypatch):
    uninterrupted = Cluster(monkeypatch)
    uninterrupted.run()
    for count in range(1, len(uninterrupted.minions.calls) + 1):
        cluster = Cluster(monkeypatch)
        cluster.minions.crash_after = count
        with pytest.raises(PowerCut):
            cluster.run()
        planned = cluster.plan()
        assert cluster.run() == planned
        assert cluster.is_upgraded(), (count, cluster.minions.calls)
        assert cluster.minions.calls[-2:] == ["swarm.rebalance pi1", "upgrade.overlay_tasks pi1"], count
        assert cluster.minions.max_drained == 1, count


@pytest.mark.parametrize("count", range(1, 17))
def test_an_interruption_before_any_step_leaves_no_node_drained(cluster, count):
    with pytest.raises(Interrupted):
        cluster.run(lambda: len(cluster.started) == count)
    assert cluster.minions.drained == set()
    cluster.run()
    assert cluster.is_upgraded()


def test_an_interruption_waits_for_a_rebooted_node_and_undrains_it(monkeypatch):
    cluster = Cluster(monkeypatch, ("os",))
    monkeypatch.setattr(upgrade_run, "RELEASE_TIMEOUT", 30)
    cluster.minions.reboot_required, cluster.minions.probes_until_healthy = {"pi3"}, 1
    with pytest.raises(Interrupted):
        cluster.run(lambda: cluster.started[-1:] == ["reboot pi3"])
    assert cluster.minions.drained == set()
    assert "pi3" in cluster.notes[-1]


def test_the_caller_reboots_the_master_and_resumes(monkeypatch):
    cluster = Cluster(monkeypatch, ("docker", "os"))
    cluster.minions.reboot_required = {"pi1", "pi4"}
    planned = cluster.plan()
    with pytest.raises(MasterRebootRequired):
        cluster.run()
    assert cluster.minions.drained == {"pi1"}
    cluster.minions.upgrade_reboot("pi1")
    cluster.run()
    assert cluster.started == planned
    assert cluster.is_upgraded()
    assert cluster.minions.boots == {"pi1": 2, "pi2": 1, "pi3": 1, "pi4": 2}


def test_an_interruption_right_after_the_masters_reboot_undrains_the_master(cluster):
    cluster.minions.drained, cluster.journal = {"pi1"}, {"nodes": {"pi1": {"drained": True}}}
    with pytest.raises(Interrupted):
        cluster.run(lambda: True)
    assert cluster.minions.drained == set()


def test_a_reboot_that_an_interrupted_run_has_planned_is_resumed(monkeypatch):
    cluster = Cluster(monkeypatch, ("os",))
    cluster.journal = {"nodes": {"pi3": {"boot_id": "boot 1", "drained": True}}}
    assert cluster.plan() == ["drain pi3", "reboot pi3", "wait pi3", "undrain pi3", "rebalance"]
    cluster.minions.boots["pi3"] = 2
    assert cluster.plan() == ["wait pi3", "undrain pi3", "rebalance"]


def test_a_failed_step_stops_the_upgrade_and_undrains_its_node(cluster):
    cluster.minions.failing_node = "pi1"
    with fails("state_failed", "pi1", "the disk is full"):
        cluster.run()
    assert cluster.minions.version == ONLY_PI3_UPGRADED
    assert cluster.minions.drained == set()
    assert "pi1" in cluster.notes[-1]


def test_a_closed_port_blocks_the_upgrade_until_it_is_open_again(cluster):
    cluster.minions.loses_ports = {"pi3"}
    for _ in range(2):
        with fails("port_closed", "pi3", "8080", "web", "sudo systemctl restart docker"):
            cluster.run()
        assert cluster.minions.version == ONLY_PI3_UPGRADED
        assert cluster.minions.drained == set()
        assert cluster.started[-1] == "wait pi3"
    cluster.minions.open_ports["pi3"] = {"8080": "web"}
    cluster.run()
    assert cluster.is_upgraded()


def test_a_resumed_run_knows_the_ports_that_were_open_before_the_install(cluster):
    cluster.minions.loses_ports = {"pi3"}
    cluster.minions.crash_after = 3
    with pytest.raises(PowerCut):
        cluster.run()
    assert cluster.minions.calls[-1] == "state.apply pi3 docker"
    with fails("port_closed", "8080"):
        cluster.run()
    assert cluster.minions.version["pi1"] == OLD


def test_a_port_whose_service_has_no_tasks_is_not_expected(cluster):
    cluster.minions.loses_ports = set(NAMES)
    del cluster.minions.expected_ports["8080"]
    cluster.run()
    assert cluster.is_upgraded()


def test_the_ports_of_returning_tasks_are_probed_after_the_undrain(cluster, monkeypatch):
    def undrain(_name, node):
        cluster.minions.drained.discard(node)
        cluster.minions.expected_ports["5432"] = "db"

    cluster.minions.open_ports["pi3"]["5432"] = "db"
    cluster.minions.loses_ports = {"pi3"}
    del cluster.minions.expected_ports["8080"]
    monkeypatch.setattr(cluster.minions, "swarm_undrain", undrain)
    with fails("port_closed", "pi3", "5432", "db"):
        cluster.run()
    assert cluster.started[-1] == "undrain pi3"


def test_a_broken_overlay_network_stops_the_upgrade(cluster):
    cluster.minions.loses_endpoints = {"pi3"}
    with fails("overlay_broken", "pi3", "web", "sudo systemctl restart docker"):
        cluster.run()
    assert cluster.minions.version == ONLY_PI3_UPGRADED
    cluster.minions.loses_endpoints = set()
    cluster.run()
    assert cluster.is_upgraded()


def test_the_upgrade_waits_for_a_minion_that_reconnects_late(cluster, monkeypatch):
    monkeypatch.setattr(upgrade_run, "CONNECT_TIMEOUT", 30)
    cluster.minions.pings_until_connected = 2
    cluster.run()
    assert cluster.is_upgraded()


def test_the_plan_waits_for_a_swarm_that_starts_late(cluster, monkeypatch):
    errors, status = ["ERROR: no leader"] * 3, cluster.minions.upgrade_swarm_status
    monkeypatch.setattr(cluster.minions, "upgrade_swarm_status", lambda name: errors.pop() if errors else status(name))
    monkeypatch.setattr(upgrade_run, "PREFLIGHT_TIMEOUT", 30)
    monkeypatch.setattr("time.sleep", lambda seconds: None)
    assert cluster.plan()[0] == "drain pi3"


def test_an_offline_node_stops_the_upgrade_before_any_change(cluster):
    cluster.minions.offline = {"pi4"}
    with fails("no_response", "--skip pi4"):
        cluster.run()
    assert cluster.minions.calls == []
    assert cluster.journal == {}


def test_a_node_that_does_not_boot_stops_the_upgrade_and_is_finished_later(monkeypatch):
    cluster = Cluster(monkeypatch, ("docker", "os"))
    monkeypatch.setattr(cluster.minions, "upgrade_reboot", lambda name: cluster.minions.offline.add(name))
    cluster.minions.reboot_required = {"pi3"}
    with fails("boot_timeout", "--skip pi3"):
        cluster.run()
    assert cluster.minions.version == ONLY_PI3_UPGRADED
    cluster.request = UpgradeRequest(("docker", "os"), skip=("pi3",))
    with fails("quorum", "pi1", "pi3"):
        cluster.run()
    assert cluster.minions.version["pi1"] == OLD
    cluster.minions.offline, cluster.minions.reboot_required = set(), set()
    cluster.minions.boots["pi3"] += 1
    cluster.request = UpgradeRequest(("docker", "os"))
    assert cluster.plan()[:2] == ["wait pi3", "undrain pi3"]
    cluster.run()
    assert cluster.is_upgraded()


def test_a_node_is_not_upgraded_during_its_backup(cluster):
    cluster.minions.backup_running = True
    with fails("backup_running", "pi3"):
        cluster.run()
    assert set(cluster.minions.version.values()) == {OLD}


def test_a_run_that_was_interrupted_before_the_rebalance_is_resumed(cluster):
    cluster.run()
    cluster.journal = {"nodes": {}, "rebalance": True}
    assert cluster.plan() == cluster.run() == ["rebalance"]
    assert cluster.is_upgraded()


def test_a_drained_node_is_undrained_when_a_preflight_check_fails(cluster, monkeypatch):
    cluster.minions.drained, cluster.journal = {"pi3"}, {"nodes": {"pi3": {"drained": True}}}
    monkeypatch.setattr(preflight, "MIN_FREE_MB", 10_000)
    with fails("disk_space"):
        cluster.run()
    assert cluster.minions.drained == set()


def test_the_journal_entry_of_a_removed_node_is_dropped(cluster):
    cluster.journal = {"nodes": {"pi9": {"drained": True, "boot_id": "", "ports": {}}}}
    cluster.run()
    assert cluster.is_upgraded()


def test_workers_are_upgraded_while_the_only_manager_is_skipped(monkeypatch):
    cluster = Cluster(monkeypatch, managers=1, skip=("pi1",))
    cluster.run()
    assert cluster.minions.version == {"pi1": OLD, "pi2": NEW, "pi3": NEW, "pi4": NEW}


def test_a_skipped_manager_is_not_asked_to_drain_the_only_other_manager(monkeypatch):
    cluster = Cluster(monkeypatch, managers=2, skip=("pi2",))
    cluster.run()
    assert "pi2" not in cluster.minions.contacted
    assert cluster.minions.version == {"pi1": NEW, "pi2": OLD, "pi3": NEW, "pi4": NEW}


@pytest.mark.parametrize(
    ("tasks", "degraded"),
    [
        ({"running": 1, "desired": 1}, False),  # scaled down
        ({"running": 0, "desired": 0}, False),
        (None, False),  # removed
        ({"running": 1, "desired": 2}, True),
        ({"running": 0, "desired": 2}, True),
        ({"running": 1, "desired": None}, True),  # a global service
    ],
)
def test_services_must_recover_their_tasks_unless_the_owner_changed_them(cluster, monkeypatch, tasks, degraded):
    def undrain(_name, node):
        cluster.minions.drained.discard(node)
        cluster.minions.services = {"web": tasks} if tasks else {}

    monkeypatch.setattr(cluster.minions, "swarm_undrain", undrain)
    with fails("tasks_missing", "web") if degraded else contextlib.nullcontext():
        cluster.run()


def test_a_node_that_an_upgrade_has_drained_is_undrained_even_if_the_journal_is_lost(cluster):
    cluster.minions.version, cluster.minions.drained = dict.fromkeys(NAMES, NEW), {"pi3"}
    assert cluster.run() == ["wait pi3", "undrain pi3", "rebalance"]
    assert cluster.is_upgraded()


@pytest.fixture
def salt_minions(monkeypatch):
    """The real `Minions`, whose `_client` a test replaces."""
    monkeypatch.setattr(minions, "FIND_JOB_INTERVAL", 0)
    monkeypatch.setattr(minions.UpgradeMinions, "_connect", lambda self: None)
    return minions.UpgradeMinions()


def test_an_offline_minion_is_abandoned_long_before_the_timeout(salt_minions, monkeypatch):
    monkeypatch.setattr(minions, "MINION_TIMEOUT", 0.1)
    polls = itertools.count()
    salt_minions._client = SimpleNamespace(
        run_job=lambda *_, **__: {"jid": "1"},
        get_cache_returns=lambda jid: {"pi1": {"ret": "done", "poll": next(polls)}},
        cmd=lambda names, *_, **__: dict.fromkeys(names, "Minion did not return. [Not connected]"),
    )
    assert salt_minions.gather(["pi1", "pi2"], "state.apply", timeout=5) == {"pi1": "done"}
    assert next(polls) <= 2


def test_a_call_survives_a_restart_of_the_master(salt_minions):
    job_ids, returns = [], [{}, {}, {"pi1": {"ret": "done"}}]
    errors = [SaltClientError("The salt master could not be contacted"), AuthenticationError("previous key")]

    def run_job(*_, jid, **__):
        job_ids.append(jid)
        if errors:
            raise errors.pop()
        return {"jid": jid}

    def find_job(*_, **__):
        raise SaltClientError("Salt request timed out")

    salt_minions._client = SimpleNamespace(run_job=run_job, get_cache_returns=lambda jid: returns.pop(0), cmd=find_job)
    assert salt_minions.call("pi1", "state.apply", "docker") == "done"
    assert len(job_ids) == 3
    assert len(set(job_ids)) == 1  # so the minion runs the job only once


def test_a_call_fails_if_the_master_stays_down(salt_minions, monkeypatch):
    def run_job(*_, **__):
        raise SaltClientError("The salt master could not be contacted")

    monkeypatch.setattr(minions, "MASTER_RESTART_TIMEOUT", 0)
    salt_minions._client = SimpleNamespace(run_job=run_job)
    with fails("master_unavailable"):
        salt_minions.call("pi1", "state.apply", "docker")


def test_a_node_that_is_not_drained_is_silenced_before_its_reboot(cluster):
    cluster.site["monitoring"] = {"node": "pi2"}
    cluster.minions.version = dict.fromkeys(NAMES, NEW)
    cluster.minions.reboot_required, cluster.site["swarm"] = {"pi4"}, {"enabled": False}
    cluster.run()
    assert cluster.minions.calls == [f"pi2: {silence.command(['pi4'])}", "upgrade.reboot pi4"]
