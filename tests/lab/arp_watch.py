"""Runs in a container on the lab's network: asks who has some addresses, ten times a second.

The arguments are its own address, and those to ask for. It prints "ADDRESS MAC" whenever the sender differs from the
previous one, so two devices that hold an address at once appear in turns.
"""

import select
import socket
import sys
import time

import arp  # omega.system.arp, which the test puts beside this file

INTERVAL = 0.1  # seconds


def frames(channel):
    """Yield the frames that arrive during one interval."""
    deadline = time.monotonic() + INTERVAL
    while select.select([channel], [], [], max(0, deadline - time.monotonic()))[0]:
        yield channel.recv(100)


def watch(own_address, *addresses):
    channel = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    channel.bind(("eth0", arp.ETHERTYPE))
    own_mac = channel.getsockname()[4]
    holders = dict.fromkeys(addresses)
    while True:
        for address in addresses:
            channel.send(arp.packet(arp.REQUEST, own_mac, own_address, address))
        for _, mac, address, _ in filter(None, map(arp.parse, frames(channel))):
            if address in holders and holders[address] != mac:
                holders[address] = mac
                print(address, mac.hex(":"), flush=True)


if __name__ == "__main__":
    watch(*sys.argv[1:])
