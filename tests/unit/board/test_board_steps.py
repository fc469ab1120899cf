"""Time zone, locale, swap, SSH and identity on trees of Raspberry Pi OS bookworm and trixie, Armbian and Ubuntu."""

import contextlib
import os
import stat
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from omega.agent.board import Board
from omega.board import sshd as sshd_step
from omega.board.locale import Locale, edit_default, edit_gen
from omega.board.machineid import MachineId
from omega.board.sshd import Sshd
from omega.board.swap import Swap, edit_fstab
from omega.board.timezone import Timezone
from omega.system import process
from omega.system.errors import Failure

COMMON = {
    "etc/machine-id": "0123456789abcdef0123456789abcdef\n",
    "etc/ssh/ssh_host_ed25519_key.pub": "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIDqk5Q0 root@raspberrypi\n",
    "etc/ssh/sshd_config": "Include /etc/ssh/sshd_config.d/*.conf\nKbdInteractiveAuthentication no\n",
    "etc/locale.gen": "# en_GB.UTF-8 UTF-8\nen_US.UTF-8 UTF-8\n",
    "usr/share/zoneinfo/Europe/Berlin": "TZif2",
    "etc/fstab": "proc /proc proc defaults 0 0\nPARTUUID=deadbeef-02 / ext4 defaults,noatime 0 1\n",
}
TREES = {
    "bookworm": {
        "etc/os-release": 'ID=debian\nVERSION_CODENAME=bookworm\nPRETTY_NAME="Debian GNU/Linux 12"\n',
        "proc/device-tree/model": "Raspberry Pi 4 Model B Rev 1.4\0",
        "etc/default/locale": "LANG=en_GB.UTF-8\n",
        "etc/timezone": "Europe/London\n",
    },
    "trixie": {
        "etc/os-release": 'ID=debian\nVERSION_CODENAME=trixie\nPRETTY_NAME="Debian GNU/Linux 13"\n',
        "proc/device-tree/model": "Raspberry Pi 5 Model B Rev 1.0\0",
        "etc/default/locale": "LANG=en_GB.UTF-8\nLC_ALL=en_GB.UTF-8\n",
        "etc/rpi/swap.conf": "[Main]\n#Mechanism=auto\n",
    },
    "armbian": {
        "etc/os-release": 'ID=debian\nVERSION_CODENAME=bookworm\nPRETTY_NAME="Armbian 24.8 bookworm"\n',
        "etc/armbian-release": 'BOARD=odroidc2\nBOARD_NAME="Odroid C2"\n',
        "etc/default/locale": "LANG=C.UTF-8\n",
        "etc/timezone": "Etc/UTC\n",
        "etc/default/armbian-zram-config": "ENABLED=true\n# SWAP=false\n",
    },
    "ubuntu": {
        "etc/os-release": 'ID=ubuntu\nVERSION_CODENAME=noble\nPRETTY_NAME="Ubuntu 24.04"\n',
        "proc/device-tree/model": "Raspberry Pi 4 Model B Rev 1.4\0",
        "etc/default/locale": "LANG=C.UTF-8\n",
        "etc/fstab": "LABEL=writable / ext4 defaults 0 1\n/swap.img none swap sw 0 0\n",
    },
}


@pytest.fixture(params=TREES)
def tree(request, tmp_path):
    """A board's directory, of each kind."""
    return plant(tmp_path, request.param)


def plant(folder, kind):
    """Make a tree of one kind, give its board."""
    for path, text in {**COMMON, **TREES[kind]}.items():
        file = folder / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    (folder / "etc/localtime").symlink_to("/usr/share/zoneinfo/Europe/London")
    return Board(str(folder))


def settle(step_class, board, **args):
    """Check, apply, verify; then a fresh step must find nothing. Return the diff's lines."""
    step = step_class(**args).on(board)
    before = contents(board.root)
    lines = step.check().lines
    assert contents(board.root) == before, "check has written something"
    if lines:
        step.apply()
        step.verify()
    assert not step_class(**args).on(board).check()
    return lines


