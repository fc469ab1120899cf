"""Upgrade from Debian 12 to 13: each node gets a new SD card and its data from the backup (docs/how-to/nodes.md).

The lab's Debian 12 has only Docker 20.10. While that leads the swarm, a newer manager cannot look for a volume that it
does not have, so the app is on the manager that comes last.
"""

import bz2
import functools
import hashlib
import http.server
import ipaddress
import re
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from lab_cluster import Cluster, failed

from rpiomega_lab import household, remote
from tests import restic_program

pytestmark = pytest.mark.long
OLD, NEW = "bookworm", "trixie"


@pytest.fixture(scope="module")
def mirror(tmp_path_factory):
    """An HTTP mirror of restic's releases for the Pis, because Debian 12's restic is too old."""
    folder = tmp_path_factory.mktemp("releases")
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=str(folder))
    with http.server.ThreadingHTTPServer(("", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield folder, server.server_port
        server.shutdown()


def publish_restic(lab, folder, port):
    """Publish this machine's restic on the mirror; return the section `backup.restic` of the site file."""
    program = restic_program.path()
    version = re.search(r"restic (\S+)", subprocess.check_output([program, "version"], text=True))[1]
    architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
    packed = bz2.compress(Path(program).read_bytes(), 1)
    (folder / f"v{version}").mkdir()
    (folder / f"v{version}" / f"restic_{version}_linux_{architecture}.bz2").write_bytes(packed)
    gateway = next(ipaddress.ip_network(lab.subnet).hosts())
    sums = {architecture: hashlib.sha256(packed).hexdigest()}
    return {"version": version, "mirror": f"http://{gateway}:{port}", "sha256": sums}


def test_each_node_gets_the_new_release_and_its_data(make_lab, mirror):
    lab = make_lab("newrelease", 3, b2=True, release=OLD, docker="distribution", salt="pip")
    cluster = Cluster(lab)
    cluster.edit_site(backup={"restic": publish_restic(lab, *mirror)})
    cluster.set_up()
    for node in cluster.names:  # Debian 12 has no Compose 2
        remote.send(lab, node, Path(sys.executable).with_name("docker-compose"), "/tmp/docker-compose")
        cluster.on(node, "install -D -t /usr/local/lib/docker/cli-plugins /tmp/docker-compose")
    cluster.deploy(cluster.master)
    swarm, lab.release = cluster.swarm_id(), NEW
    for node in reversed(cluster.names):
        cluster.must("maintenance", node, "--stop", "--reason", f"{OLD} to {NEW}")
        cluster.must("backup", "now", node)
        options = ()
        if node == cluster.master:
            cluster.must("backup", "kit", "--out", cluster.kit)
            options = ("--from", cluster.kit)
        cluster.must("shutdown", node, "--yes")
        cluster.new_cards(node)
        cluster.must("replace", node, "--yes", *options, *cluster.admin_key, timeout=2400)
        assert f"VERSION_CODENAME={NEW}" in cluster.on(node, "cat /etc/os-release")
        household.check(lab)
        cluster.wait_for_voters()
    assert cluster.swarm_id() == swarm
    assert failed(cluster.apply()) == {}
    cluster.assert_converged()
    cluster.must("backup", "now")
    cluster.wait_healthy()
