"""Checks of the state `time`."""

import pytest

# Containers have their host's clock, and systemd starts no client there.
CONTAINER = "systemd-detect-virt --container --quiet"
NTPD = ("/usr/sbin/ntpd", "/usr/sbin/openntpd")
TIMEOUT = "45s"  # salt/time, as systemd prints it


@pytest.fixture(scope="module")
def client(host, site):
    """The service that keeps the node's clock."""
    if host.file("/usr/sbin/chronyd").exists:
        return "chrony"
    if any(host.file(path).exists for path in NTPD):
        assert not site["time"]["servers"], "ntpd is installed, and the formula cannot configure it: remove it"
        pytest.skip("the site file sets no time servers, and ntpd is left alone")
    return "systemd-timesyncd"


def test_the_time_client_is_running_and_enabled(host, client):
    assert host.service(client).is_enabled, f"{client} is not enabled"
    if host.run(CONTAINER).rc:
        assert host.service(client).is_running, f"{client} is not running"


def test_the_boot_waits_for_the_clock_with_a_timeout(host, client):
    unit = {"chrony": "chrony-wait"}.get(client, "systemd-time-wait-sync")
    if client == "chrony" and not host.file(f"/usr/lib/systemd/system/{unit}.service").exists:
        pytest.skip(f"chrony's package has no {unit}")
    assert host.service(unit).is_enabled, f"{unit} is not enabled"
    actual = host.check_output(f"systemctl show {unit} --property=TimeoutStartUSec").partition("=")[2]
    assert actual == TIMEOUT, f"{unit} may take {actual}, not {TIMEOUT}"


def test_the_configured_time_servers_are_used(host, site, client):
    servers = site["time"]["servers"]
    if not servers:
        pytest.skip("the site file sets no time servers")
    if client == "chrony":
        actual = host.check_output("cat /etc/chrony/chrony.conf /etc/chrony/sources.d/*.sources")
        given = {line.split()[1] for line in actual.splitlines() if line.startswith("server ")}
    else:
        actual = host.check_output("systemd-analyze cat-config systemd/timesyncd.conf")
        lines = [line for line in actual.splitlines() if line.startswith("NTP=")]
        given = set(lines[-1].removeprefix("NTP=").split()) if lines else set()
    missing = [server for server in servers if server not in given]
    assert missing == [], f"{client} does not use {', '.join(missing)}"


@pytest.mark.hint("on {node}: timedatectl timesync-status, or chronyc sources, says which server does not respond")
def test_the_clock_is_synchronised(host):
    if host.run(CONTAINER).rc == 0:
        pytest.skip("a container has its host's clock")
    actual = host.check_output("timedatectl show --property=NTPSynchronized --value")
    assert actual == "yes", "timedatectl reports NTPSynchronized=no"
