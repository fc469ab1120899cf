"""The workstation's cache of the cloud nodes' instances, so that most commands need neither SDK nor credentials.

The providers' tags are the record. `rpiomega.remote.cloud.inventory` refreshes the cache, and rebuilds it if it is
lost.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from omega.system import files
from rpiomega import paths
from rpiomega.site.schema import Site


class CachedInstance(NamedTuple):
    """Where a node's instance was last seen, and its public address."""

    provider: str
    location: str
    address: str


def read(cluster: str) -> dict[str, CachedInstance]:
    """Return node -> its instance; {} if there is no usable cache."""
    try:
        return {name: CachedInstance(*values) for name, values in json.loads(_path(cluster).read_text()).items()}
    except (OSError, ValueError, TypeError):
        return {}


def write(cluster: str, instances: Mapping[str, CachedInstance]) -> None:
    """Replace a cluster's cache."""
    if instances != read(cluster):
        files.write(str(_path(cluster)), json.dumps(instances) + "\n")


def located(site: Site) -> Site:
    """Return the site with those cloud nodes that have an instance in the cache."""
    if not site.cloud_nodes:
        return site
    return site.with_instances({name: instance.address for name, instance in read(site.cluster).items()})


def _path(cluster: str) -> Path:
    return paths.cache() / "cloud" / f"{cluster}.json"
