"""Backups, from `backup init` to a damaged bucket: three virtual Pis and the lab's stand-in for Backblaze B2."""

import io
import json
import subprocess
import sys
import time
from pathlib import Path

import pytest
from b2sdk.v3 import B2Api, InMemoryAccountInfo
from lab_cluster import BUCKET, Cluster

from rpiomega_lab import b2_container, remote

pytestmark = pytest.mark.long

STATE = "/var/lib/rpiomega/backup/state.json"
APP_FOLDER = "volume:/srv/rpiomega-data/household"  # the name of its group
SEARCH = Path(__file__).parents[1] / "faults" / "secrets_search.py"
# Where the secrets of backups belong; everywhere else they are leaks.
PLACES = ("/etc/rpiomega/backup/", "/etc/rpiomega/secrets/backup/", "/var/cache/salt/master/pillar/")
FOLDERS = ("/etc", "/var", "/run", "/srv", "/tmp", "/home", "/root", "/opt/rpiomega")


class Backups(Cluster):
    """A cluster whose site file has backups."""

    def status(self):
        """Return what `rpiomega backup status --json` says."""
        return json.loads(self.rpiomega("backup", "status", "--json").stdout)

    def state(self, node):
        """Return a node's state.json."""
        return json.loads(self.on(node, f"cat {STATE}"))


@pytest.fixture(scope="module")
def backups(make_lab):
    """A cluster with the household. `node` has the volume of `notes`, a file, and a volume that is not saved."""
    made = Backups(make_lab("backup", 3, b2=True))
    made.edit_site(backup={"volumes": {"cache": "no"}})
    made.set_up().deploy()
    made.node = made.node_of("notes")
    made.on(made.node, "docker run -d --restart unless-stopped -v cache:/data python:3-slim sleep 1000000")
    made.on(made.node, "echo first > /home/pi/notes.txt; chown pi: /home/pi/notes.txt; chmod 640 /home/pi/notes.txt")
    return made


@pytest.fixture(scope="module")
def saved(backups):
    """The cluster after its first `rpiomega backup now`; `now` is its JSON."""
    backups.now = json.loads(backups.must("backup", "now", "--json", timeout=900))
    return backups


def test_before_the_first_run_every_node_is_reported_and_its_timer_is_set(backups):
    done = backups.rpiomega("backup", "status", "--json")
    found = json.loads(done.stdout)
    assert done.returncode == 1
    assert {one["node"] for one in found["findings"] if one["check"] == "backup-never"} == {*backups.lab.node_names()}
    assert not [one for one in found["findings"] if one["check"] == "backup-timer"]
    for node in found["nodes"].values():
        assert 0 < node["next"] - time.time() < 26 * 3600


def test_a_timer_starts_a_run_while_the_salt_master_is_stopped(backups, wait):
    node, drop_in = backups.node, "/run/systemd/system/rpiomega-backup.timer.d"
    soon = "[Timer]\\nOnCalendar=\\nOnCalendar=*:*:0/20\\nRandomizedDelaySec=0\\n"
    backups.on_master("sudo systemctl stop salt-master")
    try:
        backups.on(node, f"mkdir -p {drop_in} && printf '{soon}' > {drop_in}/soon.conf && systemctl daemon-reload")
        backups.on(node, "systemctl restart rpiomega-backup.timer")
        wait(f"the timer of {node}", 300, lambda: backups.status()["nodes"][node]["success"])
    finally:
        backups.on(node, f"rm -r {drop_in} && systemctl daemon-reload && systemctl restart rpiomega-backup.timer")
        backups.on_master("sudo systemctl start salt-master")
    wait("the run's end", 300, lambda: not backups.status()["nodes"][node]["running"])


def test_now_saves_every_group_of_every_node(saved):
    results = saved.now["results"]
    assert set(results) == {*saved.lab.node_names()}
    master = {group["name"] for group in results[saved.master]["groups"]}
    assert master >= {"files", "swarm", "consul", "salt"}
    mine = {group["name"]: group for group in results[saved.node]["groups"]}
    assert set(mine) >= {"files", "swarm", APP_FOLDER}
    assert {name: group["message"] for name, group in mine.items() if not group["ok"]} == {}
    modes = {group["name"]: group["mode"] for result in results.values() for group in result["groups"]}
    assert (modes[APP_FOLDER], modes["volume:household_db"]) == ("pause", "dump")
    assert 0 < mine[APP_FOLDER]["paused_seconds"] < 5
    assert {item["name"]: item["hint"] for item in results[saved.node]["skipped"]}["volume:cache"] == ""
    assert saved.on(saved.node, "docker ps -q --filter status=paused") == ""


