"""State `backup` under the site's options, compiled by Salt: units and timers of each node, and no secret in it."""

import json
import os
import pathlib
import shutil
import subprocess

import formula_minion
import pytest
import salt.loader
from backup_pillar import NODES, SECRETS, pillar_of

from rpiomega.repair.recovery import RESTORE_STATES

ROOT = pathlib.Path(__file__).resolve().parents[3]
FILES = ROOT / "salt/backup/files"
UNITS = ("rpiomega-backup", "rpiomega-backup-drill", "rpiomega-backup-forget")


@pytest.fixture(scope="module")
def render(tmp_path_factory):
    """render("pi2", backup={...}) gives {(ID, state): chunk} of state `backup` on that node."""
    opts = formula_minion.options(tmp_path_factory.mktemp("minion"))
    grains = salt.loader.grains(opts)

    def render(node="pi1", secrets=True, sls="backup", system=None, **backup):
        pillar = {"rpiomega": {"cluster": "omega", "nodes": NODES, "backup": {"bucket": "omega-backup", **backup}}}
        pillar.update({"rpiomega_secrets": pillar_of(node, "/store")["rpiomega_secrets"]} if secrets else {})
        if "disk" in backup and node == "pi1":
            pillar["rpiomega_secrets"]["backup"]["server"] = {"key": SECRETS["key"]}
        here = {**opts, "id": node, "pillar": pillar, "grains": {**grains, "id": node, **(system or {})}}
        low = salt.loader.minion_mods(here, utils=salt.loader.utils(here))["state.show_low_sls"](sls)
        assert all(isinstance(chunk, dict) for chunk in low), low
        assert not [key for key, secret in SECRETS.items() if secret in json.dumps(low)]
        return {(chunk["__id__"], chunk["state"]): chunk for chunk in low}

    return render


@pytest.fixture
def units_installed(monkeypatch):
    """The node has the units of an earlier apply."""
    isfile = os.path.isfile
    monkeypatch.setattr(os.path, "isfile", lambda path: "/etc/systemd/system/rpiomega-" in str(path) or isfile(path))


def running(found):
    return {name for name, state in found if state == "systemd_unit"}


@pytest.mark.usefixtures("units_installed")
def test_each_node_has_its_timers_and_the_master_the_retention_timer(render):
    master, worker = render("pi1"), render("pi2")
    assert running(master) == {"rpiomega-backup-new.path", *(f"{unit}.timer" for unit in UNITS)}
    assert running(worker) == {"rpiomega-backup-new.path", "rpiomega-backup.timer", "rpiomega-backup-drill.timer"}
    assert ("backup.repositories", "backup") in master
    assert ("backup.repositories", "backup") not in worker
    assert worker["rpiomega-backup-forget.timer", "service"]["fun"] == "dead"
    assert worker["backup.files", "backup"]["settings"]["keep"] == {"daily": 7, "weekly": 4, "monthly": 6}
    assert worker["backup.restic", "backup"]["version"] == "0.20.0"


@pytest.mark.usefixtures("units_installed")
def test_a_site_without_a_bucket_has_no_timer_no_unit_and_no_file(render):
    found = render("pi1", bucket="")
    assert running(found) == set()
    assert {name for (name, state), chunk in found.items() if chunk["fun"] == "absent"} >= {
        f"{unit}.{kind}" for unit in UNITS for kind in ("timer", "service")
    }
    assert found["rpiomega-backup-new.path", "service"]["fun"] == "dead"
    assert found["backup.files", "backup"]["fun"] == "unconfigured"
    assert ("backup.restic", "backup") not in found


def test_a_board_that_waits_for_its_restore_gets_credentials_but_no_unit(render):
    (sls,) = [name for name in RESTORE_STATES if name.startswith("backup")]
    assert [name for name, _ in render("pi1", sls=sls)] == ["backup.restic", "backup.files", "backup.repositories"]


def test_a_site_that_never_had_backups_has_no_state_for_units(render):
    assert list(render("pi1", bucket="")) == [("backup.files", "backup")]


def test_no_state_of_the_highstate_has_a_condition_for_which_salt_loads_every_module():
    applied = [path for path in (ROOT / "salt").glob("*/*.sls") if path.name != "clean.sls"]
    conditions = ("- onlyif:", "- unless:", "- creates:", "- check_cmd:")
    assert [path for path in applied if any(condition in path.read_text() for condition in conditions)] == []


def test_a_run_without_the_masters_secrets_leaves_backups_as_they_are(render):
    assert render("pi1", secrets=False) == {}
    assert render("pi1", secrets=False, bucket="") == {}


@pytest.mark.usefixtures("units_installed")
def test_a_drill_can_be_monthly_or_off(render):
    def calendar(**backup):
        chunk = render("pi2", **backup)["rpiomega-backup-drill.timer", "file"]
        return chunk["context"]["calendar"] if chunk["fun"] == "managed" else None

    assert calendar() == "Sun *-*-* 03:30:00"
    assert calendar(drill={"every": "monthly"}, schedule="23:30") == "*-*-01 02:30:00"
    assert calendar(drill={"every": "off"}) is None


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="systemd-analyze reads the times")
@pytest.mark.parametrize("backup", [{}, {"schedule": "22:15"}, {"drill": {"every": "monthly"}}])
def test_systemd_parses_every_schedule(render, backup):
    chunks = [chunk for chunk in render("pi1", **backup).values() if "calendar" in chunk.get("context", {})]
    assert len(chunks) == 3
    for chunk in chunks:
        command = ["systemd-analyze", "calendar", chunk["context"]["calendar"]]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="systemd-analyze reads the units")
def test_systemd_accepts_the_units(render, tmp_path):
    (tmp_path / "bin").mkdir()
    program = tmp_path / "bin/salt-call"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    names = []
    for (name, state), chunk in render("pi1").items():
        if state != "file":
            continue
        text = (FILES / chunk["source"].rsplit("/", 1)[1]).read_text()
        for key, value in chunk.get("context", {}).items():
            text = text.replace("{{ " + key + " }}", value)
        (tmp_path / name).write_text(text.replace("=salt-call ", f"={program} "))
        names.append(str(tmp_path / name))
    assert len(names) == 8
    done = subprocess.run(["systemd-analyze", "verify", *names], capture_output=True, text=True, check=False)
    ours = [line for line in done.stderr.splitlines() if "rpiomega-" in line]
    assert ours == []


@pytest.mark.parametrize(
    ("release", "architecture", "state"),
    [("trixie", "armhf", "pkg"), ("bookworm", "arm64", "archive"), ("bookworm", "armhf", "test")],
)
def test_the_disks_node_gets_its_server_from_the_distribution_or_the_vendor(render, release, architecture, state):
    found = render("pi1", system={"oscodename": release, "osarch": architecture}, bucket="", disk="/mnt/usb")
    assert ("backup.server.program", state) in found
    assert {"backup.server.service", "rpiomega-backup.timer"} <= running(found)
    assert {"backup": "backup.server.folder"} in found["backup.server.unit", "file"]["require"]


@pytest.mark.usefixtures("units_installed")
def test_the_disks_former_node_stops_serving(render):
    assert render("pi2", disk="/mnt/usb")["backup.server_clean.service", "service"]["fun"] == "dead"
