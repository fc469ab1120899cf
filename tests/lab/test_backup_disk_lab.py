"""Backups to a disk at home, without a bucket: an absent or full disk, retention, a move and new boards.

The tests are steps, in their order. tests/modules/backup/test_backup_disk_server.py has a read-only disk.
"""

import contextlib
import json

import pytest
from lab_cluster import Cluster

from omega.health.monitoring import silence
from omega.repository import backup_disk
from omega.system import layout
from rpiomega_lab import remote, usb_disk
from rpiomega_lab.usb_disk import MOUNT_POINT

pytestmark = pytest.mark.long

HOLDER, OTHER = "rpiomega-2", "rpiomega-3"
CONFIG = f"{layout.BACKUP_CONFIG}/disk"
LETTER = "/home/pi/letter.txt"
AS_NODE = f"cd {CONFIG}; IFS=: read -r RESTIC_REST_USERNAME RESTIC_REST_PASSWORD < login"
REQUEST = """
import base64, ssl, sys, urllib.request
login = base64.b64encode(open("login", "rb").read().strip()).decode()
request = urllib.request.Request(sys.argv[2], headers={"Authorization": f"Basic {login}"}, method=sys.argv[1])
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.load_verify_locations("ca.pem")
try:
    print(urllib.request.urlopen(request, timeout=5, context=context).status)
except OSError as error:
    print(getattr(error, "code", 0))
"""


@pytest.fixture(scope="module")
def cluster(restore_lab):
    """A cluster whose backups on the disk have a letter of HOLDER and of OTHER."""
    cluster = Cluster(restore_lab("plain"))
    cluster.edit_site(monitoring={})
    cluster.must("apply")
    usb_disk.attach(cluster.lab, HOLDER)
    for node in (HOLDER, OTHER):
        cluster.on(node, f"echo from {node} > {LETTER}")
    cluster.must("backup", "init", "--disk", f"{HOLDER}:{MOUNT_POINT}")  # it ends with the first backup
    return cluster


def findings(cluster, *command):
    """Return (node, check) of a command's findings about the disk and about failed jobs."""
    found = json.loads(cluster.rpiomega(*command, "--json").stdout)["findings"]
    checks = ("backup-disk", "backup-failed", "drill-failed")
    return [(finding["node"], finding["check"]) for finding in found if finding["check"].startswith(checks)]


def wait_for_metric(cluster, node, name, value):
    line = f"rpiomega_{name}{{}} {value}.0"
    cluster.wait(line, lambda: line in cluster.on(node, f"cat {silence.TEXT_DIR}/rpiomega.prom"))


def url_of(cluster, node):
    return cluster.on(node, f"cat {CONFIG}/repository").removeprefix("rest:")


def snapshots(cluster, node):
    """Return the IDs of a node's snapshots, as the disk has them."""
    name = url_of(cluster, node).rpartition("/")[2]
    return cluster.on(HOLDER, f"ls {backup_disk.folder(MOUNT_POINT, cluster.lab.name)}/{name}/snapshots").split()


def request(cluster, method, url):
    """Send a request from OTHER, with its login; return the status, or 0 without a response."""
    return int(cluster.on(OTHER, f"cd {CONFIG}; {remote.quote('python3', '-c', REQUEST, method, url)}"))


@contextlib.contextmanager
def absent(cluster):
    usb_disk.detach(cluster.lab, HOLDER)
    try:
        yield
        assert cluster.on(HOLDER, f"ls -A {MOUNT_POINT}") == "", "this is on the card"
    finally:
        usb_disk.attach(cluster.lab, HOLDER)


@contextlib.contextmanager
def full(cluster):
    cluster.on(HOLDER, f"fallocate -l 1T {MOUNT_POINT}/filler; cat /dev/zero >> {MOUNT_POINT}/filler", check=False)
    try:
        yield
    finally:
        cluster.on(HOLDER, f"rm {MOUNT_POINT}/filler")


