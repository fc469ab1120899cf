"""The state `systemd_unit.running`, with a real systemd."""

import os
import runpy

import pytest
from systemd_node import ROOT, SystemdNode

from omega.system import systemctl

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="namespaces are made by root")

UNITS = ".config/systemd/user"
DAEMON = """\
[Service]
Environment=VERSION={version}
ExecStart=/bin/sleep infinity
ExecReload=/bin/touch /run/reloaded

[Install]
WantedBy=default.target
"""


@pytest.fixture(scope="module")
def machine(module_sshd):
    machine = SystemdNode(module_sshd)
    try:
        machine.start()
        yield machine
    finally:
        machine.stop()


@pytest.fixture
def state(machine, tmp_path, monkeypatch):
    """Return a function that calls a function of the state module, whose systemctl is that of the node."""
    program = tmp_path / "systemctl"
    program.write_text(f'#!/bin/sh\nexec {" ".join(machine.entered())} {machine.folder}/systemctl "$@"\n')
    program.chmod(0o755)

    def state(function, name, test=False, **arguments):
        module = runpy.run_path(str(ROOT / "_states/systemd_unit.py"), {"__opts__": {"id": "pi-1", "test": test}})
        with monkeypatch.context() as patch:
            patch.setenv("PATH", str(tmp_path), prepend=":")
            patch.setenv("XDG_CONFIG_HOME", str(machine.folder / "home/.config"))  # where a user's units are enabled
            patch.setattr(systemctl, "UNIT_FOLDER", str(machine.folder / "home" / UNITS))
            return module[function](name, **arguments)

    return state


def write(machine, name, text):
    path = machine.folder / "home" / UNITS / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def value(machine, unit, name):
    return machine.inside("systemctl", "show", "--value", f"--property={name}", unit).strip()


def last_reload(machine):
    return machine.inside("systemctl", "show", "--property=UnitsLoadTimestampMonotonic")


def test_a_new_unit_is_enabled_and_started_without_a_reload(machine, state):
    write(machine, "new.service", DAEMON.format(version=1))
    predicted = state("running", "new", test=True, enable=True)
    assert (predicted["result"], predicted["changes"]) == (None, {"new": ["enable", "start"]})
    assert value(machine, "new", "ActiveState") == "inactive"

    before = last_reload(machine)
    result = state("running", "new", enable=True)
    assert (result["result"], result["changes"]) == (True, predicted["changes"])
    assert (value(machine, "new", "ActiveState"), value(machine, "new", "UnitFileState")) == ("active", "enabled")
    again = state("running", "new", enable=True)
    assert (again["result"], again["changes"]) == (True, {})
    assert last_reload(machine) == before
    machine.systemctl("daemon-reload")
    assert last_reload(machine) != before, "this systemd does not report its reloads"


def test_a_unit_is_enabled_without_a_start(machine, state):
    write(machine, "later.service", DAEMON.format(version=1))
    assert state("enabled", "later", test=True)["result"] is None
    assert state("enabled", "later")["changes"] == {"later": ["enable"]}
    assert (value(machine, "later", "ActiveState"), value(machine, "later", "UnitFileState")) == ("inactive", "enabled")
    assert state("enabled", "later")["changes"] == {}


def test_systemd_reloads_only_for_files_that_it_has_not_read(machine, state):
    write(machine, "tuned.service", DAEMON.format(version=1))
    state("running", "tuned")
    before = last_reload(machine)
    assert state("loaded", "label", units=["tuned"])["changes"] == {}
    write(machine, "tuned.service.d/new.conf", "[Service]\nEnvironment=VERSION=2\n")
    assert state("loaded", "label", test=True, units=["tuned"])["result"] is None
    assert last_reload(machine) == before

    assert state("loaded", "label", units=["tuned"])["result"] is True
    assert value(machine, "tuned", "Environment") == "VERSION=2"


def test_a_running_unit_is_enabled_once(machine, state):
    write(machine, "manual.service", DAEMON.format(version=1))
    state("running", "manual")
    assert state("running", "manual", enable=True)["changes"] == {"manual": ["enable"]}
    assert state("running", "manual", enable=True)["changes"] == {}


@pytest.mark.parametrize(
    ("unit", "file", "text"),
    [
        ("edited", "edited.service", DAEMON.format(version=2)),
        ("extended", "extended.service.d/new.conf", "[Service]\nEnvironment=VERSION=2\n"),
    ],
    ids=["file", "drop-in"],
)
def test_a_watch_restarts_a_unit_with_its_changed_files(machine, state, unit, file, text):
    write(machine, f"{unit}.service", DAEMON.format(version=1))
    state("running", unit)
    process = value(machine, unit, "MainPID")
    write(machine, file, text)
    assert state("running", unit)["changes"] == {}, "Salt would not call mod_watch"
    assert state("mod_watch", unit, test=True)["result"] is None
    assert value(machine, unit, "MainPID") == process

    assert state("mod_watch", unit, sfun="running")["changes"] == {unit: ["restart"]}
    assert value(machine, unit, "MainPID") != process
    assert value(machine, unit, "Environment") == "VERSION=2"


def test_a_reload_keeps_the_process(machine, state):
    """A restart of the fence would kill the replicated apps."""
    write(machine, "fence.service", DAEMON.format(version=1))
    state("running", "fence", reload=True)
    process = value(machine, "fence", "MainPID")
    assert state("mod_watch", "fence", reload=True)["result"] is True
    machine.inside("test", "-e", "/run/reloaded")
    assert value(machine, "fence", "MainPID") == process


def test_systemd_reads_the_changed_service_of_a_timer_of_a_target(machine, state):
    write(machine, "jobs.target", "[Unit]\nBindsTo=job.timer\nAfter=job.timer\n")
    write(machine, "job.timer", "[Timer]\nOnActiveSec=1d\n")
    write(machine, "job.service", DAEMON.format(version=1))
    assert state("running", "jobs.target")["result"] is True
    write(machine, "job.service", DAEMON.format(version=2))
    state("running", "jobs.target")
    assert value(machine, "job", "Environment") == "VERSION=2"


@pytest.mark.parametrize(
    ("unit", "text"),
    [
        ("missing", ""),
        ("failing", "[Service]\nType=exec\nExecStart=/no/such/program\n"),
        ("skipped", "[Unit]\nConditionPathExists=/no/such/file\n" + DAEMON.format(version=1)),
    ],
)
def test_a_unit_that_does_not_become_active_fails_the_state(machine, state, unit, text):
    if text:
        write(machine, f"{unit}.service", text)
    for function in ("running", "mod_watch"):
        result = state(function, unit)
        assert (result["result"], result["changes"]) == (False, {})
        assert f"journalctl -u {unit}" in result["comment"]
