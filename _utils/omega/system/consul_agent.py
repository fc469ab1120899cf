"""The local Consul agent's container, configuration and address, for programs that have no pillar."""

from __future__ import annotations

import json

from omega.system import files

# The SLS files read the same names from salt/rpiomega/defaults.yaml.
CONTAINER = "rpiomega-consul"
VOLUME = CONTAINER
CONFIG = "/etc/rpiomega/consul/consul.json"
# The HTTP API has no TCP port. A container in the host's network could capture the tokens on the loopback interface,
# or listen on the port while the agent restarts. Only root can open the socket, or create a file in its directory.
SOCKET_DIR = "/run/rpiomega/consul"  # the same path in the agent's container
SOCKET = f"{SOCKET_DIR}/http.sock"
URL = f"unix://{SOCKET}"
# Consul syncs each report of a TTL check to a file in this directory. It is outdated after 30 s, so it stays in memory.
CHECK_STATE_DIR = "/run/rpiomega/consul-checks"
# The keys that a node reads without a token; see omega.apps.run.assignment.
DATA_HOLDERS = "rpiomega/swarm/data-holders"
DEPLOYMENTS = "rpiomega/swarm/deployed/"  # with the name of an app or stack: its last deployment or removal


def own_token(path: str = CONFIG) -> str:
    """Return the node's agent token, or "" if the file or the token is missing."""
    try:
        return json.loads(files.read(path) or "{}")["acl"]["tokens"]["agent"]
    except (ValueError, LookupError, TypeError):
        return ""
