"""A worker, a manager and the master are stolen, one after the other; the owner follows docs/how-to/stolen-board.md.

The stolen credentials are tried from a remaining node, so that they fail by themselves and not at the firewall.
"""

import base64
import configparser
import io
import json
import os
import re
import shlex
import subprocess
import tarfile
from pathlib import Path

import pytest
import yaml
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from lab_cluster import Cluster

from omega.b2.client import B2Error
from rpiomega.backup.account import Account
from rpiomega_lab import b2_container, household, pi, remote, state

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("restic")]
DOCUMENT = Path(__file__).parents[2] / "docs" / "how-to" / "stolen-board.md"
MASTER, WITNESS, MANAGER, WORKER = "rpiomega-master", "rpiomega-2", "rpiomega-3", "rpiomega-4"
SECRETS, CONSUL = "etc/rpiomega/secrets", "etc/rpiomega/consul"
SWARM_CERTIFICATES = "var/lib/docker/swarm/certificates"
CONSUL_REQUEST = """
import http.client, sys
link = http.client.HTTPConnection("127.0.0.1", 8500)
link.request("GET", sys.argv[1], headers={"X-Consul-Token": sys.argv[2]})
answer = link.getresponse()
print(answer.status, answer.read().decode())
"""


@pytest.fixture(scope="module")
def cluster(make_lab):
    """Three managers and a worker with backups. The household's data is on WITNESS and WORKER."""
    if name := os.environ.get("RPIOMEGA_LAB"):
        return Cluster(state.existing(name))
    cluster = Cluster(make_lab("stolen", 4, b2=True)).set_up()
    cluster.on(MASTER, f"for node in {MASTER} {MANAGER}; do docker node update --availability pause $node; done")
    cluster.deploy()
    cluster.on(MASTER, f"for node in {MASTER} {MANAGER}; do docker node update --availability active $node; done")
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


def read_card(cluster, node):
    """Return path -> text of the files that contain a node's credentials."""
    command = f"sudo tar -C / --dereference --hard-dereference -cf - etc/rpiomega etc/salt/pki {SWARM_CERTIFICATES}"
    data = subprocess.run(remote.argv(cluster.lab, node, command), capture_output=True, check=True, timeout=120).stdout
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        return {item.name: tar.extractfile(item).read().decode(errors="replace") for item in tar if item.isfile()}


def consul(cluster, path, token):
    """Return (status, body) of a request to the master's agent, which is always a server."""
    status, _, body = cluster.on(MASTER, remote.quote("python3", "-c", CONSUL_REQUEST, path, token)).partition(" ")
    return int(status), body


def is_issued_by(certificate, authority):
    leaf, root = (x509.load_pem_x509_certificates(text.encode())[0] for text in (certificate, authority))
    try:
        leaf.verify_directly_issued_by(root)
    except (InvalidSignature, ValueError):
        return False
    return True


def salt_accepts(cluster, node, card):
    """Return whether the master accepts the minion key on a card."""
    settings = {"id": node, "master": cluster.lab.node_address(MASTER), "root_dir": "/run/thief", "master_tries": 1}
    files = {"etc/salt/minion": json.dumps(settings)}
    files |= {path: card[path] for path in ("etc/salt/pki/minion/minion.pem", "etc/salt/pki/minion/minion.pub")}
    script = ["rm -rf /run/thief", "mkdir -p /run/thief/etc/salt/pki/minion", "cd /run/thief"]
    script += [f"echo {base64.b64encode(text.encode()).decode()} | base64 -d > {path}" for path, text in files.items()]
    script.append("timeout 90 salt-call -c /run/thief/etc/salt --out=txt test.ping")
    answer = cluster.on(WITNESS, "; ".join(script), check=False)
    cluster.on(MASTER, f"rm -f /etc/salt/pki/master/minions_pre/{node} /etc/salt/pki/master/minions_denied/{node}")
    return "local: True" in answer


def b2_accepts(cluster, card):
    """Return whether B2 accepts any key on a card."""
    keys = [yaml.safe_load(text) for path, text in card.items() if path.startswith(SECRETS) and "key_id: " in text]
    aws = configparser.ConfigParser()
    aws.read_string(card["etc/rpiomega/backup/aws"])
    keys.append({"key_id": aws["default"]["aws_access_key_id"], "key": aws["default"]["aws_secret_access_key"]})
    for key in keys:
        try:
            return bool(Account(str(key["key_id"]), key["key"], b2_container.endpoint(cluster.lab)).call("whoami"))
        except B2Error:
            continue
    return False


def credentials(cluster, node, card, tokens):
    """Return credential -> whether the cluster accepts the stolen one. `tokens`: those that the thief has read."""
    master, witness = read_card(cluster, MASTER), read_card(cluster, WITNESS)
    agent, certificate = json.loads(card[f"{CONSUL}/consul.json"]), card[f"{SWARM_CERTIFICATES}/swarm-node.crt"]
    status, keyring = consul(cluster, "/v1/operator/keyring", master[f"{SECRETS}/consul/management.token"])
    assert status == 200, keyring
    node_id = x509.load_pem_x509_certificates(certificate.encode())[0].subject.rfc4514_string().split(",")[0][3:]
    accepted = {
        "Salt key": salt_accepts(cluster, node, card),
        "B2 key": b2_accepts(cluster, card),
        "gossip key": any(agent["encrypt"] in ring["Keys"] for ring in json.loads(keyring)),
        "Consul token": any(consul(cluster, "/v1/acl/token/self", token)[0] == 200 for token in tokens["consul"]),
        "join token": bool(set(tokens["swarm"]) & set(join_tokens(cluster))),
        "swarm entry": node_id in cluster.on(WITNESS, "docker node ls -q").split(),
    }
    if agent["server"]:
        accepted["Consul CA"] = is_issued_by(card[f"{CONSUL}/tls/cert.pem"], witness[f"{CONSUL}/tls/ca.pem"])
        accepted["swarm CA"] = is_issued_by(certificate, witness[f"{SWARM_CERTIFICATES}/swarm-root-ca.crt"])
    if node == MASTER:
        pinned = witness["etc/salt/pki/minion/minion_master.pub"]
        accepted["master key"] = pinned.strip() == card["etc/salt/pki/master/master.pub"].strip()
        accepted["phrase"] = card[f"{SECRETS}/backup/recovery"] == master[f"{SECRETS}/backup/recovery"]
        accepted["passwords"] = any(witness["etc/rpiomega/backup/password"].strip() in text for text in card.values())
    return accepted


