"""Faults of a board that is short of memory or space, or loses what it has just written. For a lab of containers."""

import contextlib
import shlex
import subprocess
from pathlib import Path

from rpiomega_lab import engine, pi, registry

MB = 10**6
CGROUPS = Path("/sys/fs/cgroup")
CARD = "/var/lib/containerd/lab-card"  # in a volume of the node
ON_CARD = "/var/lib/docker /var/lib/rpiomega /srv/rpiomega-data"
# A virtual Pi writes through this machine's page cache, which survives its power cut. So its `sync` must never end.
STALL_SYNC = """
printf '#!/bin/sh\\ntouch /run/lab-syncing\\nexec sleep infinity\\n' > /var/tmp/lab-sync
chmod +x /var/tmp/lab-sync
mount --bind /var/tmp/lab-sync /usr/bin/sync
ls /var/lib/docker/overlay2 > /run/lab-layers
"""
EMPTY_NEW_LAYERS = """
cd /var/lib/docker/overlay2
for layer in $(ls | grep -vxFf /run/lab-layers); do
    find $layer/diff -type f -size +0 -print -exec truncate -s 0 {} +
done
"""
# It waits until it has its limit, and never takes more than 2 GB of this machine.
GREEDY = """
import os, time
while not os.path.exists("/dev/shm/eat"): time.sleep(0.1)
os.remove("/dev/shm/eat")
taken = [b"x" * 10**7 for _ in range(200)]
"""


def cut_power_after_pull(cluster, node, command):
    """
    Run a command that pulls an image, and cut the power before the files of its new layers have reached the card.

    Return their paths when the node has booted. They are empty, as ext4 leaves them.

    :param command: the argv of a program on this machine, such as `cluster.command("update", "shop")`
    """
    cluster.on(node, STALL_SYNC)
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, env=cluster.environment) as process:
        try:
            is_syncing = "test -e /run/lab-syncing && echo yes"
            cluster.wait("the pull to end", lambda: process.poll() is not None or cluster.on(node, is_syncing))
            emptied = cluster.on(node, EMPTY_NEW_LAYERS).splitlines()
            with cluster.powered_off(node):
                process.kill()
        finally:
            process.kill()
    return emptied


@contextlib.contextmanager
def small_card(cluster, node, spare=1500 * MB):
    """
    Within the block, the files of Docker and of the apps are on a disk with about `spare` bytes, for `fill_card`.

    Docker restarts before and after the block, and the node must not boot within it.
    """
    create = f"""
        size=$(($(du -cxsm {ON_CARD} | tail -n 1 | cut -f 1) * 2 + {spare // MB}))
        truncate -s ${{size}}M {CARD}.img
        mkfs.ext4 -q -m 0 {CARD}.img
        mkdir -p {CARD}
        mount -o loop {CARD}.img {CARD}
        for folder in {ON_CARD}; do
            mkdir -p {CARD}$folder
            cp -ax $folder/. {CARD}$folder
            mount --bind {CARD}$folder $folder
        done
    """
    remove = f"""
        for folder in {ON_CARD}; do
            umount --lazy $folder
            find $folder -xdev -mindepth 1 -delete
            cp -ax {CARD}$folder/. $folder
        done
        umount --lazy {CARD}
        rm {CARD}.img
    """
    _without_docker(cluster, node, create)
    try:
        yield
    finally:
        empty_card(cluster, node)
        _without_docker(cluster, node, remove)


def fill_card(cluster, node, free=0):
    """Leave `free` bytes on the `small_card`."""
    script = f"""
        sync --file-system {CARD}
        fallocate -l $(($(df -B 1 --output=avail {CARD} | tail -n 1) - {free or MB})) {CARD}/ballast
    """
    cluster.on(node, script)
    if not free:
        assert "No space left" in cluster.on(node, f"dd if=/dev/zero of={CARD}/ballast.rest bs=1k 2>&1 || true")


def empty_card(cluster, node):
    """Undo `fill_card`."""
    cluster.on(node, f"rm -f {CARD}/ballast*")


def add_unused_image(cluster, node, size=400 * MB):
    """Give a node an image that no container uses, and that the lab's registry has too. Return its ID."""
    image = f"{registry.url(cluster.lab).removeprefix('http://')}/shortages/unused:latest"
    script = f"""
        set -e
        truncate -s {size} /var/tmp/unused
        tar -c -C /var/tmp unused | docker import - {image}
        rm /var/tmp/unused
        docker push {image}
    """
    cluster.on(node, script, timeout=300)
    return cluster.on(node, f"docker images --quiet --no-trunc {image}")


def _without_docker(cluster, node, script):
    cluster.on(node, f"set -e; systemctl stop docker.socket docker\n{script}\nsystemctl start docker", timeout=600)


def exhaust_memory(cluster, node, container):
    """
    Let a process in a container, which must have python3, take memory until the kernel kills it.

    If the nodes have the memory cgroup, the whole node has 1 GB meanwhile. With cgroup v1 they have none, and so no
    reserve either. Then only the container gets a limit, as a STAND-IN: the kill and the kernel's log are real.
    """
    board = pi.find(engine.connect(), cluster.lab, node)
    container_id = cluster.on(node, f"docker inspect -f '{{{{.Id}}}}' {container}")
    is_eating = f"docker top {container} | grep -c /dev/shm/eat || true"
    cluster.on(node, "[ -e /dev/kmsg ] || mknod /dev/kmsg c 1 11")  # until the next boot
    cluster.on(node, f"docker exec --detach {container} python3 -c {shlex.quote(GREEDY)}")
    cluster.wait("the greedy process", lambda: cluster.on(node, is_eating) != "0")
    has_cgroup = "memory" in cluster.on(node, "cat /sys/fs/cgroup/cgroup.controllers").split()
    with _small_board(board.id) if has_cgroup else _small_container(board.id, container_id):
        cluster.on(node, f"docker exec {container} touch /dev/shm/eat")
        cluster.wait("the greedy process to be killed", lambda: cluster.on(node, is_eating) == "0")


@contextlib.contextmanager
def _small_board(board_id):
    (cgroup,) = CGROUPS.glob(f"*/*{board_id}*")
    (cgroup / "memory.swap.max").write_text("0")
    (cgroup / "memory.max").write_text("1G")
    try:
        yield
    finally:
        (cgroup / "memory.max").write_text("max")
        (cgroup / "memory.swap.max").write_text("max")


@contextlib.contextmanager
def _small_container(board_id, container_id):
    (parent,) = CGROUPS.glob(f"memory/*/*{board_id}*")
    cgroup = parent / f"docker-{container_id}.scope"
    cgroup.mkdir()
    try:
        (cgroup / "memory.swappiness").write_text("0")
        (cgroup / "memory.limit_in_bytes").write_text("200M")
        _move_processes(container_id, parent, cgroup)
        yield
    finally:
        _move_processes(container_id, cgroup, parent)
        cgroup.rmdir()


def _move_processes(container_id, source, target):
    for pid in (source / "cgroup.procs").read_text().split():
        with contextlib.suppress(ProcessLookupError, FileNotFoundError):
            if container_id in Path(f"/proc/{pid}/cgroup").read_text():
                (target / "cgroup.procs").write_text(pid)
