"""`backup init --usb` takes no disk that is in use, and damages neither /etc/fstab nor the files below /mnt/usb."""

import json
from dataclasses import replace
from types import SimpleNamespace
from unittest import mock

import pytest

from omega.agent import api
from omega.agent.board import Board
from omega.apps.run import remount, requirements
from omega.backup.usb_disk import MountUsbDisk, UsbDisk, list_usb_disks, parse_disks
from omega.repository import backup_disk
from omega.system import process
from omega.system.errors import Failure
from rpiomega.errors import Refused
from rpiomega.setup import backup_disk as action
from rpiomega.setup.backup_disk import choose_disk, passed_over

GB = 10**9
FSTAB = "# /mnt/usb was my old disk\nPARTUUID=01 / ext4 defaults 0 1"
PASSPORT = UsbDisk("/dev/sda2", "My Passport", 999 * GB, "exfat", "64A5-F009")
MEDIA = "/media/pi/My Passport"
ON_DESKTOP = replace(PASSPORT, desktop_mounts=(MEDIA,))


def device(name, size, *children, **columns):
    """Return an entry of `lsblk --json`."""
    entry = dict.fromkeys(["tran", "model", "mountpoint"]) | {"name": f"/dev/{name}", "size": size}
    return entry | columns | ({"children": list(children)} if children else {})


def passport(**columns):
    efi = device("sda1", GB)
    data = device("sda2", 999 * GB, **columns)
    return device("sda", 1000 * GB, efi, data, tran="usb", model="My Passport  ")


def test_only_the_largest_partition_of_an_unused_usb_disk_is_offered_and_each_other_disk_has_its_reason():
    boot = device("sdb1", GB, mountpoint="/boot/firmware")
    encrypted = device("sdc1", GB, device("mapper/photos", GB, mountpoint="/srv/photos"))
    others = [
        device("nvme0n1", GB, tran="nvme"),
        device("sdb", 500 * GB, boot, device("sdb2", 499 * GB), tran="usb"),
        device("sdc", GB, encrypted, tran="usb"),
        device("sdd", GB, tran="usb", mountpoint="[SWAP]"),
        device("sde", 0, tran="usb"),
        device("sdf", GB, tran="usb", mountpoint="/media/pi/in fstab"),
        device("sdg", GB, tran="usb", mountpoint="/media/pi/STICK"),
    ]
    unnamed = [device("mmcblk0", GB, tran="mmc", mountpoint="/"), device("zram0", GB, mountpoint="[SWAP]")]
    disks = parse_disks([*unnamed, *others, passport()], ["/media/pi/in fstab"])
    assert [disk.device for disk in disks if not disk.blocker] == ["/dev/sdg", "/dev/sda2"]
    reasons = ["USB", "system", "/srv/photos", "swap", "medium", "/media/pi/in fstab", "/media/pi/STICK"]
    for line, reason in zip(passed_over({"a": disks}), reasons, strict=True):
        assert reason in line


def test_a_repeated_command_finds_the_disk_that_it_has_mounted():
    assert parse_disks([passport(mountpoint="/mnt/usb")], []) == [UsbDisk("/dev/sda2", "My Passport", 999 * GB)]
    assert choose_disk({"a": [], "b": [PASSPORT]}) == ("b", PASSPORT)


@pytest.mark.parametrize(
    ("disks", "kind"),
    [
        ({"a": []}, "no_disk"),
        ({"a": [replace(ON_DESKTOP, blocker="an app uses it")]}, "no_disk"),
        ({"a": [ON_DESKTOP], "b": [ON_DESKTOP]}, "several_disks"),
        ({"a": [PASSPORT], "b": [PASSPORT]}, "several_disks"),
        ({"a": [UsbDisk("/dev/sda", "", GB)]}, "file_system"),
    ],
)
def test_no_disk_is_guessed(disks, kind):
    with pytest.raises(Refused) as refusal:
        choose_disk(disks)
    assert refusal.value.kind == kind


def list_passport(root, blkid_code, **columns):
    """Run `list_usb_disks` on a board whose blkid prints nothing."""
    listed = json.dumps({"blockdevices": [passport(**columns)]})
    results = {"lsblk": process.Result(0, listed), "blkid": process.Result(blkid_code, "")}
    with mock.patch.object(process, "logged", lambda argv, **_: results[argv[0]]):
        return list_usb_disks(Board(str(root)))


def test_only_a_disk_that_was_read_counts_as_blank(tmp_path):
    """The owner is told how to erase a blank disk."""
    nothing_found = 2
    two_signatures = 8
    with pytest.raises(Failure):
        list_passport(tmp_path, nothing_found)
    (tmp_path / "dev").mkdir()
    (tmp_path / "dev/sda2").touch()
    with pytest.raises(Failure):
        list_passport(tmp_path, two_signatures)
    assert [disk.file_system for disk in list_passport(tmp_path, nothing_found)] == [""]


@pytest.mark.parametrize(
    ("source", "requirement", "is_used"),
    [
        (f"{MEDIA}/films", "", True),
        ("/media", "", True),
        ("/srv", MEDIA, True),
        ("/", "", False),
        (f"{MEDIA}2", "", False),
    ],
)
def test_a_desktops_disk_is_not_taken_from_an_app_or_a_container(tmp_path, monkeypatch, source, requirement, is_used):
    (tmp_path / "dev").mkdir()
    (tmp_path / "dev/sda2").touch()
    monkeypatch.setattr(api, "docker", lambda *_: ([{"Names": ["/films"], "Mounts": [{"Source": source}]}], ""))
    monkeypatch.setattr(requirements, "registered_apps", lambda: ["films"])
    monkeypatch.setattr(
        requirements, "registered", lambda _app: [requirements.Requirement(requirements.DISK, requirement)]
    )
    (disk,) = list_passport(tmp_path, 0, mountpoint=MEDIA)
    assert ("films" in disk.blocker) == is_used


