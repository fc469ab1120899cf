"""The code of each suite that CI does not always run, and whether a change touches it.

The values are git pathspecs, in which `*` also matches `/`. They name what a suite is there to test, not all that it
runs: code that `make test` or the journey's daily steps cover is not listed.
"""

import fnmatch

from tests import last_green

DAY = 24 * 3600
MAIN_BRANCHES = ("origin/main", "main")

# The journey's rare stories.
STORIES = {
    "faults": [
        "_utils/omega/apps/run/requirements.py",
        "_utils/omega/apps/run/watcher.py",
        "_utils/omega/apps/run/remount.py",
        "_utils/omega/health/monitoring/prober.py",
        "_utils/omega/health/monitoring/probes.py",
        "_utils/omega/replication/resignation.py",
    ],
    "cloud": [
        "bootstrap/*/cloud/*",
        "bootstrap/*/cloud.py",
        "salt/wireguard",
        "*/wireguard.py",
        "*/remote_placement.py",
    ],
    "upgrade": ["_utils/omega/master/upgrade", "*/upgrade.py", "_utils/omega/board/docker/packages.py"],
    "eviction": [
        "_utils/omega/board/salt/eviction.py",
        "bootstrap/rpiomega/repair/evict.py",
        "bootstrap/rpiomega/repair/remove.py",
        "bootstrap/*/commands/remove.py",
        "bootstrap/rpiomega/commands/replace.py",
        "bootstrap/rpiomega/repair/new_board.py",
        "bootstrap/rpiomega/repair/replace.py",
        "*/retired_repositories.py",
        "_utils/*/removal*",
    ],
    "restore": [
        "bootstrap/*/restore_cluster.py",
        "bootstrap/*/recovery.py",
        "_utils/omega/backup/master_restore.py",
        "bootstrap/rpiomega/backup/restore_call.py",
        "bootstrap/*/backup/targets.py",
        "_utils/omega/master/recovery/calls.py",
        "_utils/omega/apps/run/recovery.py",
        "_utils/omega/cluster/consul/recover.py",
        "_utils/omega/cluster/swarm/recover.py",
        "_utils/omega/master/recovery",
        "_utils/omega/repository/recovery_kit.py",
        "_utils/omega/backup/restore/node.py",
    ],
}

_ELECTION = [
    "_utils/omega/cluster/consul/lock.py",
    "_utils/omega/cluster/swarm/record.py",
    "_utils/omega/cluster/swarm/member/bootstrap.py",
]
_CONSUL = ["salt/consul", "_utils/omega/cluster/consul", "_states/consul_*"]
_MEMBERSHIP = [
    "salt/swarm",
    "_states/swarm.py",
    "_utils/omega/cluster/swarm/member",
    "_utils/omega/cluster/swarm/nodes",
]
_REPLICATION = ["salt/replication", "_utils/omega/replication"]
_MASTER_REPLACEMENT = [
    "bootstrap/rpiomega/repair/new_board.py",
    "bootstrap/rpiomega/repair/replace.py",
    "_utils/omega/backup/master_restore.py",
    "_utils/omega/master/recovery",
]
_BACKUP_DISK = [
    "_utils/omega/backup/disk.py",
    "_utils/omega/cluster/secrets/backup_disk.py",
    "_utils/omega/repository/backup_disk.py",
    "bootstrap/rpiomega/setup/backup_disk.py",
    "*/disk_retention.py",
    "_utils/omega/repository/disk_health.py",
]

