"""The master loses its secrets, and is replaced from its archive while it runs (docs/how-to/restore.md).

The household's data is on another node. A master that has died is replaced from its archive in test_backup_disk_lab.py,
and from the kit in test_deploy_lab.py and test_stolen_board.py.
"""

import re
import shlex
import subprocess

import pytest
import yaml
from lab_cluster import Cluster, failed

from rpiomega_lab import household, remote

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("restic")]
COPIED = "etc/rpiomega/secrets"
SUMS = "sudo sh -c 'cd /etc && sha256sum rpiomega/secrets/consul/ca.pem salt/pki/master/master.pub'"


@pytest.fixture(scope="module")
def cluster(restore_lab, tmp_path_factory):
    """Three managers with backups and the household, and a copy of the master's secrets."""
    cluster = Cluster(restore_lab("managers"))
    cluster.deploy(cluster.names[1])
    cluster.must("backup", "now")
    cluster.wait_healthy()  # until then the master is the only voter, and its loss the loss of Consul
    cluster.id, cluster.task, cluster.record = cluster.swarm_id(), task(cluster), record(cluster)

    folder = tmp_path_factory.mktemp("copy")
    (folder / "phrase").write_text("correct horse battery staple")
    (folder / "phrase").chmod(0o600)
    cluster.phrase, cluster.saved = ("--passphrase-file", str(folder / "phrase")), str(folder / "master")
    cluster.copy = folder / "secrets.tar"
    with cluster.copy.open("wb") as file:
        over_ssh(cluster, f"sudo tar -C / -cpf - {COPIED}", stdout=file)
    return cluster


def put_back(cluster):
    with cluster.copy.open("rb") as file:
        over_ssh(cluster, "sudo tar -C / -xpf -", stdin=file)


def over_ssh(cluster, command, **streams):
    """Run a command on the master, with a file as its input or its output."""
    argv = remote.argv(cluster.lab, cluster.master, command)
    subprocess.run(argv, check=True, timeout=60, **streams)


def record(cluster):
    """The swarm's record in Consul with its indexes: what was written before, and not again."""
    return cluster.salt(cluster.master, "consul.get", "key=rpiomega/swarm/record")["data"][0]


def task(cluster):
    """The database's container, and when it started."""
    command = "docker ps -q --filter name=household-db | xargs docker inspect -f '{{.Id}} {{.State.StartedAt}}'"
    return cluster.on(cluster.node_of("db"), command)


def assert_same_cluster(cluster):
    """Swarm and Consul are the old ones, the database never stopped, and another apply changes nothing."""
    cluster.wait_healthy()
    assert (cluster.swarm_id(), record(cluster), task(cluster)) == (cluster.id, cluster.record, cluster.task)
    household.check(cluster.lab)
    cluster.assert_converged()


def test_without_its_secrets_no_second_cluster_begins(cluster):
    cluster.new_cards(cluster.master)
    cluster.forget_host_keys(cluster.master)
    assert cluster.rpiomega("bootstrap", "--new-master", timeout=600).returncode == 0
    assert cluster.rpiomega("accept").returncode == 0
    said = failed(cluster.apply())
    assert "certificate authority" in " ".join(said.pop(cluster.master))
    assert len(said) == 2
    assert all("belongs to a Consul cluster with another" in " ".join(comments) for comments in said.values()), said
    assert cluster.on_master("sudo docker ps -aq") == ""
    assert task(cluster) == cluster.task

    put_back(cluster)
    cluster.on_master("sudo salt '*' saltutil.refresh_pillar")
    assert failed(cluster.apply()) == {}
    cluster.must("backup", "now", cluster.master)  # nothing was restored: `status` knows no backup of this card
    assert_same_cluster(cluster)


def test_a_running_master_is_retired_and_replaced_without_losing_a_write(cluster):
    """By the commands that the refusal names. The service writes its last line while it stops.

    The site file is lost too, and comes back from the archive.
    """
    master, archive, sums = cluster.master, cluster.saved, cluster.on_master(SUMS)
    image = cluster.on(master, "docker service inspect -f '{{.Spec.TaskTemplate.ContainerSpec.Image}}' front_web")
    script = "trap 'echo last >> /data/log; exit' INT TERM; echo started >> /data/log; sleep 86400 & wait"
    options = f"--name writer --constraint node.hostname=={master} --mount source=log,target=/data --entrypoint sh"
    cluster.on(master, f"docker service create --quiet {options} {image} -c {shlex.quote(script)}", timeout=300)
    replace = ("replace", master, "--from", archive, *cluster.phrase, *cluster.admin_key, "--yes")
    cluster.must("backup", "master", archive, *cluster.phrase)
    done = cluster.rpiomega(*replace)
    assert done.returncode == 1, done.stderr
    commands = [text.split() for text in re.findall(r"rpiomega ([^&\n]+)", done.stderr.replace("FILE", archive))]
    assert [words[0] for words in commands] == ["maintenance", "backup", "backup", "reset", "shutdown"], done.stderr

    answers = {"reset": ["--yes"], "shutdown": ["--yes"]}
    for words in commands:
        if words[0] == "shutdown":
            assert cluster.on(master, "ls -d /etc/salt/pki /etc/rpiomega/secrets/consul 2>/dev/null || true") == ""
            assert "rpiomega-backup" not in cluster.on(master, "systemctl list-timers")
        cluster.must(*words, *(cluster.phrase if archive in words else answers.get(words[0], [])))
    cluster.new_cards(master)
    site = yaml.safe_load(cluster.lab.site_file.read_text())
    site["rpiomega"].pop("apps", None)  # `site add --from` returns those
    cluster.lab.site_file.unlink()
    cluster.must(*replace, timeout=2400)
    assert yaml.safe_load(cluster.lab.site_file.read_text()) == site

    log = "cat /var/lib/docker/volumes/log/_data/log"
    cluster.wait("the service to start again", lambda: cluster.on(master, log).count("started") > 1)
    assert cluster.on(master, log).split()[:3] == ["started", "last", "started"]
    assert cluster.on_master(SUMS) == sums
    cluster.must("backup", "now")
    cluster.wait_healthy()
    assert cluster.swarm_id() == cluster.id
    household.check(cluster.lab)
    cluster.assert_converged()
