"""The alert rules, evaluated by `promtool test rules`: which messages an incident causes, and when."""

import subprocess

import pytest
import yaml
from alerts_minion import NODES, Minion, program

from omega.apps.run.replicas import Loss
from omega.health.monitoring import silence

MANAGERS = ("pi1", "pi2", "pi3")
ALWAYS = (0, 10**6)
DAY = 86400
GB = 10**9


@pytest.fixture(scope="module")
def rules(tmp_path_factory, machine_grains):
    minion = Minion(tmp_path_factory.mktemp("minion"), machine_grains, {"alerts": {"ntfy": "url"}}, {})
    return minion.write("rpiomega.yml")


class History:
    """The metrics of a healthy cluster, which a test changes. Times are minutes, and pi1 is the monitoring node."""

    def __init__(self, rules):
        self.rules, self.changes, self.outages, self.gap = rules, {}, [], (0, 0)
        for node in NODES:
            self.set(node, "node_textfile_mtime_seconds", 10**6, file=f"{silence.TEXT_DIR}/rpiomega.prom")
            self.set(node, "node_boot_time_seconds", -DAY)
        self.margin(1)
        for raft in ("swarm", "consul"):
            self.on_managers("rpiomega_quorum_voters", 3, raft=raft)
        self.service("db", 1, pinned_node="pi2")
        self.service("web", 1)
        self.service("traefik", 3, desired=3)

    def set(self, node, metric, value, during=ALWAYS, **labels):
        """Set a metric of a node; the value None removes it."""
        self.changes.setdefault((node, metric, tuple(labels.items())), []).append((during, value))

    def on_managers(self, metric, value, during=ALWAYS, **labels):
        for node in MANAGERS:
            self.set(node, metric, value, during, **labels)

    def margin(self, value, during=ALWAYS):
        for raft in ("swarm", "consul"):
            self.on_managers("rpiomega_quorum_margin", value, during, raft=raft)

    def service(self, name, running, during=ALWAYS, desired=1, **labels):
        self.on_managers("rpiomega_service_running_tasks", running, during, service=name, **labels)
        self.on_managers("rpiomega_service_desired_tasks", desired, during, service=name, **labels)

    def lose_pi2(self, start, end):
        """pi2 is off, with all consequences. After its boot, its services need six minutes to start."""
        self.outages.append(("pi2", start, end))
        self.margin(0, (start, end + 5))
        self.service("db", 0, (start, end + 6), pinned_node="pi2")
        self.service("web", 0, (start, start + 4))
        self.service("traefik", 2, (start, end + 6), desired=3)

    def _series(self, node, metric, labels, changes, minutes):
        values = []
        for minute in (scrape / 2 for scrape in range(2 * minutes + 1)):
            value = [None, *(value for (start, end), value in changes if start <= minute < end)][-1]
            if any(node == name and start <= minute < end for name, start, end in self.outages):
                value = 0 if metric == "up" else None
            if self.gap[0] <= minute < self.gap[1]:
                values.append("_")  # Prometheus is off, and marks nothing as stale
            else:
                values.append("stale" if value is None else str(value))
        labels = {"job": "node", "node": node, "role": "manager" if node in MANAGERS else "worker", **dict(labels)}
        return {"series": metric + selector(labels), "values": " ".join(values)}

    def expect(self, minutes, sent, firing=None, texts=()):
        """Assert which alerts were sent, each exactly once, and which are firing at some minutes.

        An alert is written as "NAME", "NAME node=NODE" or "NAME service=SERVICE". `texts`: promtool's alert_rule_test.
        """

        def check(expression, minute, alerts):
            labels = [dict(pair.split("=") for pair in f"alertname={alert}".split()) for alert in alerts]
            return {
                "expr": f"count by (alertname, node, service) ({expression})",
                "eval_time": f"{round(minute * 60)}s",
                "exp_samples": [{"labels": selector(each), "value": 1} for each in labels],
            }

        for node in NODES:
            self.set(node, "up", 1)
        # The label `since` makes each start of an alert a series of its own.
        checks = [check("last_over_time(ALERTS[1d])", minutes, sent)]
        checks += [check("ALERTS", minute, alerts) for minute, alerts in (firing or {}).items()]
        series = [self._series(*key, changes, minutes) for key, changes in self.changes.items()]
        test = {"interval": "30s", "input_series": series, "promql_expr_test": checks, "alert_rule_test": list(texts)}
        path = self.rules.with_name("test.yml")
        path.write_text(
            yaml.safe_dump({"rule_files": [str(self.rules)], "evaluation_interval": "15s", "tests": [test]})
        )
        command = [program("promtool"), "test", "rules", path]
        environment = {"GOGC": "800"}  # trades memory for CPU time
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr


