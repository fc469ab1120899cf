"""First-boot files for a blank card: no exposed secrets, valid for the board, and a single command line."""

import errno
import os
import shutil
import stat
import subprocess

import pytest
import yaml
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st
from public_keys import public_key

from rpiomega.commands.cli import main
from rpiomega.provision.firstboot import firstrun

KEY = public_key("owner@desk")
# A test vector of IEEE 802.11i-2004, H.4.3.
SSID, SECRET = "ThisIsASSID", "ThisIsAPassword"
KEY_OF_NETWORK = "0dc0d6eb90555ed6419756b9a15ec3e3209b63df707dd508d14581f8982721af"


@pytest.fixture
def site(tmp_path, monkeypatch):
    """`site(**sections)` -> path of a site file with the owner's key beside it."""
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "id").write_text("-----BEGIN OPENSSH PRIVATE KEY-----\n")
    (tmp_path / "id.pub").write_text(f"{KEY}\n")

    def make(**sections):
        network = {"gateway": "192.168.1.1", "dns": ["192.168.1.1"], **sections.pop("network", {})}
        nodes = {"pi-1": {"address": "192.168.1.11", "roles": ["master", "manager"]}}
        users = {"admin": "omega", "identity": "id", **sections.pop("users", {})}
        data = {"cluster": "test", "nodes": nodes, "network": network, "users": users, **sections}
        (tmp_path / "site.sls").write_text(yaml.safe_dump({"rpiomega": data}))
        return tmp_path / "site.sls"

    return make


def run(site_file, folder, *arguments, node="pi-1"):
    """Run the command in this process."""
    return CliRunner().invoke(main, ["firstboot", node, "--site", str(site_file), "-o", str(folder), *arguments])


def test_cloud_init_files_set_the_hostname_and_key_only_login(site, tmp_path):
    done = run(site(), tmp_path / "card")
    assert done.exit_code == 0, done.output
    assert "log in: ssh omega@192.168.1.11\n" in done.output
    user = yaml.safe_load((tmp_path / "card/user-data").read_text())
    assert (user["hostname"], user["ssh_pwauth"]) == ("pi-1", False)
    assert user["user"]["ssh_authorized_keys"] == [KEY] and user["user"]["lock_passwd"] is True
    network = yaml.safe_load((tmp_path / "card/network-config").read_text())
    assert network["ethernets"]["eth0"]["addresses"] == ["192.168.1.11/24"]
    assert {stat.S_IMODE(path.stat().st_mode) for path in (tmp_path / "card").iterdir()} == {0o600}


@pytest.mark.parametrize("release", ["trixie", "ubuntu", "bookworm"])
def test_wifi_key_is_derived_private_and_announced(site, tmp_path, release):
    (tmp_path / "wifi").write_text(f"{SECRET}\n")
    (tmp_path / "wifi").chmod(0o600)
    path = site(network={"wifi": {"ssid": SSID, "country": "CH", "secret_file": "wifi"}})
    done = run(path, tmp_path / "card", "--release", release)
    assert done.exit_code == 0, done.output
    texts = {file.name: file.read_text() for file in (tmp_path / "card").iterdir()}
    holder = "network-config" if release in ("trixie", "ubuntu") else "firstrun.sh"
    assert f"card/{holder} contains the key of the wireless network" in done.output
    assert SECRET not in "".join(texts.values()) + done.output
    assert [name for name, text in texts.items() if KEY_OF_NETWORK in text] == [holder]
    assert "CH" in texts[holder] or "CH" in texts["user-data"]


