"""Precedence of engine settings, on realistic files; test_docker_engine uses a real engine."""

import json

import pytest

from omega.board.docker.choice import resolve
from omega.board.docker.config import ConfigError, parse
from omega.board.docker.engine_compatibility import problems

DEFAULTS = {"log-driver": "json-file", "log-opts": {"max-size": "10m", "max-file": "3"}}
LOKI = {"log-driver": "loki", "log-opts": {"loki-url": "http://nas:3100/loki/api/v1/push"}}
PATH = "/etc/docker/daemon.json"


def choose(owner=None, site=None):
    """Return the settings after one run, and check that a second run changes nothing."""
    managed, desired = resolve(owner or {}, site or {}, DEFAULTS, {})
    again, same = resolve(desired, site or {}, DEFAULTS, managed)
    assert (again, same) == (managed, desired), "the second run decides otherwise"
    return desired


@pytest.mark.parametrize(
    "owner",
    [
        LOKI,
        {"log-driver": "journald"},
        {"log-driver": "json-file"},
        {"log-opts": {"max-size": "50m"}},
        {"log-driver": "local", "log-opts": {"max-file": "9"}},
    ],
    ids=json.dumps,
)
def test_a_default_does_not_override_the_owners_setting(owner):
    assert choose({**owner, "debug": True}) == {**owner, "debug": True}


@pytest.mark.parametrize(
    ("owner", "site", "desired"),
    [
        ({}, {}, DEFAULTS),
        ({}, {"log-driver": "journald"}, {"log-driver": "journald"}),
        ({}, {"log-driver": "json-file"}, DEFAULTS),
        ({}, {"log-opts": {"max-size": "5m"}}, {**DEFAULTS, "log-opts": {"max-size": "5m", "max-file": "3"}}),
        ({}, {"log-opts": {"max-file": 5}}, {**DEFAULTS, "log-opts": {"max-size": "10m", "max-file": "5"}}),
        ({}, {"log-opts": {"compress": True}}, {**DEFAULTS, "log-opts": {**DEFAULTS["log-opts"], "compress": "true"}}),
        ({}, {"log-driver": None}, {}),
        ({}, {"log-opts": None}, {}),
        (LOKI, {"log-driver": "journald"}, {"log-driver": "journald"}),
        (LOKI, {"log-driver": "json-file"}, DEFAULTS),
        (LOKI, {"log-driver": "loki"}, LOKI),
        (LOKI, {"log-driver": None}, LOKI),
        (
            {"log-driver": "local"},
            {"log-opts": {"max-size": "5m"}},
            {"log-driver": "local", "log-opts": {"max-size": "5m"}},
        ),
        (
            {"log-opts": {"max-size": "50m"}},
            {"log-driver": "json-file"},
            {"log-driver": "json-file", "log-opts": {"max-size": "50m"}},
        ),
        ({"log-opts": {"max-size": "50m"}}, {"log-driver": "journald"}, {"log-driver": "journald"}),
        (
            {"log-opts": {"max-file": "9"}},
            {"log-opts": {"max-size": "50m"}},
            {"log-opts": {"max-file": "9", "max-size": "50m"}},
        ),
        ({"log-opts": {"max-size": "10m"}}, {"log-opts": {"max-size": "10m", "max-file": "3"}}, DEFAULTS),
    ],
    ids=lambda value: json.dumps(value)[:60],
)
def test_log_driver_and_options_are_decided_together(owner, site, desired):
    assert choose(owner, site) == desired


def test_changing_the_driver_drops_the_default_options():
    managed, desired = resolve({}, {}, DEFAULTS, {})
    assert resolve({**desired, "log-driver": "journald"}, {}, DEFAULTS, managed)[1] == {"log-driver": "journald"}


def test_limits_and_runtimes_are_replaced_not_merged():
    owner = {**DEFAULTS, "default-ulimits": {"nofile": {"Name": "nofile", "Hard": 512}, "core": {"Hard": 0}}}
    site = {"default-ulimits": {"nofile": {"Name": "nofile", "Soft": 1024}}}
    assert choose(owner, site)["default-ulimits"] == {"nofile": site["default-ulimits"]["nofile"], "core": {"Hard": 0}}
    owner = {**DEFAULTS, "runtimes": {"kata": {"path": "/usr/bin/kata"}}}
    site = {"runtimes": {"kata": {"runtimeType": "io.containerd.kata.v2"}}}
    assert choose(owner, site)["runtimes"] == site["runtimes"]


