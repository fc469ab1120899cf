"""
Rows R1 to R10: a replicated app, on a lab of its own with an ingress and backups, and with shorter intervals.

A client outside writes all the time. After each row no two nodes may have answered in turns, the databases are intact,
and each write that the app lacks is in a kept snapshot.
"""

import json
import secrets
import time

import pytest
import replica_lab
import replicated
from replica_lab import FAILOVER, FOLDER, containers, cut, fail_over, runs_on
from replicated import POOL, TIMING, await_protection, entries, record, with_live

from omega.apps.run import replicas
from omega.replication import records
from omega.replication.pool import SNAPSHOT
from omega.system import layout
from rpiomega_lab import diary, engine, registry
from rpiomega_lab.diary import APP

cluster = replica_lab.cluster
group = replica_lab.group
client = replica_lab.client

CHECKSUM = f"cd {FOLDER}/volumes && find . -type f -printf '%p %U %m ' -exec sha256sum {{}} \\; | sort | sha256sum"
NOTEBOOK = """\
x-replicate: manual
services:
  main:
    image: eclipse-mosquitto:2
    entrypoint: [sh, -c, "grep -qs {release} /release || exec sleep infinity; echo migrated > /data/schema; exit 1"]
    init: true
    volumes: [data:/data]
volumes: {{data: {{}}}}
"""
# Sends a request with the certificate in the folder argv[2] to the address argv[1]; prints the response.
FORGE = f"""
import socket, ssl, sys
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
context.load_cert_chain(sys.argv[2] + '/cert.pem', sys.argv[2] + '/key.pem')
try:
    channel = context.wrap_socket(socket.create_connection((sys.argv[1], {replicas.PORT}), 5))
    channel.sendall(sys.argv[3].encode() + b'\\n')
    print(channel.recv(1000).decode())
except OSError:
    pass
"""


def test_r1_power_of_the_master_with_both_leaders(fault, cluster, client):
    master = cluster.master
    if record(cluster).primary == master:  # the move below is checked too
        cluster.rpiomega("move", APP, "--to", record(cluster).standby, "--yes")
        await_protection(cluster)
    cluster.rpiomega("move", APP, "--to", master, "--yes")
    assert client.missing() == [] and "replica-kept" not in cluster.findings()
    # A leader that is restarted loses the election, and another manager wins by chance.
    for _ in range(30):
        if (leader := cluster.leading()) != master:
            fault.restart_docker(leader)
        elif (leader := cluster.consul_leader()) != master:
            fault.kill_consul(leader)
            cluster.wait("another leader", 60, lambda: cluster.consul_leader())
        else:
            break
        cluster.wait_healthy(120)
    roles = await_protection(cluster)
    assert (roles.primary, cluster.leading(), cluster.consul_leader()) == (master,) * 3
    fault.stop_unit(roles.standby, "salt-minion")
    fault.rule(roles.standby, f"OUTPUT -d {registry.url(cluster.lab).split('/')[2].split(':')[0]} -j REJECT")
    fault.begins("a power cut of the master, which is the primary and both leaders; no Salt, no registry")
    assert fail_over(fault, cluster, client, roles, cut(fault, cluster, master)) <= TIMING.copy * 1.25


def test_r2_the_primary_is_back_before_the_takeover(fault, cluster, client):
    roles = record(cluster)
    fault.begins("a power cut of the primary, which is switched on when the standby has claimed the app")
    cut(fault, cluster, roles.primary)
    cluster.wait("the claim", FAILOVER, lambda: record(cluster).claimed)
    since = time.monotonic()
    fault.power_on(roles.primary)
    fault.recovers("the app on the same node", lambda: runs_on(client, roles.primary, since))
    assert (record(cluster).epoch, client.missing()) == (roles.epoch, [])


def test_r2_a_clean_shutdown_fails_over_later_and_loses_nothing(fault, cluster, client):
    roles = record(cluster)
    fault.begins("`systemctl poweroff` on the primary")
    fault.touched.add(roles.primary)
    fault.undo_later("the primary", lambda: fault.power_on(roles.primary))
    cluster.run(roles.primary, "systemctl poweroff", check=False)
    cluster.wait("the primary to be off", 120, lambda: not cluster.is_on(roles.primary))
    since = time.monotonic()
    cluster.stays("no claim during a reboot", TIMING.silence + 2 * TIMING.tick, lambda: not record(cluster).claimed)
    assert fail_over(fault, cluster, client, roles, since) == 0
    fault.power_on(roles.primary)
    await_protection(cluster)
    assert [name for name in entries(cluster, roles.primary) if name.startswith("kept-")] == []


