"""Runs in a node: prints a JSON list of kernel features that it does not have."""

from __future__ import annotations

import ctypes
import json
import socket
import struct
import subprocess


def generic_netlink_family(name: str) -> bool:
    """Ask for a family by name; the kernel loads its module if there is one. linux/genetlink.h: CTRL_CMD_GETFAMILY."""
    value = name.encode() + b"\0"
    attribute = struct.pack("HH", 4 + len(value), 2) + value + b"\0" * (-len(value) % 4)
    body = struct.pack("BBH", 3, 1, 0) + attribute
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 16) as link:
        link.settimeout(5)
        link.send(struct.pack("IHHII", 16 + len(body), 16, 5, 1, 0) + body)
        answer = link.recv(65536)
    return not (struct.unpack_from("H", answer, 4)[0] == 2 and struct.unpack_from("i", answer, 16)[0] < 0)


def works(command: str) -> bool:
    return subprocess.run(command, shell=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL).returncode == 0


def synchronised() -> bool:
    """adjtimex(2) with no modes set reads the state; TIME_ERROR (5) means unsynchronised."""
    return ctypes.CDLL(None, use_errno=True).adjtimex(ctypes.create_string_buffer(512)) not in (5, -1)


with open("/sys/fs/cgroup/cgroup.controllers") as controllers:
    memory = "memory" in controllers.read().split()
layers = "/var/lib/docker/.probe"
present = {
    "ipvs": generic_netlink_family("IPVS"),
    "vxlan": works("ip link add probe0 type vxlan id 1 dstport 4790 dev eth0 && ip link del probe0"),
    "iptables": works("iptables -w 10 -t nat -S"),
    "memory": memory,
    "clock": synchronised(),
    "overlay": works(
        f"mkdir -p {layers}/l {layers}/u {layers}/w {layers}/m && mount -t overlay overlay "
        f"-o lowerdir={layers}/l,upperdir={layers}/u,workdir={layers}/w {layers}/m && umount {layers}/m"
    ),
}
works(f"rm -rf {layers}")
print(json.dumps([name for name, there in present.items() if not there]))
