"""With every option of the site on, all checks hold; with them taken away again as well, and nothing of them goes on.

`test_finished_cluster.py` sees checks fail on a lab that has most options off. Here one virtual Pi has them all.
"""

import json
import os
from pathlib import Path

import closing_mirror
import pytest
import yaml
from lab_cluster import APPLY_TIMEOUT, Cluster
from salt.utils.dictupdate import update

from rpiomega.health.verify import checks
from rpiomega_lab import demo, engine, registry, remote, vendor

pytestmark = pytest.mark.long
# A container has the clock, the watchdog and the swap of its host; Backblaze is not reached from here.
NOT_HERE = {
    "the_clock_is_synchronised",
    "the_hardware_watchdog_is_armed",
    "no_swap_is_on_the_card",
    "zram_is_active_only_if_configured",
    "the_admin_users_b2_account_is_configured_and_private",
}
# Backups need a bucket or a disk, which the journey has.
NO_BACKUPS = {
    "restic_is_new_enough",
    "backup_timers_follow_the_configured_schedule",
    "the_backup_disk_is_reachable_over_tls",
    "the_newest_backup_is_not_overdue",
}
# States whose checks hold in the journey and in the labs of alerts, ingress and cloud nodes.
OTHER_LABS = {"alerts", "dashboard", "ingress", "keepalived", "monitoring", "names", "replication", "wireguard"}
TAKEN_AWAY = "updates_are_off_after_being_disabled"
DISK = "/mnt/disk"
LAST_UPDATES = "/var/lib/systemd/timers/stamp-apt-daily-upgrade.timer"
APPLY = "sudo salt-call --out=json state.apply"


def options(lab):
    """Return a site's options, each of them on."""
    versions = vendor.repositories(engine.connect(), lab)["docker"]["versions"]
    cache = yaml.safe_load(lab.site_file.read_text())["rpiomega"]["sources"]["apt_proxy"]
    stand_ins = [registry.url(lab)] if lab.registry else []  # for Docker Hub, which has Consul's image
    stand_in_hosts = [url.removeprefix("http://") for url in stand_ins]
    return {
        "system": {"timezone": "Europe/Berlin", "swap": "zram", "ssh_passwords": "off"},
        "docker": {
            "version": versions[-1],
            "mirrors": [*stand_ins, "http://mirror.example:5000"],
            "insecure_registries": [*stand_in_hosts, "registry.example:5000", "10.9.0.0/16"],
            "data_root": f"{DISK}/docker",
            "daemon": {"log-opts": {"max-size": "5m"}},
        },
        "consul": {"snapshots": {"keep": 3}},
        "packages": {"extra": ["tree"], "roles": {"manager": ["jq"]}},
        # What is behind the image cache only has to answer.
        "cache": {"packages": True, "images": True, "upstream": cache},
        "upgrades": {"security": True, "reboot": True, "start": "03:10", "hold": ["linux-image-*"]},
        "time": {"servers": ["ntp.example.com"]},
        "journal": {"storage": "volatile", "max_use": "32M"},
        "formula": {"every": 60},
    }


class Node:
    """One virtual Pi, the whole cluster, and the two sites it gets."""

    def __init__(self, cluster):
        self.cluster, self.lab = cluster, cluster.lab
        self.plain = self.lab.site_file.read_text()

    def site(self, **over):
        """Write the lab's site file, with `over` laid over what `lab up` wrote."""
        made = update(yaml.safe_load(self.plain)["rpiomega"], over)
        self.lab.site_file.write_text(yaml.safe_dump({"rpiomega": made}))

    def bootstrap(self):
        """Bring the site file to the node."""
        done = self.cluster.rpiomega("bootstrap", timeout=600)
        assert done.returncode == 0, done.stdout + done.stderr

    def verified(self):
        """Return what `rpiomega verify` says: check -> result, failures with their cause."""
        done = self.cluster.rpiomega("verify", "--json", timeout=600)
        (report,) = json.loads(done.stdout)["nodes"].values()
        assert not report["error"], report["error"]
        return {
            row["check"]: row["message"] if row["result"] == "failed" else row["result"] for row in report["checks"]
        }

    def apply(self, *more):
        """Apply all states; return what did not end well, and how many changed something."""
        text = remote.run(self.lab, self.cluster.master, f"{APPLY} {' '.join(more)}", APPLY_TIMEOUT, check=False)
        (states,) = json.loads(text).values()
        assert isinstance(states, dict), states
        failed = {name: one["comment"] for name, one in states.items() if one["result"] is False}
        return failed, [name for name, one in states.items() if one["changes"] or one["result"] is None]