# The rows of tests/faults/faults.yaml, by their `layer`.
FAULT_LAYERS = {
    "election": _ELECTION,
    "consul": _CONSUL,
    "network": ["_utils/omega/cluster/swarm/check.py", "_utils/omega/cluster/swarm/member/join.py", *_ELECTION],
    "swarm": [*_MEMBERSHIP, "_utils/omega/cluster/swarm/recover.py", "_utils/omega/cluster/swarm/tasks.py"],
    "time": ["salt/time", "_utils/omega/cluster/swarm/certificate.py", "_utils/omega/cluster/swarm/clock.py"],
    "salt": ["salt/minion", "_utils/omega/cluster/consul/lock.py", "_utils/omega/system/job.py"],
    "security": [
        "_utils/omega/cluster/consul/policies.py",
        "_utils/omega/cluster/swarm/tokens.py",
        "_utils/omega/cluster/secrets/store.py",
    ],
    "host": ["salt/docker", "_utils/omega/cluster/swarm/check.py", "bootstrap/*/shutdown.py"],
    "replication": [*_REPLICATION, "*/kept.py"],
}

# The files with long tests, by patterns of their paths below tests/. Each lab file needs an entry.
LONG_FILES = {
    "lab/test_app_address_lab.py": [
        "_utils/omega/apps/address",
        "_utils/omega/board/network/interface.py",
        "_utils/omega/board/network/netlink.py",
        "bootstrap/rpiomega/apps/project/address.py",
        "examples/dnsmasq",
    ],
    "lab/test_apps.py": [
        "salt/apps",
        "_utils/omega/apps/model/mounts.py",
        "_utils/omega/apps/run/assignment.py",
        "_utils/omega/apps/data/data_phases.py",
        "_utils/omega/apps/migrate/departure.py",
        "_utils/omega/apps/run/requirements.py",
        "_utils/omega/apps/run/ports.py",
        "_utils/omega/apps/run/startup.py",
        "_utils/omega/apps/run/supervisor.py",
        "_utils/omega/apps/run/web_ports.py",
        "_utils/omega/backup/restore/transfer.py",
        "bootstrap/rpiomega/apps/project/ingress.py",
    ],
    "lab/test_armbian.py": [
        "salt/journal",
        "salt/upgrades",
        "_utils/omega/board/boot_files.py",
        "bootstrap/*-armbian.sh",
    ],
    "lab/test_backup.py": [
        "salt/backup",
        "_utils/omega/apps/sealed",
        "_utils/omega/backup/run.py",
        "_utils/omega/backup/restore/app_copy.py",
        "_utils/omega/backup/restore/app_data.py",
        "_utils/omega/backup/restore/app_drill.py",
        "_utils/omega/backup/restore/neighbours.py",
        "_utils/omega/cluster/secrets/backup.py",
        "bootstrap/*/backup/runs.py",
        "bootstrap/*/trial.py",
    ],
    "lab/test_backup_disk_lab.py": [*_BACKUP_DISK, "bootstrap/*/backup/archive/*"],
    "lab/test_cloud_nodes.py": STORIES["cloud"],
    "lab/test_deploy_lab.py": [
        "salt/registry",
        "_utils/omega/apps/model/built_images.py",
        "_utils/omega/master/recovery",
        "_utils/omega/stacks/built.py",
        "_utils/omega/stacks/deployed.py",
        "bootstrap/rpiomega/apps/deploy/build.py",
        "docs/how-to/apps.md",
    ],
    "lab/test_finished_cluster.py": [
        "salt/repo",
        "_utils/omega/board/formula",
        "bootstrap/*/health/verify/*",
        "tests/lab/verify_breaks.py",
    ],
    "lab/test_firewall_lab.py": [
        "salt/firewall",
        "_utils/omega/board/network/firewall.py",
        "_utils/omega/health/facts/examination.py",
        "bootstrap/rpiomega/setup/firewall.py",
        "bootstrap/rpiomega/site/firewall.py",
    ],
    "lab/test_first_evening.py": [
        "docs/tutorial.md",
        "bootstrap/rpiomega/setup/first_up.py",
        "bootstrap/*/commands/init.py",
        "bootstrap/*/remote/sudo.py",
        "bootstrap/*/site/pending.py",
        "_utils/omega/backup/usb_disk.py",
    ],
    "lab/test_home_assistant.py": ["examples/homeassistant", "bootstrap/*/name_search.py"],
    "lab/test_hostile_worker.py": [
        "bootstrap/*/remote/agent.py",
        "bootstrap/*/remote/boundary.py",
        "bootstrap/rpiomega/output/report.py",
        "_utils/omega/system/schema.py",
        "tests/lab/hostile_worker.py",
    ],
    "lab/test_household.py": [
        "salt/alerts",
        "salt/catch_up",
        "salt/dashboard",
        "salt/monitoring",
        "_utils/omega/health/monitoring",
        "bootstrap/rpiomega/health/dashboard",
    ],
    "lab/test_import_home.py": [
        "_utils/omega/apps/migrate/answers.py",
        "_utils/omega/apps/migrate/arrival.py",
        "_utils/omega/apps/migrate/originals.py",
        "_utils/omega/apps/migrate/settings.py",
        "_utils/omega/apps/migrate/survey.py",
        "_utils/omega/plans/importing.py",
        "tests/lab/lived_in*",
    ],
    "lab/test_ingress_lab.py": [
        "salt/acme",
        "salt/arp",
        "salt/ingress",
        "salt/keepalived",
        "salt/names",
        "_utils/omega/ingress/lego.py",
        "_utils/omega/ingress/lego_release.py",
        "_utils/omega/ingress",
        "_utils/omega/ingress/certificate.py",
        "bootstrap/rpiomega/commands/certificate.py",
        "bootstrap/rpiomega/setup/certificate.py",
    ],
    "lab/test_interrupted_setup.py": [
        "_utils/omega/board/salt/preinstall.py",
        "_utils/omega/board/apt_repository.py",
        "salt/packages/dpkg.sls",
    ],
    "lab/test_own_proxy_lab.py": [
        "_utils/omega/apps/run/own_proxy.py",
        "_utils/omega/plans/proxy_check.py",
        "salt/firewall",
        "salt/keepalived",
        "_utils/omega/apps/address",
        "_utils/omega/board/network/interface.py",
        "_utils/omega/board/network/netlink.py",
    ],
    "lab/test_isolation.py": [
        "salt/firewall",
        "salt/reactor",
        "_utils/omega/cluster/swarm/confinement.py",
        "_utils/omega/stacks/route_networks.py",
        "tests/lab/intruder.py",
    ],
    "lab/test_kitchen_suites.py": [".kitchen.yml", "tests/kitchen", "_pillar/rpiomega.py"],
    "lab/test_lessons.py": ["docs/learn", "tests/lab/transcript.py"],
    "lab/test_lost_master.py": [*_MASTER_REPLACEMENT, "bootstrap/*/backup/archive/*"],
    "lab/test_maintenance.py": [
        "salt/clean",
        "*/clean.sls",
        "_utils/omega/cluster/services",
        "_utils/omega/cluster/reset.py",
        "bootstrap/rpiomega/commands/reset.py",
        "bootstrap/rpiomega/repair/reset.py",
    ],
    "lab/test_network_stacks.py": ["_utils/omega/board/network", "bootstrap/*/static_address.py"],
    "lab/test_new_router.py": ["*/renumber*.py", "bootstrap/*/remote/link_local.py", "bootstrap/*/remote/locate.py"],
    "lab/test_new_release.py": [
        "_utils/omega/board/salt/salt_pip.py",
        "*/restic_release.py",
        "_utils/omega/backup/install.py",
    ],
    "lab/test_own_states_lab.py": ["_pillar/rpiomega_site.py", "bootstrap/*/site_sync.py", "docs/how-to/salt.md"],
    "lab/test_one_board.py": [
        "salt/memory",
        "*/autostart.*",
        "*/damage.py",
        "*/durable_pull.py",
        "*/images/unused.py",
        "*/oom_kills.py",
        "_utils/omega/master/recovery/rebuild.py",
        "bootstrap/rpiomega/commands/rebuild.py",
        "bootstrap/rpiomega/repair/rebuild.py",
        "bootstrap/rpiomega/repair/rebuild_apps.py",
        "bootstrap/rpiomega/repair/rebuild_plan.py",
        "_utils/omega/board/network/renumbering.py",
        "bootstrap/rpiomega/repair/renumber.py",
        "tests/lab/aging.py",
    ],
    "lab/test_rebuild.py": [
        "_utils/omega/master/recovery/rebuild.py",
        "bootstrap/rpiomega/commands/rebuild.py",
        "bootstrap/rpiomega/repair/rebuild.py",
        "bootstrap/rpiomega/repair/rebuild_apps.py",
        "bootstrap/rpiomega/repair/rebuild_plan.py",
        "*/damage.py",
        "*/swarm_objects.py",
        "tests/lab/aging.py",
    ],
    "lab/test_replicated_nodes.py": [
        "salt/replication",
        "bootstrap/rpiomega/apps/replication.py",
        *STORIES["eviction"],
    ],
    "lab/test_salt_packages.py": ["_utils/omega/board/salt/salt_onedir.py", "salt/rpiomega/locks/onedir.txt"],
    "lab/test_slow_master.py": ["_utils/omega/board/salt/salt_config.py"],
    "lab/test_stolen_board.py": [
        "_utils/omega/board/salt/eviction.py",
        "bootstrap/rpiomega/repair/evict.py",
        "docs/how-to/access.md",
        "tests/lab/thief.py",
    ],
    "lab/test_unattended_updates.py": [
        "salt/updates",
        "_utils/omega/apps/data/aside.py",
        "_utils/omega/apps/data/backends.py",
        "_utils/omega/apps/data/libraries.py",
        "_utils/omega/apps/data/model.py",
        "_utils/omega/apps/data/data_plans.py",
        "_utils/omega/apps/data/scope.py",
        "_utils/omega/apps/data/snapshots.py",
        "_utils/omega/apps/data/store.py",
        "_utils/omega/apps/data/writers.py",
        "_utils/omega/apps/run/assignment.py",
        "_utils/omega/apps/data/data_phases.py",
        "_utils/omega/apps/run/recovery.py",
        "_utils/omega/apps/run/release.py",
        "_utils/omega/apps/records/update_journal.py",
        "_utils/omega/apps/records/update_notices.py",
        "_utils/omega/master/unattended/policy.py",
        "_utils/omega/master/unattended/run.py",
    ],
    "lab/test_update_rpiomega.py": [
        "_utils/omega/system/formats.py",
        "_utils/omega/board/formula/library.py",
        "_utils/omega/apps/run/first_release.py",
        "salt/apps/first_release.sls",
        "_utils/omega/apps/records/supervisor_service.py",
        "_utils/omega/replication/protocol.py",
        "bootstrap/rpiomega/__init__.py",
        "bootstrap/*/revision.py",
    ],
    "lab/test_upgrade.py": STORIES["upgrade"],
    "lab/test_vendor_packages.py": ["salt/docker", "_utils/omega/board/docker/packages.py", "_states/docker_engine.py"],
    "lab/test_verify_options.py": ["salt/image_cache", "salt/packages", "salt/swap", "salt/time", "salt/upgrades"],
    "lab/test_without_master.py": ["masterless", "bootstrap/*/roster.py"],
    "lab/test_bare_boards.py": [
        "_utils/omega/board/identity.py",
        "_utils/omega/health/facts",
        "bootstrap/rpiomega/backup/findings.py",
        "bootstrap/rpiomega/backup/target_findings.py",
        "bootstrap/rpiomega/health/doctor",
        "bootstrap/*/scan/*",
        "bootstrap/rpiomega/setup/prepare.py",
    ],
    "modules/*/test_app_*": [
        "_utils/omega/apps",
        "_utils/omega/apps/address",
        "_utils/omega/apps/data",
        "_utils/omega/apps/images",
        "_utils/omega/apps/migrate",
        "_utils/omega/apps/model",
        "_utils/omega/apps/records",
        "_utils/omega/apps/run",
        "_utils/omega/apps/sealed",
        "_utils/omega/board/network/interface.py",
        "_utils/omega/board/network/netlink.py",
        "_utils/omega/plans",
        "_utils/omega/apps/records/update_journal.py",
        "_utils/omega/apps/records/update_notices.py",
        "_utils/omega/master/channel.py",
        "_utils/omega/master/cluster.py",
        "_utils/omega/master/unattended/policy.py",
        "_utils/omega/master/unattended/run.py",
        "bootstrap/rpiomega/apps/cluster.py",
        "bootstrap/rpiomega/apps/lifecycle.py",
        "bootstrap/rpiomega/apps/lock.py",
        "bootstrap/rpiomega/apps/records.py",
        "bootstrap/rpiomega/apps/deploy",
        "bootstrap/rpiomega/backup/restore_app.py",
    ],
    "modules/*/test_b2_*": ["salt/b2", "_utils/omega/repository/b2"],
    "modules/*/test_backup_*": [
        "_utils/omega/backup",
        "_utils/omega/repository",
        "_utils/omega/backup/restore",
        "bootstrap/rpiomega/backup",
    ],
    "modules/backup/test_cluster_restore.py": ["_utils/omega/master/recovery"],
    "modules/*/test_consul_*": _CONSUL,
    "modules/board/test_docker_engine.py": ["_utils/omega/board/docker", "_utils/omega/cluster/unmanaged.py"],
    "modules/cluster/test_drain.py": ["_utils/omega/cluster/services"],
    "modules/cluster/test_eviction.py": ["_utils/*/removal*"],
    "modules/health/test_damage.py": ["*/damage.py", "_utils/omega/master/recovery/rebuild.py"],
    "modules/board/test_formula_followed.py": ["_utils/omega/board/formula", "_states/formula.py"],
    "modules/apps/test_sealed_copy.py": ["_utils/omega/apps/sealed"],
    "modules/*/test_swarm_*": ["_utils/omega/cluster/swarm", "_utils/omega/stacks"],
    "modules/master/test_upgrade_facts.py": ["_utils/omega/master/upgrade"],
    "unit/remote/test_cloud_drivers.py": ["bootstrap/rpiomega/remote/cloud"],
    "unit/replication/test_replication_protocol.py": ["_utils/omega/replication/protocol.py"],
    "unit/backup/test_restore.py": ["_utils/omega/backup/restore"],
}