def contents(root):
    """Return path -> text (or link target) of a tree."""
    found = {}
    for folder, _, names in os.walk(root):
        for name in names:
            path = os.path.join(folder, name)
            found[path] = os.readlink(path) if os.path.islink(path) else Path(path).read_text(encoding="utf-8")
    return found


def test_time_zone(tree):
    assert settle(Timezone, tree, timezone="Europe/Berlin")[0] == "time zone Europe/London -> Europe/Berlin"
    assert os.readlink(tree.path("/etc/localtime")) == "/usr/share/zoneinfo/Europe/Berlin"
    assert tree.read("/etc/timezone") in (None, "Europe/Berlin\n")
    assert settle(Timezone, tree, timezone="") == []


def test_a_time_zone_that_does_not_exist_is_refused_before_anything_changes(tree):
    with pytest.raises(Failure, match="Europe/Berlln"):
        Timezone(timezone="Europe/Berlln").on(tree).check()


def test_locale(tree):
    settle(Locale, tree, locale="en_GB.UTF-8")
    assert tree.read("/etc/locale.gen") == "en_GB.UTF-8 UTF-8\nen_US.UTF-8 UTF-8\n"
    assert tree.read("/etc/default/locale") == "LANG=en_GB.UTF-8\n"
    settle(Locale, tree, locale="C.UTF-8")
    assert tree.read("/etc/default/locale") == "LANG=C.UTF-8\n"


@pytest.mark.parametrize(
    "line", ["  en_GB.UTF-8 UTF-8", "en_GB.UTF-8\tUTF-8", "#\ten_GB.UTF-8  UTF-8 ", " #en_GB.UTF-8 UTF-8"]
)
def test_a_locale_is_found_by_its_fields(line):
    (edited,) = edit_gen(f"{line}\n", "en_GB.UTF-8").splitlines()
    assert edited.split() == ["en_GB.UTF-8", "UTF-8"]


def test_swap_is_disabled_through_its_manager(tree):
    settle(Swap, tree, swap="off")
    texts = "".join(contents(tree.root).values())
    assert ("Mechanism=none" in texts) == tree.exists("/etc/rpi/swap.conf")
    assert ("\nSWAP=false" in texts) == tree.exists("/etc/default/armbian-zram-config")
    assert "\n/swap.img" not in texts
    assert settle(Swap, tree, swap="keep") == []


def test_zram_is_configured_through_its_manager(tmp_path):
    assert "Mechanism=zram" in "".join(settle(Swap, plant(tmp_path / "a", "trixie"), swap="zram"))
    assert settle(Swap, plant(tmp_path / "b", "armbian"), swap="zram")


def test_zram_switches_armbians_disabled_service_on(tmp_path):
    tree = plant(tmp_path, "armbian")
    config = Path(tree.path("/etc/default/armbian-zram-config"))
    config.write_text("ENABLED=false\nSWAP=true\n")
    settle(Swap, tree, swap="zram")
    assert config.read_text() == "ENABLED=true\nSWAP=true\n"


@pytest.mark.parametrize("kind", ["armbian", "trixie"])
@pytest.mark.parametrize("swaps", ["", "/dev/zram0 partition 1000 0 5\n"], ids=["inactive", "active"])
def test_zram_that_starts_at_boot_needs_a_reboot(tmp_path, kind, swaps):
    step = Swap(swap="zram").on(plant(tmp_path, kind))
    (tmp_path / "proc").mkdir(exist_ok=True)
    (tmp_path / "proc/swaps").write_text(f"Filename Type Size Used Priority\n{swaps}")
    step.apply()
    step.verify()
    assert bool(step.reboot) == (not swaps)


def test_armbians_default_root_password_is_reported(tmp_path):
    step = Sshd(passwords="keep").on(plant(tmp_path, "armbian"))
    assert not step.check() and not step.notes
    (tmp_path / "root").mkdir()
    (tmp_path / "root/.not_logged_in_yet").touch()
    assert not step.check() and len(step.notes) == 1


