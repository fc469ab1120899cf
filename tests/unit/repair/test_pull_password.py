"""After an eviction, the apps' copies of the pull password. tests/modules/cluster/test_eviction.py has the stacks'."""

from dataclasses import replace

import pytest
from simulated_apps import SimulatedCluster, record_of, version_of

from rpiomega.repair import pull_password

REGISTRY = "192.0.2.1:5490"


class Cluster(SimulatedCluster):
    def images_read_logins(self, node, keys):
        return dict.fromkeys(keys, {"auth": "new"})

    def release_store_logins(self, node, name, logins):
        node.installed = replace(node.installed, logins=logins)


@pytest.mark.parametrize(("registry", "expected"), [(REGISTRY, "new"), ("ghcr.io", "old")])
def test_the_record_and_the_worker_of_a_built_app_get_the_new_login(registry, expected):
    version = version_of(f"{registry}/shop/web:1@sha256:ff", logins={registry: {"auth": "old"}})
    cluster = Cluster(record_of(version))
    assert pull_password.renew_apps(cluster) == []
    for stored in (cluster.record.version, cluster.nodes[cluster.record.node].installed):
        assert (stored.id, stored.logins) == (version.id, {registry: {"auth": expected}})
