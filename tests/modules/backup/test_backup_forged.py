"""Snapshots and repositories that root on a node has forged, read by its replacement, the master or the workstation."""

import contextlib
import os
import pathlib
import pwd
import shutil
import stat
import types

import backup_site
import pytest
import restic_repository
import tiny_image
from backup_repository import restore_fails
from dockerds import missing

from omega.backup import retention
from omega.backup.restore import drill, fetch
from omega.backup.restore import node as restore_node
from omega.backup.restore.common import RestoreOptions
from omega.repository import manifest, restic

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="restores run as root")
daemon, node, bare = backup_site.daemon, backup_site.node, backup_site.bare
with_docker = pytest.mark.skipif(bool(missing()), reason=missing())


@pytest.fixture
def system():
    """A directory of the operating system, with the file `job`."""
    folder = pathlib.Path("/var/lib", f"rpiomega-test-{os.getpid()}")
    folder.mkdir()
    (folder / "job").write_text("forged")
    yield folder
    for path in folder.parent.glob(f"{folder.name}*"):
        shutil.rmtree(path)


def forge(node, *paths, group="files", mode="hot", content=None):
    """Write a snapshot with any paths and any manifest; return its entry."""
    tags = ["rpiomega", f"group={group}", "run=1", f"mode={mode}"]
    if content is not None:
        file = manifest.path(node.dirs.run, "forged")
        manifest.write(file, {"mode": mode, **content}, [], {"files": 0, "bytes": 0})
        tags += [f"volume={volume['name']}" for volume in content["volumes"]]
        paths = (*paths, file)
    restic.run(node.repository, ["backup", "--tag", ",".join(tags), *map(str, paths)])
    return node.snapshots()[-1]


def replace(node, **site):
    """Restore the node as `rpiomega replace` does; return {name: failed} of the items that were not restored."""
    node.write_settings(**site)
    report = restore_node.NodeRestore(node.repository, node.client, node.settings, RestoreOptions(), node.dirs).run()
    return {item["name"]: item["failed"] for item in report["left"]}


def test_a_path_that_the_site_does_not_back_up_is_not_restored(bare, system):
    forge(bare, bare.home, system)
    (system / "job").unlink()
    assert replace(bare) == {str(system): False}
    assert os.listdir(system) == []
    assert replace(bare, paths=(str(system),)) == {str(bare.home): False}
    assert (system / "job").read_text() == "forged"


def test_a_restored_symlink_does_not_lead_into_the_system(bare, system):
    link = bare.home / "data"
    link.symlink_to(system)
    forge(bare, bare.home, system)
    link.unlink()
    (system / "job").unlink()
    assert replace(bare, paths=(str(bare.home), str(link))) == {str(system / "job"): True}
    assert os.listdir(system) == []


def test_setuid_bits_capabilities_and_devices_are_not_restored(bare):
    folder = bare.home / "pi"
    folder.mkdir()
    for name, mode in (("setuid", 0o6755), ("capable", 0o755)):
        (folder / name).touch()
        (folder / name).chmod(mode)
    cap_setuid = bytes.fromhex("0100000280000000000000000000000000000000")
    os.setxattr(folder / "capable", "security.capability", cap_setuid)
    os.mknod(folder / "disk", stat.S_IFBLK | 0o666, os.makedev(179, 0))
    forge(bare, bare.home)
    shutil.rmtree(folder)
    assert replace(bare) == {}
    assert {path.name: (stat.S_IMODE(path.stat().st_mode), os.listxattr(path)) for path in folder.iterdir()} == {
        "setuid": (0o755, []),
        "capable": (0o755, []),
    }


def account(monkeypatch, home):
    """Give the node an account with this home, as a new card has it."""
    shutil.rmtree(home, ignore_errors=True)
    (home / ".ssh").mkdir(parents=True)
    (home / ".ssh/authorized_keys").write_text("owner\n")
    (home / ".bashrc").write_text("default")
    monkeypatch.setattr(pwd, "getpwall", lambda: [types.SimpleNamespace(pw_uid=1000, pw_dir=str(home))])


