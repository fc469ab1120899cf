"""An app gets no more of a real engine's node than its owner has allowed, and its HAProxy gets nothing."""

import os

import app_site
import pytest
from app_project import Project

from omega.apps.model import naming
from omega.system import layout, routes


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1"], tmp_path_factory.mktemp("workstation")) as site:
        yield site


def test_a_link_that_another_app_has_made_is_never_mounted(site, app):
    site.master.run("mkdir -p /mnt/disk/films; ln -s /mnt/disk /srv/media")
    app.main["volumes"].append("/srv/media/films:/films:ro")
    site.rpiomega("deploy", app.save())  # an ordinary path, behind the owner's link: no question
    with Project(site, "downloader") as other:
        other.main["volumes"].append("/srv/media:/media")
        refusal = site.rpiomega("deploy", other.save(), "--yes", code=2)
    assert f"nested-mount:{app.name}:/srv/media" in refusal.output

    site.master.run("rmdir /srv/media/films; ln -s /root /srv/media/films")  # as it could with that permission
    assert "/root" in app.command("run", "main", code=1).output
    assert "/root" in app.command("restart", code=1).output
    assert "/root" in app.deploy(code=2).output
    assert app.containers() == []


@pytest.mark.parametrize("is_external", [False, True])
def test_a_volume_that_an_earlier_project_has_left_gives_no_system_path(site, app, is_external):
    volume = f"{app.name}_data"
    site.master.run(f"docker volume create -o type=none -o o=bind -o device=/root {volume}")
    app.compose["volumes"]["data"] = {"name": volume, "external": is_external}
    assert "/root" in app.deploy(code=2).output


@pytest.mark.skipif(not os.path.exists("/usr/sbin/haproxy"), reason="needs the package haproxy")
def test_haproxy_forwards_without_privileges_and_without_the_nodes_files(site, app):
    node = site.master
    server = {
        "image": naming.SUPERVISOR_IMAGE,
        "command": "/usr/bin/python3 -m http.server 8000",
        "stop_signal": "SIGKILL",
        "volumes": ["/:/host:ro"],
        "x-ingress": {"name": "shop", "port": 8000},
    }
    app.compose = {"services": {"main": server}}
    app.deploy()
    app.stop_supervisor()
    node.run(f"docker network create --scope swarm --driver bridge {routes.APPS_NETWORK}")
    node.run(f"docker service update -d --network-rm host --network-add {routes.APPS_NETWORK} {app.name}_supervisor")
    app.start_supervisor()
    app.wait_supervised()

    (supervisor,) = app.supervisors()
    address = supervisor["NetworkSettings"]["Networks"][routes.APPS_NETWORK]["IPAddress"]
    site.wait("the route", lambda: node.run(f"curl --silent --fail {address}:{naming.FIRST_FORWARD_PORT} || true"))
    process = f"/proc/{node.run('pgrep -x haproxy')}"
    status = node.run(f"grep -E '^(Uid|CapPrm|NoNewPrivs)' {process}/status | cut -f 2")
    assert [int(value) for value in status.split()] == [65534, 0, 1]
    assert set(node.run(f"ls {process}/root/").split()) <= {"haproxy.cfg", "lib", "lib64", "sbin", "usr"}

    app.stop_supervisor()
    assert app.containers() == []


@pytest.fixture
def backup_disk(site):
    site.master.run("mkdir -p /mnt/usb; mount -t tmpfs disk /mnt/usb; mkdir -p /mnt/usb/rpiomega-home /etc/rpiomega")
    site.master.run("echo saved >/mnt/usb/rpiomega-home/snapshot")
    yield
    site.master.run(f"rm -f {layout.BACKUP_FOLDER}; umount --lazy /mnt/usb")


def test_an_app_that_mounts_the_backup_disk_cannot_touch_the_backups(site, app, backup_disk):
    app.main["volumes"].append("/mnt/usb:/media")
    app.compose["services"]["heir"] = {**app.main, "volumes": [], "volumes_from": ["main"]}
    app.deploy()
    site.master.run(f"echo /mnt/usb/rpiomega-home >{layout.BACKUP_FOLDER}")
    app.command("restart")
    for container in app.containers():
        attack = "echo >/media/rpiomega-home/snapshot; echo film >>/media/film"
        site.master.run(f"docker exec {container['Id']} sh -c '{attack}'")
    assert site.master.run("cat /mnt/usb/rpiomega-home/snapshot /mnt/usb/film").split() == ["saved", "film", "film"]


@pytest.fixture
def data_disk(site):
    site.master.run("truncate -s 16M /srv/disk.img; mkfs.ext4 -q /srv/disk.img; mkdir -p /mnt/storage")
    site.master.run("mount -o loop /srv/disk.img /mnt/storage; mkdir -p /mnt/storage/.rpiomega-kept/photos-1")
    site.master.run("echo photo >/mnt/storage/.rpiomega-kept/photos-1/only-copy")
    yield
    site.master.run("umount --lazy /mnt/storage; rm /srv/disk.img")


def test_an_app_that_mounts_a_disk_cannot_touch_its_kept_data(site, app, data_disk):
    app.main["volumes"].append("/mnt/storage/.rpiomega-kept:/kept")
    assert "path:/mnt/storage/.rpiomega-kept" in app.deploy(code=2).output
    app.main["volumes"][-1] = "/mnt/storage:/media"
    app.deploy()
    (container,) = app.containers()
    # The cover is writable, or an entry point's `chown -R /media` would fail.
    attack = "cd /media/.rpiomega-kept; echo >photos-1/only-copy; echo >file && echo film >/media/film"
    site.master.run(f"docker exec {container['Id']} sh -c '{attack}'")
    assert site.master.run("cd /mnt/storage; cat .rpiomega-kept/photos-1/only-copy film").split() == ["photo", "film"]