def test_a_node_neither_deletes_its_history_nor_reads_anothers(cluster):
    before = snapshots(cluster, OTHER)
    own = f"{url_of(cluster, OTHER)}/snapshots/{before[0]}"
    assert [request(cluster, method, own) for method in ("GET", "DELETE", "POST")] == [200, 403, 403]
    assert request(cluster, "GET", f"{url_of(cluster, cluster.master)}/config") == 401
    maintenance = own.replace(f":{backup_disk.PORT}/", f":{backup_disk.MAINTENANCE_PORT}/")
    assert request(cluster, "DELETE", maintenance) in (0, 401)
    assert snapshots(cluster, OTHER) == before


@pytest.mark.parametrize("fault", [absent, full])
def test_a_fault_is_reported_once_and_ends_without_an_apply(cluster, fault):
    with fault(cluster):
        assert cluster.rpiomega("backup", "now", OTHER, timeout=150).returncode == 1
        assert cluster.rpiomega("backup", "drill", OTHER, timeout=150).returncode == 1
        assert findings(cluster, "status") == [(HOLDER, "backup-disk")]
        wait_for_metric(cluster, HOLDER, "backup_disk_failed", 1)
        wait_for_metric(cluster, OTHER, "backup_missed_disk", 1)
    wait_for_metric(cluster, HOLDER, "backup_disk_failed", 0)
    assert findings(cluster, "backup", "status") == [(HOLDER, "backup-disk-missed")]
    cluster.must("backup", "now", OTHER)
    assert findings(cluster, "backup", "status") == []


def test_the_master_deletes_old_snapshots_and_the_drill_passes(cluster):
    before = set(snapshots(cluster, OTHER))
    restic = "restic --repository-file repository --password-file password --cacert ca.pem --no-cache"
    for day in (1, 2, 3):
        tags = f"rpiomega,group=files,mode=hot,run=old{day}"
        backup = f"{restic} backup --tag {tags} --time '2020-01-0{day} 00:00:00' {LETTER}"
        cluster.on(OTHER, f"set -a; {AS_NODE}; {backup}")
    old = set(snapshots(cluster, OTHER)) - before
    cluster.on(cluster.master, "systemctl start rpiomega-backup-forget", timeout=900)
    assert old - set(snapshots(cluster, OTHER))
    cluster.must("backup", "drill", OTHER)


def test_the_disk_moves_to_another_node_with_its_history(cluster):
    usb_disk.detach(cluster.lab, HOLDER)
    usb_disk.attach(cluster.lab, OTHER)
    cluster.edit_site(backup={"node": OTHER})
    cluster.must("apply")
    assert cluster.on(HOLDER, f"systemctl is-active {backup_disk.UNIT}", check=False) == "inactive"
    cluster.on(HOLDER, f"rm {LETTER}")
    cluster.must("restore", "file", f"{HOLDER}:{LETTER}", "--yes")
    assert cluster.on(HOLDER, f"cat {LETTER}") == f"from {HOLDER}"
    cluster.must("backup", "now", HOLDER)
    assert findings(cluster, "status") == []


def test_a_blank_board_with_the_disk_replaces_its_node(cluster):
    """The disk is on OTHER by now."""
    cluster.new_cards(OTHER)
    usb_disk.attach(cluster.lab, OTHER)
    cluster.must("replace", OTHER, "--yes")
    assert cluster.on(OTHER, f"cat {LETTER}") == f"from {OTHER}"
    cluster.must("backup", "now")
    cluster.must("backup", "drill")
    cluster.wait_healthy()
    cluster.must("verify")


def test_a_new_master_gets_its_files_from_the_disk_of_another_node(cluster, restic, tmp_path):
    master = cluster.master
    phrase = tmp_path / "phrase"
    phrase.touch(0o600)
    phrase.write_text("correct horse battery staple")
    archive = str(tmp_path / "master.age"), "--passphrase-file", str(phrase)
    cluster.on(master, f"echo from {master} > {LETTER}")
    cluster.must("backup", "master", *archive)
    cluster.must("backup", "now", master)

    cluster.new_cards(master)
    cluster.must("replace", master, "--from", *archive, "--yes", timeout=2400)
    assert cluster.on(master, f"cat {LETTER}") == f"from {master}"
    cluster.must("backup", "now")
    cluster.wait_healthy()
