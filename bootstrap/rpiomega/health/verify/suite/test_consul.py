"""Checks of the state `consul`: an agent on every node, with access only by token."""

import json

import pytest

from omega.system import consul_agent

EXPECTED_SERVERS = 3
NO_RESPONSE = f"the agent does not respond at {consul_agent.SOCKET}"
# The start of a program that reads from the agent without a token. A node may lack curl.
CLIENT = f"""
import http.client, json, socket, sys, time
def get(path):
    connection = http.client.HTTPConnection("localhost")
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.connect("{consul_agent.SOCKET}")
    connection.request("GET", path)
    return json.load(connection.getresponse())
"""
LEADER = 'print(get("/v1/status/leader"))'
# Prints the status of a check of a node. Right after its first start an agent may need a minute until the servers know
# its checks (Consul's anti-entropy), so an unknown check is asked for again.
HEALTH = """
node, unit = sys.argv[1:]
for _ in range(60):
    statuses = {check["CheckID"]: check["Status"] for check in get("/v1/health/node/" + node)}
    if unit in statuses:
        break
    time.sleep(1)
print(statuses.get(unit, "unknown"))
"""
# Asks for an A record without a tool such as dig, which a node may lack. Prints the address, or nothing.
DNS = (
    "import socket; name = '%s.node.consul'; s = socket.socket(2, 2); s.settimeout(30);"
    "q = b''.join(bytes([len(p)]) + p.encode() for p in name.split('.')) + bytes([0, 0, 1, 0, 1]);"
    "s.sendto(bytes([7, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0]) + q, ('127.0.0.1', 8600)); a = s.recv(512);"
    "print('.'.join(map(str, a[12 + len(q) + 12:][:4])) if a[7] else '')"
)


@pytest.fixture
def minion(host, site):
    """Return whether the states came from a master by a minion, not from test-kitchen or `salt-call --local`."""
    return host.run(f"grep -qs salt-minion {site['consul']['config_dir']}/consul.json").rc == 0


@pytest.fixture
def container(host, site):
    """The output of `docker inspect` for the agent's container."""
    actual = host.run(f"docker inspect {site['consul']['container']}")
    assert actual.rc == 0, f"there is no container {site['consul']['container']}"
    return json.loads(actual.stdout)[0]


def test_the_agent_is_running_and_restarts_at_boot(container):
    assert container["State"]["Running"], "the container is not running"
    assert container["HostConfig"]["RestartPolicy"]["Name"] == "always", "the container has no restart policy"


def test_the_agent_uses_the_configured_image(container, site):
    assert container["Config"]["Image"] == site["consul"]["image"], f"the image is {container['Config']['Image']}"


@pytest.mark.hint("rpiomega status: the problem is on the node that the cause names, not on {node}")
def test_every_node_is_an_alive_member(consul, site):
    rows = [line.split() for line in consul("members").splitlines()[1:]]
    states = {row[0]: row[2] for row in rows}
    wrong = [f"{name} is {states.get(name, 'absent')}" for name in site["nodes"] if states.get(name) != "alive"]
    assert wrong == [], ", ".join(wrong)


def test_servers_follow_the_number_of_managers(consul, site):
    managers = [name for name, entry in site["nodes"].items() if "manager" in entry["roles"]]
    servers = [line for line in consul("members").splitlines()[1:] if " server " in line]
    expected = EXPECTED_SERVERS if len(managers) >= EXPECTED_SERVERS else 1
    assert len(servers) == expected, f"there are {len(servers)} servers, not {expected}"


def test_there_is_a_leader(host):
    result = host.run("python3 -I -c %s", CLIENT + LEADER)
    assert result.rc == 0, NO_RESPONSE
    assert result.stdout.strip(), "the servers have no leader"


def test_the_http_api_is_a_socket_for_root_only(host):
    listening = [line.split()[3] for line in host.check_output("ss -Htln").splitlines()]
    actual = [address for address in listening if address.endswith(":8500")]
    assert actual == [], f"a program listens on Consul's usual HTTP port, at {', '.join(actual)}"
    assert host.run("test -S %s", consul_agent.SOCKET).rc == 0, f"{consul_agent.SOCKET} is missing"
    # Connecting to a socket requires write permission, as does replacing it.
    wrong = host.check_output("find %s ! -user root -o -perm /022", consul_agent.SOCKET_DIR).split()
    assert wrong == [], f"permissions too open: {', '.join(wrong)}"


def test_keys_are_not_readable_without_a_token(host, site):
    result = host.run(f"docker exec {site['consul']['container']} consul kv get -keys -separator= rpiomega/")
    public = (consul_agent.DATA_HOLDERS, consul_agent.DEPLOYMENTS)
    private = [key for key in result.stdout.split() if not key.startswith(public)]
    assert private == [], "keys are readable without a token"
    # Releases differ: an empty answer, or a refusal.
    asked = result.rc == 0 or "Permission denied" in result.stderr or "403" in result.stderr
    assert asked, f"cannot query the agent: {result.stderr.strip()}"


def test_secrets_are_readable_by_root_only(host, site):
    folder = site["consul"]["config_dir"]
    wrong = host.run(f"find {folder} ! -user root -o -perm /077")
    assert wrong.rc == 0, f"{folder} is missing"
    assert wrong.stdout.split() == [], f"permissions too open: {', '.join(wrong.stdout.split())}"


def test_gossip_is_encrypted_and_access_denied_by_default(host, site):
    # Parsed on the node: the file contains the key and tokens, which must not reach any output or job cache.
    program = (
        "import json,sys; found=json.load(open(sys.argv[1]));"
        "print(len(found.get('encrypt', '')), found.get('acl', {}).get('default_policy'))"
    )
    actual = host.run("python3 -I -c %s %s", program, f"{site['consul']['config_dir']}/consul.json")
    assert actual.rc == 0, "the agent's configuration cannot be read"
    length, policy = actual.stdout.split()
    assert length == "44", "there is no gossip key"
    assert policy == "deny", f"the default policy is {policy}"


@pytest.mark.parametrize("unit", ["docker", "salt-minion"])
def test_the_docker_and_minion_health_checks_pass(host, name, unit, minion):
    if unit == "salt-minion" and not minion:
        pytest.skip("this node has no minion")
    result = host.run("python3 -I -c %s %s %s", CLIENT + HEALTH, name, unit)
    assert result.rc == 0, NO_RESPONSE
    status = result.stdout.strip()
    assert status == "passing", f"{unit} is {status}: see `journalctl -u rpiomega-consul-health`"


def test_dns_resolves_every_node(host, site):
    asked = {name: host.run("python3 -I -c %s", DNS % name) for name in site["nodes"]}
    wrong = [
        f"{name}.node.consul is {asked[name].stdout.strip() or 'unknown'}, not {entry['address']}"
        for name, entry in site["nodes"].items()
        if asked[name].stdout.strip() != entry["address"]
    ]
    assert wrong == [], ", ".join(wrong)


def test_snapshots_are_scheduled_and_private(host, node, site, minion):
    if "master" not in node["roles"] or not site["consul"]["snapshots"]["every"] or not minion:
        pytest.skip("only the master takes snapshots, if consul.snapshots.every is set")
    timer = host.service("rpiomega-consul-snapshot.timer")
    assert timer.is_enabled, "rpiomega-consul-snapshot.timer is not enabled"
    assert timer.is_running, "rpiomega-consul-snapshot.timer is not running"
    open_to_others = host.run(f"find {site['consul']['snapshot_dir']} ! -user root -o -perm /077").stdout.split()
    assert open_to_others == [], f"permissions too open: {', '.join(open_to_others)}"
