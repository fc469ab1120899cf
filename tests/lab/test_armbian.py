"""From a blank board to the household on the lab's stand-ins for Armbian's minimal and full image."""

import re

import pytest
from lab_cluster import Cluster, failed, reboot

from rpiomega_lab import household, image

pytestmark = pytest.mark.long
KERNEL, BOOT_LOADER = "linux-image-current-meson64", "linux-u-boot-odroidc2-current"


@pytest.fixture(scope="module", params=image.ARMBIAN)
def cluster(request, make_lab):
    """A cluster of one node with updates of its kernel, after `rpiomega up`."""
    cluster = Cluster(make_lab(request.param.replace("-", ""), 1, stack=request.param))
    cluster.edit_site(
        upgrades={"reboot": True},
        journal={"max_use": "16M"},
        time={"servers": ["ntp.example.com"]},
        system={"ssh_passwords": "off"},
    )
    return cluster.set_up()


def test_the_household_runs_at_the_static_address_after_a_reboot(cluster):
    cluster.deploy()
    folders = "find /var/log -maxdepth 1 -type d -printf '%p %u %m\\n' | sort"
    before = cluster.on(cluster.master, folders)
    assert "/var/log/unattended-upgrades" in before
    cluster.on(cluster.master, "rm -r /var/log/salt")  # as after a power cut with ramlog
    reboot(cluster.lab, cluster.master)
    assert cluster.on(cluster.master, folders) == before
    addresses = cluster.on(cluster.master, "ip -4 -brief address show dev eth0").split()[2:]
    assert addresses == [f"{cluster.lab.node_address(cluster.master)}/24"]
    assert "Started" in cluster.on(cluster.master, "journalctl --directory=/var/log/journal --unit=docker")
    household.check(cluster.lab)
    cluster.wait_healthy()


def test_the_cluster_is_healthy_and_a_second_run_changes_nothing(cluster):
    cluster.must("verify")
    cluster.must("doctor")
    changes = re.findall(r": ([^:]+): changed", cluster.must("bootstrap"))
    assert changes == ["sending the site file"], "which lists the household now"
    assert " 0 changed" in cluster.must("bootstrap")
    cluster.assert_converged()


def test_the_nightly_job_upgrades_the_kernel_but_not_the_boot_loader(cluster):
    cluster.on(cluster.master, "systemctl start apt-daily-upgrade.service", timeout=600)
    versions = cluster.on(cluster.master, f"dpkg-query --show {KERNEL} {BOOT_LOADER}")
    assert versions.split() == [KERNEL, "2", BOOT_LOADER, "1"]


def test_settings_without_effect_fail_the_state_and_verify(cluster):
    cluster.on(cluster.master, """echo 'APT::Periodic::Enable "0";' > /etc/apt/apt.conf.d/99off""")
    assert cluster.rpiomega("apply").returncode == 1
    comments = " ".join(failed(cluster.apply("upgrades"))[cluster.master])
    assert "/etc/apt/apt.conf.d/99off" in comments
    verified = cluster.rpiomega("verify")
    assert verified.returncode == 1
    assert "APT::Periodic::Enable" in verified.stdout
