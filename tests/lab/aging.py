"""What the years do to a node: its certificate expires, a block of a Raft log is overwritten, or its network is gone.

Each function takes a `lab_cluster.Cluster` and a node. A damage takes effect at the next boot.
"""

import contextlib
import datetime
import json
import re
import subprocess

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from rpiomega_lab import engine, pi

SWARM = "/var/lib/docker/swarm"
CONSUL = "/var/lib/docker/volumes/rpiomega-consul/_data"
NETWORK_STORE = "/var/lib/docker/network/files/local-kv.db"
CONTAINERD_STORE = "/var/lib/containerd/io.containerd.metadata.v1.bolt/meta.db"
META_PAGES = 8192  # bytes; BoltDB has checksums only for these
STOP_DOCKER = "systemctl stop docker.socket docker"


def expire_swarm_certificate(cluster, node):
    """Give the node's certificate past dates. Virtual Pis share this machine's clock, so they cannot age.

    Only the Raft log has the CA's key, so the node's own key signs. Docker checks the dates before the signature.
    """
    path = f"{SWARM}/certificates/swarm-node"
    key_pem = re.sub(r"(?m)^(kek-version|raft-dek.*?): .*\n+", "", cluster.on(node, f"cat {path}.key"))
    key = serialization.load_pem_private_key(key_pem.encode(), None)
    old = x509.load_pem_x509_certificate(cluster.on(node, f"cat {path}.crt").encode())
    end = datetime.datetime.now(datetime.UTC) - datetime.timedelta(days=275)
    builder = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), old.serial_number)
    builder = builder.not_valid_before(end - datetime.timedelta(days=90)).not_valid_after(end)
    pem = builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()
    cluster.on(node, f"cat >{path}.crt <<'PEM'\n{pem}PEM")


def days_left(cluster, node):
    """Return the days until the node's certificate expires."""
    certificate = x509.load_pem_x509_certificate(cluster.on(node, f"cat {SWARM}/certificates/swarm-node.crt").encode())
    return (certificate.not_valid_after_utc - datetime.datetime.now(datetime.UTC)).days


def damage_swarm_log(cluster, node):
    """Overwrite the second block of the newest file of the swarm's Raft log."""
    cluster.on(node, STOP_DOCKER)
    _overwrite(cluster, node, f"$(ls {SWARM}/raft/wal-v3-encrypted/*.wal | tail -n 1)", first=1, blocks=1)


def damage_consul_log(cluster, node):
    """Overwrite the two blocks from which BoltDB finds the rest of Consul's Raft log."""
    cluster.on(node, STOP_DOCKER)
    _overwrite(cluster, node, f"$(find {CONSUL}/raft -name raft.db -o -name wal-meta.db)", first=0, blocks=2)


def erase_logs(cluster, node):
    """Delete the Raft logs of the swarm and of Consul, as a file system check may."""
    cluster.on(node, f"{STOP_DOCKER}; rm -r {SWARM}/raft {CONSUL}/raft")


def zero_store(cluster, node, file):
    """Zero a database of Docker or containerd behind its META_PAGES."""
    zero = f"size=$(stat -c %s {file}) && truncate -s {META_PAGES} {file} && truncate -s $size {file}"
    cluster.on(node, f"{STOP_DOCKER} containerd && {zero}")


def _overwrite(cluster, node, file, first, blocks):
    cluster.on(node, f"dd if=/dev/urandom of={file} bs=4096 seek={first} count={blocks} conv=notrunc,nocreat,fsync")


@contextlib.contextmanager
def booted_without_network(cluster, node):
    """Cut a node's power, and boot it without a carrier on its links. They return after the block. Needs root."""
    container = pi.find(engine.connect(), cluster.lab, node)
    pi.kill(container)
    container.start()
    container.reload()
    inside = _ip("link", enter=["nsenter", "--net", f"--target={container.attrs['State']['Pid']}"])
    peers = {link["link_index"] for link in inside if "link_netnsid" in link and link["ifname"].startswith("eth")}
    ports = [link["ifname"] for link in _ip("link") if link["ifindex"] in peers]
    for port in ports:
        subprocess.run(["ip", "link", "set", port, "down"], check=True)
    try:
        assert ports
        assert "NetworkManager" not in engine.run(container, "cat /proc/[0-9]*/comm", check=False), "it was too late"
        yield
    finally:
        for port in ports:
            subprocess.run(["ip", "link", "set", port, "up"], check=True)
        pi.wait_login(cluster.lab, node)


def _ip(*words, enter=()):
    return json.loads(subprocess.run([*enter, "ip", "-json", *words], capture_output=True, check=True).stdout)
