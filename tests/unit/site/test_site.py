"""Site file validation: each problem is reported once, with its line, key path and kind."""

import errno
import os
import re
from pathlib import Path

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as some
from site_problems import kinds, on_master, on_workstation

from rpiomega.site import SiteError, checks, load

ROOT = Path(__file__).resolve().parents[3]
GOOD = {
    "cluster": "omega",
    "nodes": {
        "pi1": {"address": "192.168.1.10", "roles": ["master", "manager"]},
        "pi2": {"address": "192.168.1.11", "roles": ["worker"]},
    },
}


def changed(*keys, value):
    """Return the good site with one value set, as YAML."""
    site = yaml.safe_load(yaml.safe_dump(GOOD))
    place = site
    for key in keys[:-1]:
        place = place.setdefault(key, {})
    place[keys[-1]] = value
    return yaml.safe_dump({"rpiomega": site}, sort_keys=False)


def test_the_example_file_is_valid_and_its_defaults_are_the_schemas():
    site = load(ROOT / "pillar/site.example.sls")
    assert site.master.name == "rpiomega-master"
    bare = type(site).model_validate(
        {"cluster": site.cluster, "nodes": {name: node.model_dump() for name, node in site.nodes.items()}}
    )
    for section in set(type(site).model_fields) - {"cluster", "nodes", "network"}:
        assert getattr(site, section) == getattr(bare, section)


@pytest.mark.parametrize(
    ("keys", "value", "path", "kind"),
    [
        (("nodes", "pi2", "adress"), "1.2.3.4", "nodes.pi2.adress", "unknown_key"),
        (("salt", "sourse"), "pip", "salt.sourse", "unknown_key"),
        (("users", "identity"), "~.ssh/id", "users.identity", "unknown_user"),
        (("users", "known_hosts"), "~none/x", "users.known_hosts", "unknown_user"),
        (("b2", "credentials"), {"pi9": "backup"}, "b2.credentials.pi9", "unknown_node"),
        (("b2", "credentials"), {"pi1": "../key"}, "b2.credentials.pi1", "format"),
        (("formula", "signers"), ["AAAAC3Nz"], "formula.signers.0", "format"),
        (("formula", "every"), -1, "formula.every", "range"),
        (("network", "wifi"), {"sid": "x"}, "network.wifi.sid", "unknown_key"),
        (("nodes", "pi2", "docker"), {"typ": 1}, "nodes.pi2.docker.typ", "unknown_key"),
        (("zzz",), 1, "zzz", "unknown_key"),
        (("nodes", "pi2", "address"), "192.168.1.300", "nodes.pi2.address", "format"),
        (("nodes", "pi2", "address"), "192.168.1.10", "nodes.pi2.address", "duplicate"),
        (("nodes", "pi2", "address"), "192.168.2.10", "nodes.pi2.address", "outside_network"),
        (("nodes", "pi2", "address"), "192.168.1.255", "nodes.pi2.address", "reserved"),
        (("network", "gateway"), "192.168.1.11", "nodes.pi2.address", "conflict"),
        (("network", "gateway"), "10.0.0.1", "network.gateway", "outside_network"),
        (("network", "gateway"), "192.168.1.255", "network.gateway", "reserved"),
        (("network", "gateway"), "192.168.1.0", "network.gateway", "reserved"),
        (("network", "prefix"), "24", "network.prefix", "type"),
        (("network", "prefix"), 64, "network.prefix", "range"),
        (("nodes", "pi1", "roles"), ["manager"], "nodes", "no_master"),
        (("nodes", "pi2", "roles"), ["master", "worker"], "nodes.pi2.roles", "second_master"),
        (("nodes", "pi2", "roles"), ["manager", "worker"], "nodes.pi2.roles", "swarm_role"),
        (("nodes", "pi1", "roles"), ["master"], "nodes.pi1.roles", "swarm_role"),
        (("nodes", "pi1", "roles"), ["master", "worker"], "nodes", "no_manager"),
        (("nodes", "pi2", "roles"), ["boss"], "nodes.pi2.roles.0", "choice"),
        (("nodes", "pi2", "roles"), [], "nodes.pi2.roles", "empty"),
        (("nodes", "pi2", "name"), "pi3", "nodes.pi2.name", "unknown_key"),
        (("nodes", "Pi_2"), {"address": "192.168.1.12"}, "nodes.Pi_2", "format"),
        (("nodes",), {}, "nodes", "empty"),
        (("salt", "version"), 3008, "salt.version", "type"),
        (("salt", "version"), "latest", "salt.version", "format"),
        (("salt", "version"), "3007", "salt.version", "format"),
        (("consul", "archive"), "none.tar", "consul.archive", "not_found"),
        (("users", "identity"), "x" * 256, "users.identity", "unreadable"),
        (("sources", "apt_proxy"), "proxy:3142", "sources.apt_proxy", "format"),
        (("packages", "extra"), ["Vim!"], "packages.extra.0", "format"),
        (("docker", "version"), "newest", "docker.version", "format"),
        (("packages", "roles"), {"boss": ["vim"]}, "packages.roles.boss", "choice"),
        (("upgrades", "start"), "25:00", "upgrades.start", "format"),
        (("upgrades",), {"reboot": True, "gap": 721}, "upgrades.gap", "range"),
        (("upgrades", "hold"), ["*"], "upgrades.hold.0", "format"),
        (("journal", "max_use"), "64MB", "journal.max_use", "format"),
        (("cache", "image"), "registry:3", "cache.image", "unused"),
        (("cluster",), None, "cluster", "type"),
        (("nodes",), [{"name": "pi1"}], "nodes", "type"),
        (("packages",), ["htop"], "packages", "type"),
        (("nodes", "localhost"), {"address": "192.168.1.12"}, "nodes.localhost", "reserved"),
        (("nodes", "pi2", "host"), "192.168.1.10", "nodes.pi2.host", "duplicate"),
        (("nodes", "pi2", "address:192.168.1.9"), None, "nodes.pi2.address:192.168.1.9", "missing_space"),
        (("nodes", "pi2", "labels"), {"ssd": True}, "nodes.pi2.labels.ssd", "type"),
    ],
)
def test_each_problem_has_its_key_and_kind(tmp_path, keys, value, path, kind):
    assert (path, kind) in kinds(on_workstation(tmp_path, changed(*keys, value=value)))