def test_without_a_zram_manager_only_disk_swap_is_removed(tmp_path):
    tree = plant(tmp_path, "ubuntu")
    settle(Swap, tree, swap="zram")
    assert "\n/swap.img" not in tree.read("/etc/fstab")


def test_password_logins_are_disabled_only_after_a_verified_key_login(tree):
    step = Sshd(passwords="off", proven=False).on(tree)
    assert step.check()
    with pytest.raises(Failure, match="could not be verified"):
        step.apply()
    assert not tree.exists("/etc/ssh/sshd_config.d/10-rpiomega.conf")
    settle(Sshd, tree, passwords="off", proven=True)
    assert "PasswordAuthentication no" in tree.read("/etc/ssh/sshd_config.d/10-rpiomega.conf")
    settle(Sshd, tree, passwords="keep")
    assert not tree.exists("/etc/ssh/sshd_config.d/10-rpiomega.conf")


@pytest.fixture(params=["usr/sbin/dropbear", "etc/systemd/system/multi-user.target.wants/dropbear.service"])
def dropbear(request, tmp_path):
    """A board whose SSH server is Dropbear, as on DietPi."""
    board = plant(tmp_path, "bookworm")
    (tmp_path / "etc/ssh/ssh_host_ed25519_key.pub").unlink()
    (tmp_path / request.param).parent.mkdir(parents=True)
    (tmp_path / request.param).touch()
    return board


def test_password_logins_of_dropbear_are_refused_before_anything_is_written(dropbear):
    before = contents(dropbear.root)
    with pytest.raises(Failure, match="Dropbear"):
        settle(Sshd, dropbear, passwords="off", proven=True)
    assert contents(dropbear.root) == before


def test_dropbear_gets_no_host_keys_of_openssh(dropbear):
    """They would replace its real key in known_hosts."""
    assert not MachineId().on(dropbear).check()


def test_interrupted_sshd_reload_is_repeated(tmp_path, monkeypatch):
    tree = plant(tmp_path, "trixie")
    for passwords in ("off", "keep"):
        step = Sshd(passwords=passwords, proven=True).on(tree)
        with monkeypatch.context() as once:
            once.setattr(sshd_step.os, "unlink", lambda path: 1 / 0 if "reload" in path else os.remove(path))
            with pytest.raises(ZeroDivisionError):
                step.apply()
        assert step.check()
        step.apply()
        assert step.check().lines == []


@pytest.mark.parametrize("value", ["no", "yes"])
def test_an_overridden_sshd_setting_is_reported(tmp_path, monkeypatch, value):
    tree = plant(tmp_path, "trixie")
    settle(Sshd, tree, passwords="off", proven=True)
    effective = process.Result(0, f"passwordauthentication {value}\nkbdinteractiveauthentication no\n")
    monkeypatch.setattr(process, "logged", lambda argv, **_: effective)
    monkeypatch.setattr(tree, "path", lambda absolute: f"{tmp_path}{absolute}")
    monkeypatch.setattr(tree, "root", "/")
    with pytest.raises(Failure, match="PasswordAuthentication") if value == "yes" else contextlib.nullcontext():
        assert not Sshd("off").on(tree).check()


@pytest.mark.parametrize(("match", "warnings"), [("User pi", 1), ("Address 192.168.1.0/24", 1), ("User guest", 0)])
def test_a_match_block_that_keeps_our_password_login_is_reported(tmp_path, monkeypatch, sshd, match, warnings):
    tree, run = plant(tmp_path / "board", "trixie"), process.logged
    settle(Sshd, tree, passwords="off", proven=True)
    config = tmp_path / "config"
    config.write_text(
        f"{sshd_step.TEXT}{(sshd.folder / 'sshd_config').read_text()}Match {match}\nPasswordAuthentication yes\n"
    )
    monkeypatch.setattr(process, "logged", lambda argv, **_: run(["/usr/sbin/sshd", "-f", str(config), *argv[1:]]))
    monkeypatch.setattr(tree, "path", lambda absolute: f"{tmp_path}/board{absolute}")
    monkeypatch.setattr(tree, "root", "/")
    monkeypatch.setattr(sshd_step.links, "ssh_connection", lambda: ["192.168.1.5", "1", "192.168.1.10", "22"])
    monkeypatch.setenv("SUDO_USER", "pi")
    step = Sshd("off").on(tree)
    assert (bool(step.check()), len(step.notes)) == (False, warnings)


