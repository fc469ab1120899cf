"""Checks of the state `swap`, and the bootstrap's step of the same name."""

import pytest

NATIVE_CONFIGS = ("/etc/rpi/swap.conf", "/etc/default/armbian-zram-config")


@pytest.fixture
def active(host):
    """Names of the swap that is in use."""
    if host.run("systemd-detect-virt --container --quiet").rc == 0:
        pytest.skip("swap belongs to the host of a container")
    return [line.split()[0] for line in host.file("/proc/swaps").content_string.splitlines()[1:]]


@pytest.mark.hint("rpiomega bootstrap {node}; swap that is still in use ends with the next boot")
def test_no_swap_is_on_the_card(active, site):
    if site["system"]["swap"] == "keep":
        pytest.skip("not managed by the site file")
    wrong = [name for name in active if "zram" not in name]
    assert wrong == [], f"in use: {', '.join(wrong)}"


def test_zram_is_active_only_if_configured(active, site):
    expected = site["system"]["swap"]
    if expected == "keep":
        pytest.skip("not managed by the site file")
    actual = [name for name in active if "zram" in name]
    assert bool(actual) == (expected == "zram"), f"in use: {', '.join(actual) or 'none'}"


def test_zram_is_enabled_at_boot_only_if_configured(host, site):
    if any(host.file(path).exists for path in NATIVE_CONFIGS):
        pytest.skip("the board has its own zram service, which the bootstrap configures")
    config = host.file(site["swap"]["config"])
    ours = config.exists and "Written by rpiomega" in config.content_string
    assert ours == (site["system"]["swap"] == "zram"), (
        f"{config.path} is {'still' if ours else 'not'} managed by rpiomega"
    )
