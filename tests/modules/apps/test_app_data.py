"""`move` and `rm` between real engines lose no data, and no app starts without its data."""

import dataclasses
import json
import signal

import app_site
import docker.errors
import pytest
from app_project import Project
from app_stand_ins import add_video_before_the_stop

from omega.apps.model.version import AppVersion
from omega.apps.run import lease
from omega.system import layout

# Fails once the app has stopped. The sender's sandbox has the app's folder at /data.
FAILING_RSYNC = """#!/bin/sh
[ "$(tail -n 1 /data/volumes/data/log)" != stop ] && exec /usr/local/bin/real-rsync "$@"
"""
OPEN_INCOMING = """
from omega.apps.data import store
from omega.apps.model.trees import Tree
print(store.open_incoming("{app}", [Tree(path) for path in {paths}], "pi1").location)
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1", "pi2"], tmp_path_factory.mktemp("workstation")) as site:
        yield site


@pytest.fixture(scope="module")
def shared_app(site):
    site["pi1"].run("mkdir /srv/node")
    site["pi2"].run("mkdir /srv/node; touch /srv/node/broken")
    with Project(site, "shared") as project:
        project.main["volumes"].append("/srv/node:/node:ro")
        project.deploy("--node=pi1")
        yield project


@pytest.fixture
def deployed(site, shared_app):
    """An app that fails on pi2. After the test it must run on pi1, with all its data."""
    log = shared_app.log()
    yield shared_app
    assert shared_app.running() == "1 a"
    assert shared_app.log()[: len(log)] == log
    assert shared_app.containers(site["pi2"]) == []


def folders(app, host):
    """Return the app's folder and its copies on a node."""
    return sorted(host.path(layout.APP_DATA).glob(f"{app.name}*"))


@pytest.mark.parametrize("words", [["rm"], ["rm", "--volumes"], ["move", "--to=pi2"]], ids=" ".join)
def test_nothing_changes_without_consent(site, deployed, words):
    def state():
        return [(host.daemon.writes(), folders(deployed, host)) for host in site.hosts.values()]

    before = state()
    deployed.command(*words, "--dry-run", "--yes")
    deployed.command(*words, answer="no")
    deployed.command(*words, code=2)  # no terminal
    assert state() == before


# -- rm -----------------------------------------------------------------------------------------------------


def test_rm_keeps_the_data_and_the_app_belongs_to_its_node(site, app):
    app.host = site["pi2"]
    app.deploy("--node=pi2")
    app.command("rm", answer="yes")
    assert app.containers(stopped_too=True) == []
    app.deploy("--node=pi1", code=1)
    assert app.log() == ["start 1 a", "stop"]


def test_rm_with_volumes_deletes_only_the_apps_own_data(site, deployed):
    pi1 = site["pi1"]
    with Project(site, "share") as app:  # the beginning of the other app's name
        app.main["volumes"] += ["/srv/photos:/photos", "archive:/archive"]
        app.compose["volumes"]["archive"] = {"external": True, "name": "share_archive"}
        archive = pi1.docker.create_volume("share_archive")["Mountpoint"]
        app.deploy("--node=pi1")
        app.run("echo photo > /photos/file; echo letter > /archive/file")
        pi1.run(f"ln -s /srv/photos {app.volume}/link")
        site["pi2"].run(f"mkdir -p {app.data}.kept/1")  # as after a move
        app.command("rm", "--volumes", "--yes")
        assert app.containers(stopped_too=True) == []
    assert not pi1.path(app.data).exists()
    assert not site["pi2"].path(f"{app.data}.kept").exists()
    assert pi1.run(f"cat /srv/photos/file {archive}/file").split() == ["photo", "letter"]


def test_the_volume_of_plain_compose_outlasts_a_deployment_and_rm_with_volumes(site, app):
    pi1 = site["pi1"]
    volume = pi1.docker.create_volume(f"{app.name}_data")
    pi1.run(f"echo earlier > {volume['Mountpoint']}/log")
    original = f"{app.name}_data.before-rpiomega"
    assert original in app.deploy("--node=pi1").output
    assert app.log() == ["earlier", "start 1 a"]
    assert original in app.command("rm", "--volumes", "--yes").output
    assert pi1.run(f"cat {pi1.docker.inspect_volume(original)['Mountpoint']}/log") == "earlier"


# -- move ---------------------------------------------------------------------------------------------------


