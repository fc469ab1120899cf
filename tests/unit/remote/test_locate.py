"""Finding a node behind a new router: real SSH servers, whose loopback addresses stand in for link-local ones."""

import getpass
import subprocess
import sys
from pathlib import Path

import pytest

from rpiomega.remote import known_hosts, link_local, reach
from rpiomega.remote.locate import Locator
from rpiomega.remote.ssh import Settings, SshError
from rpiomega.site import Site

FORMER, NEW, NEARBY, OTHER = (f"127.0.0.{number}" for number in range(61, 65))
NODE_NAME = known_hosts.node_name("home", "pi-1")
MARK = ("home", "pi-1")


@pytest.fixture
def connect(tmp_path, pool, monkeypatch):
    """Return a function that locates pi-1, whose key is that of `server`, and connects to it as any command does."""
    monkeypatch.setattr(link_local, "neighbours", lambda device: [OTHER, NEARBY])

    def connect(server, known_as=NODE_NAME, host=""):
        (tmp_path / "known").write_text(f"{known_as} {(server.folder / 'host.pub').read_text()}")
        connections = pool(
            Settings(getpass.getuser(), server.port, tmp_path / "key", tmp_path / "known", Path("/dev/null"))
        )
        node = {"name": "pi-1", "host": host, "address": NEW, "roles": ["master", "manager"]}
        site = Site.model_validate({"cluster": "home", "nodes": {"pi-1": node}})
        Locator(connections, site, ["eth0"]).locate(site.master)
        return reach.connected(connections, site, "pi-1", 0)

    return connect


def test_the_host_key_decides_and_not_the_mark_or_the_address(machines, connect):
    machines("impostor", NEW, OTHER, mark=MARK)
    assert connect(machines("pi", NEARBY, mark=MARK)).at == NEARBY


def test_a_machine_that_only_claims_to_be_the_node_is_not_taken_for_it(machines, connect, tmp_path):
    machines("impostor", NEW, NEARBY, mark=MARK)
    with pytest.raises(SshError) as caught:
        connect(machines("pi", FORMER, mark=MARK))
    assert caught.value.kind == "unreachable"
    assert NEW not in (tmp_path / "known").read_text()


def test_the_new_address_is_preferred_once_the_node_has_it(machines, connect):
    assert connect(machines("pi", NEARBY, NEW)).at == NEW


def test_the_key_of_host_serves_if_the_node_has_no_entry_of_its_own(machines, connect):
    server = machines("pi", NEARBY)
    assert connect(server, f"[{FORMER}]:{server.port}", host=FORMER).at == NEARBY
    with pytest.raises(SshError) as caught:
        connect(server, f"[{FORMER}]:{server.port}")
    assert caught.value.kind == "host key"


def test_a_zone_survives_the_settings_of_another_host(pool):
    address = "fe80::1%1"
    remote = pool(Settings("pi", config=Path("/dev/null"))).remote([address], via={address: "raspberrypi.local"})
    assert remote.effective()["hostname"][0].startswith("fe80::1%")


def test_a_machine_without_ipv4_answers_on_the_link():
    script = f"""
        ip link add here type veth peer name there
        ip link set here addrgenmode none up
        ip link set there addrgenmode none up
        ip address add fe80::1/64 dev here nodad
        ip address add fe80::2/64 dev there nodad
        {sys.executable} -c 'from rpiomega.remote import link_local; print(*link_local.neighbours("here"))'
    """
    found = subprocess.run(["unshare", "-rn", "sh", "-ec", script], capture_output=True, text=True, check=True)
    assert "fe80::2" in [address.partition("%")[0] for address in found.stdout.split()]