@pytest.mark.parametrize("release", ["trixie", "ubuntu", "bookworm"])
def test_wifi_scans_for_the_ssid(site, tmp_path, release):
    """A hidden one is found in no other way, and such a board has no cable."""
    (tmp_path / "wifi").write_text(SECRET)
    (tmp_path / "wifi").chmod(0o600)
    run(site(network={"wifi": {"ssid": SSID, "secret_file": "wifi"}}), tmp_path / "card", "--release", release)
    if release in ("trixie", "ubuntu"):
        network = yaml.safe_load((tmp_path / "card/network-config").read_text())
        assert network["wifis"]["wlan0"]["access-points"][SSID]["hidden"] is True
    else:
        script = (tmp_path / "card/firstrun.sh").read_text()
        assert "\nhidden=true\n" in script


@pytest.mark.parametrize("release", ["trixie", "bookworm"])
def test_a_board_with_a_cable_gets_no_wireless_network(site, tmp_path, release):
    """netplan refuses a file in which eth0 is of both kinds, and the board had no network at all."""
    nodes = {"pi-1": {"address": "192.168.1.11", "roles": ["master", "manager"], "interface": "eth0"}}
    path = site(network={"wifi": {"ssid": SSID, "secret_file": "missing"}}, nodes=nodes)
    done = run(path, tmp_path / "card", "--release", release)
    assert done.exit_code == 0, done.output
    texts = "".join(file.read_text() for file in (tmp_path / "card").iterdir())
    assert "192.168.1.11/24" in texts
    assert "wifi" not in texts and SSID not in texts


def test_a_wireless_interface_needs_a_network(site, tmp_path):
    nodes = {"pi-1": {"address": "192.168.1.11", "roles": ["master", "manager"], "interface": "wlan0"}}
    done = run(site(nodes=nodes), tmp_path / "card")
    assert done.exit_code == 1 and "network.wifi" in done.output


@pytest.mark.parametrize("release", ["trixie", "bookworm"])
def test_sshd_listens_on_the_configured_port(site, tmp_path, release):
    done = run(site(users={"port": 2222}), tmp_path / "card", "--release", release)
    assert "log in: ssh -p 2222 omega@192.168.1.11\n" in done.output
    texts = "".join(file.read_text() for file in (tmp_path / "card").iterdir())
    assert "Port 2222" in texts and "sshd_config.d/20-rpiomega-port.conf" in texts


def test_a_secret_others_can_read_is_refused(site, tmp_path):
    (tmp_path / "wifi").write_text(SECRET)
    (tmp_path / "wifi").chmod(0o644)
    done = run(site(network={"wifi": {"ssid": "x", "secret_file": "wifi"}}), tmp_path / "card")
    assert done.exit_code == 1 and "chmod 600" in done.output
    assert not (tmp_path / "card").exists()


@pytest.mark.parametrize("text", [f"\ufeff{SECRET}\r\n", f"{SECRET}\n\n"])
def test_a_secret_from_any_editor_gives_the_same_key(site, tmp_path, text):
    path = site(network={"wifi": {"ssid": SSID, "secret_file": "wifi"}})
    keys = set()
    for secret in (SECRET, text):
        (tmp_path / "wifi").write_bytes(secret.encode())
        (tmp_path / "wifi").chmod(0o600)
        assert run(path, tmp_path / "card").exit_code == 0
        keys.add((tmp_path / "card/network-config").read_text())
    assert len(keys) == 1


@pytest.mark.parametrize("text", [f"{SECRET}\n{SECRET}", f"# home\n{SECRET}\n", f"{SECRET}\t"])
def test_a_file_with_more_than_the_secret_is_refused(site, tmp_path, text):
    """With a wrong key the board would never join its network, and nothing would say why."""
    (tmp_path / "wifi").write_text(text)
    (tmp_path / "wifi").chmod(0o600)
    done = run(site(network={"wifi": {"ssid": SSID, "secret_file": "wifi"}}), tmp_path / "card")
    assert done.exit_code == 1 and f"{tmp_path}/wifi has more than one line" in done.output
    assert SECRET not in done.output


