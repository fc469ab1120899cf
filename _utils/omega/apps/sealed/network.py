"""
The network of a sealed copy: a macvlan whose parent interface leads into an empty network namespace.

The containers of a macvlan reach each other. Any other frame leaves through the parent, and never enters the network
stack of the node (Linux, drivers/net/macvlan.c: macvlan_queue_xmit). So the seal needs no firewall rule, and without
the parent, as after a boot, Docker cannot start the containers. An internal bridge network would still reach its node.
The parent is a veth because not every kernel has the dummy driver.
"""

from __future__ import annotations

import os

from omega.apps.sealed.definition import interface_of
from omega.system import process
from omega.system.errors import Refused

TIMEOUT = 60  # seconds
DEAD_END = "dead-end"  # the parent's peer


def create(name: str) -> None:
    """Create the parent interface for the copy `name`. Raise Refused (``not_sealable``)."""
    parent = interface_of(name)
    _ip("netns", "add", name)
    _ip("link", "add", parent, "type", "veth", "peer", "name", DEAD_END, "netns", name)
    if os.path.exists("/proc/net/if_inet6"):  # neither end gets a link-local address
        _ip("link", "set", parent, "addrgenmode", "none")
        _ip("-netns", name, "link", "set", DEAD_END, "addrgenmode", "none")
    _ip("-netns", name, "link", "set", DEAD_END, "up")
    _ip("link", "set", parent, "arp", "off", "up")
    # Tells a kernel without macvlan from an app that does not start. The interface stays down.
    _ip("-netns", name, "link", "add", "link", DEAD_END, "type", "macvlan")


def remove(name: str) -> None:
    """Remove what exists of `create`."""
    process.run(["ip", "link", "delete", interface_of(name)], TIMEOUT)
    process.run(["ip", "netns", "delete", name], TIMEOUT)


def _ip(*arguments: str) -> None:
    result = process.run(["ip", *arguments], TIMEOUT)
    if result.returncode:
        hint = "the kernel needs the modules veth and macvlan; reboot if it was updated"
        raise Refused("not_sealable", f"cannot create a sealed network: {result.error}", hint)
