"""The local Consul agent's container and configuration, for programs that have no pillar."""

from __future__ import annotations

import json

from omega.core import files

# The SLS files read the same names from salt/rpiomega/defaults.yaml.
CONTAINER = "rpiomega-consul"
VOLUME = CONTAINER
CONFIG = "/etc/rpiomega/consul/consul.json"


def own_token(path: str = CONFIG) -> str:
    """Return the node's agent token, or "" if the file or the token is missing."""
    try:
        return json.loads(files.read(path) or "{}")["acl"]["tokens"]["agent"]
    except (ValueError, LookupError, TypeError):
        return ""