def test_a_move_brings_the_last_write_and_keeps_the_old_data(site, app):
    app.main["volumes"].append("/srv/films:/films")
    app.compose["services"]["job"] = app.service("echo job >> /data/log")
    app.main["depends_on"] = {"job": {"condition": "service_completed_successfully"}}
    app.deploy("--node=pi1")
    app.wait_supervised()
    app.run("echo film > /films/file")
    before = app.log()  # with Compose 2.26, the supervisor has created the container again: docs/reference/states.md
    assert (before[0], before[-1], before.count("job")) == ("job", "start 1 a", 1)
    # An interrupted copy has left a link where the source has a directory now.
    opening = OPEN_INCOMING.format(app=app.name, paths=[app.data, "/srv/films"])
    staging = site["pi2"].run(f"cd {app_site.PROGRAMS}; python3 -", opening) + app.data
    site["pi2"].run(f"mkdir -p {staging} /srv/elsewhere; ln -s /srv/elsewhere {staging}/volumes")
    app.command("move", "--to=pi2", "--yes")

    assert list(site["pi2"].path("/srv/elsewhere").iterdir()) == []
    app.host = site["pi2"]
    assert app.log() == [*before, "stop", "start 1 a"]  # only the final copy can have the "stop"
    assert app.read("/films/file") == "film"
    app.wait_supervised()
    assert app.containers(site["pi1"], stopped_too=True) == []
    assert not site["pi1"].path(app.data).exists()
    (kept,) = json.loads(app.command("kept ls", "--json").stdout)
    old = site["pi1"].run(f"cd {kept['path']}; cat .{app.volume}/log srv/films/file")
    assert old.splitlines() == [*before, "stop", "film"]


@pytest.mark.cluster
def test_the_same_command_completes_an_interrupted_move(site, app):
    app.deploy("--node=pi1")
    with site.process("move", app.name, "--to=pi2", "--yes"):
        site.wait("the app on the target", lambda: app.containers(site["pi2"]))
    app.host = site["pi2"]
    app.wait_supervised()
    app.run("echo newer >> /data/log")
    app.command("move", "--to=pi2", "--yes")
    assert "newer" in app.log()
    assert app.running() == "1 a"
    assert not site["pi1"].path(app.data).exists()


@pytest.mark.cluster
def test_an_app_starts_again_after_ctrl_c_in_its_move(site, app):
    app.deploy("--node=pi1")
    app.wait_supervised()
    log = app.log()
    with site.process("move", app.name, "--to=pi2", "--yes") as process:
        site.wait("the stop", lambda: app.log()[-1] == "stop")
        process.send_signal(signal.SIGINT)
        assert process.wait(app_site.TIMEOUT) == 130
    assert app.running() == "1 a"
    assert app.log() == [*log, "stop", "start 1 a"]
    assert app.containers(site["pi2"]) == []


@pytest.mark.long
def test_a_large_file_from_just_before_the_stop_is_moved_while_the_app_runs_again(site, app, monkeypatch):
    app.deploy("--node=pi1")
    app.wait_supervised()
    log = app.log()
    add_video_before_the_stop(monkeypatch, site["pi1"], app.volume)
    app.command("move", "--to=pi2", "--yes")
    app.host = site["pi2"]
    assert app.log() == [*log, "stop", "start 1 a", "stop", "start 1 a"]
    assert app.host.path(f"{app.volume}/video").exists()


def test_a_move_does_not_overwrite_data_on_the_target(site, deployed):
    site["pi2"].run(f"mkdir -p {deployed.volume}; echo other > {deployed.volume}/log")
    deployed.command("move", "--to=pi2", "--yes", code=1)
    assert site["pi2"].run(f"cat {deployed.volume}/log; rm -r {deployed.data}") == "other"


def test_an_app_starts_again_if_the_final_copy_fails(site, deployed):
    pi1 = site["pi1"]
    pi1.run("cat > /srv/rsync; chmod +x /srv/rsync", FAILING_RSYNC)
    pi1.run("cp /usr/bin/rsync /usr/local/bin/real-rsync; mount --bind /srv/rsync /usr/bin/rsync")
    log = deployed.log()
    try:
        assert "rsync" in deployed.command("move", "--to=pi2", "--yes", code=1).stderr
    finally:
        pi1.run("umount --lazy /usr/bin/rsync")
    assert deployed.log() == [*log, "stop", "start 1 a"]
    assert not site["pi2"].path(deployed.volume).exists()


@pytest.mark.long
def test_an_app_that_fails_on_the_target_returns(site, deployed):
    deployed.command("move", "--to=pi2", "--yes", code=1)
    deployed.wait_supervised()
    assert not site["pi2"].path(deployed.data).exists()


# -- starting -----------------------------------------------------------------------------------------------


