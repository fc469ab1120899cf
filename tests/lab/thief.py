"""What a thief finds on a node's card, and whether the cluster still accepts it.

The stolen credentials are tried from a remaining node, so that they fail by themselves and not at the firewall.
"""

import base64
import configparser
import io
import json
import subprocess
import tarfile

import yaml
from cryptography import x509
from cryptography.exceptions import InvalidSignature

from omega.repository.b2.client import B2Error
from rpiomega.backup.account import Account
from rpiomega_lab import b2_container, remote

MASTER, WITNESS = "rpiomega-master", "rpiomega-2"
SECRETS, CONSUL = "etc/rpiomega/secrets", "etc/rpiomega/consul"
SWARM_CERTIFICATES = "var/lib/docker/swarm/certificates"
CONSUL_REQUEST = """
import http.client, socket, sys
link = http.client.HTTPConnection("localhost")
link.sock = socket.socket(socket.AF_UNIX)
link.sock.connect("/run/rpiomega/consul/http.sock")
link.request("GET", sys.argv[1], headers={"X-Consul-Token": sys.argv[2]})
answer = link.getresponse()
print(answer.status, answer.read().decode())
"""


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