def test_a_misspelled_key_gets_a_suggestion(tmp_path):
    text = changed("salt", "sourse", value="pip")
    assert "source" in on_workstation(tmp_path, text)[0].hint
    assert "source" in on_master(yaml.safe_load(text)["rpiomega"])[0].message


@pytest.mark.parametrize(
    ("line", "kind", "quoted"),
    [
        ("docker: {version: 28.10}", "syntax", ["28.10"]),
        ("upgrades: {start: 13:30}", "syntax", ["13:30"]),
        ("packages: {extra: [vim, 0x10]}", "syntax", ["0x10"]),
        ("cluster: 2026-01-02", "syntax", ["2026-01-02"]),
        ("system: {swap: off}", "choice", ["off"]),
        ("system: {swap: no}", "choice", []),
        ("b2: {credentials: {<<: {pi2: 0x50}}}", "syntax", ["0x50"]),
        ("cluster:", "type", []),
        ("on: 1", "syntax", ["on"]),
    ],
)
def test_the_hint_quotes_a_value_as_it_was_written(tmp_path, line, kind, quoted):
    site = {key: value for key, value in GOOD.items() if not line.startswith(f"{key}:")}
    text = yaml.safe_dump({"rpiomega": site}, sort_keys=False) + f"  {line}\n"
    (problem,) = on_workstation(tmp_path, text)
    assert (problem.kind, re.findall('"(.*)"', problem.message + problem.hint)) == (kind, quoted)


@pytest.mark.parametrize(
    "remote",
    [
        "https://user:token-of-mine@example.com/x.git",
        "HTTPS://token-of-mine@example.com/x.git",
        "ssh://git:token-of-mine@example.com:22/x.git",
        "https://user:token-of-mine@x:8443/a@b",
    ],
)
def test_a_remote_with_a_password_is_refused_and_not_shown(tmp_path, remote):
    text = changed("formula", "remote", value=remote)
    for problems in (on_workstation(tmp_path, text), on_master(yaml.safe_load(text)["rpiomega"])):
        assert kinds(problems) == [("formula.remote", "format")]
        assert "token-of-mine" not in repr(problems)


