"""`deploy --address` with real Docker: the ports answer at an address that follows the app."""

import json
import socket
import subprocess

import app_site
import pytest
from address_network import DAEMON, SERVER, ask, holders, program, wait
from app_project import Project

from omega.apps.address import claims

pytestmark = pytest.mark.cluster
UDP = socket.SOCK_DGRAM


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    daemons = []
    with app_site.running(["pi1", "pi2"], tmp_path_factory.mktemp("workstation")) as site:
        for host in site.hosts.values():
            host.path(claims.SETTINGS).write_text(json.dumps({"address": host.daemon.address, "ports": [22]}))
            script = f'cd {app_site.PROGRAMS} && python3 -c "$0" {claims.SETTINGS}'
            daemons.append(subprocess.Popen([*host.shell, "-c", script, DAEMON]))
        yield site
    for daemon in daemons:  # they end with their nodes
        daemon.wait()


def host_address(site, number):
    return f"{site.master.daemon.address.rpartition('.')[0]}.{number}"


def serve(app, port=53):
    """Make a project a server on a port, with the node's Python."""
    app.main.update(command=["/usr/bin/python3", "-Sc", SERVER, app.name, "", "53"], stop_signal="SIGKILL")
    app.main.update(
        ports=[f"{port}:53", f"{port}:53/udp"], network_mode="bridge", volumes=["data:/data", "/usr:/usr:ro"]
    )
    del app.main["healthcheck"]


@pytest.mark.long
def test_the_address_follows_the_app(site, app):
    nodes = [host.daemon for host in site.hosts.values()]
    address = host_address(site, 53)
    client = (host_address(site, 1), 20053)
    expected = f"{app.name} {client[0]}"
    serve(app)
    with program(site.master.daemon, SERVER, "systemd-resolved", "127.0.0.53", 53):
        assert address in app.deploy("--address", address, "--node=pi1").stdout
    assert ask(address, 53) == ask(address, 53, UDP, client) == expected
    assert app.row()["ports"] == [f"{address}:53", f"{address}:53/udp"]

    app.command("move", "--to=pi2", "--yes")
    assert holders(nodes, address) == ["pi2"]
    assert ask(address, 53) == ask(address, 53, UDP, client) == expected
    app.command("stop")
    wait("the address to go", lambda: not holders(nodes, address))


@pytest.mark.long
def test_two_apps_share_a_port_and_a_rollback_keeps_the_current_address(site, app):
    nodes = [site.master.daemon]
    old, new = (host_address(site, number) for number in (60, 61))
    serve(app)
    app.deploy("--address", old, "--node=pi1")
    with Project(site, "other") as other:
        serve(other)
        other.compose["x-address"] = old
        assert app.name in other.deploy(code=2).stderr
        app.deploy("--address", new, version="2")
        other.deploy("--node=pi1")
        app.command("rollback", "--yes", "--no-backup")
        assert [ask(address, 53, UDP).split()[0] for address in (old, new)] == ["other", app.name]
        call = f"import socket; print(socket.create_connection(('{old}', 53), 5).recv(5).decode())"
        assert app.run(f'/usr/bin/python3 -Sc "{call}"') == "other"
        other.command("rm", "--yes")
        wait("the address to go", lambda: not holders(nodes, old))
    app.deploy("--address=off")
    assert not holders(nodes, new)
    assert ask(site.master.daemon.address, 53)


@pytest.mark.long
def test_apps_that_share_an_address_run_and_move_together(site, app):
    nodes = [host.daemon for host in site.hosts.values()]
    address = host_address(site, 70)
    serve(app, 5301)
    app.deploy("--address", address, "--node=pi2")
    with Project(site, "second") as second:

        def answers():
            return [ask(address, port, kind).split()[:1] for port in (5301, 5302) for kind in (socket.SOCK_STREAM, UDP)]

        serve(second, 5302)
        assert "cannot share the address" in second.deploy("--address", address, "--node=pi1", code=1).stderr
        assert "move together" in second.deploy("--address", address).stdout
        both = [[app.name], [app.name], ["second"], ["second"]]
        assert answers() == both

        assert f"share the address {address}" in second.command("move", "--to=pi1", "--yes").stdout
        assert holders(nodes, address) == ["pi1"]
        assert answers() == both

        app.command("stop")
        assert answers() == [[], [], ["second"], ["second"]]
        second.main["ports"].append("5301:80")
        assert "both publish port 5301/tcp" in second.deploy(code=2).stderr
        second.command("stop")
        wait("the address to go", lambda: not holders(nodes, address))


@pytest.mark.long
def test_several_apps_take_the_address_that_a_host_has_given_up(site, app):
    address = host_address(site, 71)
    old_host = site.hosts["pi2"].daemon
    with Project(site, "third") as third:
        serve(app, 5303)
        serve(third, 5304)
        app.deploy("--node=pi1")
        third.deploy("--node=pi2")
        command = ["deploy", f"--address={address}", f"--name={app.name}", "--name=third"]
        assert "rpiomega move third --to pi1" in site.rpiomega(*command, code=2).stderr
        third.command("move", "--to=pi1", "--yes")

        old_host.run("ip", "address", "add", f"{address}/32", "dev", "eth0")
        assert "in use by" in site.rpiomega(*command, code=2).stderr
        old_host.run("ip", "address", "delete", f"{address}/32", "dev", "eth0")
        site.rpiomega(*command)
        assert [ask(address, port).split()[0] for port in (5303, 5304)] == [app.name, "third"]
        assert site.file.read_text().count(f"address: {address}") == 2


def test_an_address_that_answers_the_probe_is_refused(site, app):
    app.compose["x-address"] = host_address(site, 1)
    assert "in use by" in app.deploy(code=2).stderr
    assert not app.containers()
