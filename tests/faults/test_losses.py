"""Permanent losses of servers, managers and disks; foreign swarms; expired certificates; changed addresses."""

import datetime
import re
import time

from cluster import failures, returned_by
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from test_swarm import down, leaderless, up

MOUNT = '{{range .Mounts}}{{if eq .Destination "/var/lib/consul"}}{{.Source}}{{end}}{{end}}'
VOLUME = f"$(docker inspect -f '{MOUNT}' rpiomega-consul)"
STOP = "systemctl stop docker.socket docker"


def forget_consul(fault, cluster, node):
    """Wipe the data of a node's Consul agent, and leave the agent off."""
    fault.touched.add(node)
    fault.undo_later(f"Consul of {node}", lambda: cluster.run(node, "docker start rpiomega-consul", check=False))
    cluster.run(node, f"docker kill rpiomega-consul; rm -rf {VOLUME}/*", 60)


def test_f10_two_of_three_consul_servers_are_permanently_lost(fault, cluster):
    survivor, *lost = cluster.managers
    fault.operator = True
    before = cluster.record()
    for node in lost:
        forget_consul(fault, cluster, node)
    fault.begins(f"Consul's data of {' and '.join(lost)} wiped; then consul.recover_peers on {survivor}")
    cluster.wait("no leader", 60, lambda: not cluster.look([survivor])[survivor]["leader"])
    asked = cluster.call(survivor, "consul.recover_peers", check=False)
    assert (asked["res"], "would make" in asked["message"]) == (False, True), asked
    done = cluster.call(survivor, "consul.recover_peers", f"confirm={survivor}", check=False)
    assert done["res"] is True, done
    fault.measured["new leader, s"] = round(fault.since(), 1)
    assert cluster.record() == before
    for node in lost:
        fault.start_consul(node)
    fault.recovers("three voters", lambda: not cluster.problems())


def test_f23_two_of_three_managers_are_permanently_lost(fault, cluster):
    survivor, *lost = cluster.managers
    fault.operator = True
    fault.touched.update(lost)
    own = cluster.record()["cluster_id"]
    services = {one["ID"] for one in cluster.docker(survivor, "GET", "/services")}
    for node in lost:
        cluster.run(node, f"volume={VOLUME}; {STOP}; rm -rf /var/lib/docker/swarm $volume/*", 120)
    fault.power_off(*lost)
    fault.begins(
        f"swarm and Consul of {' and '.join(lost)} wiped, power off; then the operator's two commands on {survivor}"
    )
    cluster.wait("no leader of Consul", 60, lambda: not cluster.look([survivor])[survivor]["leader"])
    cluster.wait("no leader of the swarm", 60, lambda: leaderless(cluster, survivor))
    applied = cluster.member(survivor)
    assert applied["result"] is False
    assert "no leader" in applied["comment"] or "quorum" in applied["comment"], applied["comment"]
    done = cluster.call(survivor, "consul.recover_peers", f"confirm={survivor}", check=False)
    assert done["res"] is True, done
    wrong = cluster.call(survivor, "swarm.force_new_cluster", "another", check=False)
    assert own in str(wrong), wrong
    done = cluster.call(survivor, "swarm.force_new_cluster", own, check=False)
    assert isinstance(done, dict) and done["cluster_id"] == own, done
    fault.measured["new leader, s"] = round(fault.since(), 1)
    for node in lost:
        fault.power_on(node)
    cluster.wait_salt(cluster.names)
    returned = cluster.apply()
    assert failures(returned) == {}, failures(returned)
    fault.recovers("three managers in the old swarm", lambda: not cluster.problems())
    assert cluster.record()["cluster_id"] == own
    assert {one["ID"] for one in cluster.docker(survivor, "GET", "/services")} == services