@pytest.fixture(scope="module")
def node(make_lab):
    """The virtual Pi after its first apply, with every option on."""
    node = Node(Cluster(make_lab("options", 1)))
    node.site(**options(node.lab))
    node.bootstrap()
    node.cluster.on_master(f"sudo mkdir {DISK} && sudo mount -t tmpfs none {DISK}")
    stamps = os.path.dirname(LAST_UPDATES)
    node.cluster.on_master(f"sudo mkdir -p {stamps} && sudo touch --date '2 days ago' {LAST_UPDATES}")
    demo.accept(node.lab)
    failed, _ = node.apply()
    assert failed == {}
    return node


def test_with_every_option_on_all_checks_hold(node):
    found = node.verified()
    assert {check: result for check, result in found.items() if result not in ("ok", "skipped")} == {}
    skipped = {check for check, result in found.items() if result == "skipped"}
    elsewhere = {check.check for check in checks.listed() if check.state in OTHER_LABS}
    assert skipped == NOT_HERE | NO_BACKUPS | (elsewhere - {"the_exporter_runs_only_if_configured"}) | {TAKEN_AWAY}


def test_updates_begin_at_their_time_and_not_beside_the_apply_that_brings_it(node):
    """Two days old, they are overdue by any time of day."""
    begun = node.cluster.on_master("systemctl show -P ActiveEnterTimestamp apt-daily-upgrade.timer")
    assert begun.strip(), "the timer does not run"
    assert node.cluster.on_master("systemctl show -P ExecMainStartTimestamp apt-daily-upgrade.service").strip() == ""


def test_the_package_cache_outlasts_a_mirror_that_closes_connections(node):
    program = Path(closing_mirror.__file__).read_text()
    output = node.cluster.on(node.cluster.master, remote.quote("python3", "-c", program))
    assert output.count("Get:") >= closing_mirror.PACKAGES


def test_a_second_apply_has_nothing_to_do(node):
    assert node.apply("test=True") == ({}, [])


def test_another_time_of_day_that_has_passed_already_reboots_nothing(node, wait):
    """systemd begins at once what would have been since the timer elapsed last: here an hour ago, by hand."""
    run, timer = node.cluster.on_master, "rpiomega-reboot.timer"
    said = "sudo journalctl --quiet --output cat --unit rpiomega-reboot.service"
    calendar = 'OnCalendar=*-*-* $(date -d "-2 hours" +%T)\\nPersistent=true'
    run(f'sudo sed -i "s/^OnCalendar=.*/{calendar}/" /etc/systemd/system/{timer}')
    run(f'sudo touch --date "1 hour ago" {os.path.dirname(LAST_UPDATES)}/stamp-{timer}')
    run(f"sudo systemctl daemon-reload && sudo systemctl restart {timer}")
    wanted = options(node.lab)
    wanted["upgrades"].update(start=run('date -d "-45 minutes" +%H:%M').strip(), gap=30)  # the reboot: half a gap later
    node.site(**wanted)
    node.bootstrap()
    run("sudo touch /run/reboot-required /run/as-before")
    try:
        failed, changed = node.apply("upgrades")
        assert (failed, len(changed) > 1) == ({}, True), changed
        wait("the timer to have elapsed", 60, lambda: "this node reboots at" in run(said))
        run("ls /run/as-before")
    finally:
        run("sudo rm -f /run/reboot-required")


def test_taken_away_again_all_holds_and_nothing_of_it_goes_on(node):
    # The engine does not leave its disk unasked.
    node.site(docker=options(node.lab)["docker"], consul={"snapshots": {"keep": 5}}, upgrades={"security": False})
    node.bootstrap()
    failed, _ = node.apply()
    assert failed == {}
    assert " keep=5 " in node.cluster.on_master("systemctl show -P ExecStart rpiomega-consul-snapshot.service")
    found = node.verified()
    assert {check: result for check, result in found.items() if result not in ("ok", "skipped")} == {}
    # The package is still there, as are Debian's own settings for it.
    assert found[TAKEN_AWAY] == "ok"
    assert node.cluster.on_master("ls /usr/bin/unattended-upgrade").strip()
    assert node.apply("test=True") == ({}, [])


def test_a_clock_of_ntpd_is_left_alone_and_not_looked_at(node):
    node.cluster.on_master("sudo mv /usr/sbin/chronyd /usr/sbin/chronyd.away; sudo touch /usr/sbin/ntpd")
    found = node.verified()
    assert found["the_time_client_is_running_and_enabled"] == "skipped"
    assert node.apply("test=True") == ({}, [])
