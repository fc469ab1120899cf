"""Checks of the state `docker`."""

import ipaddress
import json
import re

import pytest

from omega.system import openpgp

RECORD = "/var/lib/rpiomega/docker.json"
SOURCE, KEY = "/etc/apt/sources.list.d/docker.sources", "/etc/apt/keyrings/docker.asc"
CLOCK = "/etc/systemd/system/docker.service.d/rpiomega-clock.conf"
DROP_IN = "/etc/systemd/system/docker.service.d/rpiomega-data-root.conf"


@pytest.fixture(scope="module")
def settings(host):
    """The content of daemon.json."""
    file = host.file("/etc/docker/daemon.json")
    assert file.exists, f"{file.path} is missing"
    return json.loads(file.content_string)


@pytest.fixture
def written(host):
    """The settings that the last apply wrote to daemon.json: the site's, and the formula's defaults."""
    file = host.file(RECORD)
    return json.loads(file.content_string).get("managed") or {} if file.exists else {}


def missing(expected, actual, where=""):
    """Return a message about the first expected setting that differs from the actual one, None if there is none.

    A key that is null in the site file is left to the owner. Log options are compared as texts.
    """
    for key, value in expected.items():
        path = f"{where}{key}"
        current = actual.get(key)
        if where == "log-opts.":
            value = str(value).lower() if isinstance(value, bool) else str(value)
        if value is None:
            continue
        if isinstance(value, dict) and isinstance(current, dict):
            if difference := missing(value, current, f"{path}."):
                return difference
        elif current != value:
            return f"{path} is {current!r}, not {value!r}"
    return None


def test_docker_is_installed_from_the_configured_source(host, docker):
    for package in docker["packages"][docker["source"]]:
        assert host.package(package).is_installed, f"{package} is not installed"


def test_the_apt_source_is_pinned_to_its_key(host, docker):
    source = host.file(SOURCE)
    key = host.file(KEY)
    if docker["source"] != "vendor":
        assert not source.exists, f"{SOURCE} exists, with docker.source: distribution"
        assert not key.exists, f"{KEY} exists, with docker.source: distribution"
        return
    assert source.exists, f"{SOURCE} is missing"
    lines = dict(line.split(": ", 1) for line in source.content_string.splitlines() if ": " in line)
    uri = docker["repository"]["uri"]
    assert lines.get("URIs") in (f"{uri}/debian", f"{uri}/ubuntu"), f"{SOURCE} points to {lines.get('URIs')}"
    assert lines.get("Signed-By") == KEY, f"{SOURCE} trusts {lines.get('Signed-By', 'every key of apt')}"
    assert key.exists, f"{KEY} is missing"
    try:
        actual = openpgp.primary_fingerprints(key.content)
    except openpgp.SigningKeyError as error:
        pytest.fail(f"{KEY} is not the pinned key: {error}")
    expected = docker["repository"]["fingerprint"].replace(" ", "").upper()
    assert actual == [expected], f"{KEY} has fingerprint {', '.join(actual)}"


def test_docker_is_held_at_the_configured_version(host, docker):
    expected = docker["version"]
    packages = docker["packages"][docker["source"]]
    if docker["source"] != "vendor" or not expected:
        pytest.skip("the site file sets no version")
    actual = host.package(packages[0]).version
    release = re.match(r"(?:\d+:)?([\d.]*\d)", actual)[1]
    assert expected == actual or f"{release}.".startswith(f"{expected}."), f"{packages[0]} is {actual}, not {expected}"
    held = host.check_output("apt-mark showhold").split()
    not_held = [package for package in packages if package not in held]
    assert not_held == [], f"not held: {', '.join(not_held)}"


def test_docker_is_running_and_enabled(host):
    service = host.service("docker")
    assert service.is_running, "docker is not running"
    assert service.is_enabled, "docker is not enabled"