def test_a_secret_given_instead_of_a_file_name_is_not_shown(site, tmp_path):
    done = run(site(network={"wifi": {"ssid": SSID, "secret_file": SECRET}}), tmp_path / "card")
    assert done.exit_code == 1 and "network.wifi.secret_file cannot be read: No such file" in done.output
    assert SECRET not in done.output


def test_a_full_card_is_reported_and_leaves_no_partial_file(site, tmp_path, monkeypatch):
    def full(_handle):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "fsync", full)
    done = run(site(), tmp_path / "card")
    assert done.exit_code == 1 and "card: No space left on device" in done.output
    assert not list((tmp_path / "card").iterdir())


def test_leftovers_of_a_killed_run_are_removed(site, tmp_path, monkeypatch):
    file = site()
    with monkeypatch.context() as killed:
        for call in ("replace", "unlink"):
            killed.setattr(os, call, lambda *_: None)
        run(file, tmp_path / "card")
    left = list((tmp_path / "card").iterdir())
    assert left and run(file, tmp_path / "card").exit_code == 0
    assert not [path for path in left if path.exists()]


def test_a_private_key_never_reaches_a_card(site, tmp_path):
    done = run(site(), tmp_path / "card", "--key", str(tmp_path / "id"))
    assert done.exit_code == 1 and "id.pub" in done.output


def test_a_missing_key_error_lists_the_searched_paths(site, tmp_path):
    (tmp_path / "id.pub").unlink()
    done = run(site(), tmp_path / "card")
    assert done.exit_code == 1 and "id.pub" in done.output and "ssh-keygen" in done.output


def test_a_public_key_that_cannot_be_read_is_reported(site, tmp_path):
    (tmp_path / "id.pub").unlink()
    (tmp_path / "id.pub").mkdir()
    done = run(site(), tmp_path / "card")
    assert done.exit_code == 1
    assert f"{tmp_path}/id.pub" in done.output


def test_the_loopback_address_is_never_written_to_a_card(site, tmp_path):
    nodes = {"pi-1": {"address": "127.0.0.1", "roles": ["master", "manager"]}}
    done = run(site(nodes=nodes, network={"gateway": "127.0.0.254"}), tmp_path / "card")
    assert done.exit_code == 1 and "127.0.0.1" in done.output
    assert not (tmp_path / "card").exists()


def test_an_unknown_node_is_bad_input(site, tmp_path):
    done = run(site(), tmp_path / "card", node="pi-2")
    assert done.exit_code == 2 and "pi-2 is not a node" in done.output


def test_editing_a_boot_partition_makes_a_backup_and_is_idempotent(site, tmp_path):
    card = tmp_path / "card"
    card.mkdir()
    (card / "cmdline.txt").write_text("console=tty1 root=PARTUUID=1-02 rootwait\n")
    for _ in range(2):
        assert run(site(), card, "--release", "bookworm").exit_code == 0
    line = (card / "cmdline.txt").read_text()
    assert line == f"console=tty1 root=PARTUUID=1-02 rootwait {firstrun.ARGUMENTS}\n"
    assert (card / "cmdline.txt.before-rpiomega").read_text() == "console=tty1 root=PARTUUID=1-02 rootwait\n"


def test_the_wrong_release_for_a_card_is_noticed(site, tmp_path):
    card = tmp_path / "card"
    card.mkdir()
    (card / "cmdline.txt").write_text("root=x\n")
    done = run(site(), card, "--release", "trixie")
    assert done.exit_code == 1 and "--release bookworm" in done.output
    (card / "user-data").write_text("#cloud-config\n")
    done = run(site(), card, "--release", "bookworm")
    assert done.exit_code == 1 and "--release trixie" in done.output


def test_without_a_gateway_dhcp_is_used_and_reported(site, tmp_path):
    done = run(site(network={"gateway": None, "dns": []}), tmp_path / "card")
    assert done.exit_code == 0 and "no static address" in done.output
    assert yaml.safe_load((tmp_path / "card/network-config").read_text())["ethernets"]["eth0"]["dhcp4"] is True


