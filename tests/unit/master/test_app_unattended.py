"""Nights of unattended updates on a cluster in memory, with the real plan, observations and journal."""

import contextlib
import dataclasses
import time

import pytest
from simulated_apps import (
    APP,
    ERROR,
    FAULTS,
    NEW,
    OLD,
    TAG,
    Call,
    SimulatedCluster,
    failing_runs,
    record_of,
    version_of,
)

from omega.apps.data.model import COPY, DataPlan
from omega.apps.images import images, update_check
from omega.apps.images.images import Resolution
from omega.apps.images.registry_errors import NOT_FOUND, UNREACHABLE, RegistryProblem
from omega.apps.model.state import UNHEALTHY, AppState, ServiceState
from omega.apps.records import update_journal
from omega.apps.run.release import Activation
from omega.master.unattended import run
from omega.master.unattended.policy import DAY
from omega.system import clock, events, files, layout
from omega.system.errors import Failure

UPDATED, SKIPPED, FAILED = "ok", "warning", "error"  # the severities of the messages


def pin(number):
    return f"{TAG}@sha256:{number:064}"


class Home(SimulatedCluster):
    """Its registry has the image NEW. Like Alertmanager, it takes a repeated notice for one."""

    now = 0.0

    def __init__(self, min_age=0):
        super().__init__(record_of(version_of(), auto_update=True))
        files.remove(update_journal.PATH)
        self.settings = run.UpdateSettings("omega", "05:00-06:00", min_age, "m")
        self.notices = {}
        self.configs = {}  # by image
        self.master_problem = ""
        self.upgrade_lock = contextlib.nullcontext

    @property
    def messages(self):
        return [notice.severity for notice in self.notices.values()]

    @property
    def activations(self):
        return sum(call.function == "release_activate" for call in self.calls)

    def publish(self, image):
        self.registry[TAG] = Resolution(image.partition("@")[2])

    def nights(self, count=1, hour=5):
        for _ in range(count):
            Home.now = (Home.now // DAY + 1) * DAY + hour * 3600
            outcomes = run.UnattendedRun(self, self.settings, lambda: self.master_problem, self.upgrade_lock).run([APP])
        return outcomes[APP]

    def update_check_observe(self, node, *arguments):
        return update_check.observe(*arguments)

    def inspection_states(self, node):
        return {}

    def update_notices_send(self, node, notice, cluster):
        self.notices[notice.time] = notice

    def images_inspect(self, node, names, logins, outlines=None):
        return {name: images._facts(name, self.configs.get(name, {})) for name in names}


@pytest.fixture(autouse=True)
def machine(tmp_path, monkeypatch):
    strftime = time.strftime
    monkeypatch.setattr(time, "time", lambda: Home.now)
    monkeypatch.setattr(time, "strftime", lambda pattern, *_: strftime(pattern, time.gmtime(Home.now)))
    monkeypatch.setattr(clock, "synchronised", lambda: True)
    monkeypatch.setattr("os.fsync", lambda _: None)
    monkeypatch.setattr(update_journal, "PATH", str(tmp_path / "journal"))
    monkeypatch.setattr(events, "PATH", str(tmp_path / "events"))
    monkeypatch.setattr(layout, "APP_VERSIONS", str(tmp_path))
    monkeypatch.setattr(layout, "SECRETS", str(tmp_path))


def test_an_image_is_installed_after_three_days_with_a_checkpoint_and_one_message():
    home = Home(min_age=3)
    home.configs[NEW] = {"Labels": {"org.opencontainers.image.version": "1.25.5"}}
    home.nights(3)
    assert home.running == {"a": OLD}
    home.nights()
    assert home.running == {"a": NEW} and home.nodes["a"].checkpoints
    home.nights(20)
    (notice,) = home.notices.values()
    assert "1.25.5" in notice.details


def test_nothing_happens_at_noon_in_a_test_run_or_without_the_owners_word(tmp_path):
    home = Home()
    home.nights(hour=12)
    assert not home.calls
    home.dry_run = True
    assert home.nights(hour=12).result is None
    home.dry_run = False
    home.record = dataclasses.replace(home.record, auto_update=False)
    home.nights()
    assert not home.activations and not (tmp_path / APP).exists()


def test_no_update_begins_if_the_window_has_ended_during_the_pull():
    def slow_pull(*_):
        Home.now += 3600
        return {}

    home = Home()
    home.images_pull = slow_pull
    home.nights()
    assert not home.activations and not home.messages


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_tag_that_moves_daily_gets_the_digest_that_has_aged(is_deleted):
    home = Home(min_age=3)
    if is_deleted:
        home.registry[pin(7)] = Resolution(problem=RegistryProblem(NOT_FOUND, ""))
    for day in range(11):
        home.publish(pin(day))
        home.nights()
    assert home.running == {"a": OLD if is_deleted else pin(7)}


def test_an_image_from_before_the_owners_own_update_is_forgotten():
    home = Home(min_age=3)
    home.nights()
    assert update_check.observe(version_of(pin(5)), {}, save=False) == []


def test_an_image_that_the_owner_has_rolled_back_stays_out():
    home = Home()
    home.record = record_of(version_of(rejected=[NEW.partition("@")[2]]), auto_update=True)
    home.nights(20)
    assert not home.activations and not home.messages


@pytest.mark.parametrize("fault", ["crashing_images", "silent_images"])
def test_a_failure_is_undone_and_reported_once_and_only_a_newer_image_is_tried(fault):
    home = Home()
    getattr(home, fault).add(NEW)
    assert home.nights().result is False
    home.nights(20)
    assert (home.running, home.activations, home.messages) == ({"a": OLD}, 1, [FAILED])
    assert "hunter2" not in str(home.notices)
    home.publish(pin(3))
    home.nights()
    assert (home.running, home.messages) == ({"a": pin(3)}, [FAILED, UPDATED])


def test_without_receivers_the_events_and_status_tell_until_the_owner_has_updated():
    home = Home()
    home.settings = dataclasses.replace(home.settings, alerting_node="")
    home.crashing_images.add(NEW)
    home.nights(2)
    assert [event.severity for event in events.read(events.PATH)] == [FAILED]
    for image, problems in ((OLD, 1), (NEW, 0)):
        update_journal.record_store.save(layout.SECRETS, APP, record_of(version_of(image), auto_update=True).to_text())
        assert len(update_journal.open_problems()) == problems


def test_an_update_waits_while_its_checkpoint_would_lack_some_of_the_apps_own_data():
    home = Home()
    home.data_plans_for_update = lambda *_: DataPlan(COPY, unsaved={"/mnt/rows": "it is excluded"})
    home.nights(2)
    assert (home.activations, home.messages) == (0, [SKIPPED])
    assert "/mnt/rows" in str(home.notices)


def refuse(*_):
    raise Failure("refused")


QUESTIONS = {
    "data_plans_for_update": lambda *_: DataPlan(problem="no space"),
    "images_pull": refuse,
    "release_activate": lambda *_: Activation("cannot save", is_active=False, has_run=False),
    "configs": {OLD: {"Volumes": {"/mnt/photos": {}}}, NEW: {"Volumes": {"/data": {}}}},
    "registry": {TAG: Resolution(problem=RegistryProblem(NOT_FOUND, ""))},
}
OUTAGES = {
    "upgrade_lock": refuse,
    "down": {"b"},
    "master_problem": "the clock is not synchronised",
    "silent_images": {OLD},
    "control_read_state": lambda node, _: AppState(node.installed.id, {"web": ServiceState(UNHEALTHY)}),
    "inspection_states": lambda _: {"wiki": AppState(phase="returning")},
    "images_resolve": lambda *_: {TAG: Resolution(problem=RegistryProblem(UNREACHABLE, ""))},
}


@pytest.mark.parametrize("cause", [*QUESTIONS, *OUTAGES])
def test_an_app_that_is_held_back_gets_a_reminder_and_later_its_update(monkeypatch, cause):
    home = Home()
    at_once = [SKIPPED] if cause in QUESTIONS else []
    with monkeypatch.context() as patch:
        patch.setattr(home, cause, (QUESTIONS | OUTAGES)[cause])
        home.nights(13)
        assert home.messages == at_once
        home.nights(3)
        assert (home.running, home.messages) == ({"a": OLD}, [*at_once, SKIPPED])
    home.nights()
    assert home.running == {"a": NEW}


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("crashing", [set(), {NEW}], ids=["good", "bad"])
def test_a_run_that_is_cut_anywhere_is_reported_once_after_the_boot(fault, crashing):
    def create():
        home = Home()
        home.crashing_images = crashing
        return home

    for home in failing_runs(create, Home.nights, fault):
        home.repair()
        home.nights(2, hour=12)
        assert home.record.version == home.nodes["a"].running
        if home.activations:
            assert home.messages == [UPDATED if home.running == {"a": NEW} else FAILED]
        home.nights()
        assert home.activations <= 1


@pytest.mark.parametrize("state", [{"phase": "starting"}, {"services": {"web": ServiceState(UNHEALTHY)}}])
def test_an_interrupted_update_is_no_success_until_it_is_ready(monkeypatch, state):
    monkeypatch.setattr(run, "MAX_SETTLE_ATTEMPTS", 3)
    home = Home()
    read_state = home.control_read_state
    home.control_read_state = lambda *args: dataclasses.replace(read_state(*args), **state if home.activations else {})
    home.faults[Call("m", "save_record")] = ERROR
    for _ in range(5):
        with pytest.raises(Failure):
            home.nights()
    assert home.messages == [SKIPPED]
    home.control_read_state = read_state
    home.nights()
    assert home.messages == [SKIPPED, UPDATED]
    assert home.entries[-1].outcome == "ok"


@pytest.mark.parametrize(
    "label", ["rpiomega.backup", "rpiomega.backup.dump", "rpiomega.supervisor", "com.docker.swarm.service.name"]
)
def test_an_image_that_changes_our_labels_is_skipped(label):
    home = Home()
    home.configs[NEW] = {"Labels": {label: "x"}}
    home.nights(2)
    assert (home.running, home.messages) == ({"a": OLD}, [SKIPPED])
    home.configs[OLD] = home.configs[NEW]
    home.nights()
    assert home.running == {"a": NEW}


def test_a_new_image_gets_no_port_or_route():
    home = Home()
    labels = {"traefik.http.routers.x.rule": "Host(`bank.local`)", "com.docker.compose.project": "built"}
    home.configs[NEW] = {"ExposedPorts": {"22/tcp": {}}, "Labels": labels}
    home.nights()
    assert dataclasses.replace(home.record, created=1.0) == record_of(version_of(NEW), auto_update=True)


@pytest.mark.parametrize(("key", "name"), [("web_keys", "keys"), ("keys", "shop_web_keys")])
def test_a_new_image_gets_no_volume_of_another_service(key, name):
    old = version_of(mounts=[])
    old.compose["volumes"][key] = {"name": name}
    new = old.with_images({"web": NEW}, {NEW: ["/keys", "/../../etc"]})
    assert new.compose["volumes"][key] == {"name": name}
    assert len(new.names("volumes")) == 3
    assert len(new.data_paths()) == 2 and not new.host_data()
