"""Probe the ingress address before keepalived assigns it."""

import pathlib

from omega.board.site import nodes as site_nodes
from omega.system import arp, files
from omega.system import pillar as salt_pillar


def available(name, interface, config):
    """
    Ensure that no device outside the cluster uses an address. Changes nothing, and takes up to 5 seconds.

    Another manager may already hold the address, or probe it at the same time. The nodes' own addresses are therefore
    probed too, and their MAC addresses are accepted.

    :param name: the IPv4 address
    :param interface: the interface that has the node's address; "" if there is none
    :param config: keepalived's configuration file; an address that it already has is not probed again
    :return: a state result

    .. code-block:: yaml

        keepalived.address:
          ingress_address.available:
            - name: 192.168.1.20
            - interface: eth0
            - config: /etc/rpiomega/keepalived.conf
    """
    node = __opts__["id"]
    failed = {"name": name, "result": False, "changes": {}}
    if not interface:
        return {**failed, "comment": f"{node}: no interface has the node's address; run `rpiomega doctor {node}`"}
    if f" {name}/32 dev {interface} " in (files.read(config) or ""):
        return {"name": name, "result": True, "changes": {}, "comment": f"{name} is already configured"}
    entries = site_nodes.nodes(salt_pillar.site(__pillar__)).values()
    node_addresses = [entry["address"] for entry in entries if not site_nodes.is_remote(entry)]
    try:
        mac = pathlib.Path("/sys/class/net", interface, "address").read_text(encoding="ascii")
        holders = arp.probe(interface, bytes.fromhex(mac.strip().replace(":", "")), [name, *node_addresses])
    except OSError as error:
        cause = f"cannot send ARP packets on {interface}: {error.strerror}"
        return {**failed, "comment": f"{node}: {cause}; check the cable or the Wi-Fi connection"}
    holder = holders.pop(name, None)
    if holder and holder not in holders.values():
        cause = f"ingress.address {name} is already in use by {holder}"
        return {**failed, "comment": f"{node}: {cause}; choose an unused address outside the router's DHCP range"}
    return {"name": name, "result": True, "changes": {}, "comment": f"No other device uses {name}"}