def mount_new_disk(host, point):
    """Mount a new btrfs file, and return its path."""
    file = host.run("mktemp -p /srv")
    host.run(f"truncate -s 128M {file}; mkfs.btrfs -q {file}; mkdir -p {point}; mount -o loop {file} {point}")
    return file


def assert_waits_for(app, cause):
    """Neither the owner nor dockerd, as at a boot, can start the app."""
    assert cause in app.command("start", code=1).stderr
    (container,) = app.containers(stopped_too=True)
    with pytest.raises(docker.errors.APIError):
        app.host.docker.start(container)


def assert_supervisor_waits_for(app, cause):
    def has_reported():
        assert app.containers() == []
        return any(cause in app.host.docker.logs(item).decode() for item in app.supervisors())

    app.start_supervisor()
    app.site.wait(f"the supervisor to report {cause}", has_reported)


def test_an_app_waits_for_its_data_and_its_disk(site, app):
    pi1 = site["pi1"]
    disk = mount_new_disk(pi1, "/mnt/ssd")
    pi1.run("echo data > /mnt/ssd/file")
    app.main["volumes"].append("/mnt/ssd:/ssd")
    app.deploy()
    app.stop_supervisor()

    pi1.run(f"mv {app.volume} /srv/lost")
    assert_waits_for(app, app.volume)
    app.deploy(code=2)
    pi1.run(f"ln -sT /root {app.volume}")  # fails if the volume was created again
    assert_waits_for(app, app.volume)
    pi1.run(f"rm {app.volume}; mv /srv/lost {app.volume}")

    pi1.run("umount /mnt/ssd")  # leaves an empty directory
    assert_waits_for(app, "/mnt/ssd")
    app.deploy(code=2)
    assert_supervisor_waits_for(app, "/mnt/ssd")
    pi1.run(f"mount -o loop {disk} /mnt/ssd")
    app.wait_supervised()
    assert app.read("/ssd/file") == "data"
    assert app.log() == ["start 1 a", "stop", "start 1 a"]


def test_a_first_deployment_creates_neither_an_external_volume_nor_a_folder_of_an_absent_disk(site, app):
    pi1 = site["pi1"]
    pi1.path("/etc/fstab").write_text("/dev/absent /mnt/usb ext4 nofail 0 0\n")
    app.main["volumes"] = ["/mnt/usb/data:/data"]
    assert "/mnt/usb" in app.deploy("--node=pi1", code=2).stderr
    assert not pi1.path("/mnt/usb").exists()

    app.main["volumes"] = ["data:/data"]
    app.compose["volumes"]["data"] = {"external": True, "name": "absent"}
    assert "absent" in app.deploy("--node=pi1", code=2).stderr
    assert "absent" not in pi1.run("docker volume ls")


def test_a_replicated_app_starts_only_under_a_lease_and_on_its_subvolume(site, app):
    """The test stands in for the replication daemon: it creates the subvolume, and writes the lease."""
    pi1 = site["pi1"]
    app.deploy("--node=pi1")
    app.stop_supervisor()
    file = pi1.path(f"{layout.APP_VERSIONS}/{app.name}/compose.json")
    file.write_text(dataclasses.replace(AppVersion.from_text(file.read_text()), replicate="auto").to_text())
    mount_new_disk(pi1, layout.POOL)
    live = f"{layout.POOL}/{app.name}/live-1"
    pi1.run(f"mkdir {layout.POOL}/{app.name}; btrfs subvolume create {live}; cp -a {app.data}/. {live}")
    lease_file = pi1.path(lease.path(app.name))

    lease_file.write_text(str(lease.now() + 3600))
    assert_waits_for(app, "lease")

    pi1.run(f"mount --bind {live} {app.data}")
    lease_file.unlink()
    assert_waits_for(app, "lease")
    lease_file.write_text(str(lease.now() - 1))
    assert_waits_for(app, "lease")
    assert_supervisor_waits_for(app, "lease")

    lease_file.write_text(str(lease.now() + 3600))
    site.wait("the app", lambda: app.log() == ["start 1 a", "stop", "start 1 a"])

    # After the fence, the same supervisor starts the app: a new one would need the swarm's leader.
    site.wait_supervised(app.name)
    (supervisor,) = pi1.containers(f"rpiomega.supervisor={app.name}")
    (container,) = pi1.containers(f"rpiomega.app={app.name}")
    pi1.docker.kill(container["Id"])
    pi1.docker.kill(supervisor["Id"], "SIGUSR1")
    site.wait("another start", lambda: app.log().count("start 1 a") == 3)
    assert [each["Id"] for each in pi1.containers(f"rpiomega.supervisor={app.name}")] == [supervisor["Id"]]
