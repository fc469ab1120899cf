"""A worker and the master are stolen in turn; the owner follows docs/how-to/access.md.

The journey evicts a manager and replaces it; test_replicated_nodes.py continues without it.
"""

import json
import re
import shlex
from pathlib import Path

import pytest
from lab_cluster import Cluster
from thief import MASTER, SECRETS, WITNESS, read_card, steal

from omega.system import layout
from rpiomega_lab import household, remote

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("restic")]
DOCUMENT = Path(__file__).parents[2] / "docs" / "how-to" / "access.md"
MANAGER, WORKER = "rpiomega-3", "rpiomega-4"


@pytest.fixture(scope="module")
def cluster(restore_lab):
    """Three managers and a worker with backups. The household's data is on WORKER."""
    cluster = Cluster(restore_lab("workers"))
    cluster.deploy(WORKER)
    cluster.must("backup", "now")
    cluster.must("backup", "kit", "--out", cluster.kit)
    return cluster


def follow(cluster, heading, *replace_options):
    """Run the commands of a section of the document, with answers to their prompts; return their output."""
    folder, output = cluster.lab.folder, ""
    (folder / "phrase").write_text("correct horse battery staple")
    (folder / "phrase").chmod(0o600)
    admin_key = ["--admin-key-file", str(folder / "b2-admin")]
    answers = {
        "remove": ["--yes", *admin_key],
        "replace": ["--yes", *admin_key, *replace_options],
        "backup master": ["--passphrase-file", str(folder / "phrase")],
    }
    block = re.search(rf"## {heading}\n.*?```sh\n(.*?)```", DOCUMENT.read_text(), re.DOTALL)[1]
    for line in block.replace("FILE", cluster.kit).replace(" new-", f" {folder}/new-").splitlines():
        program, *words = shlex.split(line, comments=True)
        assert program == "rpiomega"
        output += cluster.must(*words, *answers.get(words[0], answers.get(" ".join(words[:2]), [])), timeout=2400)
    return output


def assert_healthy(cluster):
    """The household has all its data, and the cluster matches the site file. The backup includes the check's writes."""
    household.check(cluster.lab, timeout=240)
    cluster.must("backup", "now")
    cluster.wait("`rpiomega status` to end with 0", lambda: cluster.rpiomega("status").returncode == 0)
    assert " 0 changed, 0 failed" in cluster.must("apply")


def apps_start_after_a_boot(cluster, node):
    """Boot a node, and return whether the household runs on it once the node has decided.

    Swarm's order to stop may have reached the running node. It must also decide without that, as after it was off.
    """
    cluster.on(node, f"touch {layout.APP_VERSIONS}/{household.APP}/assigned")
    with cluster.powered_off(node):
        pass
    has_ended = "systemctl show rpiomega-autostart -P ExecMainExitTimestamp"
    cluster.wait("the decision about its apps", lambda: cluster.on(node, has_ended).strip())
    assert "was removed from the cluster" in cluster.on(node, "journalctl -b -u rpiomega-autostart")
    return bool(cluster.on(node, f"docker ps -q --filter label=com.docker.compose.project={household.APP}"))


def test_a_worker_that_keeps_running(cluster):
    still_valid, site = steal(cluster, WORKER), cluster.lab.site_file.read_text()
    before_the_theft = cluster.on(MASTER, "date -u +%FT%TZ").strip()
    cluster.on(WORKER, "touch /home/pi/planted")
    cluster.must("backup", "now", WORKER)
    # The thief claims the master's swarm entry, so that the wrong node would be removed.
    claim = json.dumps({"node_id": cluster.on(MASTER, "docker info -f '{{.Swarm.NodeID}}'")})
    cluster.on(WORKER, remote.quote("salt-call", "consul.put", f"key=rpiomega/swarm/nodes/{WORKER}", f"value={claim}"))

    output = follow(cluster, "A worker")
    assert still_valid() == []
    assert "/srv/rpiomega-data/household" in output
    assert [line.split()[0] for line in cluster.swarm_nodes()] == [WITNESS, MANAGER, MASTER]
    new_key = read_card(cluster, MASTER)[f"{SECRETS}/consul/gossip.key"]
    search = remote.quote("grep", "-rlF", "-e", new_key, "/etc", "/var/cache/salt", "/var/lib/docker/volumes")
    assert cluster.on(WORKER, search, check=False) == ""
    connect = f"timeout 5 bash -c '</dev/tcp/{cluster.lab.node_address(MASTER)}/4506' && echo open"
    assert cluster.on(WORKER, connect, check=False) == ""

    assert not apps_start_after_a_boot(cluster, WORKER)

    cluster.lab.site_file.write_text(site)
    cluster.must("bootstrap", MASTER)
    assert cluster.rpiomega("accept", WORKER).returncode == 1
    assert WORKER not in cluster.on(MASTER, "ls /etc/salt/pki/master/minions").split()
    cluster.new_cards(WORKER)
    follow(cluster, "Restore the data on a new board", "--at", before_the_theft)
    assert "planted" not in cluster.on(WORKER, "ls /home/pi")
    assert cluster.on(WORKER, "cat /etc/rpiomega/backup/repository").strip().endswith(f"/hosts/{WORKER}/2")
    assert f"backup delete {WORKER}" in cluster.must("backup", "list")
    cluster.must("backup", "delete", WORKER, "--yes", *cluster.admin_key)
    assert "backup delete" not in cluster.must("backup", "list")
    assert_healthy(cluster)


def test_the_master(cluster):
    still_valid = steal(cluster, MASTER)
    cluster.new_cards(MASTER)
    follow(cluster, "The master")
    assert still_valid() == []
    cluster.must("backup", "kit", "--check", str(cluster.lab.folder / "new-kit.txt"))
    assert cluster.rpiomega("backup", "kit", "--check", cluster.kit).returncode == 1
    assert_healthy(cluster)
