"""Twenty-five unattended updates of five apps that take writes all the time. Fourteen are bad, or lose their power.

Each test is a night, or several, and stands alone.
"""

import contextlib
import io
import json
import tarfile
import time
from concurrent.futures import ThreadPoolExecutor

import ledger
import pytest
import yaml
from lab_cluster import Cluster
from ntfy import TOPIC, Ntfy

from omega.apps.model.version import AppVersion
from omega.apps.records import record_store
from omega.apps.run.runtime import App
from omega.system import layout
from rpiomega_lab import diary, engine, household, ingress, pi, registry, usb_disk

pytestmark = pytest.mark.long
MASTER, SECOND, NODE = "rpiomega-master", "rpiomega-2", "rpiomega-3"  # the second has the disk and the monitoring
UNIT = "rpiomega-auto-update"
STATE_FILE = "/var/lib/rpiomega/auto-update.json"
JOURNALS = "/var/lib/rpiomega/releases"
TIMEOUT = 15  # seconds, for `deploy --timeout`; a slow migration takes 40
UPDATED, FAILED, SKIPPED = "Updated", "failed", "skipped"  # in the titles of the messages
PLAIN, CHECKED, ON_CARD, POSTGRES, REPLICATED = APPS = "plain", "checked", "oncard", "withpg", "mirrored"
FIRST_PORT = 8310
HEALTH_CHECK = {"test": "wget -qO- http://127.0.0.1:8000", "interval": "3s", "retries": 2}
DATABASE = {
    "image": "postgres:17",
    "restart": "unless-stopped",
    "environment": {"POSTGRES_HOST_AUTH_METHOD": "trust", "POSTGRES_PASSWORD": "unused"},
    "healthcheck": {"test": "pg_isready -h 127.0.0.1 -U postgres", "interval": "3s", "start_period": "60s"},
}
# Drops what follows the first 2 MB from the registry, until the next boot.
STALL_PULL = """nft 'add table inet stall; add chain inet stall input {{ type filter hook input priority 0; }}
add rule inet stall input ip saddr {registry} quota over 2 mbytes counter drop'"""
PULL_IS_STALLED = "nft list table inet stall | grep -q 'packets [1-9]'"
DIAGNOSTICS = f"""
tail -v {STATE_FILE} {JOURNALS}/* /var/lib/rpiomega/events 2>/dev/null; echo
journalctl --quiet --no-pager --lines=40 --since=-10min --unit={UNIT} --unit=rpiomega-releases
docker ps --all --filter label=rpiomega.app --format '{{{{.Names}}}} {{{{.Status}}}}' |
    while read -r name status; do echo "== $name: $status"; docker logs --tail=3 $name; done
"""