@pytest.mark.parametrize(
    "remote",
    [
        "",
        "https://example.com:8443/you/x@y.git",
        "ssh://git@example.com:22/x.git",
        "git@example.com:you/x.git",
        "/srv/a folder/x.git",
    ],
)
def test_other_remotes_are_accepted(tmp_path, remote):
    (tmp_path / "site.sls").write_text(changed("formula", "remote", value=remote))
    assert load(tmp_path / "site.sls").formula.remote == remote


@pytest.mark.parametrize("path", [("docker", "repository", "uri"), ("sources", "apt_proxy"), ("b2", "endpoint")])
def test_a_web_address_with_a_login_is_refused_and_not_shown(tmp_path, path):
    for login in ("me:token-of-mine@", "token-of-mine@"):
        site = yaml.safe_dump({"rpiomega": {**GOOD, **nested(path, f"https://{login}example.com/x")}})
        for problems in (on_workstation(tmp_path, site), on_master(yaml.safe_load(site)["rpiomega"])):
            assert kinds(problems) == [(".".join(path), "format")]
            assert "token-of-mine" not in repr(problems)


@pytest.mark.parametrize("proxy", ["http://192.168.1.10:3142", "http://pi1:3142/", "http://localhost:3142"])
def test_the_masters_cache_is_not_its_own_proxy(tmp_path, proxy):
    site = {**GOOD, "sources": {"apt_proxy": proxy}, "cache": {"packages": True}}
    problems = on_workstation(tmp_path, yaml.safe_dump({"rpiomega": site}))
    assert kinds(problems) == [("sources.apt_proxy", "conflict")]


@pytest.mark.parametrize(
    ("proxy", "packages"),
    [("http://192.168.1.10:8080", True), ("http://192.168.1.99:3142", True), ("http://192.168.1.10:3142", False)],
)
def test_the_masters_cache_uses_an_upstream_proxy(tmp_path, proxy, packages):
    site = {**GOOD, "sources": {"apt_proxy": proxy}, "cache": {"packages": packages}}
    (tmp_path / "site.sls").write_text(yaml.safe_dump({"rpiomega": site}))
    assert load(tmp_path / "site.sls").sources.apt_proxy == proxy


@pytest.mark.parametrize(("source", "version"), [("pip", "3008"), ("onedir", "3008.1"), ("auto", "3008.1")])
def test_a_version_of_salt_that_can_be_verified_is_accepted(tmp_path, source, version):
    (tmp_path / "site.sls").write_text(changed("salt", value={"source": source, "version": version}))
    assert load(tmp_path / "site.sls").salt.version == version


@pytest.mark.parametrize("version", ["3008.1", "3009"])
def test_pip_needs_a_locked_version_of_salt(tmp_path, version):
    problems = on_workstation(tmp_path, changed("salt", value={"source": "pip", "version": version}))
    assert kinds(problems) == [("salt.version", "not_locked")]


def test_an_image_may_have_a_digest_unless_it_comes_from_an_archive(tmp_path):
    image = f"hashicorp/consul:1.22.7@sha256:{'0' * 64}"
    (tmp_path / "site.sls").write_text(changed("consul", value={"image": image}))
    assert load(tmp_path / "site.sls").consul.image == image
    (tmp_path / "consul.tar").touch()
    problems = on_workstation(tmp_path, changed("consul", value={"image": image, "archive": "consul.tar"}))
    assert kinds(problems) == [("consul.image", "conflict")]


def nested(path, value):
    """{"a": {"b": value}} of the path ("a", "b")."""
    for key in reversed(path):
        value = {key: value}
    return value


def test_a_problem_has_its_line_number(tmp_path):
    text = "rpiomega:\n  cluster: o\n  nodes:\n    pi1:\n      address: 1.2.3.4\n      x: 1\n"
    assert on_workstation(tmp_path, text)[0].format(Path("site.sls")).startswith("site.sls:6: rpiomega.nodes.pi1.x: ")


def test_a_node_named_twice_is_not_silently_lost(tmp_path):
    text = changed("cluster", value="omega") + "    pi2: {address: 192.168.1.12}\n"
    assert yaml.safe_load(text)["rpiomega"]["nodes"]["pi2"]["address"] == "192.168.1.12"  # YAML's own answer
    problems = on_workstation(tmp_path, text)
    assert kinds(problems) == [("", "syntax")] and "pi2" in problems[0].message


