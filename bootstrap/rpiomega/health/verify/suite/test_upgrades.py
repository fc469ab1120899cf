"""Checks of the state `upgrades`."""

import re

import pytest

from omega.system import apt_sources

DAY = 24 * 60


PERIODIC = "APT::Periodic::Unattended-Upgrade"


@pytest.fixture
def apt(host):
    """apt's settings, as `apt-config dump` prints them."""
    return host.check_output("apt-config dump").splitlines()


@pytest.fixture
def settings(apt, site):
    """apt's settings; skips the check if security updates are disabled."""
    if not site["upgrades"]["security"]:
        pytest.skip("the site has upgrades.security: false")
    return apt


def listed(settings, name):
    return [line.split('"')[1] for line in settings if line.startswith(f"Unattended-Upgrade::{name}:: ")]


def time_slot(site, name):
    """Return the node's minute of the day for updates, from its place in the site file."""
    hours, minutes = site["upgrades"]["start"].split(":")
    return (int(hours) * 60 + int(minutes) + list(site["nodes"]).index(name) * site["upgrades"]["gap"]) % DAY


def planned(host, timer):
    """Return the minute of the day when a timer elapses, as systemd has it loaded."""
    actual = host.check_output(f"systemctl show --property=TimersCalendar {timer}")
    when = re.search(r"OnCalendar=\*-\*-\* (\d\d):(\d\d):00 ", actual)
    assert when, f"{timer} has no daily schedule: {actual.partition('=')[2] or 'it is not loaded'}"
    return int(when[1]) * 60 + int(when[2])


def test_updates_come_from_security_archives_only(settings, site):
    allowed = site["upgrades"]["origins"] + site["upgrades"]["board_origins"]
    if site["upgrades"]["reboot"]:
        allowed += site["upgrades"]["reboot_origins"]
    for origin in listed(settings, "Origins-Pattern") + listed(settings, "Allowed-Origins"):
        assert "-security" in origin or origin in allowed, f"updates also come from {origin}"
    assert listed(settings, "Origins-Pattern"), "no origin is configured"


def test_apt_has_a_source_of_security_updates(host, settings, site):
    patterns = set(site["upgrades"]["origins"]) & set(listed(settings, "Origins-Pattern"))
    codename = host.check_output(". /etc/os-release && echo $VERSION_CODENAME")
    available = apt_sources.has_origin(host.check_output("LC_ALL=C apt-cache policy"), patterns, codename)
    assert available, f"no allowed origin matches a source for {codename}-security"


def test_docker_and_salt_are_excluded_from_updates(apt, site):
    held = listed(apt, "Package-Blacklist")
    packages = ["docker-ce", "docker-ce-cli", "docker.io", "containerd.io", "salt-minion"]
    for package in packages + site["upgrades"]["hold"]:
        name = package.rstrip("*")
        assert any(re.match(pattern, name) for pattern in held), f"{package} is not excluded"


def test_unattended_upgrades_does_not_reboot(settings):
    assert 'Unattended-Upgrade::Automatic-Reboot "false";' in settings, "unattended-upgrades reboots the node"


def test_updates_run_in_the_nodes_time_slot(host, settings, site, name):
    assert f'{PERIODIC} "1";' in settings, "apt does not run unattended-upgrades"
    for key in ("Enable", "Update-Package-Lists"):
        assert f'APT::Periodic::{key} "1";' in settings, f"APT::Periodic::{key} is not 1"
    assert host.exists("unattended-upgrade"), "unattended-upgrades is not installed"
    for job in ("apt-daily", "apt-daily-upgrade"):
        timer = f"{job}.timer"
        assert not host.service(f"{job}.service").is_masked, f"{job}.service is masked"
        assert host.service(timer).is_running, f"{timer} is not running"
        assert host.service(timer).is_enabled, f"{timer} is not enabled"
    actual = planned(host, "apt-daily-upgrade.timer")
    assert actual == time_slot(site, name), f"updates run at {actual // 60:02}:{actual % 60:02}"


def test_updates_are_off_after_being_disabled(host, apt, site):
    if site["upgrades"]["security"]:
        pytest.skip("the site has upgrades.security: true")
    config = host.file(site["upgrades"]["config"])
    setting = re.search(rf'^{PERIODIC} "(\d)";$', config.content_string if config.exists else "", re.MULTILINE)
    if not setting:
        pytest.skip("the formula never enabled updates on this node, or the system manages them itself")
    assert setting[1] == "0", f"{config.path} still enables updates"
    assert f'{PERIODIC} "0";' in apt, "another file in /etc/apt/apt.conf.d enables updates"


def test_reboots_happen_only_in_the_nodes_time_slot(host, site, name):
    timer = host.service("rpiomega-reboot.timer")
    assert timer.is_running == site["upgrades"]["reboot"], f"the timer is {'' if timer.is_running else 'not '}running"
    if site["upgrades"]["reboot"]:
        assert timer.is_enabled, "the timer is not enabled"
        actual = planned(host, "rpiomega-reboot.timer")
        expected = (time_slot(site, name) + site["upgrades"]["gap"] // 2) % DAY
        assert actual == expected, f"reboots are scheduled for {actual // 60:02}:{actual % 60:02}"
