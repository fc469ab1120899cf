"""
Which address an app may have, and what follows from it.

tests/modules/apps/test_address_daemon.py has the node's part.
"""

import pytest
from simulated_apps import APP, record_of, version_of

from omega.apps.address.claims import AddressClaim
from omega.apps.model import naming
from omega.ingress import daemon
from omega.plans.approval import restored_record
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


@pytest.mark.parametrize("host", ["1.0", "1.1", "1.11", "1.20", "1.54", "1.255", "2.53"])
def test_an_app_gets_only_a_free_address_of_the_network(host):
    site = Site.model_validate(SITE)
    records = {APP: record_at(FREE), "other": record_at(TAKEN)}
    assert list(address.problems(site, APP, f"192.168.{host}", records))
    assert not list(address.problems(site, APP, FREE, records))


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
