"""Checks of the state `watchdog`."""

import pytest


@pytest.mark.hint("rpiomega apply {node}; then on {node}: sudo journalctl --boot --grep watchdog")
def test_the_hardware_watchdog_is_armed(host, site):
    if not site["system"]["watchdog"]:
        pytest.skip("not managed by the site file")
    if host.run("systemd-detect-virt --container --quiet").rc == 0:
        pytest.skip("the watchdog belongs to the host of a container")
    if not host.file("/dev/watchdog0").exists:
        pytest.skip("the board has no watchdog")
    # Opening the device to ask it would arm it.
    users = host.run("find /proc/[0-9]*/fd -lname '/dev/watchdog*'").stdout
    assert users, "neither systemd nor a watchdog daemon has opened /dev/watchdog"