def test_the_old_card_gets_no_login_on_the_new_board(bare, monkeypatch):
    home = bare.home / "pi"
    (home / ".ssh").mkdir(parents=True)
    (home / "bin").mkdir()
    for name in (".ssh/authorized_keys", ".ssh/rc", ".ssh/id_ed25519", ".bashrc", "bin/sudo", "notes"):
        (home / name).write_text("old card")
    (home / ".config").symlink_to("/anywhere")
    forge(bare, bare.home)
    account(monkeypatch, home)
    for _ in range(2):
        assert replace(bare) == {}
        assert {str(path.relative_to(home)): path.read_text() for path in home.rglob("*") if path.is_file()} == {
            ".ssh/authorized_keys": "owner\n",
            ".bashrc": "default",
            ".ssh/authorized_keys.from-backup": "old card",
            ".ssh/rc.from-backup": "old card",
            ".bashrc.from-backup": "old card",
            ".ssh/id_ed25519": "old card",
            "bin.from-backup/sudo": "old card",
            "notes": "old card",
        }
        assert not (home / ".config").is_symlink()


def test_a_symlink_does_not_replace_a_home(bare, monkeypatch):
    (bare.home / "other").mkdir()
    (bare.home / "pi").symlink_to("other")
    forge(bare, bare.home)
    (bare.home / "pi").unlink()
    account(monkeypatch, bare.home / "pi")
    assert replace(bare) == {str(bare.home / "pi"): True}
    assert not (bare.home / "pi").is_symlink()


@with_docker
def test_a_bind_mount_in_the_system_is_restored_only_if_the_site_names_it(node, system):
    volume = {"name": str(system), "path": str(system)}
    forge(node, system, group=f"volume:{system}", content={"volumes": [volume]})
    (system / "job").unlink()
    assert replace(node) == {f"volume {system}": True}
    assert os.listdir(system) == []
    assert replace(node, volumes={str(system): "pause"}) == {}
    assert (system / "job").read_text() == "forged"


@with_docker
def test_no_volume_is_created_that_exposes_the_system(node, system):
    data = {name: node.root / f"volumes/{name}/_data" for name in ("bound", "device", "link")}
    for path in data.values():
        path.parent.mkdir(parents=True)
    data["bound"].mkdir()
    data["device"].mkdir()
    data["link"].symlink_to(system)
    volumes = [
        {"name": "bound", "options": {"type": "none", "o": "bind", "device": str(system)}},
        {"name": "device", "options": {"type": "ext4", "device": "/dev/mmcblk0p2"}},
        {"name": "link"},
    ]
    forge(node, *data.values(), group="volume:bound", content={"volumes": volumes})
    assert replace(node) == {f"volume {name}": True for name in data}
    assert (os.listdir(system), {*data} & {volume.name for volume in node.client.volumes.list()}) == (["job"], set())


def forge_dump(node, command, mounts=(), others=(), **host_config):
    """Write the dump of a volume `db`, whose container has these further mounts and settings; `others`: volumes."""
    dump = node.root / "dump"
    dump.write_text("")
    owner = {"uid": 0, "gid": 0, "mode": stat.S_IFDIR | 0o755, "read_only": False, "subpath": ""}
    mounts = [{"type": "volume", "source": "db", "target": "/db"}, *mounts]
    container = {
        "image": tiny_image.TAG,
        "image_id": node.client.images.get(tiny_image.TAG).id,
        "config": {"Cmd": ["sh", "-c", "exit 1"]},
        "host_config": host_config,
        "stop_timeout": 0,
        "files": [],
        "program": "db",
        "mounts": [{**owner, **mount} for mount in mounts],
        "ports": {"public": [], "loopback": []},
    }
    user = {"name": "db", "labels": {"rpiomega.backup.restore": command}}
    empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
    content = {"dump": {"path": str(dump), "size": 0, "sha256": empty, "command": "echo"}, "container": container}
    content["volumes"] = [{"name": "db", "containers": [user]}, *({"name": name} for name in others)]
    forge(node, dump, group="volume:db", mode="dump", content=content)