def selector(labels):
    return "{" + ", ".join(f'{name}="{value}"' for name, value in labels.items()) + "}"


@pytest.fixture
def history(rules):
    return History(rules)


PI2_DOWN, DB_DOWN = "NodeDown node=pi2", "ServiceDown service=db"


def test_a_dead_node_is_one_alert_from_its_death_until_its_services_are_back(history):
    history.lose_pi2(5, 22)
    history.set("pi2", "rpiomega_backup_max_age_seconds", DAY)
    history.set("pi2", "rpiomega_backup_last_success_timestamp_seconds", -2 * DAY, (22, 40))
    history.expect(34, [PI2_DOWN], {7: [PI2_DOWN], 22: [PI2_DOWN], 23.5: []})


def test_a_service_alerts_although_another_node_is_down(history):
    history.outages.append(("pi3", 4, 30))
    history.service("db", 0, (7, 12), pinned_node="pi2")
    history.service("web", 0, (16, 30))
    node, web = "NodeDown node=pi3", "ServiceDown service=web"
    history.expect(18, [node, DB_DOWN, web], {8.5: [node, DB_DOWN], 13.5: [node]})


def test_a_service_that_does_not_return_with_its_node_alerts(history):
    history.lose_pi2(4, 7)
    history.service("db", 0, (4, 30), pinned_node="pi2")
    history.expect(18, [PI2_DOWN, DB_DOWN], {16: []})


def test_a_crash_loop_is_one_alert(history):
    for minute in range(5, 15, 2):
        history.service("web", 0, (minute, minute + 1.5))
    history.expect(17, ["ServiceDown service=web"], {17: []})


def test_a_reboot_a_new_service_and_a_stopped_service_are_no_alerts(history):
    history.outages.append(("pi4", 4, 5.5))
    history.service("new", 0, (6, 16))
    history.service("new", 1, (16, 30))
    history.service("db", 0, (5, 30), desired=0, pinned_node="pi2")
    history.expect(18, [])


def test_alerts_last_through_a_restart_of_the_monitoring_node_and_the_loss_of_their_metrics(history):
    history.set("pi4", "rpiomega_backup_failed", 1)
    history.service("db", 0, (4, 30), pinned_node="pi2")
    history.outages.append(("pi4", 6, 18))
    history.gap = (9, 14)
    history.on_managers("rpiomega_quorum_voters", None, (14, 20), raft="swarm")
    history.service("db", None, (14, 20), desired=None, pinned_node="pi2")
    alerts = ["BackupFailed node=pi4", DB_DOWN]
    history.expect(22, [*alerts, "NodeDown node=pi4"], {22: alerts})


def test_a_maintenance_sends_nothing(history):
    history.on_managers("rpiomega_maintenance", 1, (4, 18), maintenance_node="pi2")
    history.lose_pi2(5, 17)
    history.expect(30, [])


def test_a_node_that_is_still_off_after_its_maintenance_alerts(history):
    history.on_managers("rpiomega_maintenance", 1, (4, 10), maintenance_node="pi2")
    history.lose_pi2(5, 30)
    history.expect(12, [PI2_DOWN], {9: []})


def test_a_silence_lasts_until_the_node_is_back_and_only_the_monitoring_node_sets_it(history):
    history.set("pi1", "node_textfile_mtime_seconds", 240, (4, 40), file=silence.command(["pi2"]).split()[-1])
    history.set("pi4", "node_textfile_mtime_seconds", 240, (4, 40), file=silence.command(["pi4"]).split()[-1])
    history.lose_pi2(4, 18)
    history.outages += [("pi4", 5, 9), ("pi2", 26, 40)]
    history.expect(29, ["NodeDown node=pi4", PI2_DOWN], {25: []})


def test_after_a_power_on_only_a_node_that_stays_off_alerts(history):
    history.gap = (4, 6)
    history.set("pi1", "node_boot_time_seconds", 6 * 60, (6, 30))
    history.lose_pi2(4, 12)
    history.outages.append(("pi4", 4, 30))
    history.expect(24, ["NodeDown node=pi4"], {15: []})


