"""Checks of the state `replication`."""

import pytest

from omega.system import layout

pytestmark = pytest.mark.hint("on {node}: sudo journalctl -u rpiomega-replication -u rpiomega-fence")


def test_the_pool_is_mounted_and_its_units_run(host, site, node):
    if not site["replication"]["size"] or "manager" not in node["roles"]:
        pytest.skip("only the managers of a site with replication.size have a pool")
    assert host.mount_point(layout.POOL).exists, f"{layout.POOL} is not mounted"
    assert host.service("rpiomega-replication").is_enabled, "rpiomega-replication is not enabled"
    for unit in ("rpiomega-replication", "rpiomega-fence"):
        assert host.service(unit).is_running, f"{unit} is not running"
