"""How to break everything that `rpiomega verify` checks, and to repair it again.

The nodes are broken as people and power cuts break them: a stopped service, a file gone or too open, a node out of the
swarm. Where the node cannot be broken without losing it, the site file asks for what the node has not.
"""

from dataclasses import dataclass, field

from public_keys import public_key

from omega.apps.model.naming import SUPERVISOR_IMAGE

FIRST, SECOND, LAST = 0, 1, -1
KEPT = "/root/rpiomega-red"
CONSUL = "docker exec -e CONSUL_HTTP_TOKEN rpiomega-consul consul"
AS_MANAGEMENT = "export CONSUL_HTTP_TOKEN=$(cat /etc/rpiomega/secrets/consul/management.token);"
ANONYMOUS = "-id 00000000-0000-0000-0000-000000000002"
RECORD = "rpiomega/swarm/record"
SNAPSHOTS = "/var/lib/rpiomega/consul-snapshots"
# A program that says no in the place of a real one, and the way back.
FAKE = (
    f"fake() {{{{ mv /usr/bin/$1 {KEPT}/$1 && echo 'echo no; exit 1' > /usr/bin/$1 && chmod +x /usr/bin/$1; }}}}; fake"
)
REAL = f"real() {{{{ mv {KEPT}/$1 /usr/bin/$1; }}}}; real"
ZRAM = "/etc/systemd/zram-generator.conf"
UPDATES, LATER = "/etc/apt/apt.conf.d/60rpiomega-upgrades", "/etc/apt/apt.conf.d/99rpiomega-red"
DEBIAN_UPDATES = "/etc/apt/apt.conf.d/50unattended-upgrades"  # also names the security archive
PERIODIC = "APT::Periodic::Unattended-Upgrade"
DROP_IN = "/etc/systemd/system/docker.service.d"
IMAGE_UNITS = "rpiomega-supervisor-image.timer rpiomega-supervisor-image.service"
GIVEN = {"b2": {"credentials": {"*": "one"}}}
SAVED = {"backup": {"bucket": "omega-backup"}}
OWNERS_ACCOUNT = (
    'runuser -u pi -- python3 -c \'import os, sqlite3; path = os.path.expanduser("~pi/.b2_account_info");'
    ' made = sqlite3.connect(path); made.execute("CREATE TABLE account (account_id_or_app_key_id TEXT)");'
    ' made.execute("INSERT INTO account VALUES (1)"); made.commit(); os.chmod(path, 0o600)\''
)
# Some checks leave containers alone: the node calls itself a board.
BOARD, NO_BOARD = f"{FAKE} systemd-detect-virt", f"{REAL} systemd-detect-virt"
# Docker refuses a change that another change of the same node has overtaken: "update out of sequence".
PROMOTE = "timeout 60 sh -c 'until docker node promote {last}; do sleep 1; done'"


@dataclass
class Break:
    """A way to break a node: `checks` are those that must fail on node `seen`.

    `how` and `repair` are run as root on node `at`; `site` is laid over the site file that the checks read. Without one
    they hold after `repair`, except where the lab is `without` the thing: there they are skipped.
    """

    checks: list[str]
    how: str = "true"
    repair: str = "true"
    at: int | tuple = LAST
    seen: int = LAST
    site: dict = field(default_factory=dict)
    without: bool = False


def gone(path, after="true"):
    """A file that is no longer there; `after` lets its program know, each time."""
    return {"how": f"mv {path} {KEPT}/gone && {after}", "repair": f"mv {KEPT}/gone {path} && {after}"}


def edited(path, command):
    """A file that somebody edited: `command` makes its new content of the old one."""
    return {"how": f"cp -p {path} {KEPT}/old && {command} < {KEPT}/old > {path}", "repair": f"cp -p {KEPT}/old {path}"}