def test_r3_the_old_primary_returns(fault, cluster, client):
    roles = record(cluster)
    cluster.run(roles.primary, f"head -c 50M /dev/urandom > {FOLDER}/large")
    fault.undo_later("the file", lambda: cluster.run(record(cluster).primary, f"rm {FOLDER}/large"))
    await_protection(cluster)
    copied = client.await_write().time
    fault.begins("a failover, then the power returns")
    since = cut(fault, cluster, roles.primary)
    assert fail_over(fault, cluster, client, roles, since) <= TIMING.copy * 1.25
    fault.power_on(roles.primary)
    assert await_protection(cluster).standby == roles.primary
    received = int(cluster.run(roles.primary, "cat /sys/class/net/eth0/statistics/rx_bytes").out)
    fault.measured["MB received since its boot"] = round(received / 1e6)
    assert received < 45e6, "the copy was not incremental"
    assert not runs_on(client, roles.primary, since) and containers(cluster, roles.primary) == ""
    assert copied < since and cluster.findings()["replica-kept"]["node"] == roles.primary


@pytest.mark.parametrize("stopped", ["", "rpiomega-replication", "rpiomega-fence"])
def test_r4_the_primary_is_cut_off_from_the_managers(fault, cluster, client, stopped):
    roles = record(cluster)
    others = [node for node in cluster.managers if node != roles.primary]
    fault.begins(f"the primary reaches the client, but no manager{f'; SIGSTOP for {stopped}' if stopped else ''}")
    fault.partition(roles.primary, others)
    since = time.monotonic()
    if stopped:
        fault.undo_later(stopped, lambda: cluster.run(roles.primary, f"systemctl kill -s CONT {stopped}"))
        cluster.wait("most of the lease", TIMING.lease, lambda: fault.since() > TIMING.lease - 2 * TIMING.tick)
        cluster.run(roles.primary, f"systemctl kill -s STOP {stopped}")
    fault.recovers("the app on the standby", lambda: runs_on(client, roles.standby, since))
    assert fault.heal() == []
    await_protection(cluster)
    fenced = max(write.time for write in client.writes if write.node == roles.primary) - since
    fault.measured["last answer of the old primary, s"] = round(fenced, 1)
    fault.lost = "the last writes, kept on the old card"
    assert fenced <= TIMING.lease + 5


def test_r5_only_the_link_to_the_standby_fails(fault, cluster, client):
    roles, before = record(cluster), containers(cluster, record(cluster).primary)
    fault.begins("the standby drops the primary's pings and copies")
    fault.rule(roles.standby, f"INPUT -s {cluster.address(roles.primary)} -p tcp --dport {replicas.PORT} -j DROP")
    fault.recovers("a warning", lambda: "replica-behind" in cluster.findings())
    cluster.stays("the same primary", FAILOVER, lambda: record(cluster).epoch == roles.epoch)
    assert containers(cluster, roles.primary) == before


def test_r5_only_consuls_quorum_fails(fault, cluster, client):
    roles, before = record(cluster), containers(cluster, record(cluster).primary)
    fault.begins("two of Consul's three servers are stopped")
    fault.stop_consul(roles.standby, cluster.third(roles))
    fault.recovers("a finding", lambda: any("quorum" in check for check in cluster.findings()))
    cluster.stays("the same containers", FAILOVER, lambda: containers(cluster, roles.primary) == before)
    assert replicated.state(cluster, roles.primary)["copy_age"] < 2 * TIMING.copy