class Ledger:
    """A deployed app with its writer. `release`: the one that should run. `failed`: those whose writes may be lost."""

    def __init__(self, cluster, name):
        self.cluster = cluster
        self.name = name
        self.port = FIRST_PORT + APPS.index(name)
        self.repository = ledger.Repository(cluster.lab, name)
        self.publish = self.repository.publish
        self.writer = ledger.Writer(cluster.lab, cluster.names if name == REPLICATED else [NODE], self.port)
        self.release = 1
        self.failed = set()

    def project(self):
        web = {
            "image": self.repository.image,
            "init": True,
            "restart": "unless-stopped",
            "ports": [f"{self.port}:8000"],
            "volumes": ["data:/data"],
            "x-ingress": {"name": self.name, "port": 8000},
        }
        project = {"name": self.name, "x-update": "auto", "services": {"web": web}, "volumes": {"data": {}}}
        if self.name == CHECKED:
            web["healthcheck"] = HEALTH_CHECK
        if self.name == ON_CARD:
            web["volumes"] = [f"{diary.CARD}/ledger:/data"]
        if self.name == POSTGRES:
            web |= {"environment": {"POSTGRES": "db"}, "depends_on": {"db": {"condition": "service_healthy"}}}
            project["services"]["db"] = DATABASE
        if self.name == REPLICATED:
            project["x-replicate"] = "auto"
        return project

    def deploy(self):
        if self.name == ON_CARD:
            self.cluster.on(NODE, diary.ADD_CARD)
            self.cluster.on(NODE, f"rm -rf {diary.CARD}/ledger && mkdir {diary.CARD}/ledger")
        self.publish()
        file = self.cluster.lab.folder / f"{self.name}-project/compose.yaml"
        file.parent.mkdir(exist_ok=True)
        file.write_text(yaml.safe_dump(self.project()))
        node = SECOND if self.name == REPLICATED else NODE
        self.cluster.must("deploy", str(file), "--allow=all", f"--node={node}", f"--timeout={TIMEOUT}")
        self.next_write()

    def remove(self):
        self.writer.stop()
        self.cluster.rpiomega("rm", self.name, "--volumes", "--yes")

    def next_write(self, timeout=120):
        count = len(self.writer.writes)
        return self.cluster.wait(f"{self.name} to take a write", lambda: self.writer.writes[count:], timeout)[-1]

    def is_in_phase(self, phase):
        """Return a shell condition for the app's node."""
        return f"""grep -qs '"phase": "{phase}"' {JOURNALS}/{self.name}"""

    def is_half_converted(self):
        """Return a shell condition for the app's node."""
        return f"docker logs {self.name}-web-1 2>&1 | grep -qx 'half converted to {self.repository.latest}'"

    def check(self):
        """Assert that the expected release answers, with its own data and all writes, and that the records name it."""
        cluster = self.cluster
        node = self.next_write().node
        acknowledged = [write for write in self.writer.writes if write.release not in self.failed]
        data = household.request("GET", f"{self.writer.urls[node]}/entries")
        assert (data["release"], data["formats"]) == (self.release, [self.release]), self.name
        for names in map(set, data["stores"]):
            assert [write for write in acknowledged if write.name not in names] == [], self.name

        route = cluster.lab.address(ingress.HOST), f"{self.name}.local", cluster.lab.ca_file
        cluster.wait(f"https://{self.name}.local", lambda: ingress.get(*route))
        installed = AppVersion.from_text(cluster.on(node, f"cat {App(self.name).version_file}"))
        record = cluster.on(MASTER, f"cat {record_store.path(layout.SECRETS, self.name)}")
        assert record_store.parse(record).version.id == installed.id, self.name
        assert installed.services["web"]["image"].endswith(self.repository.digests[self.release]), self.name