def of_long_file(path):
    """Return the pathspecs that LONG_FILES has for a file such as `tests/lab/test_apps.py`."""
    matching = [pattern for pattern in LONG_FILES if fnmatch.fnmatch(path, f"tests/{pattern}")]
    return [pathspec for pattern in matching for pathspec in LONG_FILES[pattern]]


def default_base():
    """Return the commit before the change: where HEAD has left the main branch, else that of 24 hours before HEAD.

    The result is "" if the whole history is younger.
    """
    head = last_green.git("rev-parse", "HEAD").stdout.strip()
    for branch in MAIN_BRANCHES:
        fork = last_green.git("merge-base", "HEAD", branch).stdout.strip()
        if fork and fork != head:
            return fork
    head_time = int(last_green.git("log", "-1", "--format=%ct").stdout)
    return last_green.git("rev-list", "-1", f"--min-age={head_time - DAY}", "HEAD").stdout.strip()


def is_touched(pathspecs, base, green_commit):
    """Return whether the working tree has changed a suite's code since `base`, and the suite has not passed with it."""
    return _differs(pathspecs, base) and _differs(pathspecs, green_commit)


def _differs(pathspecs, commit):
    """Return whether code differs from that of a commit; also true if git does not know the commit."""
    return last_green.git("diff", "--quiet", commit, "--", *pathspecs).returncode != 0
