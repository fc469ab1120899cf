"""The names that the progress display gives to steps and Salt states. Logs and errors use their identifiers."""

from __future__ import annotations

# A step, or a called function -> its title. Others are shown under their own name.
STEPS = {
    "ssh": "connecting",
    "read_membership": "checking the board",
    "cmdline": "boot flags",
    "read_identity": "checking for a cloned card",
    "machineid": "machine ID and host keys",
    "sources": "package sources",
    "rootfs": "size of the root partition",
    "sshd": "SSH server",
    "read_inventory": "checking what is installed",
    "veth": "NetworkManager's settings",
    "network": "static address",
    "network_confirm": "static address",
    "read_network_status": "static address",
    "salt": "installing Salt",
    "formula": "sending the states",
    "master": "Salt master",
    "memory": "Reserved memory",
    "minion": "Salt minion",
    "state.apply": "loading the states",
}
# A folder of salt/ -> what it sets up.
COMPONENTS = {
    "acme": "Domain certificate",
    "alerts": "Alerts",
    "apps": "Apps",
    "arp": "ARP settings",
    "b2": "Backblaze B2",
    "backup": "Backups",
    "consul": "Consul",
    "dashboard": "Dashboard",
    "docker": "Docker",
    "firewall": "Firewall",
    "image_cache": "Image cache",
    "ingress": "HTTPS for apps",
    "journal": "System log",
    "keepalived": "Shared address",
    "minion": "Salt minion",
    "monitoring": "Monitoring",
    "names": ".local names",
    "packages": "Packages",
    "registry": "Registry for built images",
    "replication": "Replication",
    "repo": "Formula updates",
    "rpiomega": "rpiomega's programs",
    "swap": "Swap",
    "swarm": "Swarm",
    "time": "Clock",
    "updates": "Unattended updates of apps",
    "upgrades": "Security updates",
    "watchdog": "Hardware watchdog",
    "wireguard": "WireGuard",
}


def state(sls: str, state_id: str) -> str:
    """Return the title of a Salt state: ``Clock (time.wait)``."""
    folder = sls.partition(".")[0]
    return f"{COMPONENTS.get(folder, folder)} ({state_id})"
