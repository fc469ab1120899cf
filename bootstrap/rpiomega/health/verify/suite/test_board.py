"""Checks of the settings that the bootstrap applies to every board."""

import pytest

from omega.board import boot_files, kernel_line
from rpiomega.health.verify.suite.desired import is_remote

MINION = "rpiomega bootstrap {node}, or on the node: sudo systemctl enable --now salt-minion"
MASTER = "on the master: sudo systemctl start salt-master; elsewhere: sudo systemctl disable --now salt-master"


def content(host, path):
    """Return a file's text; fail with a message if it does not exist."""
    file = host.file(path)
    assert file.exists, f"{path} is missing"
    return file.content_string


def test_the_hostname_is_correct(host, name):
    hostname = host.check_output("hostname")
    configured = content(host, "/etc/hostname").strip()
    assert hostname == name, f"the hostname is {hostname}"
    assert configured == name, f"/etc/hostname contains {configured}"


def test_every_node_is_in_the_hosts_file(host, name, site):
    lines = [line.partition("#")[0].split() for line in content(host, "/etc/hosts").splitlines()]
    for other, entry in site["nodes"].items():
        if is_remote(entry) and other != name:
            continue
        address = "127.0.1.1" if other == name else entry["address"]
        actual = any(line[:1] == [address] and other in line[1:] for line in lines)
        assert actual, f"/etc/hosts does not map {other} to {address}"


def test_cloud_init_preserves_the_hostname(host):
    if not host.file("/etc/cloud/cloud.cfg").exists:
        pytest.skip("no cloud-init on this board")
    settings = host.run("cat /etc/cloud/cloud.cfg.d/*.cfg").stdout
    assert "preserve_hostname: true" in settings, "no file in /etc/cloud/cloud.cfg.d sets preserve_hostname: true"


def test_the_kernel_command_line_has_a_root_and_the_memory_cgroup(host):
    folder = next((path for path in ("/boot/firmware", "/boot") if host.file(f"{path}/cmdline.txt").exists), None)
    if not folder:
        pytest.skip("no cmdline.txt on this board")

    def read(name):
        return content(host, f"{folder}/{name}") if host.file(f"{folder}/{name}").is_file else None

    for name in boot_files.command_lines(read):
        words = kernel_line.words(kernel_line.split(read(name))[1])
        assert any(word.startswith("root=") for word in words), f"the first line of {folder}/{name} names no root"
        assert kernel_line.holds(words, "cgroup_enable=memory"), f"{folder}/{name} lacks cgroup_enable=memory"


def test_the_static_address_is_assigned(host, node, site):
    if not site["network"]["manage"]:
        pytest.skip("the site leaves addresses to its DHCP server")
    expected = f"{node['address']}/{site['network']['prefix']}"
    actual = [line.split()[3] for line in host.check_output("ip -o -4 address").splitlines()]
    assert expected in actual, f"no interface has {expected}; there are {', '.join(actual)}"


def test_apt_uses_the_configured_proxy(host, site):
    if not site["sources"]["apt_proxy"]:
        pytest.skip("the site file sets no cache")
    actual = host.check_output("apt-config dump Acquire::http::Proxy")
    assert f'"{site["sources"]["apt_proxy"]}"' in actual, f"apt's proxy is {actual.partition(' ')[2] or 'none'}"


def test_the_time_zone_is_correct(host, site):
    if not site["system"]["timezone"]:
        pytest.skip("not managed by the site file")
    actual = host.check_output("readlink /etc/localtime").partition("/zoneinfo/")[2]
    assert actual == site["system"]["timezone"], f"the time zone is {actual}"


def test_ssh_password_login_is_disabled(host, site):
    if site["system"]["ssh_passwords"] != "off":
        pytest.skip("not managed by the site file")
    actual = host.check_output("sshd -T").splitlines()
    assert "passwordauthentication no" in actual, "sshd accepts passwords"


@pytest.mark.hint(MINION)
def test_the_minion_is_running_and_enabled(host):
    minion = host.service("salt-minion")
    assert minion.is_running, "salt-minion is not running"
    assert minion.is_enabled, "salt-minion is not enabled"


def test_the_minion_pins_the_master_key(host):
    settings = content(host, "/etc/salt/minion.d/rpiomega.conf")
    assert "master_finger: '" in settings, "the master's fingerprint is not in /etc/salt/minion.d/rpiomega.conf"


@pytest.mark.hint(MASTER)
def test_salt_master_runs_only_on_the_master(host, node):
    runs = host.service("salt-master").is_running
    assert runs == ("master" in node["roles"]), f"salt-master is {'running' if runs else 'not running'}"