@pytest.mark.parametrize("role", ["primary", "standby"])
def test_r6_a_power_cut_during_a_send(fault, cluster, client, role):
    roles, large = record(cluster), f"{FOLDER}/large"
    cluster.run(roles.standby, diary.STALL_STREAMS)
    fault.undo_later("the file", lambda: cluster.run(record(cluster).primary, f"rm -f {large}"))
    cluster.run(roles.primary, f"head -c 200M /dev/urandom > {POOL}/large && sync && cp --reflink {POOL}/large {large}")
    digest = cluster.run(roles.primary, f"rm {POOL}/large && sha256sum < {large}").out
    half = f"find {POOL}/*.new/large -size +40M"
    cluster.wait("half of the stream", 60, lambda: cluster.run(roles.standby, half, check=False).out)
    fault.begins(f"a power cut of the {role} after 50 of 200 MB")
    since = cut(fault, cluster, getattr(roles, role))
    if role == "primary":
        cluster.run(roles.standby, "nft delete table inet faults")
        fail_over(fault, cluster, client, roles, since)
        cluster.run(roles.standby, f"test ! -e {large}")
        return
    fault.power_on(roles.standby)
    fault.recovers("the next copy", lambda: await_protection(cluster, fault.timeout))
    newest = max(filter(SNAPSHOT.fullmatch, entries(cluster, roles.standby)))
    assert cluster.run(roles.standby, f"sha256sum < {POOL}/{newest}/large").out == digest
    assert (record(cluster).epoch, client.missing()) == (roles.epoch, [])


def test_r7_the_third_manager_replaces_the_standby(fault, cluster, client):
    roles = record(cluster)
    fault.begins("the standby stays off")
    cut(fault, cluster, roles.standby)
    fault.recovers("a new standby", lambda: record(cluster).standby == cluster.third(roles))
    assert await_protection(cluster).epoch == roles.epoch


def test_r7_an_old_copy_takes_over_only_by_hand(fault, cluster, client):
    roles = record(cluster)
    fault.rule(roles.primary, f"OUTPUT ! -o lo -p tcp --dport {replicas.PORT} -j REJECT")
    cluster.wait("an old copy", 2 * TIMING.max_lag, lambda: replicated.state(cluster, roles.standby)["problem"])
    cluster.wait("the last claim to be reset", 30, lambda: not record(cluster).claimed)
    since = cut(fault, cluster, roles.primary)
    cluster.stays("no claim", TIMING.silence + 2 * TIMING.tick, lambda: not record(cluster).claimed)
    command = ["move", APP, "--to", roles.standby]
    assert " ".join(command) in cluster.findings()["replica-down"]["hint"]
    assert cluster.rpiomega(*command, check=False).returncode == 2, "it must ask"
    fault.begins("no copy for longer than the limit, a power cut of the primary, then `rpiomega move`")
    output = cluster.rpiomega(*command, "--yes").stdout
    assert fail_over(fault, cluster, client, roles, since) >= TIMING.max_lag and " ago" in output


def test_r8_the_primary_boots_last(fault, cluster, client):
    roles = record(cluster)
    cut(fault, cluster, *cluster.managers)
    for node in (roles.standby, cluster.third(roles)):
        fault.power_on(node)
    cluster.wait("the standby to read the record", 120, lambda: replicated.state(cluster, roles.standby).get("primary"))
    cluster.stays("no claim", TIMING.silence + 2 * TIMING.tick, lambda: not record(cluster).claimed)
    fault.begins("a power cut of all managers; the primary boots long after the others")
    fault.touched.update(cluster.names)
    since = time.monotonic()
    fault.power_on(roles.primary)
    fault.recovers("the app on the same node", lambda: runs_on(client, roles.primary, since))
    assert (record(cluster).epoch, client.missing()) == (roles.epoch, [])


def test_r8_the_standby_dies_before_the_label_has_moved(fault, cluster, client):
    roles = record(cluster)
    since = cut(fault, cluster, roles.primary)
    cluster.wait("the claim", FAILOVER, lambda: record(cluster).claimed)
    cluster.run(roles.standby, "kill -STOP $(cat /run/docker.pid)")
    cluster.wait("the takeover", FAILOVER, lambda: record(cluster).primary == roles.standby)
    cut(fault, cluster, roles.standby)
    fault.touched.update(cluster.names)
    fault.begins("a power cut of the standby after its takeover, before it could move the label")
    fault.power_on(roles.standby)
    fail_over(fault, cluster, client, roles, since)