def test_the_script_is_valid_shell(site, tmp_path):
    (tmp_path / "wifi").write_text(f"{SECRET}\n")
    (tmp_path / "wifi").chmod(0o600)
    wifi = {"ssid": SSID, "country": "CH", "secret_file": "wifi"}
    path = site(network={"wifi": wifi})
    run(path, tmp_path / "card", "--release", "bookworm")
    subprocess.run([shutil.which("bash"), "-n", str(tmp_path / "card/firstrun.sh")], check=True)


@given(st.lists(st.text(alphabet="abc=./-_019", min_size=1, max_size=12), max_size=8))
def test_command_line_keeps_every_word_and_is_stable(words):
    once = firstrun.edit_line(" ".join(words))
    kernel = words[: words.index("--") if "--" in words else None]
    assert once.split() == kernel + firstrun.ARGUMENTS.split() + words[len(kernel) :]
    assert firstrun.edit_line(once) == once


IMAGER = "systemd.run=/boot/firstrun.sh systemd.run_success_action=reboot systemd.unit=kernel-command-line.target"


def test_a_foreign_first_boot_script_is_replaced_and_owner_arguments_are_kept():
    line = f"root=x systemd.unit=multi-user.target systemd.run=/opt/mine {IMAGER}"
    kept = "root=x systemd.unit=multi-user.target systemd.run=/opt/mine"
    assert firstrun.edit_line(line) == f"{kept} {firstrun.ARGUMENTS}"


def card(tmp_path, **files):
    """Make a mounted boot partition with cloud-init files; return its directory."""
    folder = tmp_path / "card"
    for name, text in {"cmdline.txt": "root=x rootwait\n", "user-data": "#cloud-config\n", **files}.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text, newline="")
    return folder


OTHER = "\n#console=tty1 root=/dev/old\r\nds=nocloud;i=old\n"


@pytest.mark.parametrize("release", ["trixie", "bookworm"])
def test_other_lines_of_the_command_line_stay_as_they_are(site, tmp_path, release):
    old = f"root=x ds=nocloud;i=rpi-imager-1 rootwait{OTHER}"
    folder = card(tmp_path, **{"cmdline.txt": old})
    if release == "bookworm":
        (folder / "user-data").unlink()
    assert run(site(), folder, "--release", release).exit_code == 0
    new = (folder / "cmdline.txt").read_bytes().decode()
    assert new.endswith(OTHER) and new.startswith("root=x ") and new != old
    assert (folder / "cmdline.txt.before-rpiomega").read_bytes().decode() == old


def test_the_command_line_is_edited_in_the_file_that_config_txt_names(site, tmp_path):
    config = "cmdline=cmdline.txt\nos_prefix=current/\n[tryboot]\nos_prefix=new/\n"
    folder = card(tmp_path, **{"config.txt": config, "current/cmdline.txt": "root=y ds=nocloud;i=rpi-imager-1\n"})
    assert run(site(), folder, "--release", "ubuntu").exit_code == 0
    assert (folder / "cmdline.txt").read_text() == "root=x rootwait\n"
    assert "rpi-imager" not in (folder / "current/cmdline.txt").read_text()


def test_an_empty_command_line_is_refused_and_nothing_written(site, tmp_path):
    folder = card(tmp_path, **{"cmdline.txt": "\0\0\0"})
    (folder / "user-data").unlink()
    done = run(site(), folder, "--release", "bookworm")
    assert done.exit_code == 1 and "cmdline.txt contains NUL bytes" in done.output
    assert sorted(path.name for path in folder.iterdir()) == ["cmdline.txt"]