@pytest.mark.parametrize(
    ("text", "line", "kind"),
    [
        ("", None, "empty"),
        ("a: [1", 1, "syntax"),
        ("nodes: {}\n", 1, "missing"),
        ("rpiomgea: {}\n", 1, "missing"),
        ("rpiomega:\n  cluster: {{ x }}\n", 2, "syntax"),
        ("rpiomega:\n  # tag: '{{ .Name }}'\n", 2, "syntax"),
        ("rpiomega: &a\n  cluster: *a\n", 2, "syntax"),
        ("rpiomega:\n\t- x\n", 2, "syntax"),
        ("rpiomega:\n  cluster: o\n   nodes:\n", 3, "syntax"),
        ("rpiomega:\n  cluster: o\0\n", None, "syntax"),
        pytest.param("[\n" * 5000, 51, "syntax", id="nested too deeply"),
        ("rpiomega: 3\n", 1, "type"),
        ("rpiomega:\n  ? [a]\n  : 1\n", 2, "syntax"),
    ],
)
def test_a_malformed_file_is_one_problem(tmp_path, text, line, kind):
    (problem,) = on_workstation(tmp_path, text)
    assert (problem.line, problem.kind) == (line, kind)


@pytest.mark.parametrize("name", ["on", "2", "2020-01-01"])
def test_a_non_string_node_name_is_reported_once_with_its_line(tmp_path, name):
    text = changed("cluster", value="o") + f"    {name}: {{address: 192.168.1.12}}\n"
    (problem,) = on_workstation(tmp_path, text)
    assert (name in problem.message, problem.kind, problem.line) == (True, "syntax", len(text.splitlines()))


@pytest.mark.parametrize("address", ["224.0.0.9", "0.0.0.9", "240.0.0.9"])
def test_an_address_that_no_board_can_have_is_refused(tmp_path, address):
    site = {"cluster": "o", "nodes": {"pi1": {"address": address, "roles": ["master", "manager"]}}}
    problems = on_workstation(tmp_path, yaml.safe_dump({"rpiomega": site}))
    assert kinds(problems) == [("nodes.pi1.address", "reserved")]


@pytest.mark.parametrize("value", [{"key": "K001secret"}, "K001secret/x", ["K001secret"]])
def test_an_accounts_key_in_the_site_file_is_not_shown(tmp_path, value):
    text = changed("b2", "credentials", value={"pi1": value})
    for problems in (on_workstation(tmp_path, text), on_master(yaml.safe_load(text)["rpiomega"])):
        assert [path for path, _ in kinds(problems)] == ["b2.credentials.pi1"]
        assert "K001" not in repr(problems)


def test_a_file_that_cannot_be_read_is_found_before_the_bootstrap_reads_it(tmp_path, monkeypatch):
    (tmp_path / "ca.pem").touch()

    def refuse(path, *_):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))

    (tmp_path / "site.sls").write_text(changed("sources", "ca_bundle", value="ca.pem"))
    site = load(tmp_path / "site.sls")
    monkeypatch.setattr(Path, "open", refuse)  # root reads everything
    (problem,) = checks.problems(site, tmp_path)
    assert problem.key == ("sources", "ca_bundle")
    assert problem.kind == "unreadable"


def test_a_text_in_another_encoding_is_reported_with_its_line(tmp_path):
    (tmp_path / "site.sls").write_bytes("rpiomega:\n  cluster: caf\u00e9\n".encode("latin-1"))
    with pytest.raises(SiteError) as caught:
        load(tmp_path / "site.sls")
    assert [(problem.kind, problem.line) for problem in caught.value.problems] == [("encoding", 2)]


def test_all_problems_are_reported_together(tmp_path):
    text = "rpiomega:\n  clutser: x\n  nodes:\n    pi1: {address: 1.2.3}\n    pi2: {addres: 1.2.3.4}\n"
    assert len(on_workstation(tmp_path, text)) == 4


@pytest.mark.parametrize(("name", "kind"), [("none.sls", "no_site_file"), (".", "unreadable")])
def test_a_missing_or_unreadable_file_is_one_problem(tmp_path, name, kind):
    with pytest.raises(SiteError) as caught:
        load(tmp_path / name)
    assert [problem.kind for problem in caught.value.problems] == [kind]