@pytest.mark.parametrize("agrees", [False, True])
def test_a_desktops_disk_is_taken_only_after_a_question_that_names_its_path(monkeypatch, agrees):
    said = []
    steps = []
    session = SimpleNamespace(
        site=SimpleNamespace(backup=SimpleNamespace(disk="")),
        require_confirmable=lambda: None,
        say=lambda *lines: said.extend(lines),
        confirm=lambda: MEDIA in said[-1] and agrees,
        node=lambda _name: SimpleNamespace(step=steps.append),
    )
    monkeypatch.setattr(action, "_list_usb_disks", lambda _session: {"a": [ON_DESKTOP]})
    action.mount_usb_disk(session)
    assert steps == ([MountUsbDisk("64A5-F009", "exfat", (MEDIA,))] if agrees else [])


@pytest.fixture
def fstab(tmp_path):
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/fstab").write_text(FSTAB)
    return tmp_path / "etc/fstab"


@pytest.fixture
def step(tmp_path, fstab):
    return MountUsbDisk("64A5-F009", "exfat").on(Board(str(tmp_path)))


@pytest.mark.parametrize("entry", ["UUID=other /mnt/usb ext4 defaults", "UUID=64A5-F009 /srv/media exfat noauto"])
def test_another_entry_for_the_disk_or_its_place_is_refused(step, fstab, entry):
    fstab.write_text(f"{FSTAB}\n{entry}\n")
    with pytest.raises(Failure):
        step.check()


def test_no_file_is_hidden_under_the_mount(step, tmp_path):
    assert step.check()
    (tmp_path / "mnt/usb/photos").mkdir(parents=True)
    with pytest.raises(Failure):
        step.check()


def test_a_failed_mount_leaves_fstab_as_it_was(step, fstab, monkeypatch):
    seen = []

    def fail(_point):
        seen.extend(fstab.read_text().splitlines())
        raise remount.MountError("failed", "wrong fs type")

    monkeypatch.setattr(remount, "mount", fail)
    with pytest.raises(Failure):
        step.apply()
    assert seen[:-1] == FSTAB.splitlines()
    assert seen[-1].split()[:3] == ["UUID=64A5-F009", "/mnt/usb", "exfat"]
    assert fstab.read_text() == FSTAB


class Machine:
    """The mounts and the automount unit of a board. Like systemd, it starts that unit only on a free mount point."""

    def __init__(self, board, monkeypatch):
        self.board = board
        self.mounted = set()
        self.busy = set()
        self.has_autofs = True
        self.unit = {"CanStart": "no", "ActiveState": "inactive"}
        monkeypatch.setattr(process, "logged", self.run)
        board.units = lambda names, _properties: dict.fromkeys(names, self.unit)
        monkeypatch.setattr(remount, "mount", self.mounted.add)
        monkeypatch.setattr(backup_disk, "mount_problem", self.access)

    def run(self, argv, **_):
        if argv[0] == "umount" and argv[1] not in self.busy:
            self.mounted.remove(argv[1])
        elif argv == ["systemctl", "daemon-reload"]:
            if self.has_autofs and "x-systemd.automount" in self.board.read("/etc/fstab"):
                self.unit["CanStart"] = "yes"
        elif argv == ["systemctl", "start", "mnt-usb.automount"] and "/mnt/usb" not in self.mounted:
            self.unit["ActiveState"] = "active"
        else:
            return process.Result(1, "refused")
        return process.Result(0, "")

    def access(self, _path="/mnt/usb"):
        """Return why the disk is not there, or ""."""
        if self.unit["ActiveState"] == "active":
            self.mounted.add("/mnt/usb")
        return "" if "/mnt/usb" in self.mounted else "not mounted"


@pytest.fixture
def machine(step, monkeypatch):
    return Machine(step.board, monkeypatch)


def test_the_disk_returns_after_a_replug_without_a_reboot(step, machine, fstab):
    step.apply()
    step.verify()
    machine.mounted.clear()
    assert not machine.access()
    assert "x-systemd.device-timeout=" in fstab.read_text()


def test_a_repeated_command_starts_the_automount_unit_of_a_mounted_disk(step, machine):
    step.apply()
    step.verify()
    machine.unit["ActiveState"] = "inactive"
    assert step.check()


@pytest.mark.parametrize("is_container", [False, True], ids=["no autofs", "container"])
def test_the_disk_stays_mounted_where_no_automount_can_work(step, machine, tmp_path, is_container):
    if is_container:
        (tmp_path / ".dockerenv").touch()
    else:
        machine.has_autofs = False
    step.apply()
    step.verify()
    assert (machine.mounted, machine.unit["ActiveState"]) == ({"/mnt/usb"}, "inactive")


def test_the_desktops_mount_is_released_unless_it_is_busy(step, machine, fstab):
    step.desktop_mounts = (MEDIA,)
    machine.mounted.add(MEDIA)
    machine.busy.add(MEDIA)
    with pytest.raises(Failure):
        step.apply()
    assert (machine.mounted, fstab.read_text()) == ({MEDIA}, FSTAB)
    machine.busy.clear()
    step.apply()
    step.verify()
    assert machine.mounted == {"/mnt/usb"}