def test_f25_a_node_is_reimaged(fault, cluster):
    node = cluster.workers[0]
    old = next(one["id"] for one in cluster.nodes_seen() if one["name"] == node)
    fault.undo_later("labels of the site", lambda: relabel(cluster, node, None))
    relabel(cluster, node, {"disk": "ssd"})
    cluster.must_apply(sls="swarm")
    assert labels(cluster, node) == {"disk": "ssd"}
    fault.touched.add(node)
    fault.begins(f"/var/lib/docker/swarm of {node} wiped")
    cluster.run(node, f"{STOP}; rm -rf /var/lib/docker/swarm; systemctl start docker", 120)
    cluster.wait("the old entry to be down", 60, lambda: not any(up(o) for o in cluster.nodes_seen() if o["id"] == old))
    cluster.wait_salt(cluster.names)
    cluster.must_apply(sls="swarm")

    def repaired():
        entries = [one for one in cluster.nodes_seen() if one["name"] == node]
        return len(entries) == 1 and up(entries[0]) and labels(cluster, node) == {"disk": "ssd"}

    if not repaired():
        cluster.must_apply(*cluster.managers, sls="swarm")
        fault.measured["applies until the old entry was gone"] = 2
    fault.recovers("one entry, with its labels", repaired)


def relabel(cluster, node, wanted):
    """Give a node labels in the site file, or none."""

    def change(site):
        site["nodes"][node].pop("labels", None)
        if wanted:
            site["nodes"][node]["labels"] = wanted

    cluster.change_site(change)
    cluster.wait_salt(cluster.names)  # a new checkout restarts the master


def labels(cluster, node):
    """Return the labels of a node's entry, without rpiomega's own."""
    found = next(one["labels"] for one in cluster.nodes_seen() if one["name"] == node)
    return {
        name: value
        for name, value in found.items()
        if name not in ("rpiomega.given", "rpiomega.member", "rpiomega.remote")
    }


def test_f28_a_node_belongs_to_another_swarm(fault, cluster):
    node = cluster.workers[0]
    fault.operator = True
    fault.touched.add(node)
    old = next(one["id"] for one in cluster.nodes_seen() if one["name"] == node)

    def home():
        cluster.run(node, "docker swarm leave --force", 60, check=False)
        cluster.must_apply(node, sls="swarm")
        cluster.wait(
            "its old entry to be down", 60, lambda: not any(up(o) for o in cluster.nodes_seen() if o["id"] == old)
        )
        cluster.run(cluster.leading(), f"docker node rm {old}", check=False)

    fault.undo_later("the node's way home", home)
    address = cluster.address(node)
    cluster.run(node, f"docker swarm leave; docker swarm init --advertise-addr {address}", 60)
    foreign = cluster.look([node])[node]["cluster_id"]
    fault.begins(f"`docker swarm init` by hand on {node}")
    result = cluster.member(node)
    fault.seconds = round(result["duration"] / 1000, 1)
    assert result["result"] is False
    assert foreign in result["comment"], result["comment"]
    assert cluster.record()["cluster_id"] in result["comment"], result["comment"]
    assert cluster.look([node])[node]["cluster_id"] == foreign
    assert fault.seconds < fault.timeout


def test_f31_a_managers_address_changes(fault, cluster):
    """The board's address differs from the site's and the swarm's, which the owner has not planned."""
    node = cluster.managers[-1]
    address = cluster.address(node)
    other = cluster.lab.address(199)
    fault.touched.add(node)

    def move(old, new):
        # Without promote_secondaries the kernel drops a second address with the first: remove before adding.
        route = f"ip route replace default via {cluster.lab.address(1)}"
        change = f"ip addr del {old}/24 dev eth0; ip addr replace {new}/24 dev eth0; {route}"
        cluster.run(node, f"{change}; systemctl reset-failed docker; systemctl restart docker", 120)

    def edit_firewalls(action):
        for name in cluster.names:
            cluster.run(name, f"nft {action} element inet rpiomega nodes '{{ {other} }}'", check=action == "add")

    # Otherwise the node cannot reach the master, and runs no state at all.
    fault.undo_later("the firewalls", lambda: edit_firewalls("delete"))
    edit_firewalls("add")
    fault.undo_later("the address", lambda: move(other, address))
    fault.begins(f"{node} has {other} instead of {address}, and its engine restarts")
    move(address, other)
    time.sleep(1)
    result = cluster.member(node)
    fault.seconds = round(fault.since(), 1)
    assert result["result"] is False
    assert address in result["comment"], result["comment"]
    assert "address" in result["comment"], result["comment"]


