"""Restores for services of a real swarm: a dump before its service exists, into a running database, and restarts."""

import pathlib
import uuid

import backup_site
import docker
import pytest
import tiny_image
from backup_repository import restore_fails
from dockerds import missing

from omega.agent.board import Board
from omega.apps.data import store
from omega.apps.data.model import NODE
from omega.backup.restore import dump as dump_restore
from omega.backup.restore import fetch, undo, volume_users
from omega.backup.restore import node as restore_node
from omega.backup.restore import volume as restore_volume
from omega.backup.restore.common import RestoreOptions
from omega.cluster.services.service_states import RestartService
from omega.repository.errors import RestoreError
from omega.system.errors import Failure
from omega.system.polling import until

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(bool(missing()), reason=missing())]

daemon, node = backup_site.daemon, backup_site.node

POLITE = "trap 'exit 0' TERM; while :; do sleep 0.1; done"
COPY = {
    "rpiomega.backup": "dump",
    "rpiomega.backup.dump": "read rows </data/rows; echo $rows",
    "rpiomega.backup.restore": "read rows; echo $rows >/data/rows",
}


@pytest.fixture(scope="module", autouse=True)
def swarm(daemon):
    client = daemon.client()
    client.swarm.init(advertise_addr=daemon.address)
    client.close()


class Service:
    """A service with one task and a new volume."""

    def __init__(self, node, script, image=tiny_image.TAG, target="/data", volume=None, mounts=(), **options):
        self.node, self.volume = node, volume or node.volume().name
        mounts = [f"{self.volume}:{target}", *mounts]
        name = f"s{uuid.uuid4().hex[:8]}"
        image = node.client.images.get(image).id  # for a tag each task would first ask a registry
        self.service = node.client.services.create(image, ["sh", "-ec", script], name=name, mounts=mounts, **options)
        until(self.tasks, 60, "its task")

    def tasks(self, **options):
        label = f"com.docker.swarm.service.id={self.service.id}"
        return self.node.client.containers.list(filters={"label": label}, ignore_removed=True, **options)

    def run(self, *command):
        code, output = self.tasks()[0].exec_run(command)
        return output.decode().strip() or "done" if code == 0 else ""

    def save(self):
        report = self.node.run(only=[f"volume:{self.volume}"])
        assert report["ok"], report
        return report

    def burn(self):
        self.service.remove()
        until(lambda: not self.tasks(all=True), 60, "the end of its task")
        until(lambda: not self.node.client.api.remove_volume(self.volume), 30, retry_on=docker.errors.APIError)


def restore(node, name, **options):
    return restore_volume.restore_volume(node.repository, node.client, name, RestoreOptions(**options), node.dirs)


def restore_all(node, **options):
    return restore_node.NodeRestore(
        node.repository, node.client, node.settings, RestoreOptions(**options), node.dirs
    ).run()


def inventory(node):
    temporary = node.client.containers.list(all=True, filters={"label": "rpiomega.restore"})
    staged = list(pathlib.Path(node.client.info()["DockerRootDir"]).glob(".rpiomega*"))
    return {one.name for one in node.client.volumes.list()}, temporary, staged


@pytest.mark.long
def test_a_dump_is_restored_although_its_app_cannot_start_alone(node, tmp_path):
    (tmp_path / "peer").mkdir()
    script = f"test -d /peer; echo saved >/data/rows; {POLITE}"
    app = Service(node, script, mounts=[f"{tmp_path / 'peer'}:/peer:ro"], container_labels=COPY)
    app.save()
    app.burn()
    (tmp_path / "peer").rmdir()
    restore(node, app.volume)
    assert (node.path(node.client.volumes.get(app.volume)) / "rows").read_text() == "saved\n"


@pytest.mark.parametrize("mode", ["dump", "pause"])
def test_a_restore_that_fails_leaves_no_volume(node, monkeypatch, mode):
    labels = {**COPY, "rpiomega.backup": mode, "rpiomega.backup.restore": "exit 3"}
    app = Service(node, f"echo saved >/data/rows; {POLITE}", container_labels=labels)
    app.save()
    app.burn()
    before = inventory(node)

    restore_into = fetch.restore_into

    def damaged(*arguments):
        path = restore_into(*arguments)
        if path.endswith("/_data"):
            raise RestoreError("damaged", "by the test")
        return path

    monkeypatch.setattr(fetch, "restore_into", damaged)
    monkeypatch.setattr(dump_restore, "ACCEPT_TIMEOUT", 0)
    assert [one["name"] for one in restore_all(node)["left"] if one["failed"]] == [f"volume {app.volume}"]
    assert inventory(node) == before


def test_a_running_database_is_replaced_only_with_force_and_is_kept(node):
    app = Service(node, f"echo 113 >/data/rows; {POLITE}", container_labels=COPY)
    app.save()
    app.run("sh", "-c", "echo 280 >/data/rows")
    with restore_fails("in_use"):
        restore(node, app.volume)
    assert [one["failed"] for one in restore_all(node)["left"]] == [True]
    assert app.run("sh", "-c", COPY["rpiomega.backup.dump"]) == "280"

    (kept,) = map(pathlib.Path, restore_all(node, force=True)["kept"])
    assert (app.run("sh", "-c", COPY["rpiomega.backup.dump"]), kept.read_text(), kept.stat().st_mode & 0o777) == (
        "113",
        "280\n",
        0o600,
    )

    undone = undo.undo(node.client, store.read_all(NODE)[-1].id, False, node.dirs)
    assert app.run("sh", "-c", COPY["rpiomega.backup.dump"]) == "280"
    assert pathlib.Path(undone.kept).read_text() == "113\n"

    app.run("sh", "-c", ": >/data/rows")  # a database that cannot be dumped is not replaced
    with restore_fails("not_restored"):
        restore(node, app.volume, force=True)
    app.burn()


@pytest.mark.long
def test_a_service_that_restarts_on_failure_runs_again(node, daemon, monkeypatch):
    policy = docker.types.RestartPolicy("on-failure", delay=10**8)
    app = Service(node, POLITE, restart_policy=policy)
    app.run("sh", "-c", "echo saved >/data/rows")
    app.save()
    app.run("sh", "-c", "echo newer >/data/rows")
    assert restore(node, app.volume, force=True).stopped == []
    assert app.run("sh", "-c", COPY["rpiomega.backup.dump"]) == "saved"

    # With other data it is stopped cleanly; `rpiomega restore` then has a manager start it.
    mounts = [f"{node.volume().name}:/other"]
    second = Service(node, POLITE, volume=app.volume, mounts=mounts, restart_policy=policy)
    app.service.remove()
    until(lambda: not app.tasks(), 30)
    monkeypatch.setattr(volume_users, "REPLACE_TIMEOUT", 1)
    assert restore(node, app.volume, force=True).stopped == [second.service.name]
    monkeypatch.setenv("DOCKER_HOST", daemon.base_url)
    restart = RestartService(second.service.name, 300).on(Board())
    restart.apply()
    assert second.run("sh", "-c", COPY["rpiomega.backup.dump"]) == "saved"
    second.service.remove()
    with pytest.raises(Failure):
        restart.apply()