def test_r9_the_primarys_pool_turns_read_only(fault, cluster, client):
    roles = record(cluster)
    fault.begins("the card below the primary's pool fails")
    fault.undo_later("the card", lambda: (fault.power_off(roles.primary), fault.power_on(roles.primary)))
    replicated.break_card(cluster, roles.primary)
    fail_over(fault, cluster, client, roles, time.monotonic())
    assert cluster.findings()["pool"]["node"] == roles.primary


def test_r9_the_standbys_pool_fills(fault, cluster, client):
    roles, before = record(cluster), containers(cluster, record(cluster).primary)
    filler = f"{layout.POOL}/filler"
    fault.undo_later("the filler", lambda: cluster.run(roles.standby, f"rm {filler} && sync"))
    fault.undo_later("the file", lambda: cluster.run(roles.primary, f"rm {FOLDER}/large"))
    size = f"$(($(df -m --output=avail {POOL} | tail -n 1) - 90))M"  # and the ballast's 50
    cluster.run(roles.standby, f"fallocate -l {size} {filler}")
    fault.begins("the standby's pool has room for less than a new file of the app")
    cluster.run(roles.primary, f"head -c 100M /dev/urandom > {FOLDER}/large")
    fault.recovers("a warning", lambda: "full" in replicated.state(cluster, roles.primary)["problem"])
    assert {"pool-full", "replica-behind"} <= cluster.findings().keys()
    assert containers(cluster, roles.primary) == before
    newest = max(filter(SNAPSHOT.fullmatch, entries(cluster, roles.standby)))
    cluster.run(roles.standby, f"test -s {POOL}/{newest}/volumes/notes/notes.db")


def test_r10_the_data_through_all_operations(fault, cluster):
    def checksum():
        (row,) = json.loads(cluster.rpiomega("ps", APP, "--json").stdout)
        return cluster.run(row["nodes"][0], CHECKSUM).out

    def uploads():
        return cluster.rpiomega("exec", APP, "uploads", "--", "sh", "-c", "cat /data/* | sha256sum").stdout

    fault.touched.update(cluster.names)
    fault.undo_later("replication", lambda: cluster.deploy("--replicate"))  # the site file remembers `off`
    fault.begins("off, on, maintenance, backup, failover, restore, off")
    writer = diary.Client(cluster.lab)  # without an earlier row, the app has no data yet
    try:
        writer.await_write()
    finally:
        writer.stop()
    expected = uploads()
    cluster.deploy("--replicate=off")
    assert (uploads(), with_live(cluster)) == (expected, [])
    cluster.deploy("--replicate")
    assert uploads() == expected

    first = record(cluster).primary
    cluster.rpiomega("stop", APP)
    stopped = checksum()
    cluster.rpiomega("maintenance", first)
    cluster.rpiomega("maintenance", first, "--end")
    assert (record(cluster).standby, checksum()) == (first, stopped)

    cluster.rpiomega("start", APP)
    second, began = record(cluster).primary, time.time()
    cluster.rpiomega("backup", "now", second)
    assert cluster.run(second, f"docker events --since {began} --until $(date +%s) --filter event=pause").out == ""
    cluster.rpiomega("backup", "drill", second)

    cluster.rpiomega("stop", APP)
    stopped = checksum()
    await_protection(cluster)
    cut(fault, cluster, second)
    cluster.wait("the failover", FAILOVER + 30, lambda: replicated.state(cluster, first)["leased"])
    fault.power_on(second)
    cluster.wait_healthy(120)
    assert checksum() == stopped

    await_protection(cluster)
    cluster.wait_salt(cluster.names)
    cluster.rpiomega("move", APP, "--to", second, "--yes")
    cluster.run(second, f"rm {FOLDER}/volumes/uploads/*")
    cluster.rpiomega("restore", "app", APP, "--yes")
    assert uploads() == expected
    cluster.deploy("--replicate=off")
    fault.recovers("the same uploads", lambda: uploads() == expected)