def test_each_fault_of_a_running_node_starts_and_ends_once(history):
    fault = (4, 18)
    history.set("pi4", "node_filesystem_size_bytes", 100 * GB, mountpoint="/")
    history.set("pi4", "node_filesystem_avail_bytes", 50 * GB, mountpoint="/")
    for available, during in ((9, fault), (11, (8, 14))):
        history.set("pi4", "node_filesystem_avail_bytes", available * GB, during, mountpoint="/")
    history.set("pi4", "rpiomega_root_read_only", 1, fault)
    history.set("pi4", "rpiomega_backup_failed", 1, fault)
    history.set("pi4", "rpiomega_drill_failed", 1, (6, 17))  # a consequence of the broken key
    history.set("pi3", "rpiomega_drill_failed", 1, fault)
    history.set("pi3", "rpiomega_security_updates_failed_timestamp_seconds", 1, fault)
    history.set("pi2", "node_textfile_mtime_seconds", None, fault, file=f"{silence.TEXT_DIR}/rpiomega.prom")
    history.margin(0, fault)
    history.service("traefik", 2, fault, desired=3)
    history.on_managers("rpiomega_certificate_expiry_timestamp_seconds", 13 * DAY, (0, 14), certificate="acme")
    history.set("pi4", "rpiomega_certificate_expiry_timestamp_seconds", 0, certificate="forged")
    history.set("pi3", "node_thermal_zone_temp", 82, fault)
    for minute in (5, 15):
        history.set("pi3", "rpiomega_throttled", 1, (minute, minute + 0.5), condition="under_voltage")
    lasting = ["Overheating node=pi3", "UnderVoltage node=pi3"]
    ended = ["DiskFull node=pi4", "ReadOnly node=pi4", "BackupFailed node=pi4", "DrillFailed node=pi3"]
    ended += ["MetricsMissing node=pi2", "QuorumAtRisk", "ServiceDegraded service=traefik", "CertificateExpiring"]
    ended.append("SecurityUpdatesFailed node=pi3")
    history.expect(25, lasting + ended, {25: lasting})


def test_overdue_backups_and_drills_alert_unless_their_failure_has(history):
    for node in ("pi3", "pi4"):
        for job in ("backup", "drill"):
            history.set(node, f"rpiomega_{job}_max_age_seconds", DAY)
            history.set(node, f"rpiomega_{job}_last_success_timestamp_seconds", -DAY)
    history.set("pi4", "rpiomega_backup_failed", 1)
    history.margin(0)  # two managers never have a margin
    for raft in ("swarm", "consul"):
        history.on_managers("rpiomega_quorum_voters", 2, raft=raft)
    history.expect(98, ["BackupOverdue node=pi3", "DrillOverdue node=pi3", "BackupFailed node=pi4"])


def test_vanished_snapshots_alert_until_they_are_acknowledged(history):
    history.set("pi4", "rpiomega_backup_vanished_snapshots", 120, (5, 12))
    history.expect(20, ["BackupsVanished node=pi4"], {10: ["BackupsVanished node=pi4"], 20: []})


def test_a_full_backup_disk_is_one_alert_until_the_missed_backups_are_made(history):
    history.set("pi2", "rpiomega_backup_disk_failed", 1, (4, 9))
    history.set("pi2", "rpiomega_backup_disk_free_ratio", 0, (4, 9))
    history.set("pi3", "rpiomega_backup_missed_disk", 1, (7, 10))
    history.set("pi4", "rpiomega_backup_missed_disk", 1, (7, 12))
    alert = "BackupDiskFailed node=pi2"
    history.expect(14, [alert], {6.5: [alert], 12: [alert], 14: []})


def test_a_nearly_full_nas_alerts_and_the_disk_of_a_dead_node_does_not(history):
    history.set("pi2", "rpiomega_backup_disk_free_ratio", 0.05)
    history.outages.append(("pi2", 6, 30))
    history.set("pi4", "rpiomega_backup_missed_disk", 1, (7, 30))
    history.set("pi3", "node_filesystem_size_bytes", 4 * GB, mountpoint="/")  # a small card is full earlier
    history.set("pi3", "node_filesystem_avail_bytes", 0.9 * GB, mountpoint="/")
    history.expect(11, ["DiskFull node=pi2", "DiskFull node=pi3", PI2_DOWN])