CERTIFICATES = "/var/lib/docker/swarm/certificates"


def expire(fault, cluster, node):
    """Install an expired certificate for a node's next engine start; return its expiry time.

    Virtual Pis share this machine's clock, so the certificate is backdated instead.
    """
    fault.touched.add(node)
    cluster.run(node, STOP, 120)
    pem = cluster.run(node, f"cat {CERTIFICATES}/swarm-node.key").out
    pem = re.sub(r"(?m)^(kek-version|raft-dek): .*\n+", "", pem)  # headers of swarmkit, ca/keyreadwriter.go
    key = serialization.load_pem_private_key(pem.encode(), None)
    old = x509.load_pem_x509_certificate(cluster.run(node, f"cat {CERTIFICATES}/swarm-node.crt").out.encode())
    end = datetime.datetime.now(datetime.timezone.utc).replace(microsecond=0) - datetime.timedelta(hours=1)
    builder = x509.CertificateBuilder(old.issuer, old.subject, key.public_key(), old.serial_number)
    builder = builder.not_valid_before(end - datetime.timedelta(hours=2)).not_valid_after(end)
    made = builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()
    cluster.run(node, f"cat >{CERTIFICATES}/swarm-node.crt <<'PEM'\n{made}PEM\nsystemctl start docker", 120)
    return end.strftime("%Y-%m-%d %H:%M:%S UTC")


def test_f34_a_certificate_expires_while_its_node_is_off(fault, cluster):
    worker, manager = cluster.workers[0], cluster.managers[-1]
    before = {one["name"]: one["id"] for one in cluster.nodes_seen()}
    for node in (worker, manager):
        fault.begins(f"certificates of {worker}, then of {manager}, expired while they were off")
        end = expire(fault, cluster, node)
        state = cluster.wait("the engine's verdict", 60, lambda n=node: cluster.look([n])[n]["state"])
        assert state == "error", state
        result = cluster.member(node)
        assert result["result"] is False
        assert end in result["comment"], result["comment"]
        assert ("rpiomega rebuild" if node == manager else "docker swarm leave") in result["comment"], result["comment"]
        cluster.run(node, "docker swarm leave", 60)  # the others have a quorum; tests/lab/test_rebuild.py has the rest
        job = cluster.call_later(node, "state.single", "swarm.member", "faults")
        if node == manager:
            cluster.wait(f"{node} to have joined", 60, lambda n=node: cluster.look([n])[n]["state"] == "active")
            cluster.must_apply(cluster.master, sls="swarm")
        result = next(iter(returned_by(job.result(fault.timeout)).values()))
        assert result["result"] is True, result["comment"]
        old = before[node]
        cluster.wait("its old entry to be down", 60, lambda i=old: down(cluster, i))
        cluster.must_apply(cluster.master, sls="swarm")
        entry = f"{node} in its old place, its old entry gone"
        fault.recovers(entry, lambda n=node: seats(cluster, n) == [(n in cluster.managers, True)])
        fault.measured[f"{node}, s"] = fault.seconds
        assert old not in [one["id"] for one in cluster.nodes_seen()]


def seats(cluster, name):
    """(manager?, ready?) of each entry of that name."""
    return [(one["role"] == "manager", up(one)) for one in cluster.nodes_seen() if one["name"] == name]