def test_r10_a_failed_update_a_shutdown_and_a_removal(fault, cluster):
    release, project = secrets.token_hex(4), cluster.lab.folder / "notebook" / "compose.yaml"
    project.parent.mkdir(exist_ok=True)
    project.write_text(NOTEBOOK.format(release=release))
    fault.touched.update(cluster.names)
    fault.undo_later("the app", lambda: cluster.rpiomega("rm", "notebook", "--volumes", "--yes", check=False))
    first, data = "rpiomega-2", "volumes/data/schema"
    cluster.rpiomega("deploy", str(project), "--node", first)
    cluster.rpiomega("exec", "notebook", "main", "--", "sh", "-c", "echo old > /data/schema")
    fault.begins("an update whose new version changes the data and fails; `shutdown`; `rm`")
    registry.publish_release(engine.connect(), cluster.lab, "eclipse-mosquitto:2", f"echo {release} > $out/release")
    assert cluster.rpiomega("update", "notebook", check=False).returncode == 1
    assert cluster.rpiomega("exec", "notebook", "main", "--", "cat", "/data/schema").stdout == "old\n"
    assert cluster.run(first, f"cat {layout.POOL}/notebook/checkpoint-*/{data}").out.split() == ["old", "migrated"]

    fault.undo_later("the node", lambda: fault.power_on(first))
    cluster.rpiomega("shutdown", first, "--yes")

    def running():
        return [row for row in json.loads(cluster.rpiomega("ps", "notebook", "--json").stdout) if row["running"]]

    # If the node was Consul's leader, the election can outlast this lab's short lease. The app then starts again.
    (row,) = cluster.wait("the app on another node", 60, running)
    assert (row["running"], row["replica"]["standby"]) == (1, first)
    fault.power_on(first)
    cluster.wait_healthy(120)
    cluster.wait_salt(cluster.names)

    cluster.rpiomega("rm", "notebook", "--yes")
    assert cluster.run(row["nodes"][0], f"cat {layout.APP_DATA}/notebook/{data}").out == "old"
    project.write_text(NOTEBOOK.format(release="none"))  # after `rm`, a deployment takes the newest image
    cluster.rpiomega("deploy", str(project))
    cluster.rpiomega("rm", "notebook", "--volumes", "--yes")
    remains = f"ls -d {layout.APP_DATA}/notebook* {layout.POOL}/notebook"
    fault.recovers("no data", lambda: not any(cluster.run(node, remains, check=False).out for node in cluster.names))


def test_r10_a_worker_forges_requests(fault, cluster, client):
    roles, (worker,) = record(cluster), cluster.workers
    before, third = containers(cluster, roles.primary), cluster.third(roles)
    fault.begins("a worker sends pings, streams and commands, writes the record, and evicts the primary from Consul")
    for name in ("cert.pem", "key.pem"):  # as if it could also take a manager's address
        cluster.put(third, f"/root/stolen/{name}", cluster.run(worker, f"cat {replicas.CERTIFICATES}/{name}").out)
    fault.undo_later("the stolen key", lambda: cluster.run(third, "rm -r /root/stolen"))

    def forge(sender, folder, target, *request):
        cluster.put(sender, "/root/forge.py", FORGE)
        return cluster.run(
            sender, f"python3 /root/forge.py {cluster.address(target)} {folder} '{json.dumps(request)}'"
        ).out

    assert "result" in forge(third, replicas.CERTIFICATES, roles.standby, "snapshots", APP, {}), "a manager may"
    requests = [("ping", {"token": roles.token, "is_shutting_down": True}), ("snapshots", {}), ("take_over", {})]
    requests += [("receive", {"name": "", "parent": "", "version": ""}), ("move", {}), ("delete", {})]
    for sender, folder in ((worker, replicas.CERTIFICATES), (third, "/root/stolen")):
        for target in (roles.primary, roles.standby):
            assert [forge(sender, folder, target, name, APP, given) for name, given in requests] == [""] * len(requests)
    key = f"/v1/kv/{records.PREFIX}{APP}"
    assert [status for status, _ in cluster.ask(worker, ["consul", "PUT", key, {}], ["consul", "DELETE", key])] == [
        403
    ] * 2
    eviction = ["consul", "PUT", "/v1/catalog/deregister", {"Node": roles.primary}]
    cluster.ask(worker, eviction, ["consul", "PUT", f"/v1/agent/force-leave/{roles.primary}"])
    cluster.stays("the same containers", TIMING.lease + 5, lambda: containers(cluster, roles.primary) == before)
    fault.recovers("the same record", lambda: record(cluster) == roles)