def test_a_run_goes_on_without_the_command_that_started_it_and_another_follows_it(saved, wait):
    before = saved.state(saved.node)["last"]["id"]
    line = [sys.executable, "-m", "rpiomega", "backup", "now", saved.node, "--site", str(saved.lab.site_file)]
    process = subprocess.Popen(line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    wait("the run to begin", 120, lambda: saved.status()["nodes"][saved.node]["running"] == "backup")
    process.kill()
    process.wait(timeout=30)
    done = saved.rpiomega("backup", "now", saved.node, timeout=300)
    assert done.returncode == 0, done.stdout
    assert "a backup was already running" in done.stdout
    assert saved.state(saved.node)["last"]["id"] != before


def test_a_file_and_a_folder_come_back_as_they_were(saved):
    saved.on(saved.node, "echo broken > /home/pi/notes.txt; chmod 600 /home/pi/notes.txt")
    saved.must("restore", "file", f"{saved.node}:/home/pi/notes.txt", "--yes")
    assert saved.on(saved.node, "cat /home/pi/notes.txt; stat -c '%U %a' /home/pi/notes.txt") == "first\npi 640"
    assert "broken" in saved.on(saved.node, "cat /home/pi/notes.txt.before-restore-*")
    saved.must("restore", "file", f"{saved.node}:/home/pi", "--to", "/tmp/before", "--yes")
    assert "first" in saved.on(saved.node, "grep -rh . /tmp/before --include=notes.txt")


def test_no_secret_is_where_it_does_not_belong(saved):
    """Searched by value: files, job cache, journal; argv and environment while a run and a drill work."""
    secrets = _secrets(saved)
    text = json.dumps(secrets)
    for what in ("now", "drill"):
        line = [sys.executable, "-m", "rpiomega", "backup", what, "--site", str(saved.lab.site_file)]
        process = subprocess.Popen(line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        looks = 0
        while process.poll() is None:
            found = [hit for node in saved.lab.node_names() for hit in _search(saved, node, text, "environ")]
            assert found == []
            looks += 1
        assert looks > 2
    for node in saved.lab.node_names():
        hits = _search(saved, node, text, *FOLDERS, "journal")
        assert [hit for hit in hits if not hit[1].startswith(PLACES)] == []
        assert [hit for hit in hits if hit[2]] == []


def test_a_flipped_byte_in_the_bucket_turns_the_drill_red(saved):
    """Last of all: the damage stays."""
    _flip(saved, f"hosts/{saved.node}/data/")
    done = saved.rpiomega("backup", "drill", saved.node, timeout=900)
    assert done.returncode == 1, done.stdout
    red = saved.rpiomega("backup", "status", "--json")
    checks = {(one["node"], one["check"]): one for one in json.loads(red.stdout)["findings"]}
    assert red.returncode == 1
    assert checks[saved.node, "drill-failed"]["severity"] == "error"
    assert saved.rpiomega("status").returncode == 1


def _secrets(cluster):
    """Return name -> [value] of the master's secrets of backups, without what is no secret (IDs, addresses)."""
    folder = "/etc/rpiomega/secrets/backup"
    found = {}
    for path in cluster.on(cluster.master, f"find {folder} -type f ! -name '*.json'").split():
        content = cluster.on(cluster.master, f"cat {path}")
        fields = dict(line.split(": ", 1) for line in content.splitlines() if ": " in line)
        found[path.removeprefix(folder)] = [fields.get("key", content.strip()).strip("\"'")]
    record = json.loads(cluster.on(cluster.master, f"cat {folder}/generations.json"))
    found |= {f"password of {name}": entry["passwords"] for name, entry in record["nodes"].items()}
    assert len(found) >= 3 + 2 * len(cluster.lab.node_names()), sorted(found)
    assert min(len(value[0]) for value in found.values()) > 20
    return found


def _search(cluster, node, secrets, *places):
    remote.send(cluster.lab, node, SEARCH, "/tmp/secrets_search.py")
    line = remote.argv(cluster.lab, node, f"sudo nice -n 19 python3 /tmp/secrets_search.py {' '.join(places)}")
    done = subprocess.run(line, input=secrets, capture_output=True, text=True, timeout=300, check=True)
    return json.loads(done.stdout)


def _flip(cluster, prefix):
    """Change one byte in the middle of every pack, as a damaged store would."""
    key = dict(line.split(": ") for line in (cluster.lab.folder / "b2-admin").read_text().splitlines())
    api = B2Api(InMemoryAccountInfo())
    api.authorize_account(key["key_id"].strip('"'), key["key"].strip('"'), realm=b2_container.endpoint(cluster.lab))
    bucket = api.get_bucket_by_name(BUCKET)
    for version, _ in list(bucket.ls(prefix, recursive=True)):
        content = bytearray(_content(bucket, version.file_name))
        content[len(content) // 2] ^= 1
        bucket.upload_bytes(bytes(content), version.file_name)


def _content(bucket, name):
    target = io.BytesIO()
    bucket.download_file_by_name(name).save(target)
    return target.getvalue()
