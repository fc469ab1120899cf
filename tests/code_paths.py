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
        "_utils/omega/apps/node/requirements.py",
        "_utils/omega/apps/node/watcher.py",
        "_utils/omega/apps/node/remount.py",
        "_utils/omega/monitoring/probe*",
        "_utils/omega/replication/resignation.py",
    ],
    "cloud": [
        "bootstrap/*/cloud/*",
        "bootstrap/*/cloud.py",
        "salt/wireguard",
        "*/wireguard.py",
        "*/remote_placement.py",
    ],
    "upgrade": ["_utils/omega/upgrade", "*/upgrade.py", "_utils/omega/docker/packages.py"],
    "eviction": [
        "bootstrap/*/evict*.py",
        "bootstrap/*/actions/remove.py",
        "bootstrap/*/commands/remove.py",
        "bootstrap/*/replace*",
        "*/retired_repositories.py",
        "_utils/*/removal*",
    ],
    "restore": [
        "bootstrap/*/restore_cluster.py",
        "bootstrap/*/recovery.py",
        "bootstrap/*/master_restore.py",
        "bootstrap/*/backup/restore.py",
        "bootstrap/*/backup/targets.py",
        "_modules/cluster_restore.py",
        "_utils/*/recover*",
        "_utils/omega/restore/node.py",
    ],
}

_ELECTION = ["_utils/omega/consul/lock.py", "_utils/omega/swarm/record.py", "_utils/omega/swarm/member/bootstrap.py"]
_CONSUL = ["salt/consul", "_utils/omega/consul", "_states/consul_*"]
_MEMBERSHIP = ["salt/swarm", "_states/swarm.py", "_utils/omega/swarm/member", "_utils/omega/swarm/nodes"]
_REPLICATION = ["salt/replication", "_utils/omega/replication"]
_MASTER_REPLACEMENT = ["bootstrap/*/actions/replace/*", "bootstrap/*/master_restore.py", "_utils/omega/recovery"]
_BACKUP_DISK = ["*/backup_disk.py", "*/disk_retention.py", "_utils/omega/repository/disk_health.py"]

# The rows of tests/faults/faults.yaml, by their `layer`.
FAULT_LAYERS = {
    "election": _ELECTION,
    "consul": _CONSUL,
    "network": ["_utils/omega/swarm/check.py", "_utils/omega/swarm/member/join.py", *_ELECTION],
    "swarm": [*_MEMBERSHIP, "_utils/omega/swarm/recover.py", "_utils/omega/swarm/stack/tasks.py"],
    "time": ["salt/time", "_utils/omega/swarm/certificate.py", "_utils/omega/swarm/clock.py"],
    "salt": ["salt/minion", "_utils/omega/consul/lock.py", "_utils/omega/core/job.py"],
    "security": ["_utils/omega/consul/policies.py", "_utils/omega/swarm/tokens.py", "_utils/omega/secrets/store.py"],
    "host": ["salt/docker", "_utils/omega/swarm/check.py", "bootstrap/*/shutdown.py"],
    "replication": [*_REPLICATION, "*/kept.py"],
}

