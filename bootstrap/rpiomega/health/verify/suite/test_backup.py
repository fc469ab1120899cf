"""Checks of the state `backup`."""

import json
import re
import time

import pytest

FOLDER = "/etc/rpiomega/backup"
STATE = "/var/lib/rpiomega/backup/state.json"
FILES = ("repository", "password", "aws", "settings.json")


@pytest.fixture
def enabled(site):
    """Skip the check if the site has no backups."""
    if not site["backup"]["bucket"]:
        pytest.skip("the site has no backup.bucket")


@pytest.mark.usefixtures("enabled")
def test_restic_is_new_enough(host):
    actual = host.run("restic version")
    version = re.search(r"restic (\d+)\.(\d+)\.\d+", actual.stdout)
    assert version, (
        f"`restic version` prints {(actual.stderr.strip() or actual.stdout.strip() or 'nothing').splitlines()[-1]}"
    )
    # --stdin-from-command and the exit codes for a missing repository, a lock and a wrong password came with 0.17.
    assert (int(version[1]), int(version[2])) >= (0, 17), f"restic is version {version[0].split()[1]}"


def test_backup_secrets_are_private_and_exist_only_if_configured(host, site, node):
    present = [name for name in FILES if host.file(f"{FOLDER}/{name}").exists]
    if not site["backup"]["bucket"]:
        assert present == [], f"{FOLDER}/{present[0]} exists, and the site has no backup.bucket"
        return
    missing = [name for name in FILES if name not in present]
    assert missing == [], f"{FOLDER}/{missing[0]} is missing"
    listing = host.check_output(f"find {FOLDER} -printf '%m %u %p\\n'").splitlines()
    for line in listing:
        mode, user, path = line.split(" ", 2)
        assert user == "root", f"{path} belongs to {user}"
        assert mode in ("600", "700"), f"{path} has mode {mode}"
    has_maintenance = host.file(f"{FOLDER}/maintenance").exists
    assert has_maintenance == ("master" in node["roles"]), (
        f"{FOLDER}/maintenance is {'present' if has_maintenance else 'missing'}"
    )


@pytest.mark.usefixtures("enabled")
def test_backup_timers_follow_the_configured_schedule(host, site, node):
    drill = site["backup"]["drill"]["every"] != "off"
    master = "master" in node["roles"]
    for name, active in (("backup", True), ("backup-drill", drill), ("backup-forget", master)):
        timer = host.service(f"rpiomega-{name}.timer")
        assert timer.is_running == active, f"rpiomega-{name}.timer is {'not ' if active else ''}active"
        # testinfra's is_enabled raises for a unit that does not exist.
        enabled = host.run("systemctl is-enabled %s", timer.name).stdout.strip() == "enabled"
        assert enabled == active, f"rpiomega-{name}.timer is {'not ' if active else ''}enabled"
    shown = host.check_output("systemctl show --property=TimersCalendar rpiomega-backup.timer")
    assert f"OnCalendar=*-*-* {site['backup']['schedule']}:00 " in shown, f"rpiomega-backup.timer has {shown}"


@pytest.mark.hint("on the node: sudo systemctl start rpiomega-backup; journalctl -u rpiomega-backup")
@pytest.mark.usefixtures("enabled")
def test_the_newest_backup_is_not_overdue(host, site):
    actual = host.file(STATE)
    assert actual.exists, "no backup has run on this node yet"
    state = json.loads(actual.content_string)
    cause = (state.get("last") or {}).get("message") or "no cause is recorded"
    assert state.get("success"), f"no backup has succeeded on this node yet: {cause}"
    hours = (time.time() - state["success"]) / 3600
    limit = site["backup"]["max_age"]
    assert hours <= limit, f"the newest backup is {hours:.0f} h old, and backup.max_age is {limit} h: {cause}"
