"""Host faults: engine restarts, power loss, disk, kernel features and clock."""

import json
import random
import threading
import time

from cluster import returned_by
from nodes import FOLDER
from test_losses import CERTIFICATES, expire
from test_swarm import leave, reachable, running, spread


def test_f41_the_engine_restarts_in_the_middle_of_a_join(fault, cluster):
    node = cluster.workers[0]
    leave(fault, cluster, node)
    pause = fault.pause_at(node, "omega.cluster.swarm.api.Engine.join")
    job = cluster.call_later(node, "state.single", "swarm.member", "faults", patch=pause.patch)
    pause.wait()
    fault.begins(f"engine of {node} restarted as it sends its request to join")
    pause.go()
    fault.restart_docker(node)
    result = next(iter(returned_by(job.result(fault.timeout)).values()))
    assert result["result"] is True, result["comment"]
    fault.recovers("the node to be ready", lambda: ready(cluster, node) == 1)
    assert ready(cluster, node) == 1


def ready(cluster, name):
    """How many entries of that name are ready."""
    return sum(one["name"] == name and one["state"] == "ready" for one in cluster.nodes_seen())


OVERLAY = "faults-overlay"  # a network, and a service in it


def test_g14_a_stopped_engine_has_left_the_interface_of_an_overlay_network(fault, cluster):
    node = cluster.workers[0]
    manager = cluster.leading()
    fault.touched.add(node)
    network_id = cluster.run(manager, f"docker network create --driver overlay {OVERLAY}").out
    fault.undo_later(OVERLAY, lambda: cluster.run(manager, f"docker service rm {OVERLAY}; docker network rm {OVERLAY}"))
    options = f"--name {OVERLAY} --network {OVERLAY} --constraint node.hostname=={node} --init --no-resolve-image"
    cluster.run(manager, f"docker service create --quiet --detach {options} {cluster.image()} sleep 1000000")
    cluster.wait("the task", 60, lambda: node in cluster.tasks(OVERLAY))
    network = cluster.docker(manager, "GET", f"/networks/{OVERLAY}")
    vni = int(network["Options"]["com.docker.network.driver.overlay.vxlanid_list"])
    leftover = f"vx-{vni:06x}-{network_id[:5]}"

    fault.stop_unit(node, "docker.socket docker")
    fault.undo_later("the interfaces", lambda: cluster.run(node, f"ip link delete {leftover}; ip link delete vx-owner"))
    # Its name is enough to block the network. The VNI is taken if dockerd has not yet moved the real one to the host.
    cluster.run(node, f"ip link show {leftover} || ip link add {leftover} type vxlan id 6 dstport 4789")
    cluster.run(node, "ip link add vx-owner type vxlan id 7 dstport 8472")
    fault.begins(f"the engine of {node} started with a leftover interface of an overlay network")
    cluster.run(node, "systemctl start docker", 120)
    fault.recovers("the task to run again", lambda: node in cluster.tasks(OVERLAY))
    assert "vx-owner" in cluster.run(node, "ls /sys/class/net").out.split()


def test_f45_all_nodes_lose_power_and_come_back_in_any_order(fault, cluster):
    ids = {node: fact["node_id"] for node, fact in cluster.look().items()}
    skew = random.Random(45)
    delays = {node: skew.uniform(0, 60) for node in cluster.names}
    fault.power_off(*cluster.names)
    fault.begins("power of all nodes cut, restored after " + ", ".join(f"{d:.0f} s" for d in delays.values()))

    def later(node):
        time.sleep(delays[node])
        fault.power_on(node)

    threads = [threading.Thread(target=later, args=(node,)) for node in cluster.names]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    last = max(delays.values())
    fault.recovers("the cluster to be whole, without an apply", lambda: not cluster.problems())
    fault.measured["after the last power-on, s"] = round(fault.seconds - last, 1)
    assert {node: fact["node_id"] for node, fact in cluster.look().items()} == ids


STARTS = 10


def test_g13_a_cluster_that_was_switched_off_starts_in_any_order(fault, cluster):
    ids = {node: fact["node_id"] for node, fact in cluster.look().items()}
    order, took = random.Random(13), []
    for node in cluster.names:
        fault.undo_later(f"power of {node}", lambda node=node: fault.power_on(node))
    for _ in range(STARTS):
        fault.touched.update(cluster.names)
        switch_off(cluster)
        names = order.sample(cluster.names, len(cluster.names))
        for node in names[:-1]:
            cluster.container(node).start()
            time.sleep(order.uniform(0, 10))
        fault.power_on(names[-1])
        fault.begins(f"`rpiomega shutdown --yes` {STARTS} times, power restored in random order")
        fault.recovers("the cluster to be whole, without an apply", lambda: not cluster.problems())
        took.append(fault.seconds)
        assert {node: fact["node_id"] for node, fact in cluster.look().items()} == ids, names
    fault.measured["after the last node had booted, s"] = took
    fault.seconds = max(took)


