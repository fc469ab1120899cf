"""
Which address an app may have, and what follows from it.

tests/modules/apps/test_address_daemon.py has the node's part.
"""

from dataclasses import replace

import pytest
from simulated_apps import record_of, version_of

from omega.apps.address import local_names
from omega.apps.address.claims import AddressClaim
from omega.apps.model import naming
from omega.apps.model.version import Forward
from omega.apps.records import supervisor_service
from omega.ingress import daemon
from omega.plans.approval import restored_record
from rpiomega.apps.deploy import takeover
from rpiomega.apps.project import address, compose
from rpiomega.site import Site

FREE = "192.168.1.53"
TAKEN = "192.168.1.54"
SITE = {
    "cluster": "omega",
    "nodes": {"pi1": {"address": "192.168.1.11", "roles": ["master", "manager"]}},
    "network": {"gateway": "192.168.1.1"},
    "ingress": {"address": "192.168.1.20"},
}


def record_at(own):
    record = record_of(version_of(address=own))
    if own:
        record.permissions[f"address:{own}"] = ""
    return record


@pytest.mark.parametrize("host", ["1.0", "1.1", "1.11", "1.20", "1.255", "2.53"])
def test_an_app_gets_only_a_free_address_of_the_network(host):
    site = Site.model_validate(SITE)
    assert list(address.problems(site, f"192.168.{host}"))
    assert not list(address.problems(site, FREE))


@pytest.mark.parametrize("value", [53, True, None, [FREE], {}, f"{FREE}/24", f"{FREE}\n", "192.168.1.053", "fd00::53"])
def test_only_a_plain_ipv4_address_is_valid(value):
    assert not compose.is_address(value)


@pytest.mark.parametrize(("option", "key", "chosen"), [("", "", TAKEN), ("", FREE, FREE), ("off", FREE, "")])
def test_the_option_wins_over_the_file_and_the_file_over_the_record(option, key, chosen):
    assert address.choose(option, key, record_at(TAKEN)) == chosen


@pytest.mark.parametrize(("earlier", "current"), [(TAKEN, FREE), ("", FREE), (TAKEN, "")])
def test_a_rollback_keeps_the_current_address(earlier, current):
    assert restored_record(record_at(earlier), record_at(current)) == record_at(current)


def test_a_private_port_stays_private_and_a_replicated_app_needs_its_lease():
    version = version_of(address=FREE, replicate="auto")
    version.services["web"]["ports"] = [
        {"target": 22, "published": "2222"},
        {"target": 53, "protocol": "udp"},
        {"target": 80, "published": "8080", "host_ip": "127.0.0.1"},
    ]
    assert AddressClaim.of(version) == AddressClaim(
        FREE, needs_lease=True, ports={"tcp": ["2222"], "udp": ["53"]}, has_routes=True
    )


def test_an_apps_names_resolve_to_its_address_and_it_takes_no_other_name():
    def service(app, own="", host=""):
        labels = {naming.SUPERVISOR_LABEL: app, naming.ADDRESS_LABEL: own}
        if host:
            labels["traefik.http.routers.web.rule"] = f"Host(`{host}`)"
        return {"Spec": {"Labels": labels}}

    services = [service("gitea", FREE, "git.local"), service("my_mqtt", TAKEN)]
    services += [service("shop", host="bank.local"), service("bank", "192.168.1.55")]
    assert daemon.app_addresses(services) == {"git.local": FREE, "my-mqtt.local": TAKEN}


def app(name, *ports, at=FREE, is_named=False, replicate="", **service):
    """`ports`: such as "53/udp", "8000-8010" or "127.0.0.1:80"."""
    version = version_of(address=at, replicate=replicate)
    version.compose["name"] = name
    version.services["web"].update(service, ports=[])
    for text in ports:
        host, _, port = text.rpartition(":")
        published, _, protocol = port.partition("/")
        entry = {"target": 1, "published": published, "protocol": protocol or "tcp", "host_ip": host}
        version.services["web"]["ports"].append(entry)
    return replace(version, forwards=[Forward("web", 80)] if is_named else [])


@pytest.mark.parametrize(
    ("first", "second", "problem"),
    [
        (app("x", "53"), app("y", "53/udp"), ""),
        (app("x", "53"), app("y", "127.0.0.1:53"), ""),
        (app("x", "53"), app("y", "53", at=TAKEN), ""),
        (app("x", "53", at=""), app("y", "53", at=""), ""),
        (app("x", "53", replicate="auto"), app("x", "53"), ""),
        (app("x", "53"), app("y", f"{FREE}:53"), "port 53/tcp"),
        (app("x", "8000-8010/udp"), app("y", "8010/udp"), "port 8010/udp"),
        (app("x", "53", replicate="manual"), app("y", "80"), "x is replicated"),
    ],
)
def test_apps_share_an_address_but_no_port_and_no_failover(first, second, problem):
    for version, other in ((first, second), (second, first)):
        found = "".join(address.sharing_problems(version, [other]))
        assert bool(found) == bool(problem)
        assert problem in found


@pytest.mark.parametrize(
    ("own_port", "other", "expected"),
    [
        ("2222", app("mqtt", "1883"), FREE),
        ("80", app("mqtt", "1883"), FREE),
        ("2222", app("proxy", "443", at=TAKEN), FREE),
        ("2222", app("home", network_mode="host", is_named=True), FREE),
        ("443", app("mqtt", "1883"), ""),
        ("2222", app("proxy", "80"), ""),
        ("2222", app("proxy", "443"), ""),
        ("2222", app("proxy", network_mode="host"), ""),
    ],
)
def test_names_lead_to_the_ingress_if_the_address_does_not(own_port, other, expected):
    git = app("git", own_port, is_named=True)
    assert local_names.of_app(git, [git, other]) == expected

    services = [{"Spec": supervisor_service.spec(record_of(version))} for version in (git, other)]
    services[0]["Spec"]["Labels"]["traefik.http.routers.web.rule"] = "Host(`git.local`)"
    assert daemon.app_addresses(services).get("git.local", "") == expected


def test_the_routes_of_one_app_take_no_port_from_a_proxy_on_the_host_network():
    named = AddressClaim(FREE, has_routes=True)
    assert AddressClaim.combined([named, AddressClaim(FREE)]).has_routes
    assert not AddressClaim.combined([named, AddressClaim(FREE, uses_host_network=True)]).has_routes


def test_an_import_tells_how_its_apps_take_the_old_address():
    site = Site.model_validate(SITE)
    versions = [app("dns", "53", at=""), app("job", at=""), app("git", "22", at=""), app("home", network_mode="host")]
    nodes = {"dns": "a", "job": "a", "git": "b", "home": "b"}
    assert takeover.describe(site, "old", TAKEN, versions, nodes)[1:] == [
        "  rpiomega move dns --to b",
        f"  rpiomega deploy --address={TAKEN} --name=dns --name=git --name=home",
    ]
    for reported in ("", "off", "10.0.0.5", "192.168.1.1", f"{TAKEN}; reboot"):
        assert not takeover.describe(site, "old", reported, versions, nodes)


def test_apps_take_an_address_together_only_on_one_node_and_with_different_ports():
    versions = [app("x", "53", at=""), app("y", "80", at=TAKEN), app("z", "53", at="")]
    assert not list(takeover.problems(versions[:2], {"x": "a", "y": "a"}, FREE))
    apart, collision = takeover.problems(versions, {"x": "a", "y": "b", "z": "b"}, FREE)
    assert "rpiomega move x --to b" in apart
    assert "port 53/tcp" in collision
