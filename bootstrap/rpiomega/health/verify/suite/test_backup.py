"""Checks of the state `backup`."""

import json
import re
import time

import pytest

FOLDER = "/etc/rpiomega/backup"
STATE = "/var/lib/rpiomega/backup/state.json"
TARGET_FILES = {
    "disk": ("settings.json", "disk/repository", "disk/password", "disk/login", "disk/ca.pem"),
    "bucket": ("settings.json", "repository", "password", "aws"),
}
# Folder -> the targets that need it. The first also has the recovery kit's password.
MASTER_FOLDERS = {"maintenance": {"disk", "bucket"}, "maintenance/nodes": {"bucket"}, "disk/maintenance": {"disk"}}
# Ends with 0 if the server at the URL in the first file has a certificate from the CA in the second.
HANDSHAKE = """
import socket, ssl, sys, urllib.parse
url = urllib.parse.urlsplit(open(sys.argv[1]).read().removeprefix("rest:"))
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.load_verify_locations(sys.argv[2])
context.wrap_socket(socket.create_connection((url.hostname, url.port), 20), server_hostname=url.hostname)
"""


def targets(site):
    """Return the names of the site's backup targets."""
    return [target for target in TARGET_FILES if site["backup"][target]]


@pytest.fixture
def enabled(site):
    """Skip the check if the site has no backups."""
    if not targets(site):
        pytest.skip("the site has no backups")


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
    present = {name for names in TARGET_FILES.values() for name in names if host.file(f"{FOLDER}/{name}").exists}
    expected = {name for target in targets(site) for name in TARGET_FILES[target]}
    assert present <= expected, f"{FOLDER}/{min(present - expected)} exists, and the site has no such backup target"
    assert present == expected, f"{FOLDER}/{min(expected - present)} is missing"
    if not expected:
        return
    listing = host.check_output(f"find {FOLDER} -printf '%m %u %p\\n'").splitlines()
    for line in listing:
        mode, user, path = line.split(" ", 2)
        assert user == "root", f"{path} belongs to {user}"
        assert mode in ("600", "700"), f"{path} has mode {mode}"
    for name, used_by in MASTER_FOLDERS.items():
        path = f"{FOLDER}/{name}"
        is_needed = "master" in node["roles"] and not used_by.isdisjoint(targets(site))
        assert host.file(path).exists == is_needed, f"{path} is {'missing' if is_needed else 'present'}"


@pytest.mark.hint("rpiomega backup status")
def test_the_backup_disk_is_reachable_over_tls(host, site):
    if not site["backup"]["disk"]:
        pytest.skip("the site has no backup.disk")
    result = host.run("python3 -I -c %s %s %s", HANDSHAKE, f"{FOLDER}/disk/repository", f"{FOLDER}/disk/ca.pem")
    assert result.rc == 0, result.stderr.strip().rpartition("\n")[2]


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
    limit = site["backup"]["max_age"]
    for target in targets(site):
        # A restored node knows only the time of the backup that it came from.
        succeeded_at = state.get("targets", {}).get(target, state).get("success")
        assert succeeded_at, f"no backup to the {target} has succeeded on this node yet: {cause}"
        hours = (time.time() - succeeded_at) / 3600
        assert hours <= limit, f"the {target}'s newest backup is {hours:.0f} h old (backup.max_age: {limit}): {cause}"