def switch_off(cluster):
    """Shut all nodes down as the owner does, and wait until they are off."""
    cluster.rpiomega("shutdown", "--yes")
    for node in cluster.names:
        cluster.container(node).wait(timeout=60)


DATA, OLD = "/var/lib/docker", f"{FOLDER}/disk"
SMALL_MB = 1024
STOP = "systemctl stop docker.socket docker"


def fill(fault, cluster, node):
    """Move an engine's data to a small disk until the fault is healed, and fill that disk."""
    fault.touched.add(node)
    # Private, or the small disk would cover both mounts.
    move = f"mkdir -p {OLD} && mount --bind {DATA} {OLD} && mount --make-private {OLD}"
    move += f" && mount -t tmpfs -o size={SMALL_MB}m tmpfs {DATA} && cp -a {OLD}/. {DATA}/"
    # Keep the Raft state that swarm and Consul have replicated since; the rest is unchanged.
    keep = "".join(f"rm -rf {OLD}/{part}; cp -a {DATA}/{part} {OLD}/; " for part in ("swarm", "volumes"))
    back = f"{STOP}; rm -f {DATA}/filler; {keep}umount {DATA} && umount {OLD}; systemctl start docker"
    fault.undo_later(f"disk of {node}", lambda: cluster.run(node, back, 300))
    cluster.run(node, f"{STOP}; {move}; systemctl start docker", 300)
    cluster.wait(f"{node} on its small disk", 120, lambda: not cluster.problems())
    full = cluster.run(node, f"dd if=/dev/zero of={DATA}/filler bs=64k", 120, check=False)
    assert "No space left" in full.err, full


def back_home(fault, cluster, node):
    """Rejoin a node to its swarm on healing, after the faults injected later are reverted."""
    fault.undo_later(f"{node} in the swarm", lambda: cluster.must_apply(node, sls="swarm"))


def test_f42_a_managers_disk_is_full(fault, cluster):
    """A worker's disk is full as well: it may not become a manager, nor come back once it has left."""
    full, worker = cluster.managers[-1], cluster.workers[0]
    others = [node for node in cluster.managers if node != full]
    back_home(fault, cluster, worker)
    for node in (full, worker):
        fill(fault, cluster, node)
    fault.begins(f"the disks of manager {full} and of worker {worker} filled to the last byte")
    spread(fault, cluster, f"node.hostname!={full}", f"node.hostname!={worker}")
    fault.recovers("a new service to run", lambda: len(running(cluster)) == 4)
    assert all(cluster.ask(node, ["docker", "GET", "/nodes"])[0][0] == 200 for node in others)
    fault.measured["the full manager"] = "reachable" if reachable(cluster, full) else "unreachable"
    cluster.wait("Consul to have a leader", 30, lambda: cluster.look([worker])[worker]["leader"])
    promoted = cluster.member(worker, "role=manager")
    assert promoted["result"] is False
    assert "swarm.min_free_mb" in promoted["comment"], promoted["comment"]
    leave(fault, cluster, worker)
    joined = cluster.member(worker)
    assert joined["result"] is False
    assert "MiB are free" in joined["comment"] and "swarm.min_free_mb" in joined["comment"], joined["comment"]
    assert fault.since() < fault.timeout


def test_f43_docker_with_the_nftables_backend(fault, cluster):
    node = cluster.workers[0]
    back_home(fault, cluster, node)
    leave(fault, cluster, node)
    settings = "/etc/docker/daemon.json"
    fault.undo_later(settings, lambda: cluster.run(node, f"mv {settings}.kept {settings}"))
    edit = f"import json; d = json.load(open('{settings}')); d['firewall-backend'] = 'nftables'; print(json.dumps(d))"
    cluster.run(node, f'cp -p {settings} {settings}.kept; python3 -c "{edit}" >/tmp/d && cat /tmp/d >{settings}')
    fault.begins(f"firewall-backend nftables in daemon.json of {node}, which is about to join")
    result = cluster.member(node)
    fault.seconds = round(fault.since(), 1)
    assert result["result"] is False
    assert "Swarm needs the iptables backend" in result["comment"], result["comment"]
    assert cluster.look([node])[node]["state"] == "inactive"
    assert fault.seconds < fault.timeout


