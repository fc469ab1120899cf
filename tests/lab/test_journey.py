"""A cluster's life on one lab, with the household stack: after each step no acknowledged write may be lost.

The tests are the steps, in their order; after one that fails the others are skipped. To work on one step:

    RPIOMEGA_KEEP_LAB=1 .venv/bin/python -m pytest tests/lab/test_journey.py
    RPIOMEGA_LAB=journey .venv/bin/python -m pytest tests/lab/test_journey.py -s -k replace

On nodes as slow as a Raspberry Pi 3: `make test-cluster CPUS=0.2 TESTS=tests/lab/test_journey.py`.
"""

import json
import os
import shutil
import subprocess
import sys
import time

import browser
import commands
import dashboard_data
import port_scan
import pytest
from lab_cluster import BUCKET, NEWER, OLDER, Cluster, failed, run

from rpiomega import site as sites
from rpiomega.provision import salt_builds
from rpiomega_lab import demo, engine, everywhere, household, ingress, pi, remote, state

pytestmark = pytest.mark.cluster
POWER_CUT = 60  # seconds
# An execution module that says what its job got from the memory of the minion.
PROBE = "import sys\\n\\ndef seen(): return sorted(name for name in sys.modules if name.startswith('omega'))\\n"
PROBE_PATH = "/var/cache/salt/minion/extmods/modules/probe_memory.py"


@pytest.fixture(scope="module")
def cluster(make_lab):
    """Three blank boards, and stand-ins for B2 and the cloud providers, or the lab that RPIOMEGA_LAB names."""
    name = os.environ.get("RPIOMEGA_LAB")
    return Cluster(state.existing(name) if name else make_lab("journey", 3, b2=True, cloud=True, ingress=True))


@pytest.fixture(scope="module")
def failures_before(request):
    return request.session.testsfailed


@pytest.fixture(autouse=True)
def skip_after_a_failed_step(request, failures_before):
    if request.session.testsfailed > failures_before:
        pytest.skip("an earlier step of the journey has failed")


def test_set_up(cluster):
    cluster.edit_site(backup={"bucket": BUCKET}, docker={"version": OLDER}, monitoring={"node": cluster.names[1]})
    cluster.must("bootstrap")
    assert remote.run_everywhere(cluster.lab, "hostname") == {name: name for name in cluster.names}

    cluster.on(cluster.master, "cp /etc/salt/pki/minion/minion.pub /etc/salt/pki/master/minions_pre/unknown")
    cluster.must("accept")
    keys = "cd /etc/salt/pki/master && echo minions/* minions_pre/* && rm minions_pre/unknown"
    expected = {*(f"minions/{name}" for name in cluster.names), "minions_pre/unknown"}
    assert set(cluster.on(cluster.master, keys).split()) == expected

    cluster.must("backup", "init", *cluster.admin_key)
    assert failed(cluster.apply()) == {}


def test_deploy(cluster):
    """The second apply changes nothing, not even the stack that has been deployed since the first."""
    output = cluster.must("deploy", *map(str, household.prepare(cluster.lab)))
    assert f":{household.PORT}" in output and f"https://{household.HOST_NAME}" in output, output
    household.check(cluster.lab)
    output = cluster.must("apply")
    assert [line for line in output.splitlines() if line.startswith("changed ")] == [], output

    # Managers ask for a stack's data at the same moment; a master whose workers wait for each other answers none.
    timeout = f"timeout={cluster.lab.timeout(30):.0f}"
    answers = cluster.salt_all("*", "publish.publish", cluster.names[1], "swarm.find_data", "[[]]", timeout)
    assert [list(answer) for answer in answers.values()] == [[cluster.names[1]]] * 3, answers

    # A minion that kept our modules in memory would mix old and new code after the next update of the formula.
    remote.run_everywhere(cluster.lab, f"printf {remote.quote(PROBE)} | sudo tee {PROBE_PATH}")
    seen = cluster.salt_all("*", "probe_memory.seen")
    remote.run_everywhere(cluster.lab, f"sudo rm {PROBE_PATH}")
    assert seen == dict.fromkeys(cluster.names, [])


def test_a_browser_that_trusts_the_ca_loads_the_app_by_name(cluster, tmp_path):
    """This machine's resolver may lack mDNS, so the browser gets the address that the nodes have answered."""
    cluster.must("ca", "--out", str(cluster.lab.ca_file))
    address = household.check_by_name(cluster.lab)
    page = (
        f"http://{household.HOST_NAME}/notes",
        tmp_path,
        f"--host-resolver-rules=MAP {household.HOST_NAME} {address}",
    )
    assert "ERR_CERT_AUTHORITY_INVALID" in browser.load(*page)

    browser.trust(tmp_path, cluster.lab.ca_file)
    entries = json.loads(ingress.get(address, household.HOST_NAME, cluster.lab.ca_file, "/notes"))["entries"]
    assert entries and json.dumps(entries) in browser.load(*page)


