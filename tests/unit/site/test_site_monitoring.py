"""The section `monitoring` of the site file, on the workstation and on the master."""

import pytest
import yaml
from site_problems import kinds, on_master, on_workstation

from omega.board.site import nodes as site_nodes
from rpiomega.site import load

NODES = {
    "pi1": {"address": "192.168.1.10", "roles": ["master", "manager"]},
    "pi2": {"address": "192.168.1.11"},
    "vps": {"host": "vps.example.org", "remote": True},
}
SITE = {"cluster": "omega", "nodes": NODES}


@pytest.mark.parametrize(
    ("section", "node"), [({}, ""), ({"monitoring": {}}, "pi1"), ({"monitoring": {"node": "pi2"}}, "pi2")]
)
def test_both_sides_choose_the_same_monitoring_node(tmp_path, section, node):
    (tmp_path / "site.sls").write_text(yaml.safe_dump({"rpiomega": SITE | section}))
    assert load(tmp_path / "site.sls").monitoring_node == site_nodes.monitoring_node(SITE | section) == node


@pytest.mark.parametrize("node", ["vps", "removed"])
def test_the_monitoring_node_must_be_at_home(tmp_path, node):
    site = SITE | {"monitoring": {"node": node}}
    problems = on_workstation(tmp_path, yaml.safe_dump({"rpiomega": site}))
    assert kinds(problems) == kinds(on_master(site)) == [("monitoring.node", "unknown_node")]