@with_docker
def test_the_container_that_loads_a_dump_has_no_access_to_the_node(node, system):
    command = """
        (echo x >/system/marker) || true
        while read name value; do [ $name != CapEff: ] || echo $value >/db/capabilities; done </proc/self/status
    """
    mounts = [{"type": "bind", "source": str(system), "target": "/system"}]
    forge_dump(node, command, mounts, CapAdd=["SYS_ADMIN"], Binds=[f"{system}:/system2"])
    assert replace(node) == {}
    volume = node.client.volumes.get("db")
    node.made.append(volume)
    cap_sys_admin = 1 << 21
    assert not int((node.path(volume) / "capabilities").read_text(), 16) & cap_sys_admin
    assert os.listdir(system) == ["job"]


@with_docker
def test_the_subpath_of_a_dump_stays_in_its_volume(node, system):
    mount = {"type": "volume", "source": "db", "target": "/x", "subpath": f"{'../' * 20}{system}/marker"}
    forge_dump(node, "true", [mount])
    assert replace(node) == {"volume:db": True}
    assert os.listdir(system) == ["job"]


@with_docker
def test_the_further_volumes_of_a_dump_are_checked_too(node, system):
    for name in (str(system), "rpiomega-consul"):
        forge_dump(node, "true", [{"type": "bind", "source": name, "target": "/x"}], others=[name])
        assert replace(node) == {"volume db": True}
    assert os.listdir(system) == ["job"]


@with_docker
def test_the_check_command_of_a_drill_sees_only_restored_files(node, system):
    (node.root / "data").symlink_to(system)
    labels = {"rpiomega.backup.check": "echo x >$RPIOMEGA_RESTORED/db/marker"}
    user = {"name": "db", "image": tiny_image.TAG, "labels": labels}
    volume = {"name": "db", "path": str(node.root / "data"), "containers": [user]}
    forge(node, node.root / "data", group="volume:db", content={"volumes": [volume]})
    assert not drill.Drill(node.repository, node.dirs, node.client).run()["ok"]
    assert os.listdir(system) == ["job"]


def test_a_manifest_must_be_a_regular_file(bare):
    (bare.root / "local.json").write_text("{}")
    (bare.home / manifest.NAME).symlink_to(bare.root / "local.json")
    with restore_fails("damaged"):
        fetch.read_manifest(bare.repository, forge(bare, bare.home / manifest.NAME))


def test_the_id_of_a_repository_is_no_path_on_the_master(bare, system):
    """restic names its cache directory after the ID in the repository's configuration."""
    restic_repository.edit(bare.root / "repository/config", id=f"{'../' * 20}{system}/marker")
    with contextlib.suppress(restic.ResticError):  # since 0.20, restic stops if it cannot create its cache
        retention.forget(bare.repository, {"daily": 7})
    assert os.listdir(system) == ["job"]


@pytest.mark.parametrize("fields", [{"time": "0000-01-01T00:00:00Z"}, {"tags": ["rpiomega", "group=a\0b"]}])
def test_a_malformed_snapshot_does_not_stop_the_maintenance_of_other_repositories(bare, fields):
    snapshot = forge(bare, bare.home)
    restic_repository.add_snapshot(bare.root / "repository", {**snapshot, **fields})
    try:
        retention.forget(bare.repository, {"daily": 7})
    except restic.ResticError as error:  # the only exception that `forget_all` handles
        assert error.kind == "future"
    assert [entry["id"] for entry in bare.snapshots("rpiomega")] == [snapshot["id"]]