def test_a_port_scan_finds_only_ssh_the_ingress_and_the_published_port(cluster):
    """The scan also sends a VXLAN packet to each UDP port, 4789 included."""
    web, always = f"{household.PORT}/tcp", {"22/tcp", "80/tcp", "443/tcp"}
    with_web = cluster.running("web") if "ipvs" in cluster.lab.limits else cluster.names
    for node in cluster.names:
        ipv4, *ipv6 = port_scan.addresses(cluster, node)
        assert port_scan.open_ports(cluster, node, ipv4) == (always | {web} if node in with_web else always)
        for address in ipv6:
            assert {"22/tcp"} <= port_scan.open_ports(cluster, node, address) <= always | {web}


def test_back_up(cluster):
    cluster.must("backup", "now")
    cluster.must("backup", "drill")
    cluster.must("backup", "kit", "--out", cluster.kit)
    cluster.must("backup", "kit", "--check", cluster.kit)
    cluster.must("verify")
    status = commands.parsed(cluster.rpiomega("status", "--json"))
    assert status["findings"] == []
    assert {service["name"]: service["running"] for service in status["services"]}["household_db"] == 1
    assert (status["swarm"]["voters"], status["swarm"]["up"], status["swarm"]["quorum"]) == (3, 3, True)
    household.check(cluster.lab)


def dashboard(cluster, folder):
    """Return the text of each section of the exported dashboard."""
    cluster.must("dashboard", "--export", str(folder / "dashboard.html"))
    return dashboard_data.sections((folder / "dashboard.html").read_text())


def test_the_dashboard_shows_the_nodes_and_services(cluster, tmp_path):
    sections = dashboard(cluster, tmp_path)
    assert [name for name in cluster.names if name not in sections["nodes"]] == []
    for text in ("household_db", "household_web", f"https://{household.HOST_NAME}"):
        assert text in sections["services"]


def test_ps_logs_exec_and_ssh(cluster):
    node = cluster.node_of("db")
    (db,) = commands.parsed(cluster.rpiomega("ps", "db", "--json"))
    assert (db["name"], db["running"], db["nodes"]) == ("household_db", 1, [node])
    assert [(data["source"], data["nodes"]) for data in db["data"]] == [("household_db", [node])]
    assert f"https://{household.HOST_NAME}" in cluster.must("ps", household.STACK)

    # Each web replica has logged the requests of `household.check`.
    lines = cluster.must("logs", "web").splitlines()
    assert {line.partition("@")[2].split()[0] for line in lines if "GET /" in line} >= set(cluster.running("web"))

    def attach(*arguments, stdin=""):
        command = [sys.executable, "-m", "rpiomega", *arguments]
        environment = cluster.environment | {"RPIOMEGA_SITE": str(cluster.lab.site_file)}
        timeout = cluster.lab.timeout(120)
        done = subprocess.run(
            command, input=stdin, stdout=subprocess.PIPE, text=True, env=environment, timeout=timeout, check=False
        )
        return done.returncode, done.stdout

    assert attach("exec", "db", "--", "psql", "-U", "postgres", "-At", stdin="SELECT 6 * 7") == (0, "42\n")
    other = cluster.running("web")[-1]
    assert attach("exec", "web", "--node", other, stdin="exit 7") == (7, "")
    assert attach("ssh", other, "--", "hostname; exit 3") == (3, f"{other}\n")


def test_a_cloud_node_joins_runs_only_what_asks_for_it_and_leaves(cluster):
    """test_cloud_nodes.py has the second provider, a VPS, and the faults."""
    name, entry = next(iter(demo.cloud_nodes().items()))
    cluster.must("deploy", str(everywhere.COMPOSE_FILE))
    cluster.edit_site(nodes={name: entry})
    cluster.must("cloud", "up")
    everywhere.check(cluster.lab, name, [*cluster.names, name])
    assert cluster.on(name, f"docker ps -aq --filter name={household.STACK}") == ""
    cluster.must("status")

    cluster.must("cloud", "down", name, "--yes")
    assert commands.parsed(cluster.rpiomega("cloud", "list", "--json")) == []
    assert [row.split()[0] for row in cluster.swarm_nodes()] == sorted(cluster.names)
    household.check(cluster.lab)


