"""The files generated from the schema are up to date, and the master validates as the workstation does."""

from pathlib import Path

import pytest
import yaml
from hypothesis import example, given, settings
from hypothesis import strategies as some
from pydantic import ValidationError
from site_problems import kinds, on_master

from omega.board.site import nodes as site_nodes
from rpiomega.site import checks, load, reference
from rpiomega.site.describe import describe
from rpiomega.site.schema import Site

ROOT = Path(__file__).resolve().parents[3]
NODES = {
    "pi1": {"address": "192.168.1.10", "roles": ["master", "manager"]},
    "pi2": {"address": "192.168.1.11"},
}


def leaves(tree, path=()):
    """Yield the path of every value; a mapping that is empty or may hold anything counts as one."""
    if isinstance(tree, dict) and tree and path != ("docker", "daemon"):
        for name, value in tree.items():
            yield from leaves(value, (*path, name))
    else:
        yield ".".join(path)


@pytest.mark.parametrize("name", ["docs/reference/site.md", "salt/rpiomega/site.yaml", "_pillar/site_schema.json"])
def test_generated_files_are_up_to_date(name):
    assert (ROOT / name).read_text() == reference.files()[name], f"{name} is out of date: {reference.COMMAND}"


def test_the_constants_for_minions_match_the_schema():
    nodes = describe(Site)["keys"]["nodes"]
    assert nodes["names"]["pattern"] == site_nodes.NAME_PATTERN
    assert nodes["items"]["keys"]["roles"]["default"] == site_nodes.DEFAULT_ROLES


def test_every_key_has_a_one_sentence_description():
    def mute(item, path):
        if item["type"] == "section":
            for name, value in item["keys"].items():
                yield from mute(value, f"{path}.{name}")
        elif "items" in item:
            yield from mute(
                {**item["items"], "description": item["items"].get("description", item.get("description", ""))}, path
            )
        if path and not item.get("description", "").endswith("."):
            yield path

    assert list(mute(describe(Site), "")) == []


def test_no_default_is_defined_twice():
    site = yaml.safe_load((ROOT / "salt/rpiomega/site.yaml").read_text())["site"]
    formula = yaml.safe_load((ROOT / "salt/rpiomega/defaults.yaml").read_text())
    twice = sorted(set(leaves(site)) & set(leaves(formula)))
    assert not twice, f"in salt/rpiomega/defaults.yaml and in the schema: {twice}"


@pytest.mark.parametrize("path", sorted((ROOT / "examples").glob("site-*.sls")), ids=lambda path: path.stem)
def test_each_example_is_valid_on_both_sides(path):
    site = load(path)
    assert checks.warnings(site) == []
    assert on_master(yaml.safe_load(path.read_text())["rpiomega"]) == []
    assert f"`examples/{path.name}`" in (ROOT / "docs/reference/site.md").read_text()


def test_a_node_without_roles_is_a_worker_on_both_sides(tmp_path):
    site = {"cluster": "omega", "nodes": NODES}
    (tmp_path / "site.sls").write_text(yaml.safe_dump({"rpiomega": site}))
    assert site_nodes.roles(site, "pi2") == load(tmp_path / "site.sls").nodes["pi2"].roles == ["worker"]
    assert site_nodes.with_role(site, "worker") == ["pi2"]
    assert site_nodes.roles(site, "unknown") == []


@pytest.mark.parametrize("managers", [1, 2, 3, 5])
@pytest.mark.parametrize("master", [0, 3, 5])
def test_both_sides_choose_the_same_consul_servers(tmp_path, managers, master):
    roles = [["manager" if n < managers else "worker"] for n in range(6)]
    roles[master].append("master")
    nodes = {f"pi{n}": {"address": f"192.168.1.{10 + n}", "roles": roles[n]} for n in range(6)}
    site = {"cluster": "omega", "nodes": nodes}
    (tmp_path / "site.sls").write_text(yaml.safe_dump({"rpiomega": site}))
    assert load(tmp_path / "site.sls").consul_servers == site_nodes.consul_servers(site)


@pytest.mark.parametrize(
    ("keys", "value", "path", "kind"),
    [
        (("salt", "sourse"), "pip", "salt.sourse", "unknown_key"),
        (("salt", "version"), 3008, "salt.version", "type"),
        (("upgrades", "start"), 810, "upgrades.start", "type"),
        (("salt", "version"), None, "salt.version", "type"),
        (("zzz",), 1, "zzz", "unknown_key"),
        (("nodes", "pi2", "adress"), "x", "nodes.pi2.adress", "unknown_key"),
        (("nodes", "pi2"), {}, "nodes.pi2.address", "missing"),
        (("nodes", "pi2", "address"), "192.168.1.300", "nodes.pi2.address", "format"),
        (("nodes", "pi2", "roles"), ["boss"], "nodes.pi2.roles.0", "choice"),
        (("nodes", "pi2", "roles"), [], "nodes.pi2.roles", "empty"),
        (("nodes", "Pi_2"), {"address": "1.2.3.4"}, "nodes.Pi_2", "format"),
        (("network", "prefix"), True, "network.prefix", "type"),
        (("network", "prefix"), 64, "network.prefix", "range"),
        (("network",), None, "network", "type"),
        (("packages", "extra"), "vim", "packages.extra", "type"),
        (("nodes", "pi2", "docker"), {"typ": 1}, "nodes.pi2.docker.typ", "unknown_key"),
    ],
)
def test_the_master_reports_key_and_kind(keys, value, path, kind):
    site = yaml.safe_load(yaml.safe_dump({"cluster": "omega", "nodes": NODES}))
    place = site
    for key in keys[:-1]:
        place = place.setdefault(key, {})
    place[keys[-1]] = value
    assert kinds(on_master(site)) == [(path, kind)]


SCALARS = (
    some.none() | some.booleans() | some.integers(-1, 99) | some.sampled_from(["", "pi", "auto", "1.2.3.4", "A b"])
)
VALUES = some.recursive(
    SCALARS,
    lambda inner: (
        some.lists(inner, max_size=2)
        | some.dictionaries(
            some.sampled_from(["source", "version", "port", "dns", "wifi", "ssid", "x"]), inner, max_size=2
        )
    ),
    max_leaves=5,
)
KEYS = [(name, key) for name, item in describe(Site)["keys"].items() for key in item.get("keys", {})]
KEYS.append(("nodes", "pi3"))


@settings(max_examples=200)
@given(key=some.sampled_from(KEYS), value=VALUES)
@example(key=("monitoring", "node"), value="pi")
def test_master_and_workstation_agree(key, value):
    """Covers single values; only the workstation checks rules that span keys or read files."""
    site = {"cluster": "omega", "nodes": dict(NODES)}
    site[key[0]] = {**site[key[0]], key[1]: value} if key[0] == "nodes" else {key[1]: value}
    nodes = {name: {**node, "name": name} if isinstance(node, dict) else node for name, node in site["nodes"].items()}
    try:
        Site.model_validate({**site, "nodes": nodes})
        refused = None
    except ValidationError as error:
        refused = error
    spanning = ("swarm_role", "duplicate", "unknown_node")
    violations = [problem for problem in on_master(site) if problem.kind not in spanning]
    # Only a node at home needs an address, so on the workstation that is a rule that spans keys.
    violations = [problem for problem in violations if problem[:2] != ("rpiomega.nodes.pi3.address", "missing")]
    assert bool(violations) == bool(refused), (site, refused)