def test_the_script_removes_only_itself_from_the_command_line(site, tmp_path):
    old = f"root=x systemd.unit=multi-user.target rootwait\n#root=y {IMAGER}\n"
    folder = card(tmp_path, **{"config.txt": "cmdline=mine\n", "mine": old})
    (folder / "user-data").unlink()
    assert run(site(), folder, "--release", "bookworm").exit_code == 0
    assert (folder / "mine").read_text() != old
    script = (folder / "firstrun.sh").read_text()
    end = script[script.index("# --- clean up ---") :]
    # What looks for the script's own path does so below this directory here.
    end = end.replace('"systemd\\.run=$boot/', f'"systemd\\.run={firstrun.BOOT}/')
    subprocess.run([shutil.which("bash"), "-c", f"boot={folder}\n{end}"], check=True)
    assert (folder / "mine").read_text() == old
    assert not (folder / "firstrun.sh").exists()


SEEDS = [
    ("root=x rootwait", None, False),
    ("root=x ds=nocloud;i=rpi-imager-1 rootwait", "ds=nocloud;i={}", False),
    ("ds=nocloud root=x", "ds=nocloud;i={}", False),
    ("root=x ds=nocloud-net;i=a;", "ds=nocloud;i={}", False),
    ("root=x ds=nocloud;i=a ds=nocloud;i=b", "ds=nocloud;i={}", False),
    ("root=x ds=nocloud;s=http://10.0.0.1/;i=a", "ds=nocloud;i={}", True),
    ("root=x ds=nocloud;h=name;i=a", "ds=nocloud;i={}", True),
    ("root=x ds=nocloud;s=file:///boot/firmware/;i=a", "ds=nocloud;i={};s=file:///boot/firmware/", False),
    ('root=x "ds=nocloud;i=a"', "ds=nocloud;i={}", False),
    ("root=x ci.ds=None", "ds=nocloud;i={}", True),
    ("root=x cloud-init=disabled", None, True),
    ("root=x network-config=disabled ds=nocloud;i=a", "ds=nocloud;i={}", True),
]


@pytest.mark.parametrize(("line", "wanted", "said"), SEEDS)
def test_command_line_settings_that_override_our_files_are_replaced(site, tmp_path, line, wanted, said):
    folder = card(tmp_path, **{"cmdline.txt": f"{line}\n"})
    done = run(site(), folder)
    identity = yaml.safe_load((folder / "meta-data").read_text())["instance-id"]
    words = (folder / "cmdline.txt").read_text().split()
    ours = [word for word in words if word.startswith(("ds=", '"ds=', "ci."))]
    assert ours == ([wanted.format(identity)] if wanted else [])
    kept = [word for word in line.split() if word in ("root=x", "rootwait")]
    assert [word for word in words if word not in ours] == kept
    assert ("removed " in done.output) is said
    # The same settings are the same instance, others are another one.
    run(site(users={"port": 2222}), folder)
    assert identity not in (folder / "cmdline.txt").read_text() + (folder / "meta-data").read_text()


def test_foreign_files_are_backed_up_once_and_their_first_boot_is_reported(site, tmp_path):
    folder = card(tmp_path, **{"user-data": "#cloud-config\nhostname: mine\n", "custom.toml": ""})
    for _ in range(2):
        done = run(site(), folder)
    assert (folder / "user-data.before-rpiomega").read_text() == "#cloud-config\nhostname: mine\n"
    assert "custom.toml" in done.output


@pytest.mark.parametrize(("mount", "exit_code"), [("/boot", 1), ("/boot/firmware", 0)])
def test_the_script_is_not_written_where_the_board_will_not_find_it(site, tmp_path, mount, exit_code):
    """With a systemd.run= that names no file the board would reboot for ever."""
    folder = card(tmp_path, **{"config.txt": f"# Additional overlays are documented {mount}/overlays/README\n"})
    (folder / "user-data").unlink()
    assert run(site(), folder, "--release", "bookworm").exit_code == exit_code
    assert ("systemd.run=" in (folder / "cmdline.txt").read_text()) == (exit_code == 0)