def test_a_failover_is_one_alert_and_its_absent_standby_none(history):
    history.outages.append(("pi2", 5, 30))
    history.service("shop", 1, (0, 5), pinned_node="pi2")
    history.service("shop", 0, (5, 7), pinned_node="pi2")
    history.service("shop", 0, (7, 9), pinned_node="pi3")
    history.set("pi3", "rpiomega_replication_failover_age_seconds", 100, (7, 15), service="shop")
    history.set("pi3", "rpiomega_replication_has_standby", 0, (7, 17), service="shop")
    history.set("pi3", "rpiomega_replication_copy_age_seconds", 400, (11, 17), service="shop")
    loss = Loss("pi2", 250, 400)
    labels = {"service": "shop", "former_primary": loss.node, "description": loss.describe()}
    history.set("pi3", "rpiomega_replication_loss_info", 1, (7, 10), **labels)  # then pi2 reports no change
    alert = {
        "exp_labels": {"cluster": "omega", "node": "pi3", "service": "shop", "severity": "warning", "since": "420"},
        "exp_annotations": {
            "summary": "shop has failed over to pi3",
            "details": f"Its {loss.describe()}.",
            "next": loss.hint("shop"),
        },
    }
    text = {"alertname": "FailedOver", "eval_time": "7m", "exp_alerts": [alert]}
    history.expect(20, [PI2_DOWN, "FailedOver node=pi3 service=shop"], {17: [PI2_DOWN]}, [text])


def test_a_full_pool_on_the_standby_alerts_and_then_the_old_copy(history):
    history.set("pi3", "rpiomega_replication_pool_used_ratio", 0.9, (4, 40))
    history.set("pi2", "rpiomega_replication_has_standby", 0, (5, 40), service="shop")
    history.set("pi2", "rpiomega_replication_copy_age_seconds", 400, (10, 40), service="shop")
    full, behind = "PoolFull node=pi3", "CopyBehind service=shop"
    history.expect(26, [full, behind, "NoStandby service=shop"], {8: [full], 13: [full, behind]})


def test_a_slow_first_deployment_is_no_alert_although_one_manager_reports_its_end_later(history):
    for node, ready in (("pi1", 9), ("pi2", 9.5)):
        history.set(node, "rpiomega_service_desired_tasks", 1, (6, 30), service="new")
        history.set(node, "rpiomega_service_running_tasks", 0, (6, ready), service="new")
        history.set(node, "rpiomega_service_running_tasks", 1, (ready, 30), service="new")
    history.expect(11, [])


def test_an_app_that_does_not_answer_alerts_unless_its_own_node_excuses_it(history):
    for app in ("hung", "stopped"):
        history.service(app, 1, pinned_node="pi2")
        history.set("pi3", "rpiomega_service_answers", 0, (4, 9), service=app, pinned_node="pi2")
        history.set("pi2", "rpiomega_app_should_answer", int(app == "hung"), app=app)
    history.set("pi4", "rpiomega_app_should_answer", 0, app="hung")
    history.expect(12, ["NotAnswering service=hung"], {12: []})


def test_a_failed_disk_is_one_alert_without_a_workers_words(history):
    history.set("pi2", "rpiomega_app_need_failed", 1, (4, 9), app="shop", need="disk")
    history.set("pi2", "rpiomega_app_failing_services", 1, (4, 9), app="shop")
    history.set("pi4", "rpiomega_app_need_failed", 1, app="shop", need="visit.example.com")
    history.expect(12, ["AppNeedFailed node=pi2"], {12: []})


def test_a_failed_job_alerts_until_it_succeeds(history):
    history.set("pi2", "rpiomega_app_job_failed", 1, (4, 9), app="shop", app_job="cron")
    history.set("pi4", "rpiomega_app_job_failed", 0, app="blog", app_job="cron")
    history.expect(16, ["JobFailed node=pi2"], {16: []})


def test_a_cloud_node_alerts_when_it_dies_but_not_while_it_is_set_up(history):
    history.outages += [("cloud", 0, 8), ("cloud", 10, 30)]
    history.expect(13, ["NodeDown node=cloud"], {7: []})


def test_the_heartbeat_needs_fresh_samples(tmp_path, machine_grains):
    history = History(Minion(tmp_path, machine_grains, {"heartbeat": "url"}, {}).write("rpiomega.yml"))
    history.gap = (4, 30)
    history.expect(7, ["Heartbeat"], {3: ["Heartbeat"], 6: []})


def test_a_kill_for_lack_of_memory_names_only_a_service_that_the_managers_know(history):
    history.set("pi2", "rpiomega_app_oom_kills", 1, (4, 8), app="db")
    history.set("pi3", "rpiomega_app_oom_kills", 1, (4, 8), app="call 555-0100")
    alerts = ["OutOfMemory node=pi2 service=db", "OutOfMemory node=pi3"]
    history.expect(12, alerts, firing={5: alerts, 12: []})