def test_unique_identity_is_preserved(tree):
    assert settle(MachineId, tree) == []


def test_duplicate_or_missing_machine_id_is_generated(tree):
    step = MachineId(machine_id="rpiomega-3", host_keys="").on(tree)
    (change,) = step.check().lines
    assert "machine-id" in change and "rpiomega-3" in change
    step.apply()
    step.verify()
    new = tree.read("/etc/machine-id")
    assert new != COMMON["etc/machine-id"] and len(new) == 33
    assert step.reboot
    for broken in ("", "uninitialized\n"):
        Path(tree.path("/etc/machine-id")).unlink()
        Path(tree.path("/etc/machine-id")).write_text(broken)
        settle(MachineId, tree)


def test_a_board_always_has_host_keys_during_regeneration(tmp_path, monkeypatch):
    tree = plant(tmp_path, "trixie")

    def keys():
        return {path.name: path.read_bytes() for path in Path(tree.path("/etc/ssh")).glob("ssh_host_*")}

    (Path(tree.path("/etc/ssh")) / "ssh_host_dsa_key").write_text("of a kind that is made no more")
    before, step = keys(), MachineId(host_keys="rpiomega-3").on(tree)
    with monkeypatch.context() as once:
        once.setattr(process, "logged", lambda *arguments, **options: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            step.apply()
    assert keys() == before
    step.apply()
    assert keys().keys() >= {"ssh_host_ed25519_key", "ssh_host_ed25519_key.pub", "ssh_host_rsa_key"}
    assert not {"ssh_host_dsa_key"} & keys().keys()
    assert keys()["ssh_host_ed25519_key.pub"] != before["ssh_host_ed25519_key.pub"]
    assert stat.S_IMODE(os.stat(tree.path("/etc/ssh/ssh_host_ed25519_key")).st_mode) == 0o600
    assert [line for line in step.result() if line.startswith("ssh-ed25519 AAAA")]
    assert sorted(os.listdir(tree.path("/etc/ssh"))) == sorted([*keys(), "sshd_config"])


def test_a_swarm_member_keeps_its_identity_by_default(tree):
    os.makedirs(tree.path("/var/lib/docker/swarm"))
    Path(tree.path("/var/lib/docker/swarm/docker-state.json")).touch()
    with pytest.raises(Failure, match="a member of a swarm"):
        MachineId(machine_id="rpiomega-3").on(tree).check()
    assert MachineId(machine_id="rpiomega-3", force=True).on(tree).check()


LINES = st.text(alphabet="abE_#= .-UTF8\t/\n", max_size=200)


@given(LINES)
def test_editors_are_idempotent_and_lose_no_line(text):
    for edit in (lambda t: edit_gen(t, "en_GB.UTF-8"), lambda t: edit_default(t, "en_GB.UTF-8"), edit_fstab):
        once = edit(text)
        assert edit(once) == once
    kept = [line for line in text.splitlines() if line not in ("", "# en_GB.UTF-8 UTF-8")]
    assert set(kept) <= set(edit_gen(text, "en_GB.UTF-8").splitlines()) | {
        line for line in kept if line.strip("# \t") == "en_GB.UTF-8 UTF-8"
    }


def test_a_locale_with_a_modifier_takes_the_charset_its_package_knows():
    assert edit_gen("# de_DE@euro ISO-8859-15\n", "de_DE@euro") == "de_DE@euro ISO-8859-15\n"
    assert edit_gen("", "de_DE.UTF-8@euro") == "de_DE.UTF-8@euro UTF-8\n"
