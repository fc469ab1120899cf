"""The words that progress and errors have for steps, functions and Salt states. Logs and JSON keep the identifiers."""

from __future__ import annotations

from typing import Any

from omega.system import units

UNTITLED = "working"
# A step, a listed function or a Salt function -> its title. One that is quick and changes nothing needs none.
STEPS = {
    "ssh": "connecting",
    # Setting up a board
    "accept": "accepting the keys",
    "clock": "clock",
    "cmdline": "boot flags",
    "firewall": "firewall",
    "formula": "sending the states",
    "hostname": "hostname",
    "locale": "locale",
    "machineid": "machine ID and host keys",
    "master": "Salt master",
    "minion": "Salt minion",
    "network": "static address",
    "network_confirm": "confirming the static address",
    "read_identity": "checking for a cloned card",
    "read_inventory": "checking what is installed",
    "read_membership": "checking the board",
    "read_network_status": "static address",
    "receiver_secret": "receiver of the alerts",
    "recovery_phrase": "recovery phrase for backups",
    "restart_minion": "restarting the Salt minion",
    "rootfs": "size of the root partition",
    "salt": "installing Salt",
    "site": "sending the site file",
    "sources": "package sources",
    "sshd": "SSH server",
    "state.apply": "applying the states",
    "swap": "swap",
    "timezone": "time zone",
    "tunnel": "WireGuard tunnel",
    "tunnel_key": "WireGuard key",
    "tunnel_peers": "WireGuard peers",
    "veth": "NetworkManager's settings",
    "wait_for_minions": "waiting for the minions",
    # Apps and stacks
    "activate": "starting the app",
    "await_ready": "waiting until the app is ready",
    "await_same": "comparing the app's answers with the original's",
    "checksum_copy": "verifying the copy",
    "checksum_original": "verifying the copy",
    "install_packages": "installing rsync",
    "measure": "measuring the data",
    "pull": "pulling the images",
    "reload_proxy": "reloading the proxy",
    "request_all": "testing the URLs",
    "resolve": "looking up the images",
    "restart_service": "restarting the service",
    "roll_back": "returning to the previous version",
    "start": "starting the app",
    "start_received": "starting the app",
    "stop": "stopping the containers",
    "swarm.deploy_stack": "updating the swarm",
    "swarm.remove_stack": "waiting for the containers to stop",
    "uninstall": "removing the containers",
    "wait_for_services": "waiting for the services",
    # Backups
    "backup": "backup",
    "backup_kit": "recording the check of the recovery kit",
    "backup_secrets": "keys of the backups",
    "drill": "restore drill",
    "find_app_backups": "finding the backup",
    "list_snapshots": "listing the backups",
    "read_backup_plan": "checking what the backups will include",
    "stage": "restoring",
    "usb_disk": "mounting the USB disk",
    # Inspection
    "probe_ports": "testing the ports",
    "read_facts": "reading its state",
    # Removing and replacing nodes
    "delete_data": "deleting the data",
    "delete_key": "deleting its Salt key",
    "disconnect": "leaving the cluster",
    "master_restore": "restoring the master's files",
    "remove_salt": "removing Salt",
    "snapshot": "last snapshot of Consul",
}
# A stage of `omega.backup.progress` -> its title, which the name of the data may follow.
STAGES = {
    "clock": "checking the clock",
    "repository": "opening the repository",
    "plan": "finding the data",
    "survey": "measuring",
    "dump": "dumping",
    "prepare": "preparing",
    "copy": "copying the last changes of",
    "save": "saving",
    "restore": "restoring",
    "drill": "checking",
}
# A folder of salt/ -> what it sets up.
COMPONENTS = {
    "acme": "Domain certificate",
    "admins": "SSH keys of the admins",
    "alerts": "Alerts",
    "apps": "Apps",
    "arp": "ARP settings",
    "b2": "Backblaze B2",
    "backup": "Backups",
    "catch_up": "Catching up after an absence",
    "consul": "Consul",
    "dashboard": "Dashboard",
    "docker": "Docker",
    "firewall": "Firewall",
    "image_cache": "Image cache",
    "ingress": "HTTPS for apps",
    "journal": "System log",
    "keepalived": "Shared address",
    "memory": "Reserved memory",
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
    "wifi": "Wi-Fi power saving",
    "wireguard": "WireGuard",
}


def step(name: str) -> str:
    """Return the title of a step or function."""
    return STEPS.get(name, UNTITLED)


def progress(what: str) -> str:
    """Return the text of a progress event. Only those of backups, drills and restores are identifiers."""
    return STAGES.get(what, what)


def amounts(event: dict[str, Any]) -> str:
    """Return the bytes, the rate and the time left of a progress event; "" until its copy has a rate."""
    done, total, rate = (event.get(key, 0) for key in ("bytes_done", "bytes_total", "rate"))
    if rate < 1:
        return ""
    if total <= done:
        return f"{units.size(done)}, {units.size(rate)}/s"
    left = units.short_age((total - done) / rate)
    return f"{units.size(done)} of {units.size(total)}, {units.size(rate)}/s, {left} left"


def state(sls: str, state_id: str) -> str:
    """Return what a state of the formula sets up, such as ``Clock``. A state of the owner keeps its ID."""
    return COMPONENTS.get(sls.partition(".")[0], state_id)
