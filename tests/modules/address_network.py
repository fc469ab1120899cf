"""The real daemon of the apps' addresses on a node of `dockerds`, and servers and clients for it."""

import contextlib
import socket
import subprocess
import sys
from pathlib import Path

from omega.system import arp
from omega.system.polling import until

UTILS = Path(__file__).resolve().parents[2] / "_utils"
TIMEOUT = 60  # seconds; an idle machine needs less than one
# The loop is a stand-in for systemd's path unit.
DAEMON = """
import sys, time
from omega.apps.address import claims; from omega.apps.address import daemon
claims.SETTINGS = sys.argv[1]
daemon.INTERVAL = 0.05
daemon.PROBE_TIME = 0.09
while True:
    if claims.read_all():
        daemon.main()
    time.sleep(0.05)
"""
# Arguments: NAME ADDRESS PORT... It answers "NAME CLIENT" over TCP and UDP.
SERVER = """
import select, socket, sys
name, address, *ports = sys.argv[1:]
listeners = []
for port in map(int, ports):
    listeners += [socket.create_server((address, port)), socket.socket(type=socket.SOCK_DGRAM)]
    listeners[-1].bind((address, port))
while True:
    for listener in select.select(listeners, [], [])[0]:
        if listener.type == socket.SOCK_DGRAM:
            client = listener.recvfrom(99)[1]
            listener.sendto(f"{name} {client[0]}".encode(), client)
        else:
            connection, client = listener.accept()
            connection.send(f"{name} {client[0]}".encode())
            connection.close()
"""


def wait(description, probe):
    return until(probe, TIMEOUT, description, pause=0.02)


@contextlib.contextmanager
def program(node, code, *arguments):
    """Run Python code on a node. A signal to the yielded process reaches it, so it keeps this PID namespace."""
    enter = node.keeper.enter("net", "mount")
    command = [*enter, "env", f"PYTHONPATH={UTILS}", sys.executable, "-Sc", code, *map(str, arguments)]
    with subprocess.Popen(command) as process:
        try:
            yield process
        finally:
            process.kill()


def holders(nodes, address):
    """Return the names of the nodes that have an address."""
    return [node.name for node in nodes if f" {address}/" in node.run("ip", "-o", "-4", "address")]


def ask(address, port, kind=socket.SOCK_STREAM, source=("", 0), timeout=2):
    """Return the answer of a SERVER; "" if there is none, or if it comes from another address."""
    with socket.socket(type=kind) as client:
        client.settimeout(timeout)
        client.bind(source)
        try:
            client.connect((address, port))
            if kind == socket.SOCK_DGRAM:
                client.send(b"?")
            return client.recv(99).decode()
        except OSError:
            return ""


def await_arp(interface, sender, target, count=2):
    """Wait until an interface of this machine has received `count` ARP packets with these IP addresses."""
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(arp.ETHERTYPE)) as listener:
        listener.bind((interface, 0))
        listener.settimeout(TIMEOUT)
        while count:
            if arp.parse(listener.recv(2048))[2:] == (sender, target):
                count -= 1
