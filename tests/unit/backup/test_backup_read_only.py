"""Paths that containers only read: the question at a deployment, and the backup's plan."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from omega.apps.model.version import AppVersion
from omega.apps.records.record_store import StackRecord
from omega.backup import facts
from omega.backup.plan import plan
from omega.backup.settings import BackupSettings
from omega.plans import read_only
from omega.plans.read_only import with_answers
from omega.system import compose_file
from rpiomega.apps.deploy.decision import read_only_defaults


def version_of(*paths, name="gallery", writable=()):
    mounts = [{"type": "bind", "source": path, "target": f"/m{path}", "read_only": True} for path in paths]
    mounts += [{"type": "bind", "source": path, "target": f"/w{path}"} for path in writable]
    return AppVersion({"name": name, "services": {"web": {"volumes": mounts, "labels": {}}}, "volumes": {}})


def answers(version, old=None, neighbours=(), shares=(), answer=None):
    cluster = SimpleNamespace(ask=lambda _, default: default if answer is None else answer, say=lambda _: None)
    defaults, new = read_only_defaults(version, old, neighbours, shares)
    return with_answers(cluster, replace(version, read_only_backups=defaults), new)


def plan_for(version, monkeypatch, mounts=None, is_app=True, **settings):
    mounted = [
        {"Type": "bind", "Source": mount["source"], "Destination": mount["target"], "RW": not mount.get("read_only")}
        for mount in version.services["web"]["volumes"]
    ]
    container = {"Id": "1", "State": "running", "Mounts": mounted, "Labels": version.services["web"]["labels"]}
    api = SimpleNamespace(volumes=lambda: {"Volumes": []}, containers=lambda all: [container])
    client = SimpleNamespace(api=api, info=lambda: {"DockerRootDir": "/var/lib/docker"})
    monkeypatch.setattr(facts, "installed_versions", lambda **_: [version] if is_app else [])
    monkeypatch.setattr(facts, "probe_path", lambda path: facts.PathInfo("folder"))
    monkeypatch.setattr(facts, "_disk_mounts", lambda _: {"/": "ext4", **(mounts or {})})
    settings = BackupSettings("pi1", **{"paths": (), **settings})
    result = plan(facts.gather(client, settings.paths, binds=settings.volumes), settings)
    groups = [(group.mode, group.paths, len(group.containers)) for group in result.groups]
    return groups, {item.name: bool(item.hint) for item in result.skipped}


def test_a_read_only_path_is_saved_by_default_and_without_a_pause(monkeypatch):
    version = answers(version_of("/srv/photos", "/etc/localtime", "/usr/share/fonts", writable=["/srv/photos/index"]))
    assert "/srv/photos" in version.backed_up_volumes()
    assert plan_for(version, monkeypatch) == ([("pause", ("/srv/photos/index",), 1), ("hot", ("/srv/photos",), 0)], {})


def test_a_declined_path_is_listed_without_a_finding_and_not_asked_about_again(monkeypatch):
    first = answers(version_of("/srv/films"), answer=False)
    assert plan_for(answers(version_of("/srv/films"), first), monkeypatch) == ([], {"/srv/films": False})


def test_a_path_from_before_the_question_stays_out_and_is_a_finding_until_the_owner_decides(monkeypatch):
    version = answers(version_of("/srv/films"), old=version_of("/srv/films"))
    assert plan_for(version, monkeypatch) == ([], {"/srv/films": True})
    assert plan_for(version, monkeypatch, volumes={"/srv/films": "hot"}) == ([("hot", ("/srv/films",), 0)], {})
    assert plan_for(version, monkeypatch, volumes={"/srv/films": "no"}) == ([], {"volume:/srv/films": False})


def test_a_path_that_the_backup_has_anyway_or_cannot_have_is_no_finding(monkeypatch):
    version = version_of("/home/pi/photos", "/mnt/nas/films")
    groups, skipped = plan_for(version, monkeypatch, {"/mnt/nas": "cifs"}, paths=("/home",))
    assert groups == [("hot", ("/home",), 0)]
    assert skipped == {"/mnt/nas/films": False}


def test_a_writers_data_is_not_taken_out_of_its_pause(monkeypatch):
    version = replace(version_of("/srv/shop/db", writable=["/srv/shop"]), read_only_backups={"/srv/shop/db": True})
    assert plan_for(version, monkeypatch) == ([("pause", ("/srv/shop",), 1)], {})


@pytest.mark.parametrize(
    "others", [{"shares": ["/srv/a/b"]}, {"neighbours": [version_of(name="scanner", writable=["/srv/a"])]}]
)
def test_nobody_is_asked_about_a_share_or_another_apps_data(others):
    assert answers(version_of("/srv/a/b"), **others).read_only_backups == {}


def stack_of(*paths, old=None, answer=None, **labels):
    cluster = SimpleNamespace(ask=lambda _, default: default if answer is None else answer, say=lambda _: None)
    service = {**version_of(*paths).services["web"], "labels": labels}
    record = StackRecord(0, 0, compose=compose_file.escaped({"services": {"web": service}}))
    return read_only.stack_with_answers(cluster, record, old)


def plan_for_stack(record, monkeypatch, mounts=None):
    service = compose_file.unescaped(record.services["web"])
    return plan_for(SimpleNamespace(services={"web": service}), monkeypatch, mounts, is_app=False)


def test_a_stacks_path_is_saved_by_default_unless_it_is_the_systems_or_a_share(monkeypatch):
    record = stack_of("/srv/$photos/", "/etc/localtime", "/var/run/docker.sock", "/mnt/nas/films")
    groups, skipped = plan_for_stack(record, monkeypatch, {"/mnt/nas": "cifs"})
    assert groups == [("hot", ("/srv/$photos",), 0)]
    assert list(skipped.values()) == [False]


@pytest.mark.parametrize("first", [{"answer": False}, {"rpiomega.data": "shared"}])
def test_a_stacks_declined_path_stays_out_without_a_finding(monkeypatch, first):
    record = stack_of("/srv/films", old=stack_of("/srv/films", **first))
    assert plan_for_stack(record, monkeypatch) == ([], {"/srv/films": False})


def test_a_stacks_path_from_before_the_question_stays_a_finding_and_restarts_nothing(monkeypatch):
    old = StackRecord(0, 0, compose={"services": version_of("/srv/films").services})
    assert stack_of("/srv/films", old=old) == old
    assert plan_for_stack(old, monkeypatch) == ([], {"/srv/films": True})