def test_power_cut_of_the_databases_node(cluster, docker, tmp_path):
    node = cluster.node_of("db")
    others, board = cluster.others(node), pi.find(docker, cluster.lab, node)
    pi.kill(board)
    end = time.monotonic() + POWER_CUT

    def outage_is_detected():
        assert cluster.running("db", others) == [], "the database runs on a node that does not have its data"
        return time.monotonic() > end and any(row.startswith(f"{node} Down") for row in cluster.swarm_nodes(others[0]))

    try:
        cluster.wait(f"the swarm to report {node} as down", outage_is_detected, 2 * POWER_CUT)
        status = cluster.rpiomega("status", "--json")
        sections = dashboard(cluster, tmp_path)
        show_address = f"ip address show to {cluster.lab.address(ingress.HOST)}"
        holders = [other for other in others if cluster.on(other, show_address)]
    finally:
        board.start()
        pi.wait_booted(cluster.lab, node, board)
    assert len(holders) == 1
    assert status.returncode == 1
    findings = json.loads(status.stdout)["findings"]
    assert any("household_db" in finding["message"] for finding in findings), findings
    assert "household_db" in sections["findings"] and node in sections["findings"], sections
    household.check(cluster.lab, timeout=240)
    assert cluster.node_of("db") == node
    cluster.wait_healthy()


def test_maintenance(cluster):
    node = cluster.node_of("inbox")
    stay = [service for service in ("db", "notes", "sensors", "inbox") if cluster.node_of(service) == node]
    cluster.must("maintenance", node)
    assert [service for service in stay if cluster.running(service)] == []
    cluster.wait("web to run on the other nodes", lambda: cluster.running("web") == cluster.others(node))
    cluster.must("maintenance", node, "--end")
    household.check(cluster.lab)
    household.check_by_name(cluster.lab)


def backup_credentials(cluster, node):
    """Return the digests of a node's repository URL, password and B2 key."""
    return set(cluster.on(node, "cd /etc/rpiomega/backup && sha256sum repository password aws").splitlines())


def test_replace_the_databases_node(cluster):
    node = cluster.node_of("db")
    cluster.must("backup", "now", node)
    old = backup_credentials(cluster, node)
    cluster.new_cards(node)
    source = ("--from", cluster.kit) if node == cluster.master else ()
    cluster.must("replace", node, "--yes", *source, *cluster.admin_key)
    assert not old & backup_credentials(cluster, node)
    household.check(cluster.lab)
    assert cluster.node_of("db") == node
    cluster.wait_healthy()


def test_upgrade(cluster):
    cluster.edit_site(docker={"version": NEWER})
    cluster.must("upgrade", "docker")
    versions = remote.run_everywhere(cluster.lab, "dpkg-query -W -f '${Version}' docker-ce")
    assert [node for node, version in versions.items() if NEWER not in version] == []
    household.check(cluster.lab)


def test_restore_the_cluster_after_all_cards_and_the_workstation_burnt(cluster, tmp_path):
    """The owner has the kit, and the SSH key of the blank boards."""
    cluster.must("backup", "now")
    swarm = cluster.swarm_id()
    cluster.new_cards(*cluster.names)
    cluster.forget_host_keys(*cluster.names)

    checkout, home = tmp_path / "rpiomega", tmp_path / "home"
    subprocess.run(["git", "clone", "-q", str(demo.ROOT), str(checkout)], check=True)
    # Of all that a workstation keeps, only the build of Salt: without it one board would spend minutes on pip.
    shutil.copytree(salt_builds.folder(cluster.lab.name), home / ".cache/rpiomega/salt" / cluster.lab.name)
    environment = {
        "HOME": str(home),
        "PATH": os.defpath,
        **engine.inherited_environment(*engine.PROXY_VARIABLES, "RPIOMEGA_DEBIAN_MIRROR"),
        "PYTHONPATH": f"{checkout}/bootstrap:{checkout}/_utils",
    }
    command = [sys.executable, "-m", "rpiomega", "restore", "cluster", "--from", cluster.kit]
    done = run(command, cluster.lab.timeout(2400), cwd=checkout, env=environment)
    # The kit restores everything, but cannot revoke the B2 keys of the lost boards.
    assert (done.returncode, "lost:" in done.stdout) == (1, False), done.stdout + done.stderr
    assert "next: rpiomega backup init" in done.stderr, done.stdout + done.stderr

    household.check(cluster.lab)
    household.check_by_name(cluster.lab)  # the devices still trust the CA
    cluster.must("backup", "init", *cluster.admin_key)
    assert sites.load(checkout / "pillar/site.sls").swarm == sites.load(cluster.lab.site_file).swarm
    assert cluster.swarm_id() == swarm
    cluster.wait_healthy()
    cluster.assert_converged()
