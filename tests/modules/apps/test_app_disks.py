"""Disks, volumes and devices fail under a running app, and return. Loop devices stand in for USB disks and shares."""

import subprocess

import app_site
import docker.errors
import pytest
from app_project import Project

pytestmark = pytest.mark.cluster

# A stand-in for the unit rpiomega-requirements, with shorter intervals. It ends with its standard input.
WATCHER = """
import sys, threading
from omega.apps.run import watcher
watcher.INTERVAL = watcher.MAX_RETRY_INTERVAL = 0.5
threading.Thread(target=watcher.main, daemon=True).start()
sys.stdin.read()
"""
# EXT4_IOC_SHUTDOWN, after a flush.
SHUT_DOWN = "mountpoint {0}; python3 -c \"import fcntl, os; fcntl.ioctl(os.open('{0}', 0), 0x8004587D, bytes(4))\""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1"], tmp_path_factory.mktemp("workstation")) as site:
        site.master.run(
            "mkdir -p /var/lib/rpiomega/requirements; touch /var/lib/rpiomega/requirements/keeps-it-running"
        )
        command = [*site.master.shell, "-c", f"cd {app_site.PROGRAMS} && exec python3 -Es -c '{WATCHER}'"]
        with subprocess.Popen(command, stdin=subprocess.PIPE):
            yield site


def add_disk(host, name):
    host.run(f"""
        mkfs.ext4 -q /srv/{name}.img 16M
        echo '/srv/{name}.img /mnt/{name} ext4 loop,nofail 0 2' >> /etc/fstab
        mount --mkdir /mnt/{name}
    """)


def await_start(app, count):
    app.site.wait(f"start {count}", lambda: app.log().count("start 1 a") == count)
    app.site.wait("the end of the start", lambda: app.host.run(f"flock /run/rpiomega/apps/{app.name}/lock echo free"))


def test_an_app_returns_after_each_fault_of_its_disk(site):
    host = site.master
    add_disk(host, "usb")
    with Project(site, "photos") as app:
        app.main["volumes"].append("/mnt/usb:/usb")
        app.deploy()
        app.run("echo 1 > /usb/file")

        for count, fault in enumerate([SHUT_DOWN.format("/mnt/usb"), "mount -o remount,ro /mnt/usb"], 2):
            host.run(fault)
            await_start(app, count)
            assert app.read("/usb/file") == str(count - 1)
            app.run(f"echo {count} > /usb/file")

        (container,) = app.containers()
        host.run("mv /srv/usb.img /srv/unplugged.img; umount /mnt/usb")
        with pytest.raises(docker.errors.APIError):  # as its restart policy would, on the bare mount point
            host.docker.restart(container)
        assert "/mnt/usb" in app.row()["status"]
        host.run("mv /srv/unplugged.img /srv/usb.img")
        await_start(app, 4)
        assert app.read("/usb/file") == "3"


@pytest.mark.long
def test_an_app_returns_after_docker_could_not_mount_its_volume(site):
    host = site.master
    add_disk(host, "nas")
    host.run("ln -s $(findmnt --noheadings --output SOURCE /mnt/nas) /srv/nas")
    with Project(site, "films") as app:
        app.compose["volumes"]["nas"] = {"driver_opts": {"type": "ext4", "device": "/srv/nas"}}
        app.main["volumes"].append("nas:/nas")
        app.deploy()
        (container,) = app.containers()

        host.run("mv /srv/nas /srv/off")
        with pytest.raises(docker.errors.APIError):
            host.docker.restart(container)
        site.wait("a failed attempt", host.path("/run/rpiomega/apps/films/error").exists)
        assert "/srv/nas" in app.row()["status"]
        host.run("mv /srv/off /srv/nas")
        await_start(app, 2)


@pytest.mark.long
def test_an_app_runs_without_its_device_and_gets_it_back_under_another_number(site):
    host = site.master
    host.run("mknod /srv/stick c 1 3")
    with Project(site, "zigbee") as app:
        app.main["devices"] = ["/srv/stick:/dev/stick"]
        app.deploy()
        host.run("rm /srv/stick")
        row = app.row()
        assert "/srv/stick" in row["status"]
        assert row["running"] == 1
        host.run("mknod /srv/stick c 1 5")
        await_start(app, 2)
