"""A value that would not stay text is refused with its real cause, on the workstation and on the master."""

import json

import pytest
from site_problems import on_master, on_workstation

NODES = {"pi1": {"address": "192.168.1.10", "roles": ["master", "manager"]}}


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        (
            {"users": {"authorized_keys": ["ssh-ed25519 AAAAC3Nz alice@laptop\n"]}},
            "has a line break; write it on one line",
        ),
        ({"users": {"authorized_keys": ["-----BEGIN KEY\ntulip"]}}, "has a line break, and is not an SSH public key"),
        ({"docker": {"daemon": {"dns": ["1.1.1.1\nstate:"]}}}, "has a line break; write it on one line"),
        ({"docker": {"daemon": {"dns": ["1.1.1.1\u2028state:"]}}}, "has the control character U+2028"),
        ({"docker": {"daemon": {"dns": ["__slot__:salt:test.ping()"]}}}, "begins with __slot__:"),
        ({"system": {"timezone": "Europe/Berlin\x1b"}}, "has the control character U+001B"),
    ],
)
def test_the_error_names_the_cause(tmp_path, settings, cause):
    site = {"cluster": "home", "nodes": NODES, **settings}
    (here,) = on_workstation(tmp_path, json.dumps({"rpiomega": site}, indent=1))
    (there,) = on_master(site)
    assert cause in f"{here.message}; {here.hint}"
    assert cause in there.message
    assert "tulip" not in f"{here} {there}"
