"""Replaces the router of a running lab: `lab = swap_router(lab)`, then `edit_site(lab, former)` as the owner does.

The switch, which is Docker's bridge, stays. This machine, the router and the stand-ins move to another subnet, and
nothing leads to the former one any more. The boards keep their static addresses, so until `rpiomega up` only
`engine.run` reaches them. Needs root. A stand-in that restarts returns to the former subnet.
"""

import dataclasses
import ipaddress
import json
import re
import subprocess

from omega.system import layout
from rpiomega_lab import engine, network, pi

NOBODY = 254  # in the new subnet
# On a board. The real services on the Internet keep their names, but their stand-ins move.
INTERNET_URLS = f"/etc/apt/sources.list.d/* {layout.SECRETS}/backup/bucket.json"


def swap_router(lab, has_internet=True):
    """Give the lab's network a new router with another subnet, and return the changed lab."""
    client = engine.connect()
    new = dataclasses.replace(lab, subnet=f"10.214.{lab.subnet.split('.')[2]}.0/24")
    boards = [pi.find(client, lab, node) for node in lab.node_names()]
    _replace_dhcp_server(client, lab, new)
    bridge = _renumber([], lab, new)
    # Without this route, packets for the former subnet would leave this machine. It goes with the bridge.
    _run("ip", "route", "add", lab.subnet, "via", new.address(NOBODY), "dev", bridge)
    for container in client.networks.get(lab.network).containers:
        if container not in boards:
            _renumber(["nsenter", "--net", f"--target={container.attrs['State']['Pid']}"], lab, new)
    for board in boards:
        edit = f"sed -i 's/{_prefix(lab)}/{_prefix(new)}/g' $file"
        if has_internet:
            engine.run(board, f"for file in {INTERNET_URLS}; do [ ! -f $file ] || {edit}; done")
        # As when the Wi-Fi returns: this interface gets a lease from the new router.
        engine.run(board, "[ ! -e /sys/class/net/wlan0 ] || nmcli device connect wlan0")

    new.save()
    new.ssh_config.write_text(_renumbered(lab.ssh_config.read_text(), lab, new))  # the tests' own way to the nodes
    return new


def edit_site(lab, former, has_internet=True):
    """Write the subnet of `lab` into its site file in place of that of `former`. Each node's `host` is left stale."""
    stale = r"\shost:" if has_internet else r"\shost:|http://|:80$"  # the stand-ins stay where nothing leads
    lines = lab.site_file.read_text().splitlines(keepends=True)
    edited = [line if re.search(stale, line) else _renumbered(line, former, lab) for line in lines]
    lab.site_file.write_text("".join(edited))


def _replace_dhcp_server(client, lab, new):
    router = client.containers.get(f"{lab.network}-router")
    command = [_renumbered(word, lab, new) for word in router.attrs["Config"]["Cmd"]]
    router.remove(force=True)
    image = router.attrs["Image"]
    network.start_service(client, lab, router.name, image, command, lab.address(2), cap_add=["NET_ADMIN", "NET_RAW"])


def _renumber(enter, lab, new):
    """Move the interface that is in the lab's subnet, and return its name. `enter`: leads into its namespace."""
    for link in json.loads(_run(*enter, "ip", "-json", "-4", "address")):
        for entry in link["addr_info"]:
            if ipaddress.ip_address(entry["local"]) not in ipaddress.ip_network(lab.subnet):
                continue
            former = f"{entry['local']}/{entry['prefixlen']}"
            _run(*enter, "ip", "address", "add", _renumbered(former, lab, new), "dev", link["ifname"])
            _run(*enter, "ip", "address", "delete", former, "dev", link["ifname"])
            return link["ifname"]
    raise engine.LabError(f"no interface is in {lab.subnet}")


def _renumbered(text, lab, new):
    return text.replace(_prefix(lab), _prefix(new))


def _prefix(lab):
    return lab.address(0).removesuffix("0")


def _run(*command):
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=30).stdout
