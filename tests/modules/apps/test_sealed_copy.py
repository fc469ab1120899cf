"""A sealed copy with real dockerd, Compose and restic, on a node without our firewall. The tests share one app."""

import importlib
import json
import shutil
import subprocess
from pathlib import Path

import app_site
import pytest
from app_project import HEALTH_CHECK, Project

from tests import restic_program

pytestmark = pytest.mark.long

COPY = "rpiomega-try-shop"
PYTHON = ["/usr/bin:/usr/bin:ro", "/usr/lib:/usr/lib:ro"]  # the image has only a shell
SERVE = "[ ! -e /data/corrupt ] || exit 3; exec python3 -m http.server -d /data {}"
# Bound to its interface, a socket needs no route.
SEND = """python3 - <<END
import contextlib, socket
for target in ("{node}", "255.255.255.255", "224.0.0.1", "ff02::1"):
    with contextlib.suppress(OSError):
        channel = socket.socket(socket.AF_INET6 if ":" in target else socket.AF_INET, socket.SOCK_DGRAM)
        channel.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        channel.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
        channel.sendto(b"{word}-packet", (target, 53))
query = bytes([0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 10]) + b"{word}-query" + bytes([4, *b"test", 0, 0, 1, 0, 1])
socket.socket(type=socket.SOCK_DGRAM).sendto(query, ("127.0.0.11", 53))
END"""
LISTEN = """
import socket
channel = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
channel.bind(("::", 53))
with open("/mnt/heard", "wb", 0) as file:
    while True:
        file.write(channel.recv(999))
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1"], tmp_path_factory.mktemp("workstation")) as site:
        node = site.master
        for package in ("certifi", "consul", "docker", "idna", "requests", "urllib3"):
            source = Path(importlib.import_module(package).__file__).parent
            shutil.copytree(source, node.path(f"{app_site.PROGRAMS}/{package}"))
        shutil.copy(Path(__file__).parents[1] / "sealed_node.py", node.path(app_site.PROGRAMS))
        shutil.copy(restic_program.path(), node.path("/usr/local/bin/restic"))
        node.run("echo secret > /mnt/password; restic init -r /mnt/repository -p /mnt/password")
        node.run("rm -f /etc/resolv.conf; echo nameserver 127.0.0.1 > /etc/resolv.conf")
        yield site


@pytest.fixture(scope="module")
def shop(site):
    site.master.run("cp /etc/passwd /srv")
    site.master.run("cd /mnt; mkdir photos films sockets; echo film > films/item; mkfifo sockets/control")
    with Project(site, "shop") as app:
        dump = {"rpiomega.backup": "dump", "rpiomega.backup.dump": "cat /db/item"}
        dump["rpiomega.backup.restore"] = "{ printf loaded-; cat; } > /db/item; : > /data/loader"
        paths = [f"/mnt/{name}:/{name}" for name in ("photos", "films", "sockets")]

        def server(port, *volumes, **settings):
            settings = {"network_mode": "bridge", "expose": [port], "stop_signal": "SIGKILL", **settings}
            return app.service(SERVE.format(port), volumes=["data:/data", *PYTHON, *volumes], **settings)

        app.compose["volumes"]["db"] = {}
        app.compose["services"] = {
            "main": server(80, *paths, ports=["8080:80"]),
            "db": server(80, "db:/db", container_name="database", labels=dump, restart="always"),
            "broker": server(1883, ports=["1883:1883"]),
            "hub": server(8123, network_mode="host", healthcheck={**HEALTH_CHECK, "test": "true"}),
        }
        app.deploy("--yes")  # its volumes start empty, beside a folder with content
        app.run("echo old | tee /data/item /photos/item")
        site.master.run("docker exec database sh -c 'echo old > /db/item'")
        assert call(site, "back_up")["message"] == ""
        app.run("echo new | tee /data/item /photos/item")
        app.caveats = call(site, "start shop")
        yield app


def call(site, arguments):
    try:
        return json.loads(site.master.run(f"python3 {app_site.PROGRAMS}/sealed_node.py {arguments}").splitlines()[-1])
    except subprocess.CalledProcessError as error:
        pytest.fail(error.stderr)


def in_copy(site, script, service="main"):
    return site.master.run(f"docker exec -i {COPY}-{service}-1 sh -e", script)


def leftovers(site):
    listed = site.master.run("docker ps -a; docker volume ls; docker network ls; ip netns; ip l; ls /srv/rpiomega-data")
    return [word for word in listed.split() if word.startswith(("rpiomega-try", "rpiomega-drill", "veths"))]


def test_the_copy_has_the_backup_and_writes_only_to_its_own_folder(site, shop):
    assert in_copy(site, "cat /data/item /photos/item /films/item; ls /sockets").split() == ["old", "old", "film"]
    assert in_copy(site, "cat /db/item", "db") == "loaded-old"
    assert [caveat.split()[0] for caveat in shop.caveats] == ["/mnt/films", "/mnt/sockets"]
    in_copy(site, "rm /data/item /data/loader /photos/item; ! rm /films/item")
    assert shop.run("cat /data/item /photos/item /films/item; ls /data").split() == ["new", "new", "film", "item"]


def test_services_reach_each_other_by_their_usual_names(site, shop):
    connect = "python3 -c 'import socket; socket.create_connection((\"{}\", {}), 9)'"
    in_copy(site, connect.format("database", 80))
    in_copy(site, connect.format("broker", 1883))
    in_copy(site, connect.format("localhost", 1883), "hub")


def test_the_node_hears_the_app_but_not_its_copy(site, shop):
    node = site.master
    heard = node.path("/mnt/heard")
    node.run("cat > /mnt/listen.py; python3 /mnt/listen.py >/dev/null 2>&1 &", LISTEN)
    site.wait("the listener", heard.exists)
    for service in ("main", "hub"):
        in_copy(site, SEND.format(node=node.daemon.address, word="copy"), service)
    shop.run(SEND.format(node=node.daemon.address, word="live"))
    site.wait("the app's packets", lambda: all(word in heard.read_bytes() for word in (b"live-packet", b"live-query")))
    assert b"copy" not in heard.read_bytes()


def test_ps_shows_the_copy_and_a_backup_does_not(site, shop):
    rows = json.loads(site.rpiomega("ps", "--json").stdout)
    assert [(row["name"], row["running"]) for row in rows] == [("shop", 4), ("shop-try", 4)]
    in_copy(site, "echo only the copy > /proc/1/fd/1")
    assert "only the copy" in site.rpiomega("logs", "shop-try").stdout
    assert COPY not in json.dumps(call(site, "back_up"))
    assert COPY not in site.master.run("restic -r /mnt/repository -p /mnt/password find 'rpiomega-try*'")


def test_after_a_boot_the_copy_stays_down_and_is_removed(site, shop):
    node = site.master
    assert call(site, "expire") == [COPY]
    node.daemon.stop()
    node.run(f"rm -r /run/rpiomega/apps/{COPY}; ip netns delete {COPY}")
    node.daemon.start()
    assert node.containers(f"rpiomega.app={COPY}") == []
    assert call(site, "expire") == []
    assert leftovers(site) == []


def test_a_drill_fails_for_an_intact_backup_on_which_the_app_does_not_start(site, shop):
    site.wait("the app", lambda: len(shop.containers()) == 4)
    shop.run(": > /data/corrupt")
    call(site, "back_up")
    assert [check["name"] for check in call(site, "drill")["checks"] if not check["ok"]] == ["app:shop"]
    assert leftovers(site) == []


def test_a_drill_starts_a_proxy_with_the_copy_of_its_upstream(site):
    """Both apps have a private service `db`. The proxy ends unless it gets the backup's file from the wiki."""
    fetch = "python3 -c 'import urllib.request as r; print(r.urlopen(\"http://{}/item\").read().decode())'"
    with Project(site, "wiki") as wiki, Project(site, "proxy") as proxy:
        for app in (wiki, proxy):
            settings = {"volumes": ["data:/data", *PYTHON], "stop_signal": "SIGKILL", "expose": [80]}
            own = f"until [ $({fetch.format('db')}) = {app.name} ]; do sleep 0.2; done"
            upstream = f"[ $({fetch.format('wiki-main-1')}) = wiki ] || exit 3" if app is proxy else ":"
            app.compose["networks"] = {"front": {"name": "front", "external": app is proxy}}
            app.compose["services"] = {
                "db": app.service(f"[ -e /data/item ] || echo {app.name} > /data/item; {SERVE.format(80)}", **settings),
                "main": app.service(
                    f"{upstream}; {own}; {SERVE.format(80)}", networks=["default", "front"], **settings
                ),
            }
            for service in app.compose["services"].values():
                del service["network_mode"]
            app.deploy("--yes")
        call(site, "back_up")
        wiki.run("echo live > /data/item")
        checks = {check["name"]: check for check in call(site, "drill")["checks"]}
    assert (checks["app:wiki"]["message"], checks["app:proxy"]["message"]) == ("", "")
    assert "with copies of wiki" in checks["app:proxy"]["note"]
    assert leftovers(site) == []