# The files with long tests, by patterns of their paths below tests/. Each lab file needs an entry.
LONG_FILES = {
    "lab/test_app_address_lab.py": [
        "_utils/omega/apps/node/address",
        "bootstrap/*/apps/address.py",
        "examples/dnsmasq",
    ],
    "lab/test_apps.py": [
        "salt/apps",
        "_utils/omega/apps/mounts.py",
        "_utils/omega/apps/node/assignment.py",
        "_utils/omega/apps/node/data_phases.py",
        "_utils/omega/apps/node/departure.py",
        "_utils/omega/apps/node/requirements.py",
        "_utils/omega/apps/node/ports.py",
        "_utils/omega/apps/node/startup.py",
        "_utils/omega/apps/node/supervisor.py",
        "_utils/omega/apps/node/web_ports.py",
        "_utils/omega/restore/transfer.py",
        "bootstrap/*/apps/ingress.py",
    ],
    "lab/test_armbian.py": ["salt/journal", "salt/upgrades", "bootstrap/*/boot_files.py", "bootstrap/*-armbian.sh"],
    "lab/test_backup.py": [
        "salt/backup",
        "_utils/omega/apps/node/sealed",
        "_utils/omega/backup/run.py",
        "_utils/omega/restore/app_*",
        "_utils/omega/secrets/backup.py",
        "bootstrap/*/backup/runs.py",
        "bootstrap/*/trial.py",
    ],
    "lab/test_backup_disk_lab.py": [*_BACKUP_DISK, "bootstrap/*/backup/archive/*"],
    "lab/test_cloud_nodes.py": STORIES["cloud"],
    "lab/test_deploy_lab.py": [
        "salt/registry",
        "_utils/omega/core/built_images.py",
        "_utils/omega/recovery",
        "_utils/omega/swarm/stack/built.py",
        "_utils/omega/swarm/stack/deployed.py",
        "bootstrap/*/actions/build.py",
        "docs/how-to/ci.md",
    ],
    "lab/test_finished_cluster.py": [
        "salt/repo",
        "_utils/omega/formula",
        "bootstrap/*/health/verify/*",
        "tests/lab/verify_breaks.py",
    ],
    "lab/test_firewall_lab.py": ["salt/firewall", "bootstrap/*/firewall.py"],
    "lab/test_first_evening.py": [
        "docs/tutorial.md",
        "bootstrap/*/actions/first_up.py",
        "bootstrap/*/commands/init.py",
        "bootstrap/*/remote/sudo.py",
        "bootstrap/*/site/pending.py",
        "bootstrap/*/steps/usb_disk.py",
    ],
    "lab/test_home_assistant.py": ["examples/homeassistant", "bootstrap/*/name_search.py"],
    "lab/test_hostile_worker.py": [
        "bootstrap/*/remote/agent.py",
        "bootstrap/*/remote/boundary.py",
        "bootstrap/*/remote/report.py",
        "_utils/omega/core/schema.py",
        "tests/lab/hostile_worker.py",
    ],
    "lab/test_household.py": [
        "salt/alerts",
        "salt/catch_up",
        "salt/dashboard",
        "salt/monitoring",
        "_utils/omega/monitoring",
        "bootstrap/*/health/dashboard/*.py",
    ],
    "lab/test_import_home.py": [
        "_utils/omega/apps/node/importing",
        "_utils/omega/plans/importing.py",
        "tests/lab/lived_in*",
    ],
    "lab/test_ingress_lab.py": [
        "salt/acme",
        "salt/ingress",
        "salt/keepalived",
        "salt/names",
        "_utils/omega/names/lego*",
        "_utils/omega/names",
        "bootstrap/*/certificate.py",
    ],
    "lab/test_interrupted_setup.py": ["bootstrap/*/preinstall.py", "bootstrap/*/node/apt.py", "salt/packages/dpkg.sls"],
    "lab/test_own_proxy_lab.py": ["salt/firewall", "salt/keepalived", "_utils/omega/apps/node/address"],
    "lab/test_isolation.py": [
        "salt/firewall",
        "salt/reactor",
        "_utils/omega/swarm/confinement.py",
        "_utils/omega/swarm/stack/route_networks.py",
        "tests/lab/intruder.py",
    ],
    "lab/test_kitchen_suites.py": [".kitchen.yml", "tests/kitchen", "_pillar/rpiomega.py"],
    "lab/test_lessons.py": ["docs/learn", "tests/lab/transcript.py"],
    "lab/test_lost_master.py": [*_MASTER_REPLACEMENT, "bootstrap/*/backup/archive/*"],
    "lab/test_maintenance.py": ["salt/clean", "*/clean.sls", "_utils/omega/services", "bootstrap/*/reset.py"],
    "lab/test_network_stacks.py": ["bootstrap/*/node/network/*", "bootstrap/*/static_address.py", "salt/arp"],
    "lab/test_new_router.py": ["*/renumber*.py", "bootstrap/*/remote/link_local.py", "bootstrap/*/remote/locate.py"],
    "lab/test_new_release.py": ["bootstrap/*/salt_pip.py", "*/restic_release.py", "_utils/omega/backup/install.py"],
    "lab/test_own_states_lab.py": ["_pillar/rpiomega_site.py", "bootstrap/*/site_sync.py", "docs/how-to/salt.md"],
    "lab/test_one_board.py": [
        "salt/memory",
        "*/autostart.*",
        "*/damage.py",
        "*/durable_pull.py",
        "*/images/unused.py",
        "*/oom_kills.py",
        "bootstrap/*/rebuild*.py",
        "bootstrap/*/renumber*.py",
        "tests/lab/aging.py",
    ],
    "lab/test_rebuild.py": ["bootstrap/*/rebuild*.py", "*/damage.py", "*/swarm_objects.py", "tests/lab/aging.py"],
    "lab/test_replicated_nodes.py": ["salt/replication", "bootstrap/*/actions/replication.py", *STORIES["eviction"]],
    "lab/test_salt_packages.py": ["bootstrap/*/salt_onedir.py", "salt/rpiomega/locks/onedir.txt"],
    "lab/test_slow_master.py": ["bootstrap/*/salt_config.py"],
    "lab/test_stolen_board.py": ["bootstrap/*/evict*.py", "docs/how-to/stolen-board.md", "tests/lab/thief.py"],
    "lab/test_unattended_updates.py": [
        "salt/updates",
        "_utils/omega/apps/node/checkpoints",
        "_utils/omega/apps/node/assignment.py",
        "_utils/omega/apps/node/data_phases.py",
        "_utils/omega/apps/node/recovery.py",
        "_utils/omega/apps/node/release.py",
        "_utils/omega/master/unattended",
    ],
    "lab/test_update_rpiomega.py": [
        "_utils/omega/core/formats.py",
        "_utils/omega/core/library.py",
        "_utils/omega/apps/node/first_release.py",
        "salt/apps/first_release.sls",
        "_utils/omega/apps/records/supervisor_service.py",
        "_utils/omega/replication/protocol.py",
        "bootstrap/rpiomega/__init__.py",
        "bootstrap/*/revision.py",
    ],
    "lab/test_upgrade.py": STORIES["upgrade"],
    "lab/test_vendor_packages.py": ["salt/docker", "_utils/omega/docker/packages.py", "_states/docker_engine.py"],
    "lab/test_verify_options.py": ["salt/image_cache", "salt/packages", "salt/swap", "salt/time", "salt/upgrades"],
    "lab/test_without_master.py": ["masterless", "bootstrap/*/roster.py"],
    "lab/test_bare_boards.py": ["bootstrap/*/doctor/*", "bootstrap/*/scan/*", "bootstrap/*/provision/prepare.py"],
    "modules/*/test_app_*": [
        "_utils/omega/apps",
        "_utils/omega/plans",
        "_utils/omega/master",
        "bootstrap/*/actions/deploy/*",
    ],
    "modules/*/test_b2_*": ["salt/b2", "_utils/omega/b2"],
    "modules/*/test_backup_*": [
        "_utils/omega/backup",
        "_utils/omega/repository",
        "_utils/omega/restore",
        "bootstrap/rpiomega/backup",
    ],
    "modules/restore/test_cluster_restore.py": ["_utils/omega/recovery"],
    "modules/*/test_consul_*": _CONSUL,
    "modules/docker/test_docker_engine.py": ["_utils/omega/docker"],
    "modules/swarm/test_drain.py": ["_utils/omega/services"],
    "modules/swarm/test_eviction.py": ["_utils/*/removal*"],
    "modules/formula/test_formula_followed.py": ["_utils/omega/formula", "_states/formula.py"],
    "modules/apps/test_sealed_copy.py": ["_utils/omega/apps/node/sealed"],
    "modules/*/test_swarm_*": ["_utils/omega/swarm"],
    "modules/upgrade/test_upgrade_facts.py": ["_utils/omega/upgrade"],
    "unit/cloud/test_cloud_drivers.py": ["bootstrap/rpiomega/cloud"],
    "unit/replication/test_replication_protocol.py": ["_utils/omega/replication/protocol.py"],
    "unit/restore/test_restore.py": ["_utils/omega/restore"],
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
