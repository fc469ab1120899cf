"""Build a Consul agent's configuration from the site file and the node's secrets. No I/O."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Any

from omega.board.site import nodes
from omega.cluster.consul import versions
from omega.system import consul_agent

CONFIG_DIR = "/etc/consul"  # inside the container
DATA_DIR = "/var/lib/consul"
# In a subdirectory, because Consul logs a warning at each start for every file in its configuration directory that is
# not JSON (hashicorp/consul, agent/config/builder.go: sourcesFromPath).
CA, CERT, KEY = "tls/ca.pem", "tls/cert.pem", "tls/key.pem"
FILES = ("consul.json", CA, CERT, KEY)
BOOTSTRAP = "bootstrap.json"
# The systemd units that have a TTL check. omega.health.monitoring.consul_health reports their status every 10 s.
CHECKED_UNITS = ("docker", "salt-minion")
CHECK_TTL = "30s"
# How long agents try to reconnect to a failed node. After Consul's default of 72 h they forget each other for good
# (developer.hashicorp.com/consul/commands/force-leave). A home network, or the only server, may be down for longer.
# `rpiomega remove` stops the attempts for a node that is gone.
RECONNECT_TIMEOUT = "8760h"
# By default, a server that was off for a week refuses to start, even the only one (hashicorp/consul#20110). The setting
# exists since 1.15.3 (hashicorp/consul#17357).
SERVER_REJOIN_AGE_MAX = "175200h"  # 20 years
LATEST = (1, 99)  # assumed for an image whose tag is not a version


def build(
    site: dict[str, Any],
    name: str,
    image: str,
    secrets: Mapping[str, Any],
    management_token: str | None = None,
    raft_multiplier: int = 5,
    checked_units: Iterable[str] = CHECKED_UNITS,
) -> dict[str, Any]:
    """
    Return the content of a node's ``consul.json``.

    :param site: the pillar's ``rpiomega``
    :param name: name of the node
    :param image: the container image, whose tag determines the syntax
    :param secrets: the node's ``rpiomega_secrets:consul``
    :param management_token: only for the server that bootstraps the cluster
    :param raft_multiplier: scales Raft's timeouts; 5 is Consul's default
    :param checked_units: the systemd units that get a TTL check
    """
    version = versions.from_tag(image) or LATEST
    servers = nodes.consul_servers(site)
    server = name in servers
    address = nodes.address(site, name)
    config = {
        "datacenter": site.get("cluster", "omega"),
        "node_name": name,
        "data_dir": DATA_DIR,
        "server": server,
        "bind_addr": address,
        "client_addr": "127.0.0.1",  # for DNS, which carries no token
        "addresses": {"http": consul_agent.URL},
        "unix_sockets": {"mode": "0600"},
        "retry_join": [nodes.address(site, peer) for peer in servers if peer != name],
        "retry_interval": "5s",
        "reconnect_timeout": RECONNECT_TIMEOUT,
        "encrypt": secrets["gossip_key"],
        # A saved keyring would take precedence over a rotated key, and any member can add keys to it by gossip.
        "disable_keyring_file": True,
        "acl": _acl(version, secrets["token"], management_token if server else None),
        # A node stays a member across a reboot.
        "leave_on_terminate": False,
        "skip_leave_on_interrupt": True,
        "disable_update_check": True,
        # The servers would write the estimated round-trip times to their cards every few seconds.
        "disable_coordinates": True,
        "log_level": "INFO",
        "checks": [_check(unit, secrets["token"]) for unit in checked_units],
    }
    config.update(_tls(version))
    if server:
        # A failed server stays a peer until the operator removes it.
        config["autopilot"] = {"cleanup_dead_servers": False, "min_quorum": len(servers)}
        config["performance"] = {"raft_multiplier": raft_multiplier}
        if version >= (1, 15, 3):
            config["server_rejoin_age_max"] = SERVER_REJOIN_AGE_MAX
    return config


def _check(unit: str, token: str) -> dict[str, str]:
    """
    Return the TTL check of a unit, which is critical until its first report.

    It is a node check, not a service check (see `omega.cluster.consul.policies.rules`). It needs an explicit token,
    because Consul uses the agent token only for internal operations
    (developer.hashicorp.com/consul/docs/security/acl/tokens).
    """
    return {"id": unit, "name": f"{unit} works", "ttl": CHECK_TTL, "token": token}


def _acl(version: versions.Version, token: str, management_token: str | None) -> dict[str, Any]:
    tokens = {"agent": token}
    if management_token:
        # Renamed in 1.11 (developer.hashicorp.com/consul/docs/reference/agent/configuration-file/acl).
        tokens["initial_management" if version >= (1, 11) else "master"] = management_token
    return {"enabled": True, "default_policy": "deny", "down_policy": "extend-cache", "tokens": tokens}


def _tls(version: versions.Version) -> dict[str, Any]:
    files = {
        "ca_file": f"{CONFIG_DIR}/{CA}",
        "cert_file": f"{CONFIG_DIR}/{CERT}",
        "key_file": f"{CONFIG_DIR}/{KEY}",
        "verify_incoming": True,
        "verify_outgoing": True,
    }
    # Consul 1.12 introduced the tls stanza and deprecated the top-level keys.
    if version >= (1, 12):
        return {"tls": {"defaults": files, "internal_rpc": {"verify_server_hostname": True}}}
    return {**files, "verify_server_hostname": True}


def files(config: Mapping[str, Any], secrets: Mapping[str, Any], bootstrap: bool = False) -> dict[str, str]:
    """
    Return ``{path in the configuration directory: content}`` in the order of writing.

    consul.json comes after the files that it refers to, because Docker may restart the agent at any moment.

    :param bootstrap: let this server bootstrap a cluster alone. The setting has its own file, which is removed once the
        cluster exists; otherwise a server that lost its data would bootstrap a second cluster
    """
    texts = {
        CA: secrets["ca"],
        CERT: secrets["cert"],
        KEY: secrets["key"],
        "consul.json": json.dumps(config, indent=2, sort_keys=True) + "\n",
    }
    return {**texts, BOOTSTRAP: '{"bootstrap_expect": 1}\n'} if bootstrap else texts