def join_tokens(cluster):
    return cluster.on(WITNESS, "docker swarm join-token -q worker; docker swarm join-token -q manager").split()


def steal(cluster, node):
    """Copy a node's credentials and check that they all work; return a function that lists those that still do."""
    card = read_card(cluster, node)
    agent = json.loads(card[f"{CONSUL}/consul.json"])
    tokens = {"swarm": join_tokens(cluster), "consul": [agent["acl"]["tokens"]["agent"]]}
    if agent["server"]:  # its Raft log contains all tokens
        tokens["consul"] += [text for path, text in read_card(cluster, MASTER).items() if path.endswith("token")]
    before = credentials(cluster, node, card, tokens)
    assert all(before.values()), before
    return lambda: [name for name, accepted in credentials(cluster, node, card, tokens).items() if accepted]


def assert_healthy(cluster):
    """The household has all its data, and the cluster matches the site file. The backup includes the check's writes."""
    household.check(cluster.lab, timeout=240)
    cluster.must("backup", "now")
    cluster.wait("`rpiomega status` to end with 0", lambda: cluster.rpiomega("status").returncode == 0)
    assert " 0 changed, 0 failed" in cluster.must("apply")


def test_a_worker_that_keeps_running(cluster):
    still_valid, site = steal(cluster, WORKER), cluster.lab.site_file.read_text()
    services = [service for service in ("db", "notes", "sensors", "inbox") if cluster.running(service, [WORKER])]
    assert services
    before_the_theft = cluster.on(MASTER, "date -u +%FT%TZ").strip()
    cluster.on(WORKER, "touch /home/pi/planted")
    cluster.must("backup", "now", WORKER)
    # The thief claims the master's swarm entry, so that the wrong node would be removed.
    claim = json.dumps({"node_id": cluster.on(MASTER, "docker info -f '{{.Swarm.NodeID}}'")})
    cluster.on(WORKER, remote.quote("salt-call", "consul.put", f"key=rpiomega/swarm/nodes/{WORKER}", f"value={claim}"))

    output = follow(cluster, "A worker")
    assert still_valid() == []
    assert [service for service in services if f"household_{service}: " not in output] == []
    assert "secret household_db_password" in output
    assert [line.split()[0] for line in cluster.swarm_nodes()] == [WITNESS, MANAGER, MASTER]
    new_key = read_card(cluster, MASTER)[f"{SECRETS}/consul/gossip.key"]
    search = remote.quote("grep", "-rlF", "-e", new_key, "/etc", "/var/cache/salt", "/var/lib/docker/volumes")
    assert cluster.on(WORKER, search, check=False) == ""
    connect = f"timeout 5 bash -c '</dev/tcp/{cluster.lab.node_address(MASTER)}/4506' && echo open"
    assert cluster.on(WORKER, connect, check=False) == ""

    cluster.lab.site_file.write_text(site)
    cluster.must("bootstrap", MASTER)
    assert cluster.rpiomega("accept", WORKER).returncode == 1
    assert WORKER not in cluster.on(MASTER, "ls /etc/salt/pki/master/minions").split()
    cluster.new_cards(WORKER)
    follow(cluster, "Restore the data on a new board", "--at", before_the_theft)
    assert "planted" not in cluster.on(WORKER, "ls /home/pi")
    assert_healthy(cluster)


def test_a_manager_that_keeps_running(cluster, docker):
    cluster.on(
        MASTER, f"salt-call consul.put key=rpiomega/mine value=kept token=$(cat /{SECRETS}/consul/management.token)"
    )
    still_valid, swarm = steal(cluster, MANAGER), cluster.swarm_id()
    follow(cluster, "A manager")
    assert still_valid() == []
    pi.kill(pi.find(docker, cluster.lab, MANAGER))

    cluster.edit_site(nodes={WORKER: {"roles": ["manager"]}})
    follow(cluster, "Continue without it")
    assert cluster.swarm_id() == swarm
    assert "kept" in cluster.on(MASTER, "salt-call consul.get key=rpiomega/mine decode=True")
    assert_healthy(cluster)


def test_the_master(cluster, docker):
    still_valid, site = steal(cluster, MASTER), cluster.lab.site_file.read_text()
    cluster.new_cards(MASTER)
    # The lab has started all its boards, and has listed them in the site file.
    pi.kill(pi.find(docker, cluster.lab, MANAGER))
    cluster.lab.site_file.write_text(site)
    follow(cluster, "The master")
    assert still_valid() == []
    cluster.must("backup", "kit", "--check", str(cluster.lab.folder / "new-kit.txt"))
    assert cluster.rpiomega("backup", "kit", "--check", cluster.kit).returncode == 1
    assert_healthy(cluster)