def mask(fault, cluster, node, path, fake):
    """Cover a path of a node with what `fake` mounts there, until the mask is taken off or the fault healed."""
    fault.undo_later(f"{path} of {node}", lambda: cluster.run(node, f"! mountpoint -q {path} || umount {path}"))
    cluster.run(node, f"path={path}; {fake}")


def test_f44_no_memory_cgroup_or_no_vxlan(fault, cluster):
    node = cluster.workers[0]
    back_home(fault, cluster, node)
    leave(fault, cluster, node)
    empty = "mkdir -p $path && mount -t tmpfs tmpfs $path"
    mask(fault, cluster, node, "/sys/module", empty)
    lists = "cd $path && mkdir $(uname -r) && touch $(uname -r)/modules.dep"
    mask(fault, cluster, node, "/lib/modules", f"{empty} && {lists}")
    fault.begins(f"no vxlan module on {node}, which is about to join")
    result = cluster.member(node)
    fault.seconds = round(fault.since(), 1)
    assert result["result"] is False
    assert "no vxlan module" in result["comment"] and "reboot" in result["comment"], result["comment"]
    assert cluster.look([node])[node]["state"] == "inactive"
    assert fault.seconds < fault.timeout
    cluster.run(node, "umount /sys/module /lib/modules")
    result = cluster.member(node)
    assert result["result"] is True, result["comment"]
    # runc requires the real cgroup files, and a virtual Pi gets no advice about boot flags.
    fault.measured["no memory cgroup"] = "not testable here; see tests/modules/cluster/test_swarm_check.py, -k f44"


def test_g12_an_sd_card_becomes_read_only(fault, cluster):
    """A bind stands in for the card: the kernel remounts no file system read-only on which files are open to write."""
    node, file = cluster.workers[0], "/etc/rpiomega/consul/consul.json"
    fault.undo_later(f"mode of {file}", lambda: cluster.run(node, f"chmod 600 {file}"))
    cluster.run(node, f"chmod 640 {file}")  # something that the state has to write
    fault.undo_later("/etc", lambda: cluster.run(node, "! mountpoint -q /etc || umount -l /etc"))
    cluster.run(node, "mount --rbind /etc /etc && mount -o remount,bind,ro /etc")
    fault.begins(f"/etc of {node} mounted read-only")

    def named():
        found = json.loads(cluster.rpiomega("status", "--json", check=False).stdout)["findings"]
        return [one for one in found if (one["node"], one["check"]) == (node, "read-only")]

    finding = fault.recovers("status to name it", named)[0]
    assert finding["severity"] == "error" and "/etc" in finding["message"] and "dmesg" in finding["hint"]
    failed = cluster.apply(node, sls="consul")[node]
    config = next(one for key, one in failed.items() if key.startswith("consul_agent_|-consul.config_|-"))
    assert config["result"] is False
    assert "Read-only file system" in config["comment"] and "`dmesg`" in config["comment"], config["comment"]
    cluster.run(node, "umount -l /etc")
    cluster.must_apply(node, sls="consul")
    assert not named()


def test_g08_an_engine_started_with_a_wrong_clock(fault, cluster):
    """Virtual Pis share this machine's clock, so an expired certificate is in place while the engine starts."""
    node = cluster.workers[0]
    before = cluster.look([node])[node]["node_id"]
    shown = cluster.run(node, "systemctl show --value --property=After,Wants docker systemd-time-wait-sync").out
    assert shown.count("time-sync.target") >= 2, shown
    timeout = "systemctl show --value --property=TimeoutStartUSec systemd-time-wait-sync"
    assert cluster.run(node, timeout).out == "45s"
    cluster.run(node, f"cp -p {CERTIFICATES}/swarm-node.crt {FOLDER}/kept.crt")
    fault.undo_later("certificate", lambda: cluster.run(node, f"cp -p {FOLDER}/kept.crt {CERTIFICATES}/swarm-node.crt"))
    expire(fault, cluster, node)
    cluster.wait("the engine's verdict", 60, lambda: cluster.look([node])[node]["state"] == "error")
    cluster.run(node, f"cp -p {FOLDER}/kept.crt {CERTIFICATES}/swarm-node.crt")
    fault.begins(
        f"the engine of {node} started with a clock that invalidates its certificate; then the clock is corrected"
    )
    result = cluster.member(node)
    assert result["result"] is True, result["comment"]
    assert "engine" in result["changes"], result["changes"]
    fault.recovers("the node to be ready", lambda: ready(cluster, node) == 1)
    assert cluster.look([node])[node]["node_id"] == before