def test_a_setting_that_the_site_drops_is_removed_and_the_owners_entries_stay():
    owner = {"log-driver": "local", "features": {"cdi": True}}
    managed, desired = resolve(owner, {"debug": True, "features": {"buildkit": True}}, DEFAULTS, {})
    assert desired == {**owner, "debug": True, "features": {"cdi": True, "buildkit": True}}
    assert resolve(desired, {}, DEFAULTS, managed) == ({}, owner)


# -- existing daemon.json files ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "text",
    [
        '\ufeff{"debug": true}',
        '{\r\n  "debug": true\r\n}\r\n',
    ],
    ids=["byte order mark", "CRLF"],
)
def test_the_file_is_parsed_as_dockerd_parses_it(text):
    assert parse(PATH, text) == {"debug": True}


@pytest.mark.parametrize("text", ["", " \n", None])
def test_an_empty_file_has_no_settings(text):
    assert parse(PATH, text) == {}


@pytest.mark.parametrize("text", ['{"debug": true} // mine', '{"debug": true,}', "[]", "null", "7"])
def test_a_file_that_is_not_a_json_object_is_rejected_by_name(text):
    with pytest.raises(ConfigError, match=f"{PATH} (is not valid JSON|must contain a JSON object)"):
        parse(PATH, text)


def test_null_in_the_owners_file_is_treated_as_in_dockerd():
    assert choose({"log-driver": None}, {"log-driver": "journald"}) == {"log-driver": "journald"}


# -- swarm compatibility -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("settings", "info", "named"),
    [
        ({"live-restore": True}, {}, "live-restore"),
        ({"live-restore": False}, {"LiveRestoreEnabled": True}, "live-restore"),
        ({"iptables": False}, {}, "iptables"),
        ({"userns-remap": "default"}, {}, "userns-remap"),
        ({"hosts": ["tcp://0.0.0.0:2376"]}, {}, "hosts"),
        ({"ip-forward": False}, {"IPv4Forwarding": False}, "ip-forward"),
        ({"firewall-backend": "nftables"}, {}, "firewall-backend"),
        ({}, {"FirewallBackend": {"Driver": "nftables+firewalld"}}, "firewall-backend"),
        (
            {"firewall-backend": "nftables", "features": {"swarm-nftables": True}},
            {"ServerVersion": "29.5.3"},
            "firewall-backend",
        ),
    ],
    ids=json.dumps,
)
def test_swarm_incompatible_settings_are_reported(settings, info, named):
    assert [key for key, _, _ in problems(settings, info)] == [named]


@pytest.mark.parametrize(
    ("settings", "info"),
    [
        ({"bridge": "none", "icc": False, "userland-proxy": False, "default-runtime": "crun"}, {}),
        ({"live-restore": False, "iptables": True, "userns-remap": ""}, {"LiveRestoreEnabled": False}),
        ({"hosts": ["tcp://0.0.0.0:2376", "unix:///var/run/docker.sock"]}, {}),
        ({"hosts": ["fd://"]}, {}),
        ({"ip-forward": False}, {"IPv4Forwarding": True}),
        ({"firewall-backend": "nftables", "features": {"swarm-nftables": True}}, {"ServerVersion": "29.7.2"}),
        ({"features": {"swarm-nftables": True}}, {"FirewallBackend": {"Driver": "nftables"}}),
        ({"features": ["swarm-nftables"]}, {"FirewallBackend": {"Driver": "iptables"}}),
    ],
    ids=json.dumps,
)
def test_swarm_compatible_settings_are_accepted(settings, info):
    assert problems(settings, info) == []


def test_without_a_swarm_only_consuls_requirements_are_checked():
    settings = {"live-restore": True, "iptables": False, "userns-remap": "default"}
    assert [key for key, _, _ in problems(settings, swarm=False)] == ["userns-remap"]


@pytest.mark.parametrize(
    ("current", "site", "previous", "expected"),
    [
        ({}, {}, {}, {"pools": ["default"]}),
        ({"pools": ["old default"]}, {}, {"pools": ["old default"]}, {"pools": ["default"]}),
        ({"pools": ["owner"]}, {}, {}, {"pools": ["owner"]}),
        ({}, {"pools": ["site"]}, {}, {"pools": ["site"]}),
        ({}, {"pools": None}, {}, {}),
        ({"log-driver": "local"}, {}, {}, {"log-driver": "local", "pools": ["default"]}),
    ],
)
def test_a_default_yields_to_the_owner_and_to_the_site(current, site, previous, expected):
    _, desired = resolve(current, site, {"pools": ["default"]}, previous)
    assert desired == expected