class Home(Cluster):
    """A cluster whose window is always open. The tests start the unit in place of its timer."""

    def __init__(self, lab):
        super().__init__(lab)
        self.boards = {node: pi.find(engine.connect(), lab, node) for node in self.names}
        self.phone = Ntfy(lab)
        self.deployed = {}
        self.outcomes = []

    def on(self, node, script, timeout=120, check=True):
        """Without SSH, so that a power cut can follow within milliseconds."""
        return engine.run(self.boards[node], script, check, self.lab.timeout(timeout))

    def apps(self, *names):
        """Return apps, after deploying those that no earlier test has left."""
        missing = {name: Ledger(self, name) for name in names if name not in self.deployed}
        self.deployed |= missing
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(Ledger.deploy, missing.values()))
        return [self.deployed[name] for name in names]

    def remove_apps(self):
        with ThreadPoolExecutor() as pool:
            list(pool.map(Ledger.remove, self.deployed.values()))
        self.deployed = {}

    def start_night(self):
        self.on(MASTER, f"systemctl reset-failed {UNIT}; systemctl start --no-block {UNIT}")

    def night(self):
        """Run the unit, or join its run, until no update is open and all messages are sent."""
        started = time.monotonic()
        script = f"systemctl stop {UNIT}.timer; systemctl reset-failed {UNIT}; systemctl start {UNIT} && echo done"
        self.wait("the night to end", lambda: self.on(MASTER, script, timeout=420), timeout=240)
        print(f"$ systemctl start {UNIT}   # {time.monotonic() - started:.0f} s")

    def messages(self):
        """Return the sorted (app, outcome) of the new messages about updates."""
        found = []
        for message in self.phone.take_messages():
            title = message.get("title", "")
            if "update" not in title.lower():  # a power cut has alerts of its own, such as "APP has failed over"
                continue
            words = title.replace(",", " ").split()
            for outcome in {UPDATED, FAILED, SKIPPED}.intersection(words):
                found += [(name, outcome) for name in APPS if name in words]
        return sorted(found)

    def expect(self, outcomes):
        """Assert that each of {app: outcome} was reported once, and nothing else; then check all apps."""
        messages = []

        def have_arrived():
            messages.extend(self.messages())
            return len(messages) >= len(outcomes)

        self.wait("a message for each update", have_arrived, timeout=45)
        assert sorted(messages) == sorted((app.name, outcome) for app, outcome in outcomes.items())
        for app, outcome in outcomes.items():
            if outcome == UPDATED:
                app.release = app.repository.latest
            if outcome == FAILED:
                app.failed.add(app.repository.latest)
        for app in self.deployed.values():
            app.check()
        self.outcomes += outcomes.values()

    def expect_no_retry(self):
        """Assert that another night restarts no container, and sends no message."""
        script = "docker ps -qf name=-web-1 | xargs -r docker inspect -f '{{.Name}} {{.State.StartedAt}}' | sort"
        before = [self.on(node, script) for node in self.names]
        self.night()
        assert [self.on(node, script) for node in self.names] == before
        assert self.messages() == []

    @contextlib.contextmanager
    def powered_off(self, node):
        """Afterwards also wait until the cluster is healthy: until then, a night would do nothing."""
        with super().powered_off(node):
            yield
        expected = sorted(f"{name} Ready Active Reachable" for name in self.names)
        self.wait("all managers in service", lambda: self.swarm_nodes() == expected)
        self.wait_for_voters()

    def run_until(self, condition):
        """Start a night, and return as soon as a shell condition holds on NODE."""
        self.start_night()
        self.on(NODE, ["timeout", "150", "sh", "-c", f"until {condition}; do sleep 0.05; done"], timeout=160)

    def phase_at_the_cut(self, app):
        """Return the phase in an app's journal on NODE, which is off."""
        chunks, _ = self.boards[NODE].get_archive(f"{JOURNALS}/{app.name}")
        with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as archive:
            return json.load(archive.extractfile(app.name))["phase"]


@pytest.fixture(scope="module")
def home(restore_lab):
    home = Home(restore_lab("managers"))
    home.set_alert_url("ntfy-url", f"{home.phone.url}/{TOPIC}")
    home.edit_site(monitoring={"node": SECOND, "alerts": {"ntfy": "ntfy-url"}}, replication={"size": "1G"})
    home.edit_site(updates={"window": "00:00-00:00", "min_age": 0})
    usb_disk.attach(home.lab, SECOND)
    home.must("backup", "init", "--disk", f"{SECOND}:{usb_disk.MOUNT_POINT}")  # it applies the edits too
    home.must("ca", "--out", str(home.lab.ca_file))
    home.on(MASTER, f"systemctl stop {UNIT}.timer")
    yield home
    writes = sum(len(app.writer.writes) for app in home.deployed.values())
    print(f"{len(home.outcomes)} updates, {home.outcomes.count(UPDATED)} of them installed; {writes} writes")
    home.remove_apps()
    home.on(MASTER, f"systemctl start {UNIT}.timer")


@pytest.fixture(autouse=True)
def diagnose_and_clean_up(home, request):
    """After a failure, print the state of the nodes, and let the next test start with new apps."""
    failures = request.session.testsfailed
    home.phone.take_messages()
    yield
    if request.session.testsfailed == failures:
        return
    for node in home.names:
        with contextlib.suppress(engine.LabError):
            print(f"===== {node}\n{home.on(node, DIAGNOSTICS, check=False)}")
    home.rpiomega("status")
    home.on(MASTER, f"systemctl stop {UNIT}")
    home.on(NODE, "nft delete table inet stall", check=False)
    home.remove_apps()


def test_a_power_cut_during_the_pull_only_delays_the_update(home):
    (app,) = home.apps(PLAIN)
    app.publish(size=8 * 2**20)
    home.on(NODE, STALL_PULL.format(registry=home.lab.address(registry.HOST)))
    home.run_until(PULL_IS_STALLED)
    with home.powered_off(NODE):
        pass
    home.night()
    app.next_write()
    home.night()
    home.expect({app: UPDATED})