def test_docker_starts_after_the_clock_is_set(host):
    for key in ("After", "Wants"):
        actual = host.check_output(f"systemctl show docker --property={key}").partition("=")[2].split()
        assert "time-sync.target" in actual, (
            f"docker.service has no {key}=time-sync.target: {CLOCK} is missing or not loaded"
        )


def test_daemon_settings_are_correct_and_logs_are_rotated(settings, docker, written):
    difference = missing(docker["daemon"], settings) or missing(written, settings)
    assert not difference, f"in /etc/docker/daemon.json {difference}"
    # Log rotation may come from the site file, daemon.json, or the formula's default.
    log_settings = {"log-driver", "log-opts"} & {*settings, *docker["daemon"]}
    assert log_settings, "logs are not rotated: neither log-driver nor log-opts in daemon.json"


def test_docker_uses_the_configured_log_driver(docker_info, docker, settings):
    expected = docker["daemon"].get("log-driver") or settings.get("log-driver")
    if not expected:
        pytest.skip("neither the site nor daemon.json names a log driver")
    assert docker_info["LoggingDriver"] == expected, f"Docker logs to {docker_info['LoggingDriver']}, not to {expected}"


def images_of(host, docker_info):
    """Return the folder with the engine's images: containerd's where it keeps them there (Docker 29), else its own."""
    if ["driver-type", "io.containerd.snapshotter.v1"] not in docker_info.get("DriverStatus", []):
        return docker_info["DockerRootDir"]
    shown = host.check_output("containerd config dump")
    return re.search(r"""^root = ["'](.+)["']$""", shown, re.MULTILINE)[1]


def test_the_data_root_is_on_the_configured_disk(host, docker, docker_info):
    expected = docker["data_root"]
    drop_in = host.file(DROP_IN)
    if expected in ("", "/var/lib/docker"):
        assert not drop_in.exists, f"{DROP_IN} exists, which waits for a disk that the site does not name"
        return
    assert docker_info["DockerRootDir"] == expected, f"the data root is {docker_info['DockerRootDir']}"
    images = images_of(host, docker_info)
    assert images.startswith(expected), f"images are in {images}, not below {expected}"
    # Without this drop-in the engine would start before the disk is mounted, and fill the card.
    assert drop_in.exists, f"{DROP_IN} is missing"
    lines = drop_in.content_string.splitlines()
    assert f"RequiresMountsFor={expected}" in lines, f"{DROP_IN} does not wait for {expected}"
    needed = next((line.partition("=")[2] for line in lines if line.startswith("AssertPathIsMountPoint=")), "no disk")
    assert host.run(f"mountpoint -q {needed}").rc == 0, f"{needed} is not a mount point"


def test_docker_uses_the_configured_mirrors(docker, docker_info):
    expected = [url.rstrip("/") for url in docker["mirrors"]]
    if not expected:
        pytest.skip("none is configured")
    actual = [url.rstrip("/") for url in docker_info["RegistryConfig"]["Mirrors"] or []]
    assert actual == expected, f"the mirrors are {', '.join(actual) or 'none'}"


def test_only_the_configured_registries_are_insecure(docker, docker_info):
    if not docker["insecure_registries"]:
        pytest.skip("none is configured")
    registries = docker_info["RegistryConfig"]
    # An engine trusts its own host without a setting.
    networks = [ipaddress.ip_network(each) for each in registries["InsecureRegistryCIDRs"]]
    actual = {str(each) for each in networks if not each.is_loopback}
    actual |= {name for name, about in registries["IndexConfigs"].items() if not about["Secure"]}
    named = docker["insecure_registries"]
    expected = {str(ipaddress.ip_network(each, strict=False)) if "/" in each else each for each in named}
    assert actual == expected, f"the insecure registries are {', '.join(sorted(actual)) or 'none'}"


def test_the_admin_user_is_in_the_docker_group(host, site):
    user = site["users"]["admin"]
    assert "docker" in host.user(user).groups, f"{user} is not in group docker"