@pytest.mark.parametrize(("managers", "remark"), [(1, False), (2, True), (3, False), (4, True), (9, True)])
def test_useless_manager_counts_get_a_warning(tmp_path, managers, remark):
    nodes = {f"pi{i}": {"address": f"192.168.1.{i}", "roles": ["manager"]} for i in range(1, managers + 1)}
    nodes["pi1"]["roles"].append("master")
    path = tmp_path / "site.sls"
    path.write_text(yaml.safe_dump({"rpiomega": {"cluster": "o", "nodes": nodes}}), encoding="utf-8")
    assert bool(checks.warnings(load(path))) is remark


@pytest.mark.parametrize(("zone", "said"), [("Europe/Berln", "Europe/Berlin?"), ("Europe/Berlin", ""), ("", "")])
def test_an_unknown_time_zone_gets_a_warning(tmp_path, zone, said):
    path = tmp_path / "site.sls"
    nodes = {"pi1": {"address": "192.168.1.1", "roles": ["master", "manager"]}}
    site = {"cluster": "o", "nodes": nodes, "system": {"timezone": zone}}
    path.write_text(yaml.safe_dump({"rpiomega": site}), encoding="utf-8")
    assert " ".join(checks.warnings(load(path))).endswith(said)


@pytest.mark.parametrize(
    ("address", "sections", "key"),
    [
        ("10.0.0.5", {"swarm": {"default_addr_pool": ["10.0.0.0/8"]}}, "swarm.default_addr_pool"),
        ("192.168.1.5", {"network": {"dns": ["172.27.0.53"]}}, "swarm.default_addr_pool"),
        (
            "192.168.1.5",
            {"docker": {"daemon": {"default-address-pools": [{"base": "192.168.0.0/16", "size": 24}]}}},
            "docker.daemon.default-address-pools",
        ),
        ("192.168.1.5", {"swarm": {"default_addr_pool": ["10.9.0.0/16", "192.168.3.0/16"]}}, "swarm.default_addr_pool"),
        ("192.168.1.5", {"swarm": {"default_addr_pool": ["172.18.0.0/16"]}}, "swarm.default_addr_pool"),
        ("192.168.1.5", {"docker": {"daemon": {"bip": "192.168.0.1/16"}}}, "docker.daemon.bip"),
        ("192.168.1.5", {"docker": {"daemon": {"bip": "invalid"}}}, None),
        ("10.0.0.5", {"swarm": {"default_addr_pool": ["10.200.0.0/16"]}}, None),
        ("10.0.0.5", {"swarm": {"enabled": False, "default_addr_pool": ["10.0.0.0/8"]}}, None),
        ("10.77.0.5", {}, None),
        ("172.17.0.5", {}, None),
    ],
)
def test_networks_that_overlap_get_a_warning(tmp_path, address, sections, key):
    nodes = {"pi1": {"address": address, "roles": ["master", "manager"]}}
    (tmp_path / "site.sls").write_text(yaml.safe_dump({"rpiomega": {"cluster": "o", "nodes": nodes, **sections}}))
    warnings = checks.warnings(load(tmp_path / "site.sls"))
    assert [warning.partition(":")[0] for warning in warnings] == ([key] if key else [])


def test_an_unreachable_address_gets_a_warning(tmp_path):
    path = tmp_path / "site.sls"
    path.write_text(changed("nodes", value={"pi1": {"address": "127.0.0.1", "roles": ["master", "manager"]}}))
    (warning,) = checks.warnings(load(path))
    assert warning.startswith("nodes.pi1.address: ")


SCALARS = some.none() | some.booleans() | some.integers() | some.floats() | some.text(max_size=12)
VALUES = some.recursive(
    SCALARS, lambda inner: some.lists(inner, max_size=3) | some.dictionaries(some.text(max_size=8), inner, max_size=3)
)


@given(section=some.sampled_from(["nodes", "network", "users", "salt", "docker", "sources", "cluster"]), value=VALUES)
def test_no_value_anywhere_ends_in_a_traceback(tmp_path_factory, section, value):
    path = tmp_path_factory.mktemp("site") / "site.sls"
    path.write_text(yaml.safe_dump({"rpiomega": {**GOOD, section: value}}), encoding="utf-8")
    try:
        load(path)
    except SiteError as error:
        assert str(path) in str(error)


@given(text=some.text(max_size=80))
def test_no_text_ends_in_a_traceback(tmp_path_factory, text):
    path = tmp_path_factory.mktemp("site") / "site.sls"
    path.write_bytes(text.encode("utf-8", "surrogatepass"))
    with pytest.raises(SiteError):
        load(path)