BREAKS = {
    "another name": Break(["the_hostname_is_correct"], "hostname other", "hostname {node}"),
    "a name lost": Break(["every_node_is_in_the_hosts_file"], **edited("/etc/hosts", "grep -v rpiomega-master")),
    "cloud-init": Break(
        ["cloud_init_preserves_the_hostname"],
        f"mv /etc/cloud {KEPT}/cloud; mkdir -p /etc/cloud/cloud.cfg.d; touch /etc/cloud/cloud.cfg",
        f"rm -r /etc/cloud; [ ! -e {KEPT}/cloud ] || mv {KEPT}/cloud /etc/cloud",
    ),
    "cmdline without a root in its first line": Break(
        ["the_kernel_command_line_has_a_root_and_the_memory_cgroup"],
        **edited("/boot/firmware/cmdline.txt", "sed 's/ root=/\\nroot=/'"),
    ),
    "cmdline without the cgroup": Break(
        ["the_kernel_command_line_has_a_root_and_the_memory_cgroup"],
        **edited("/boot/firmware/cmdline.txt", "sed s/cgroup_enable=memory//"),
    ),
    "another network": Break(["the_static_address_is_assigned"], site={"network": {"prefix": 20}}),
    "no apt proxy": Break(["apt_uses_the_configured_proxy"], **gone("/etc/apt/apt.conf.d/80rpiomega-proxy")),
    "another time zone": Break(["the_time_zone_is_correct"], site={"system": {"timezone": "Pacific/Chatham"}}),
    "passwords": Break(["ssh_password_login_is_disabled"], site={"system": {"ssh_passwords": "off"}}),
    "minion stopped": Break(
        ["the_minion_is_running_and_enabled"], "systemctl stop salt-minion", "systemctl start salt-minion"
    ),
    "minion disabled": Break(
        ["the_minion_is_running_and_enabled"], "systemctl disable salt-minion", "systemctl enable salt-minion"
    ),
    "minion of anybody": Break(["the_minion_pins_the_master_key"], **gone("/etc/salt/minion.d/rpiomega.conf")),
    "queues on the card": Break(
        ["the_job_queues_are_in_memory"],
        "rm /var/cache/salt/minion/queues; mkdir -p /var/cache/salt/minion/queues",
        "systemd-tmpfiles --create /etc/tmpfiles.d/rpiomega-salt.conf",
    ),
    "master stopped": Break(
        ["salt_master_runs_only_on_the_master"],
        "systemctl stop salt-master",
        "systemctl start salt-master",
        at=FIRST,
        seen=FIRST,
    ),
    "a second master": Break(
        ["salt_master_runs_only_on_the_master"],
        "systemd-run --quiet --unit salt-master sleep 600",
        "systemctl stop salt-master",
    ),
    "package removed": Break(
        ["all_configured_packages_are_installed"],
        "dpkg --force-depends --remove python3-pip",
        "apt-get install -qq -y --no-install-recommends python3-pip",
    ),
    "package asked for": Break(
        ["all_configured_packages_are_installed"],
        site={"packages": {"extra": ["rpiomega-nonesuch"]}},
    ),
    "clock not kept": Break(
        ["the_time_client_is_running_and_enabled"],
        "systemctl disable chrony systemd-timesyncd",
        "systemctl enable chrony || systemctl enable systemd-timesyncd",
    ),
    "no timeout for the clock": Break(
        ["the_boot_waits_for_the_clock_with_a_timeout"],
        **gone("/etc/systemd/system/systemd-time-wait-sync.service.d/rpiomega.conf", "systemctl daemon-reload"),
    ),
    "other time servers": Break(
        ["the_configured_time_servers_are_used"], site={"time": {"servers": ["ntp.example.com"]}}
    ),
    "clock not synchronised": Break(
        ["the_clock_is_synchronised"],
        f"{BOARD}; {FAKE} timedatectl",
        f"{NO_BOARD}; {REAL} timedatectl",
        without=True,
    ),
    "ntpd with servers": Break(
        ["the_time_client_is_running_and_enabled", "the_configured_time_servers_are_used"],
        f"[ ! -e /usr/sbin/chronyd ] || mv /usr/sbin/chronyd {KEPT}/chronyd; touch /usr/sbin/ntpd",
        f"rm /usr/sbin/ntpd; [ ! -e {KEPT}/chronyd ] || mv {KEPT}/chronyd /usr/sbin/chronyd",
        site={"time": {"servers": ["ntp.example.com"]}},
    ),
    "swap on the card": Break(
        ["no_swap_is_on_the_card"],
        f"{BOARD}; echo 'Filename\n/var/swap file 1 0 -2' > {KEPT}/swaps && mount --bind {KEPT}/swaps /proc/swaps",
        f"{NO_BOARD}; umount /proc/swaps",
        site={"system": {"swap": "off"}},
    ),
    "no compressed memory": Break(
        ["zram_is_active_only_if_configured"], BOARD, NO_BOARD, site={"system": {"swap": "zram"}}
    ),
    "compressed memory left for the next boot": Break(
        ["zram_is_enabled_at_boot_only_if_configured"],
        f"echo '# Written by rpiomega' > {ZRAM}",
        f"rm {ZRAM}",
    ),
    "no compressed memory at the next boot": Break(
        ["zram_is_enabled_at_boot_only_if_configured"], site={"system": {"swap": "zram"}}
    ),
    "no reserved memory": Break(
        ["ssh_and_docker_have_reserved_memory"],
        "systemctl set-property --runtime docker.service MemoryMin=0",
        "rm -r /run/systemd/system.control/docker.service.d; systemctl daemon-reload",
    ),
    "idle watchdog": Break(
        ["the_hardware_watchdog_is_armed"],
        f"{BOARD}; touch /dev/watchdog0",
        f"{NO_BOARD}; rm /dev/watchdog0",
        without=True,
    ),
    "no firewall": Break(
        ["the_firewall_is_loaded_and_starts_at_boot", "the_firewall_admits_exactly_the_nodes_of_the_site"],
        "nft delete table inet rpiomega",
        "systemctl reload rpiomega-firewall",
    ),
    "a port that is not restricted": Break(
        ["the_firewall_restricts_the_configured_ports"], site={"firewall": {"allow": {"8080/tcp": []}}}
    ),
    "an admin without access": Break(
        ["the_admins_keys_are_installed_and_revoked_keys_are_absent"],
        site={"users": {"authorized_keys": [public_key("bob@desktop")]}},
    ),
    "journal elsewhere": Break(["the_journal_uses_the_configured_storage"], site={"journal": "other storage"}),
    "journal without that limit": Break(
        ["the_journal_has_the_configured_size_limit"], site={"journal": {"max_use": "7M"}}
    ),
    "no catching up": Break(
        ["the_node_catches_up_after_an_absence"],
        "systemctl stop rpiomega-catch-up.timer",
        "systemctl start rpiomega-catch-up.timer",
    ),
    "no answer for returning nodes": Break(
        ["returning_nodes_are_told_what_was_applied"],
        "systemctl stop rpiomega-revisions.socket",
        "systemctl start rpiomega-revisions.socket",
        at=FIRST,
        seen=FIRST,
    ),
    "no updates": Break(
        [
            "updates_come_from_security_archives_only",
            "apt_has_a_source_of_security_updates",
            "unattended_upgrades_does_not_reboot",
            "updates_run_in_the_nodes_time_slot",
        ],
        f"mv {UPDATES} {KEPT}/updates; mv {DEBIAN_UPDATES} {KEPT}/debian",
        f"mv {KEPT}/updates {UPDATES}; mv {KEPT}/debian {DEBIAN_UPDATES}",
    ),
    "anybody's updates of Docker": Break(["docker_and_salt_are_excluded_from_updates"], **gone(UPDATES)),
    "updates that go on": Break(
        ["updates_are_off_after_being_disabled"],
        f"cp -p {UPDATES} {KEPT}/updates; echo '{PERIODIC} \"0\";' > {UPDATES}; echo '{PERIODIC} \"1\";' > {LATER}",
        f"mv {KEPT}/updates {UPDATES}; rm {LATER}",
        site={"upgrades": {"security": False}},
    ),
    "updates left on": Break(["updates_are_off_after_being_disabled"], site={"upgrades": {"security": False}}),
    "an ingress that was not applied": Break(
        [
            "traefik_responds_and_redirects_to_https",
            "traefik_can_only_read_the_docker_api",
            "the_certificate_of_the_domain_is_valid_for_two_more_weeks",
            "keepalived_runs_and_starts_at_boot",
            "the_ingress_address_responds",
            "each_local_name_resolves_to_its_address",
            "each_local_name_has_a_valid_certificate",
            "the_resolver_of_the_apps_knows_the_local_names",
            "the_dashboard_answers_and_is_private_unless_configured_otherwise",
        ],
        "docker service create --detach --no-resolve-image --name red --replicas 0"
        " --label 'traefik.http.routers.red.rule=Host(`red.local`)' red",
        "docker service rm red",
        at=FIRST,
        seen=FIRST,
        site={"ingress": {"address": "192.0.2.20", "domain": "example.org"}},
    ),
    "a tunnel that was not applied": Break(
        ["the_tunnel_has_exactly_its_peers_and_starts_at_boot", "packets_to_peers_have_the_address_of_the_node"],
        site={"nodes": {"vps": {"host": "vps.example.org", "remote": True}}},
    ),
    "replication that was not applied": Break(
        ["the_pool_is_mounted_and_its_units_run"], site={"replication": {"size": "1G"}}, seen=FIRST
    ),
    "a pruned image that nothing rebuilds": Break(
        ["the_supervisors_image_exists_and_is_rebuilt_after_a_prune"],
        f"systemctl stop {IMAGE_UNITS} && docker image rm --force {SUPERVISOR_IMAGE}",
        f"systemctl start {IMAGE_UNITS} rpiomega-apps.target",
    ),
    "another window for updates": Break(
        ["unattended_updates_begin_with_their_window"], site={"updates": {"window": "11:11-12:00"}}, seen=FIRST
    ),
    "no time for reboots": Break(
        ["reboots_happen_only_in_the_nodes_time_slot"], site={"upgrades": {"security": True, "reboot": True}}
    ),
    "no package cache": Break(
        ["apt_detects_the_package_cache", "the_package_cache_responds"],
        site={"cache": {"packages": True}},
        seen=FIRST,
    ),
    "no image cache": Break(
        ["the_image_cache_is_the_first_mirror", "the_image_cache_responds"],
        site={"cache": {"images": True}},
        seen=FIRST,
    ),
    "engine of another source": Break(
        ["docker_is_installed_from_the_configured_source"], site={"docker": "other source"}
    ),
    "source for all keys": Break(
        ["the_apt_source_is_pinned_to_its_key"],
        **edited("/etc/apt/sources.list.d/docker.sources", "grep -v Signed-By"),
    ),
    "another key pinned": Break(
        ["the_apt_source_is_pinned_to_its_key"],
        site={"docker": {"repository": {"fingerprint": "0" * 40}}},
    ),
    "another version": Break(["docker_is_held_at_the_configured_version"], site={"docker": {"version": "19.03"}}),
    "the version not held": Break(
        ["docker_is_held_at_the_configured_version"], site={"docker": "version that is there"}
    ),
    "data elsewhere": Break(["the_data_root_is_on_the_configured_disk"], site={"docker": {"data_root": "/mnt/disk"}}),
    "a disk left to wait for": Break(
        ["the_data_root_is_on_the_configured_disk"],
        f"mkdir -p {DROP_IN} && touch {DROP_IN}/rpiomega-data-root.conf",
        f"rm {DROP_IN}/rpiomega-data-root.conf",
    ),
    "other mirrors": Break(
        ["docker_uses_the_configured_mirrors"], site={"docker": {"mirrors": ["http://mirror.example"]}}
    ),
    "a registry without certificate": Break(
        ["only_the_configured_registries_are_insecure"],
        site={"docker": {"insecure_registries": ["registry.example:5000", "10.9.0.0/16"]}},
    ),
    "docker stopped": Break(
        ["docker_is_running_and_enabled", "docker_uses_the_configured_log_driver", "the_node_is_active_in_its_role"],
        "systemctl stop docker.socket docker",
        "systemctl start docker",
    ),
    "docker without a wait for the clock": Break(
        ["docker_starts_after_the_clock_is_set"], **gone(f"{DROP_IN}/rpiomega-clock.conf", "systemctl daemon-reload")
    ),
    "docker disabled": Break(["docker_is_running_and_enabled"], "systemctl disable docker", "systemctl enable docker"),
    "log rotation gone": Break(
        ["daemon_settings_are_correct_and_logs_are_rotated"], **edited("/etc/docker/daemon.json", "echo '{{}}'")
    ),
    "log driver not in use": Break(
        ["docker_uses_the_configured_log_driver"], site={"docker": {"daemon": {"log-driver": "local"}}}
    ),
    "owner out of the group": Break(
        ["the_admin_user_is_in_the_docker_group"], "gpasswd -d pi docker", "gpasswd -a pi docker"
    ),
    "b2 gone": Break(["the_admin_user_can_run_b2"], **gone("/usr/local/bin/b2")),
    "b2 of the distribution": Break(
        ["the_admin_user_can_run_b2"],
        f"mv /usr/local/bin/b2 {KEPT}/gone; echo 'echo b2 command line tool, version 3.19' > /usr/local/bin/b2;"
        " chmod +x /usr/local/bin/b2",
        f"mv {KEPT}/gone /usr/local/bin/b2",
    ),
    "an account left": Break(
        ["b2_credentials_are_private_and_exist_only_if_configured"],
        "touch /etc/rpiomega/b2.env",
        "rm /etc/rpiomega/b2.env",
    ),
    "an account missing": Break(["b2_credentials_are_private_and_exist_only_if_configured"], site=GIVEN),
    "an account for all to read": Break(
        ["b2_credentials_are_private_and_exist_only_if_configured"],
        "install -m 644 /dev/null /etc/rpiomega/b2.env",
        "rm /etc/rpiomega/b2.env",
        site=GIVEN,
    ),
    "no account of the owner": Break(["the_admin_users_b2_account_is_configured_and_private"], site=GIVEN),
    "another account of the owner": Break(
        ["the_admin_users_b2_account_is_configured_and_private"],
        f"{OWNERS_ACCOUNT}; echo B2_APPLICATION_KEY_ID=2 > /etc/rpiomega/b2.env",
        "rm ~pi/.b2_account_info /etc/rpiomega/b2.env",
        site=GIVEN,
    ),
    "an account of the owner for all to read": Break(
        ["the_admin_users_b2_account_is_configured_and_private"],
        f"{OWNERS_ACCOUNT}; chmod 644 ~pi/.b2_account_info",
        "rm ~pi/.b2_account_info",
        site=GIVEN,
    ),
    "no restic": Break(["restic_is_new_enough"], site=SAVED),
    "secrets of backups left": Break(
        ["backup_secrets_are_private_and_exist_only_if_configured"],
        "mkdir -p /etc/rpiomega/backup; touch /etc/rpiomega/backup/password",
        "rm -r /etc/rpiomega/backup",
    ),
    "secrets of backups missing": Break(["backup_secrets_are_private_and_exist_only_if_configured"], site=SAVED),
    "no timers of backups": Break(["backup_timers_follow_the_configured_schedule"], site=SAVED),
    "no backup disk": Break(["the_backup_disk_is_reachable_over_tls"], site={"backup": {"disk": "/mnt/usb"}}),
    "never saved": Break(["the_newest_backup_is_not_overdue"], site=SAVED),
    "agent stopped": Break(
        [
            "the_agent_is_running_and_restarts_at_boot",
            "there_is_a_leader",
            "keys_are_not_readable_without_a_token",
            "servers_follow_the_number_of_managers",
            "the_swarm_matches_its_record_in_consul",
        ],
        "docker stop rpiomega-consul",
        "docker start rpiomega-consul",
    ),
    "agent without restart": Break(
        ["the_agent_is_running_and_restarts_at_boot"],
        "docker update --restart no rpiomega-consul",
        "docker update --restart always rpiomega-consul",
    ),
    "another image": Break(["the_agent_uses_the_configured_image"], site={"consul": {"image": "hashicorp/consul:0.1"}}),
    "another node's agent stopped": Break(
        ["every_node_is_an_alive_member"], "docker stop rpiomega-consul", "docker start rpiomega-consul", at=SECOND
    ),
    "no quorum in Consul": Break(
        ["there_is_a_leader"], "docker stop rpiomega-consul", "docker start rpiomega-consul", at=(FIRST, SECOND)
    ),
    "one manager planned": Break(["servers_follow_the_number_of_managers"], site={"nodes": "one manager"}),
    "api at every address": Break(
        ["the_http_api_is_a_socket_for_root_only"],
        "systemd-run --quiet --unit rpiomega-red python3 -m http.server --bind {address} 8500",
        "systemctl stop rpiomega-red",
    ),
    "socket for everybody": Break(
        ["the_http_api_is_a_socket_for_root_only"],
        "chmod 666 /run/rpiomega/consul/http.sock",
        "chmod 600 /run/rpiomega/consul/http.sock",
    ),
    "keys for everybody": Break(
        ["keys_are_not_readable_without_a_token"],
        f'{AS_MANAGEMENT} {CONSUL} acl policy create -name red -rules \'key_prefix "" {{{{ policy = "read" }}}}\''
        f" && {CONSUL} acl token update {ANONYMOUS} -merge-policies -policy-name red",
        f"{AS_MANAGEMENT} {CONSUL} acl policy delete -name red",
        at=FIRST,
    ),
    "secrets for all to read": Break(
        ["secrets_are_readable_by_root_only"],
        "chmod 644 /etc/rpiomega/consul/consul.json",
        "chmod 600 /etc/rpiomega/consul/consul.json",
    ),
    "gossip in the clear": Break(
        ["gossip_is_encrypted_and_access_denied_by_default"],
        **edited("/etc/rpiomega/consul/consul.json", 'sed \'s/"encrypt":/"was":/\''),
    ),
    "access for all": Break(
        ["gossip_is_encrypted_and_access_denied_by_default"],
        **edited("/etc/rpiomega/consul/consul.json", "sed '/default_policy/s/deny/allow/'"),
    ),
    "nobody watches the services": Break(
        ["the_docker_and_minion_health_checks_pass"],
        "systemctl stop rpiomega-consul-health",
        "systemctl start rpiomega-consul-health",
    ),
    "monitoring that was not applied": Break(
        [
            "the_exporter_runs_only_if_configured",
            "the_metrics_of_the_node_are_current",
            "prometheus_scrapes_exactly_the_nodes_of_the_site",
        ],
        site={"monitoring": {}},
        seen=FIRST,
    ),
    "names elsewhere": Break(["dns_resolves_every_node"], site={"nodes": "other addresses"}),
    "no snapshots": Break(
        ["snapshots_are_scheduled_and_private"],
        "systemctl stop rpiomega-consul-snapshot.timer",
        "systemctl start rpiomega-consul-snapshot.timer",
        at=FIRST,
        seen=FIRST,
    ),
    "snapshots for all to read": Break(
        ["snapshots_are_scheduled_and_private"],
        f"install -d -m 700 {SNAPSHOTS} && install -m 644 /dev/null {SNAPSHOTS}/red",
        f"rm {SNAPSHOTS}/red && rmdir --ignore-fail-on-non-empty {SNAPSHOTS}",
        at=FIRST,
        seen=FIRST,
    ),
    "out of the swarm": Break(
        ["the_node_is_active_in_its_role", "the_swarm_matches_its_record_in_consul"],
        "docker swarm leave --force",
        "salt-call state.apply swarm && for old in"
        " $(docker node ls --filter name={last} --format '{{{{.Status}}}} {{{{.ID}}}}' | sed -n 's/^Down //p');"
        " do docker node demote $old; docker node rm --force $old; done",
    ),
    "demoted": Break(["the_node_is_active_in_its_role"], "docker node demote {last}", PROMOTE, at=FIRST),
    "another manager demoted": Break(
        ["a_manager_sees_every_node_in_its_role"],
        "docker node demote {last}",
        PROMOTE,
        at=FIRST,
        seen=FIRST,
    ),
    "another node's engine stopped": Break(
        ["a_manager_sees_every_node_ready"],
        "systemctl stop docker.socket docker",
        "systemctl start docker",
        seen=FIRST,
    ),
    "another address planned": Break(["the_node_advertises_its_configured_address"], site={"nodes": "other addresses"}),
    "another record": Break(
        ["the_swarm_matches_its_record_in_consul"],
        f"{AS_MANAGEMENT} {CONSUL} kv get {RECORD} > {KEPT}/record"
        f' && {CONSUL} kv put {RECORD} "$(sed \'s/"cluster_id": *"/&x/\' {KEPT}/record)"',
        f'{AS_MANAGEMENT} {CONSUL} kv put {RECORD} "$(cat {KEPT}/record)"',
        at=FIRST,
    ),
    "an unknown node in the swarm": Break(
        ["the_swarm_has_no_unknown_nodes"], site={"nodes": "without the last"}, seen=FIRST
    ),
    "a newer commit": Break(
        ["the_checkout_matches_its_branch_or_tag"],
        f"cd /srv/rpiomega/formula.git && git rev-parse main > {KEPT}/main && git update-ref refs/heads/main main~1",
        f"cd /srv/rpiomega/formula.git && git update-ref refs/heads/main $(cat {KEPT}/main)",
        at=FIRST,
        seen=FIRST,
    ),
    "a file of somebody": Break(
        ["the_checkout_has_no_local_changes"],
        "touch /srv/rpiomega/formula/mine",
        "rm /srv/rpiomega/formula/mine",
        at=FIRST,
        seen=FIRST,
    ),
    "no alerts": Break(
        ["alertmanager_runs_with_every_receiver", "prometheus_evaluates_the_alert_rules"],
        site={"monitoring": {"heartbeat": "url"}},
        seen=FIRST,
    ),
    "no schedule": Break(["formula_updates_are_scheduled_if_configured"], site={"formula": {"every": 60}}, seen=FIRST),
    "site file for all to read": Break(
        ["the_site_file_is_not_world_readable"],
        "chmod o+r /srv/rpiomega/pillar/site.sls",
        "chmod o-r /srv/rpiomega/pillar/site.sls",
        at=FIRST,
        seen=FIRST,
    ),
    "secrets folder open": Break(
        ["the_secrets_folder_is_private"],
        "chmod 755 /etc/rpiomega/secrets",
        "chmod 700 /etc/rpiomega/secrets",
        at=FIRST,
        seen=FIRST,
    ),
    "a secret for all to read": Break(
        ["the_secrets_folder_is_private"],
        "chmod o+r /etc/rpiomega/secrets/consul/management.token",
        "chmod o-r /etc/rpiomega/secrets/consul/management.token",
        at=FIRST,
        seen=FIRST,
    ),
}
