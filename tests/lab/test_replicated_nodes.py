"""The primary of a replicated app dies, is stolen, and is removed. The tests are steps, in their order.

The app's failover is manual, so each change of the primary is the command's. tests/faults has the automatic ones.
The lost node is also the standby of a second app.
"""

import json

import commands
import pytest
import yaml
from lab_cluster import Cluster

from omega.replication.daemon import MOUNT_POOL
from omega.system import layout
from rpiomega_lab import remote

pytestmark = pytest.mark.long
APP, OTHER = "notebook", "calendar"
PORTS = {APP: 8090, OTHER: 8091}
PORT = PORTS[APP]
SECOND, THIRD, WORKER = "rpiomega-2", "rpiomega-3", "rpiomega-4"
COMPOSE = """\
name: {name}
x-replicate: manual
services:
  main:
    image: python:3-slim
    command: python -m http.server -d /data 8000
    init: true
    ports: ["{port}:8000"]
    volumes: [data:/data]
volumes: {{data: {{}}}}
"""


@pytest.fixture(scope="module")
def cluster(restore_lab):
    """Three managers with pools, and a worker."""
    cluster = Cluster(restore_lab("workers"))
    cluster.edit_site(replication={"size": "1G"})
    cluster.must("apply")
    deploy(cluster, "--node", THIRD)
    deploy(cluster, "--node", SECOND, app=OTHER)
    write(cluster, "other", OTHER)
    return cluster


def deploy(cluster, *options, app=APP):
    """A deployment ends with a copy, which spares the wait for the next one."""
    (file := cluster.lab.folder / f"{app}.yaml").write_text(COMPOSE.format(name=app, port=PORTS[app]))
    cluster.must("deploy", str(file), "--ingress=none", *options)


def roles(cluster, app=APP):
    """Return the primary and the standby."""
    (row,) = commands.parsed(cluster.rpiomega("ps", app, "--json"))
    return *row["nodes"], row["replica"]["standby"]


def write(cluster, text, app=APP):
    cluster.must("exec", app, "main", "--", "sh", "-c", f"echo {text} > /data/note")


def served_by(cluster, node, app=APP, path="note"):
    url = f"http://localhost:{PORTS[app]}/{path}"
    program = f"import urllib.request as web; print(web.urlopen('{url}').read().decode())"
    return cluster.wait(f"{app} on {node}", lambda: cluster.on(node, remote.quote("python3", "-c", program)).strip())


def test_a_pool_grows_in_use_but_not_beyond_its_card(cluster):
    without_btrfs = f"unshare --mount sh -c 'mount --bind /dev/null /proc/filesystems && {MOUNT_POOL} 1G'"
    for command, named in ((f"{MOUNT_POOL} 100T", "free"), (f"{MOUNT_POOL} 512M", "shrink"), (without_btrfs, "btrfs")):
        assert named in cluster.on(THIRD, f"! {command} 2>&1").splitlines()[-1]

    containers = f"docker ps -q --filter label=rpiomega.app={APP} | xargs docker inspect -f '{{{{.State.StartedAt}}}}'"
    before = cluster.on(THIRD, containers)
    cluster.edit_site(replication={"size": "1100M"})
    cluster.must("apply")
    assert cluster.on(THIRD, f"df -m --output=size {layout.POOL}").split()[-1] == "1100"
    assert cluster.on(THIRD, containers) == before


def test_the_app_does_not_move_to_a_node_whose_program_holds_its_port(cluster):
    before = roles(cluster)
    cluster.on(SECOND, f"systemd-run --unit other python3 -m http.server {PORT}")
    served_by(cluster, SECOND, path="")
    done = cluster.rpiomega("move", APP, "--to", SECOND, "--yes")
    cluster.on(SECOND, "systemctl stop other")
    assert (done.returncode, str(PORT) in done.stderr, roles(cluster)) == (1, True, before)


def test_replace_prefers_the_copy_to_the_older_backup(cluster):
    write(cluster, "backed up")
    cluster.must("backup", "now", THIRD)
    write(cluster, "copied")
    deploy(cluster)
    _, standby = roles(cluster)
    cluster.new_cards(THIRD)
    cluster.must("replace", THIRD, "--yes", *cluster.admin_key)
    assert served_by(cluster, standby) == "copied"
    folder = f"{layout.APP_DATA}/{APP}"
    cluster.on(THIRD, f"test ! -e {folder} && test ! -e {folder}.kept")


def test_an_eviction_fails_the_app_over_although_the_board_keeps_running(cluster):
    cluster.must("move", APP, "--to", THIRD, "--yes")
    write(cluster, "stolen")
    deploy(cluster)
    _, standby = roles(cluster)
    assert roles(cluster, OTHER) == (SECOND, THIRD)
    cluster.consul_kv("put home/light on")
    swarm = cluster.swarm_id()
    cluster.must("remove", THIRD, "--compromised", "--yes", *cluster.admin_key)
    assert (served_by(cluster, standby), served_by(cluster, SECOND, OTHER)) == ("stolen", "other")

    cluster.edit_site(nodes={WORKER: {"roles": ["manager"]}})
    cluster.must("up", timeout=3000)
    assert (cluster.swarm_id(), cluster.consul_kv("get home/light")) == (swarm, "on")
    cluster.wait("other standbys", lambda: THIRD not in (*roles(cluster), *roles(cluster, OTHER)))
    cluster.must("backup", "now")
    cluster.wait("`rpiomega status` to end with 0", lambda: cluster.rpiomega("status").returncode == 0)


def test_remove_moves_the_app_with_its_last_write(cluster):
    cluster.must("move", APP, "--to", WORKER, "--yes")
    _, standby = roles(cluster)
    site = yaml.safe_load(cluster.lab.site_file.read_text())
    del site["rpiomega"]["nodes"][WORKER]
    write(cluster, "last")
    cluster.lab.site_file.write_text(yaml.safe_dump(site))
    cluster.must("remove", WORKER, "--yes", *cluster.admin_key)
    assert served_by(cluster, standby) == "last"


def test_a_removed_app_is_not_reported_as_down(cluster):
    cluster.must("rm", APP, "--yes")
    findings = json.loads(cluster.rpiomega("status", "--json").stdout)["findings"]
    assert [finding for finding in findings if finding["check"] == "replica-down"] == []