@pytest.mark.parametrize(
    ("phase", "name", "behaviour"),
    [("saving", CHECKED, "works"), ("starting", ON_CARD, "is slow"), ("returning", POSTGRES, "crashes")],
    ids=["saving", "migrating", "returning"],
)
def test_a_power_cut_of_the_node_ends_in_the_old_release_with_its_data(home, phase, name, behaviour):
    (app,) = home.apps(name)
    app.publish(behaviour)
    if phase == "starting":
        home.run_until(app.is_half_converted())
        home.on(NODE, diary.BREAK_CARD)
    elif phase == "saving":  # it is over in a second, unless Docker does not finish the stop
        home.run_until(f"{app.is_in_phase(phase)} && pkill -STOP dockerd")
    else:
        home.run_until(f"{app.is_in_phase(phase)} && pgrep restic")
    with home.powered_off(NODE):
        assert home.phase_at_the_cut(app) == phase
    assert app.next_write(timeout=180).release == app.release
    # The master would wait 90 s for a job that the node has missed. The pull and the failover do not skip that wait.
    home.on(MASTER, f"systemctl restart --no-block {UNIT}")
    home.night()
    home.expect({app: FAILED})
    home.expect_no_retry()


def test_a_power_cut_of_the_master_does_not_stop_a_migration(home):
    (app,) = home.apps(PLAIN)
    app.publish("is slow")
    home.run_until(app.is_half_converted())
    with home.powered_off(MASTER):
        pass
    assert app.next_write().release == app.repository.latest
    home.night()
    home.expect({app: UPDATED})
    home.expect_no_retry()


def test_a_power_cut_of_the_primary_fails_over_to_the_old_release_with_all_writes(home):
    (app,) = home.apps(REPLICATED)
    home.must("move", app.name, "--to", NODE, "--yes")
    app.publish("is slow")
    home.run_until(app.is_half_converted())
    with home.powered_off(NODE):
        assert app.next_write(timeout=240).release == app.release
        first = len(app.writer.writes)
    home.night()
    home.expect({app: FAILED})
    home.expect_no_retry()
    assert NODE not in {write.node for write in app.writer.writes[first:]}


def test_a_migration_that_crashes_is_undone_and_the_night_goes_on(home):
    replicated, postgres, good = home.apps(REPLICATED, POSTGRES, PLAIN)
    replicated.publish("crashes")
    postgres.publish("crashes")
    good.publish()
    home.night()
    home.expect({replicated: FAILED, postgres: FAILED, good: UPDATED})
    home.expect_no_retry()


def test_a_slow_migration_may_finish_but_one_that_hangs_is_undone(home):
    slow, hanging, good = home.apps(CHECKED, PLAIN, POSTGRES)
    slow.publish("is slow")
    hanging.publish("hangs")
    good.publish()
    home.night()
    home.expect({slow: UPDATED, hanging: FAILED, good: UPDATED})
    home.expect_no_retry()


def test_a_release_that_answers_500_or_fills_its_disk_is_undone(home):
    broken, greedy, good = home.apps(PLAIN, ON_CARD, CHECKED)
    broken.publish("answers 500")
    greedy.publish("fills its disk")
    good.publish()
    home.night()
    home.expect({broken: FAILED, greedy: FAILED, good: UPDATED})
    home.expect_no_retry()


def test_a_moved_data_path_and_a_withdrawn_image_are_skipped(home):
    moved, withdrawn, *good = home.apps(PLAIN, CHECKED, ON_CARD, POSTGRES, REPLICATED)
    moved.publish(data="/var/lib/ledger")
    withdrawn.repository.withdraw()
    for app in good:
        app.publish()
    home.night()
    home.expect({moved: SKIPPED, withdrawn: SKIPPED} | dict.fromkeys(good, UPDATED))
    home.expect_no_retry()


def test_the_next_release_is_installed_whatever_came_before(home):
    apps = home.apps(*APPS)
    for app in apps:
        app.publish()
    home.night()
    home.expect(dict.fromkeys(apps, UPDATED))
