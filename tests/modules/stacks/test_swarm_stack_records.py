"""`swarm.deploy_stack` and `swarm.remove_stack` with real engines and Consul: commit, rollback and outdated records.

The workstation and the master's pillar are stand-ins. tests/lab/test_deploy_lab.py has the real ones.
"""

import base64
import time

import pytest
import stack_site
from dockerds import missing
from stack_site import small, writes

from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.apps.records import record_store
from omega.apps.records.record_store import AppRecord, StackRecord
from omega.cluster.swarm import tasks
from omega.system import execution, job
from omega.system.dockerd import STACK_NAME

pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(missing()), reason=missing() or "runs")]
site, minion, engine = stack_site.site, stack_site.minion, stack_site.engine

NAME = "shop"
CRASH = ["/bin/sh", "-c", "echo no such table: orders; exit 1"]


def record_of(version, *more_services, **service):
    """Return the record of a stack whose config is named after `version`, as `rpiomega deploy` names it."""
    config = f"{NAME}_settings-{version}"
    compose = small(configs=["settings"], deploy={"restart_policy": {"delay": "1s"}}, **service)
    compose["services"] |= dict.fromkeys(more_services, compose["services"]["app"])
    compose["configs"] = {"settings": {"name": config, "file": config, "labels": {record_store.VERSIONED: "true"}}}
    files = {config: base64.b64encode(version.encode()).decode()}
    return StackRecord(time.time(), 180, compose=compose, files=files).to_text()


class Workstation:
    """Calls the manager, and saves the record in the pillar when the manager asks for that."""

    def __init__(self, minion, engine):
        self.minion = minion
        self.engine = engine
        self.records = {}
        self._pending = None

    def deploy(self, record, **options):
        self._pending = record
        return self.minion.call("swarm.deploy_stack", NAME, record, **options)

    def remove(self):
        self._pending = None
        return self.minion.call("swarm.remove_stack", NAME)

    def on_progress(self, what, commit=False):
        if not commit:
            return
        self.records.pop(NAME, None)
        if self._pending:
            self.records[NAME] = self._pending

    def apply(self):
        result = self.minion.state("swarm.stack", NAME)
        assert result["result"] is True, result["comment"]
        return result

    def objects(self):
        """Return the names of the stack's services and configs."""
        label = {"label": f"{STACK_NAME}={NAME}"}
        return {item["Spec"]["Name"] for kind in ("services", "configs") for item in self.engine.listed(kind, label)}


@pytest.fixture
def workstation(site, minion, engine, monkeypatch):
    workstation = Workstation(minion, engine)
    monkeypatch.setitem(site.pillar, "rpiomega_secrets", {"stacks": workstation.records})
    monkeypatch.setattr(execution, "current_pillar", lambda opts, grains: site.pillar)
    monkeypatch.setattr(job, "progress", workstation.on_progress)
    monkeypatch.setattr(tasks, "CRASH_LOOP_GRACE", 1)
    yield workstation
    if workstation.objects():
        workstation.remove()


@pytest.fixture
def first(workstation):
    """The record of a running version with two services."""
    record = record_of("one", "extra")
    assert "error" not in workstation.deploy(record)
    assert workstation.records == {NAME: record}
    return record


def test_a_first_deployment_that_crashes_is_removed_and_its_log_returned(workstation):
    result = workstation.deploy(record_of("one", command=CRASH))
    assert result["logs"] == {"shop_app": ["no such table: orders"]}
    assert (workstation.objects(), workstation.records) == (set(), {})


def test_an_update_is_predicted_and_prunes_services_and_old_configs(site, workstation, first):
    second, written = record_of("two"), writes(site)
    predicted = workstation.deploy(second, test=True)
    assert {"service shop_app", "service shop_extra"} <= set(predicted["changes"])
    assert (writes(site), workstation.records) == (written, {NAME: first})

    assert "error" not in workstation.deploy(second)
    assert workstation.objects() == {"shop_app", "shop_settings-two"}
    assert workstation.records == {NAME: second}


def test_an_update_that_crashes_is_rolled_back(workstation, first):
    assert "error" in workstation.deploy(record_of("two", command=CRASH))
    assert workstation.objects() == {"shop_app", "shop_extra", "shop_settings-one"}
    assert workstation.records == {NAME: first}
    assert workstation.apply()["changes"] == {}


def test_an_outdated_record_undoes_neither_a_deployment_nor_a_removal(workstation, first):
    """The master was restored from a backup, or has rendered the pillar before the command."""
    assert "error" not in workstation.deploy(record_of("two"))
    workstation.records[NAME] = first
    assert len(workstation.apply()["warnings"]) == 1
    assert workstation.objects() == {"shop_app", "shop_settings-two"}

    workstation.remove()
    assert workstation.records == {}
    workstation.records[NAME] = first
    assert len(workstation.apply()["warnings"]) == 1
    assert workstation.objects() == set()


def test_an_apps_supervisor_is_created_once_and_repaired_by_an_apply(site, workstation, engine):
    """It gets no task, because no node has the app's data."""

    def record(*services, **fields):
        version = AppVersion({"name": NAME, "services": dict.fromkeys(services, {})}, **fields)
        return AppRecord(time.time(), 180, version=version).to_text()

    def deployed_spec():
        (service,) = engine.listed("services", {"label": f"{STACK_NAME}={NAME}"})
        return service["Spec"]

    written = writes(site)
    assert list(workstation.deploy(record("web"), test=True)["changes"]) == ["service shop_supervisor"]
    assert writes(site) == written

    for text in (record("web"), record("web", "db", replicate="auto")):
        assert "error" not in workstation.deploy(text, wait=False)
        assert workstation.records == {NAME: text}
        assert workstation.apply()["changes"] == {}
    spec = deployed_spec()
    assert spec["Labels"][naming.SERVICES_LABEL] == "db,web"

    engine.update_service("shop_supervisor", lambda old: {**old, "Mode": {"Replicated": {"Replicas": 0}}})
    assert workstation.apply()["changes"]
    assert deployed_spec() == spec
