"""A cluster's life on one lab, as the README promises it: after each step no acknowledged write may be lost.

The commands are those of the installed wheel, which is built from the working tree. The nodes get Salt and Docker from
the stand-ins for the vendors' repositories.

The tests are the steps, in their order: the set-up, the daily steps, the rare stories, and `rm`. A failed step skips
only those that need it (tests/steps.py). A story must work without the other stories. If only stories are selected,
they start from a save of the lab after the daily steps: `make test-story STORY=upgrade`.
`make test-cluster` runs the story whose code (tests/code_paths.py) the change touches, or else the one that has waited
longest. STORY overrides that: `all`, `none`, or names such as `cloud,restore`. Without `make`, all stories run.

To work on one step:

    RPIOMEGA_KEEP_LAB=1 .venv/bin/python -m pytest tests/lab/test_journey.py
    RPIOMEGA_LAB=journey .venv/bin/python -m pytest tests/lab/test_journey.py -s -k upgrade

On nodes that get a fifth of a core each: `make test-cluster CPUS=0.2 TESTS=tests/lab/test_journey.py`.
"""

import base64
import dataclasses
import json
import os
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import browser
import commands
import dashboard_data
import installed
import internet_client
import port_scan
import pytest
import set_up_costs
import thief
import yaml
from failover_reports import FailoverReports
from lab_cluster import BUCKET, NEWER, OLDER, Cluster, InstalledCluster, run
from ntfy import TOPIC, Ntfy
from public_keys import public_key

from omega.apps.run import urls
from omega.replication.protocol import Timing
from rpiomega import site as sites
from rpiomega.site.ingress import Ingress
from rpiomega_lab import (
    b2_container,
    demo,
    engine,
    everywhere,
    household,
    ingress,
    registry,
    remote,
    state,
    usb_disk,
    vendor,
)
from tests import saved_labs, stories

pytestmark = [pytest.mark.cluster, pytest.mark.step]
needs_backups_and_alerts = pytest.mark.needs("test_an_edit_enables_backups_and_alerts")
needs_ca = pytest.mark.needs("test_a_browser_loads_the_app_by_name")
needs_shop = pytest.mark.needs("test_build_and_rollback")
needs_programs = pytest.mark.needs("test_miniflux_and_mosquitto_run_and_one_is_updated")
needs_a_backup = pytest.mark.needs("test_back_up_and_restore_an_app")
needs_apps_on_the_victim = pytest.mark.needs("test_an_app_moves_with_its_data")

LAB = saved_labs.blank("journey", 7, nodes=3, b2=True, cloud=True, ingress=True)
APP_HOST = 229  # of Miniflux's own address, in the lab's network
MASTER, MONITOR, VICTIM = "rpiomega-master", "rpiomega-2", "rpiomega-3"
LAST_WRITE = "Just before the power cut"
LOST_KEY = public_key("owner@lost-laptop")
# An execution module that says what its job got from the memory of the minion.
PROBE = "import sys\\n\\ndef seen(): return sorted(name for name in sys.modules if name.startswith('omega'))\\n"
PROBE_PATH = "/var/cache/salt/minion/extmods/modules/probe_memory.py"
# Prints the cluster's secrets, and logs them as errors of one of our units.
PLANT_SECRETS = f"""
set -e
cd /etc/rpiomega/secrets
for file in dashboard.password consul/gossip.key consul/management.token backup/recovery monitoring/*; do
  head -n 1 $file | awk 1
done >/run/planted
{{ sed -n 2p consul/ca-key.pem; docker swarm join-token -q manager; echo {BUCKET}; }} >>/run/planted
systemd-run --quiet --wait --unit=rpiomega-network-test sed 's/^/error: Hash Sum mismatch /' /run/planted
cat /run/planted
rm /run/planted
"""
# A project that is built on the cluster. `RUN --mount` needs BuildKit, so it fails without buildx.
SHOP = {
    "compose.yaml": """\
services:
  web:
    build: .
    init: true
    environment: [GREETING]
    volumes: [data:/data]
    x-ingress: {name: shop, port: 8000, public: true}
volumes: {data: {}}
""",
    ".env": "GREETING='hello $USER'\n",
    "Dockerfile": """\
FROM python:3-slim
RUN --mount=target=/source cp /source/start.sh /
CMD ["sh", "/start.sh"]
""",
}
SHOP_PROGRAM = 'cd /data && echo "$GREETING, version {}" > index.html && exec python -m http.server 8000'

MOSQUITTO = {
    "compose.yaml": """\
services:
  broker:
    image: eclipse-mosquitto:2
    network_mode: host
    devices: ["/dev/zero:/dev/ttyUSB0"]
    volumes:
      - ./mosquitto.conf:/mosquitto/config/mosquitto.conf
      - /etc/timezone:/etc/timezone:ro
      - /etc/localtime:/etc/localtime:ro
    restart: always
""",
    "mosquitto.conf": """\
listener 1883
allow_anonymous true
persistence true
persistence_location /mosquitto/data/
autosave_interval 1
""",
}
# The layer of a release that destroys the broker's data, and crashes.
HARMFUL_RELEASE = """
printf '#!/bin/sh\\necho converted > /mosquitto/data/mosquitto.db\\nexit 1\\n' > $out/usr/sbin/mosquitto
chmod +x $out/usr/sbin/mosquitto
"""
OWN_FILES = {
    "salt/top.sls": "base: {'*': [greeting]}\n",
    "salt/greeting.sls": "/etc/greeting: {file.managed: [contents: hello]}\n",
}
# A stack with data, which names its node (VICTIM), and is restored by other code than an app.
PINNED = """\
services:
  store:
    image: python:3-slim
    command: sleep infinity
    init: true
    volumes: [data:/data]
    deploy: {endpoint_mode: dnsrr, placement: {constraints: [node.hostname == rpiomega-3]}}
volumes: {data: {}}
"""
# An app that counts its starts on a disk.
ALBUM = """\
services:
  main:
    image: python:3-slim
    command: sh -c "echo start >> /photos/log && sync /photos/log && exec sleep infinity"
    init: true
    volumes: [/mnt/photos:/photos]
"""
# A project of plain Compose.
DIARY = """\
services:
  main:
    image: python:3-slim
    command: python -m http.server -d /data 8000
    init: true
    restart: always
    ports: ["8075:8000"]
    volumes: [data:/data]
volumes: {data: {}}
"""
ADD_PHOTO_DISK = """
mkfs.ext4 -q /var/lib/photos.img 64M
echo '/var/lib/photos.img /mnt/photos ext4 loop,nofail 0 2' >> /etc/fstab
mount --mkdir /mnt/photos
"""


@pytest.fixture(scope="module")
def cluster(request, make_lab, tmp_path_factory):
    """Three blank boards, and stand-ins for B2 and the cloud providers; or their save; or the lab of RPIOMEGA_LAB."""
    steps = [item for item in request.session.items if item.module is request.module]
    if name := os.environ.get("RPIOMEGA_LAB"):
        yield InstalledCluster(state.existing(name), installed.install(tmp_path_factory.mktemp("installed")))
    elif all(step.get_closest_marker("story") for step in steps):
        with saved_labs.reserved(LAB.name):
            lab = saved_labs.start(LAB.name, saved_labs.recipe_of(LAB, __file__), run_the_daily_steps)
            cluster = InstalledCluster(lab, installed.install(tmp_path_factory.mktemp("installed")))
            cluster.resume()
            household.check(lab, timeout=240)
            yield cluster
    else:
        with ThreadPoolExecutor() as pool:
            program = pool.submit(installed.install, tmp_path_factory.mktemp("installed"))
            lab = make_lab(**dataclasses.asdict(LAB))
            configure_sshd = f"echo {state.FAST_KEY_EXCHANGE} | sudo tee /etc/ssh/sshd_config.d/50-journey.conf"
            remote.run_everywhere(lab, f"{configure_sshd} && sudo systemctl reload ssh")
        yield InstalledCluster(lab, program.result())


def run_the_daily_steps():
    """Run the steps that come before the stories, in a pytest of their own; return their lab."""
    selection = ["-m", "not story", "-k", "not test_rm_keeps_the_data"]
    environment = os.environ | {"RPIOMEGA_KEEP_LAB": "1", "RPIOMEGA_STORY": "all"}
    subprocess.run([sys.executable, "-m", "pytest", "--exitfirst", *selection, __file__], env=environment, check=True)
    lab = state.existing(LAB.name)
    Cluster(lab).record_formula()
    return lab


@pytest.fixture(autouse=True)
def outside_the_checkout(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.set_up
def test_init(cluster, capsys):
    """The lab has written a site file too. Its settings for the stand-ins and for SSH are added to the new one."""
    lab = cluster.lab
    with capsys.disabled():
        print("", *vendor.describe(engine.connect(), lab), sep="\n")
    expected = yaml.safe_load(lab.site_file.read_text())["rpiomega"]
    lab.site_file.unlink()
    options = [f"--host={lab.leased_address(name)}" for name in cluster.names]
    options += [f"--cluster={lab.name}", f"--first-address={lab.node_address(MASTER)}"]
    options += [f"--ingress={lab.address(ingress.HOST)}", f"--key={lab.key}.pub"]
    done = run(cluster.command("init", *options), 120, cwd=lab.folder, env=cluster.environment)
    assert done.returncode == 0, done.stderr
    written = yaml.safe_load(lab.site_file.read_text())["rpiomega"]
    for key in ("cluster", "nodes", "ingress"):
        assert written[key] == expected.pop(key)
    assert written["users"]["authorized_keys"] == expected["users"]["authorized_keys"]
    expected["users"]["authorized_keys"].append(LOST_KEY)
    cluster.edit_site(**expected)
    cluster.must("check")


@pytest.mark.set_up
def test_up(cluster):
    if "upgrade" in stories.selected()[0]:  # all other runs test the product's pin
        cluster.edit_site(ingress={"image": ingress.OLDER_IMAGE})
    # The engine inside the lab's packages is older than Docker 29, where this image store is the default.
    docker = {"version": OLDER, "daemon": {"features": {"containerd-snapshotter": True}}}
    cluster.edit_site(docker=docker, monitoring={"node": MONITOR}, replication={"size": "1G"})
    cluster.on(MASTER, set_up_costs.START_COUNTING)
    up = cluster.rpiomega("up", "--reboot", timeout=3000)
    assert up.returncode == 0, up.stdout + up.stderr
    assert re.search(rf"^{MASTER}: \d+ of \d+: ", up.stderr, re.MULTILINE), "the states have shown no progress"
    assert cluster.count_applies(MASTER) == 1
    set_up_costs.check(lambda script: cluster.on(MASTER, script))
    default_daemons = "systemctl is-active haproxy prometheus-node-exporter; true"
    assert cluster.on(MASTER, default_daemons).split() == ["inactive", "inactive"]

    facts = "hostname; dpkg -S /usr/bin/salt-minion; sudo docker info -f '{{.Driver}}'"
    expected = {name: f"{name}\nsalt-minion: /usr/bin/salt-minion\noverlayfs" for name in cluster.names}
    assert remote.run_everywhere(cluster.lab, facts) == expected
    assert cluster.on(MASTER, "ps -o user= $(systemctl show --property=MainPID --value salt-master)") == "salt"

    networks = json.loads(cluster.on(MASTER, "docker network inspect bridge ingress"))
    assert [network["IPAM"]["Config"][0]["Subnet"] for network in networks] == ["172.17.0.0/24", "172.27.0.0/24"]

    cluster.on(MASTER, "cp /etc/salt/pki/minion/minion.pub /etc/salt/pki/master/minions_pre/unknown")
    cluster.must("accept")
    keys = "cd /etc/salt/pki/master && echo minions/* minions_pre/* && rm minions_pre/unknown"
    assert set(cluster.on(MASTER, keys).split()) == {*(f"minions/{name}" for name in expected), "minions_pre/unknown"}


def add_an_admin_and_revoke_the_lost_key(cluster):
    """Edit the site file. The second admin's private key is `second_admin` in the lab's folder."""
    second_admin = cluster.lab.folder / "second_admin"
    if not second_admin.exists():
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", second_admin], check=True)
    keys = [key.with_suffix(".pub").read_text().strip() for key in (cluster.lab.key, second_admin)]
    cluster.edit_site(users={"authorized_keys": keys, "revoked_keys": [LOST_KEY]})


def test_an_edit_enables_backups_and_alerts(cluster):
    add_an_admin_and_revoke_the_lost_key(cluster)
    phone = Ntfy(cluster.lab)
    cluster.set_alert_url("ntfy-url", f"{phone.url}/{TOPIC}")
    usb_disk.attach(cluster.lab, MONITOR)
    cluster.edit_site(backup={"disk": usb_disk.MOUNT_POINT, "node": MONITOR, "bucket": BUCKET})
    cluster.edit_site(monitoring={"alerts": {"ntfy": "ntfy-url"}}, updates={"min_age": 0})
    for name, text in OWN_FILES.items():
        (cluster.lab.folder / name).parent.mkdir(exist_ok=True)
        (cluster.lab.folder / name).write_text(text)
    assert "next: rpiomega backup init" in cluster.rpiomega("up").stderr
    cluster.must("backup", "init", *cluster.admin_key)

    edited = "/etc/greeting: {file.managed: [contents: edited-on-the-master]}"
    cluster.on(MASTER, f"echo '{edited}' > /srv/rpiomega/site/salt/greeting.sls")
    refused = cluster.rpiomega("apply")
    assert refused.returncode and f"+{edited}" in refused.stderr, refused.stdout + refused.stderr
    cluster.must("site", "fetch")
    assert TOPIC not in cluster.must("apply")
    greetings = remote.run_everywhere(cluster.lab, "cat /etc/greeting")
    assert greetings == dict.fromkeys(cluster.names, "edited-on-the-master")
    cluster.must("alerts", "test")
    assert [message["title"] for message in phone.take_messages(1)] == ["Test alert"]


@needs_backups_and_alerts
def test_a_second_admin_fetches_the_site(cluster, tmp_path):
    """The previous step's apply has installed the second admin's key, and revoked the lost key."""
    lab = cluster.lab
    first_login = tmp_path / "first_login"
    first_login.write_text(f"UserKnownHostsFile {tmp_path}/known_hosts\n")
    only_known_hosts = tmp_path / "only_known_hosts"
    only_known_hosts.write_text("StrictHostKeyChecking yes\n")
    environment = cluster.environment | {"XDG_CONFIG_HOME": str(tmp_path / "config")}

    def as_second_admin(*arguments):
        done = run(cluster.command(*arguments), lab.timeout(300), env=environment)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    login = f"--from={lab.node_address(MASTER)}", f"--identity={lab.folder}/second_admin"
    as_second_admin("site", "add", "home", *login, f"--ssh-config={first_login}")
    for name in OWN_FILES:
        assert (tmp_path / "home" / name).read_text() == (lab.folder / name).read_text()
    for node in cluster.names:
        keys = as_second_admin("ssh", f"--ssh-config={only_known_hosts}", node, "--", "cat .ssh/authorized_keys")
        assert keys.splitlines() == sites.load(tmp_path / "home/site.sls").users.authorized_keys


def project(cluster, name, files):
    """Write a project to the lab's folder; return its Compose file."""
    folder = cluster.lab.folder / name
    folder.mkdir(exist_ok=True)
    for file, text in files.items():
        (folder / file).write_text(text)
    return str(folder / "compose.yaml")


@pytest.mark.set_up
def test_deploy(cluster):
    output = cluster.deploy(MONITOR)
    assert f":{household.PORT}" in output and f"https://{household.HOST_NAME}" in output, output
    cluster.must("deploy", project(cluster, "pinned", {"compose.yaml": PINNED}))
    cluster.must("exec", "pinned", "store", "--", "touch", "/data/kept")
    rows = commands.parsed(cluster.rpiomega("ps", "--json"))
    assert [(row["name"], row["kind"], len(row["nodes"])) for row in rows[:3]] == [
        ("household", "app", 1),
        ("front_web", "service", 2),
        ("pinned_store", "service", 1),
    ]

    # Managers ask for a stack's data at the same moment; a master whose workers wait for each other answers none.
    timeout = f"timeout={cluster.lab.timeout(30):.0f}"
    answers = cluster.salt_all("*", "publish.publish", cluster.names[1], "swarm.find_data", "[[]]", timeout)
    assert [list(answer) for answer in answers.values()] == [[cluster.names[1]]] * 3, answers

    # A minion that kept our modules in memory would mix old and new code after the next update of the formula.
    remote.run_everywhere(cluster.lab, f"printf {remote.quote(PROBE)} | sudo tee {PROBE_PATH}")
    seen = cluster.salt_all("*", "probe_memory.seen")
    remote.run_everywhere(cluster.lab, f"sudo rm {PROBE_PATH}")
    assert seen == dict.fromkeys(cluster.names, [])


def test_a_browser_loads_the_app_by_name(cluster, tmp_path):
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


def deploy_shop(cluster, program):
    """Deploy the project `shop` with this shell script as its program; return the finished process."""
    return cluster.rpiomega("deploy", project(cluster, "shop", SHOP | {"start.sh": program}), "--allow=public:shop")


def wait_for_shop(cluster, version):
    def page():
        address = ingress.resolve(cluster.lab, "shop.local")
        return ingress.get(address, "shop.local", cluster.lab.ca_file).decode()

    assert cluster.wait("https://shop.local", page) == f"hello $USER, version {version}\n"


@needs_ca
def test_build_and_rollback(cluster):
    assert deploy_shop(cluster, SHOP_PROGRAM.format(1)).returncode == 0
    wait_for_shop(cluster, 1)
    record = "sha256sum /etc/rpiomega/secrets/stacks/shop.json"
    before = cluster.on(MASTER, record)
    done = deploy_shop(cluster, "echo no such table: orders; exit 1")
    assert (done.returncode, "no such table: orders" in done.stderr) == (1, True)
    wait_for_shop(cluster, 1)
    assert cluster.on(MASTER, record) == before
    assert deploy_shop(cluster, SHOP_PROGRAM.format(2)).returncode == 0
    wait_for_shop(cluster, 2)
    cluster.must("exec", "shop", "web", "--", "sh", "-c", "echo paid > /data/receipt")
    fetch = "import urllib.request; print(urllib.request.urlopen('https://shop.local').read())"
    assert "version 2" in cluster.must("exec", "household", "notes", "--", "python", "-c", fetch), (
        "an older app knows the name"
    )


def test_a_port_scan_finds_only_ssh_the_ingress_and_the_published_port(cluster):
    """The scan also sends a VXLAN packet to each UDP port, 4789 included."""
    web = f"{household.PORT}/tcp"
    with_web = cluster.running("web") if "ipvs" in cluster.lab.limits else cluster.names
    ingress_address = cluster.lab.address(ingress.HOST)

    def scan(node):
        ipv4, *ipv6 = port_scan.addresses(cluster, node)
        always = {"22/tcp", *["8081/tcp"] * (node == MONITOR)}  # the app's port, on its node
        assert port_scan.open_ports(cluster, node, ipv4) == (always | {web} if node in with_web else always)
        if cluster.on(node, f"ip address show to {ingress_address}"):
            assert port_scan.open_ports(cluster, node, ingress_address) - always - {web} == {"80/tcp", "443/tcp"}
        wlan = [cluster.lab.wlan_address(node)] if cluster.lab.release == "trixie" else []
        for address in ipv6 + wlan:
            assert {"22/tcp"} <= port_scan.open_ports(cluster, node, address) <= always | {web}

    with ThreadPoolExecutor() as pool:
        list(pool.map(scan, cluster.names))


def test_a_container_reaches_no_port_of_the_cluster(cluster):
    """The master has the registry by now. test_isolation.py has the other attacks."""
    cluster.wait_for_first_backups(household.APP)
    for node in (MONITOR, MASTER):
        found = port_scan.open_ports_from(cluster, MONITOR, "household-api", node, cluster.lab.node_address(node))
        assert found - {f"{household.PORT}/tcp", "8081/tcp"} == {"22/tcp"}


def miniflux(cluster, method, path, body=None):
    """Return the response of Miniflux's API, through the ingress."""
    login = base64.b64encode(b"admin:correct-horse").decode()
    address, headers = cluster.lab.address(ingress.HOST), {"Authorization": f"Basic {login}"}
    return json.loads(ingress.request(address, "miniflux.local", cluster.lab.ca_file, method, path, body, headers))


def categories(cluster, timeout=120):
    """Wait until Miniflux answers; return the titles of its categories."""
    listed = cluster.wait("Miniflux", lambda: miniflux(cluster, "GET", "/v1/categories"), timeout)
    return {item["title"] for item in listed}


def check_programs(cluster):
    """Check that Miniflux and Mosquitto run, with their data and the update."""
    assert "Boards" in categories(cluster)
    subscribe = f"mosquitto_sub -h {cluster.lab.node_address(MONITOR)} -t door -C 1 -W 20"
    script = f"head -c 1 /dev/ttyUSB0 && cat /release && {subscribe}"
    assert cluster.must("exec", "mosquitto", "broker", "--", "sh", "-c", script).split() == ["\0new", "open"]


def publish_mosquitto(cluster, script):
    registry.publish_release(engine.connect(), cluster.lab, "eclipse-mosquitto:2", script)


@needs_ca
def test_miniflux_and_mosquitto_run_and_one_is_updated(cluster):
    """Two programs that we did not write; one is replicated. Mosquitto's data is in a volume of its image."""
    example = (household.EXAMPLE.parent / "miniflux/compose.yaml").read_text()
    # The lab's engine would wait 30 s for each first health check (moby#47648).
    example = example.replace("      start_period:", "      start_interval: 2s\n      start_period:")
    passwords = "DB_PASSWORD=battery\nADMIN_PASSWORD=correct-horse\n"
    compose_file = project(cluster, "miniflux", {"compose.yaml": example, ".env": passwords})
    cluster.must("deploy", "--replicate", compose_file, "--node", MASTER, "--address", cluster.lab.address(APP_HOST))
    miniflux(cluster, "POST", "/v1/categories", json.dumps({"title": "Boards"}))
    deploy = "deploy", project(cluster, "mosquitto", MOSQUITTO), "--node", MONITOR
    assert cluster.rpiomega(*deploy, "--yes").returncode == 2
    deploy += "--allow=device:/dev/zero", "--allow=network_mode:host"
    cluster.must(*deploy)
    assert "broker_mosquitto-data" not in cluster.must(*deploy), "the image's volume is still in use"
    cluster.must("run", "mosquitto", "broker", "--", "mosquitto_pub", "-t", "door", "-m", "open", "-r", "-q", "1")

    cluster.must("stop", "mosquitto")
    assert cluster.on(MONITOR, "docker ps -q --filter name=mosquitto-broker") == ""
    cluster.must("start", "mosquitto")
    publish_mosquitto(cluster, "echo new > $out/release")
    outdated = [line for line in cluster.must("update", "--dry-run").splitlines() if "->" in line]
    assert [line.partition(":")[0] for line in outdated] == ["mosquitto"]
    cluster.must("update", "mosquitto")
    cluster.must("restart", "miniflux", "app")
    check_programs(cluster)


@needs_programs
def test_a_failed_update_returns_the_image_and_the_data(cluster):
    publish_mosquitto(cluster, HARMFUL_RELEASE)
    assert cluster.rpiomega("update", "mosquitto").returncode == 1
    check_programs(cluster)
    history = commands.parsed(cluster.rpiomega("history", "mosquitto", "--json"))
    assert [entry["is_current"] for entry in history if entry["outcome"] == "failed"] == [False]


@needs_shop
@needs_programs
def test_the_internet_reaches_only_the_public_app(cluster):
    """tests/modules/ingress/test_ingress_access.py has labels, port 80 and IPv6."""
    private = [household.HOST_NAME, "household-api.local", "miniflux.local", f"{cluster.lab.name}.local"]
    expected = dict.fromkeys(private, 403) | {"shop.local": 200}
    assert internet_client.statuses(cluster.lab, expected) == expected
    rows = commands.parsed(cluster.rpiomega("ps", "--json"))
    assert [name for row in rows for name in row["public"]] == ["shop.local"]


@needs_shop
def test_an_app_reaches_no_private_port_of_another(cluster):
    cluster.wait_for_first_backups(household.APP, "shop")
    node = node_of_app(cluster, "shop")
    assert port_scan.servers_reached(cluster, MONITOR, "household-api", node, "shop-web", "shop_supervisor") == set()


@needs_backups_and_alerts
def test_back_up_and_restore_an_app(cluster):
    list_backups = ("backup", "list", "--app", household.APP, "--json")
    cluster.wait("the first backup, which nobody has asked for", lambda: json.loads(cluster.must(*list_backups)))
    cluster.must("backup", "now")
    assert f"{household.APP} started from" in cluster.must("backup", "drill")
    cluster.must("backup", "kit", "--out", cluster.kit)
    cluster.must("backup", "kit", "--check", cluster.kit)
    for timer in ("rpiomega-backup", "rpiomega-backup-drill"):
        remote.run_everywhere(cluster.lab, f"systemctl is-active {timer}.timer")

    mistake = "import sqlite3; sqlite3.connect('/data/notes.db', isolation_level=None).execute('DELETE FROM entries')"
    cluster.must("exec", "household", "notes", "--", "python", "-c", mistake)
    with pytest.raises(engine.LabError, match="notes lacks"):
        household.check(cluster.lab)
    cluster.must("restore", "app", household.APP, "--yes")
    household.check(cluster.lab)


@needs_a_backup
@needs_shop
def test_a_sealed_copy_serves_a_deleted_file(cluster):
    """test_backup.py has real programs, the packet capture and the expiry."""
    cluster.must("exec", "shop", "web", "--", "rm", "/data/receipt")
    cluster.must("try", "shop")
    address = cluster.wait("the copy's name", lambda: ingress.resolve(cluster.lab, "shop-try.local"))
    assert ingress.get(address, "shop-try.local", cluster.lab.ca_file, "/receipt") == b"paid\n"
    assert internet_client.statuses(cluster.lab, ["shop-try.local"]) == {"shop-try.local": 403}
    cluster.must("exec", "shop", "web", "--", "test", "!", "-e", "/data/receipt")
    cluster.must("try", "shop", "--stop")


@needs_a_backup
@needs_programs
def test_an_apps_file_is_edited_copied_and_restored(cluster, tmp_path, monkeypatch):
    monkeypatch.setenv("VISUAL", "echo '# edited' >>")
    cluster.must("edit", "mosquitto:/mosquitto/config/mosquitto.conf")
    cluster.must("cp", "mosquitto:./mosquitto.conf", str(tmp_path))
    assert (tmp_path / "mosquitto.conf").read_text() == MOSQUITTO["mosquitto.conf"] + "# edited\n"
    cluster.must("restore", "file", "mosquitto:./mosquitto.conf", "--yes")
    cluster.must("cp", "mosquitto:./mosquitto.conf", str(tmp_path))
    assert (tmp_path / "mosquitto.conf").read_text() == MOSQUITTO["mosquitto.conf"]
    config = cluster.must("config", "miniflux")
    assert "ADMIN_PASSWORD" in config and "correct-horse" not in config and "battery" not in config


@needs_a_backup
def test_verify_doctor_and_status_find_nothing(cluster, tmp_path, monkeypatch):
    cluster.must("verify")
    secrets = cluster.on(MASTER, PLANT_SECRETS).splitlines()
    monkeypatch.chdir(tmp_path)
    cluster.must("doctor", "--report")
    (report,) = (file.read_text() for file in tmp_path.glob("rpiomega-report-*"))
    assert [secret for secret in [*secrets, TOPIC] if secret and secret in report] == []
    assert re.search(r"\(commit \w+.*rpiomega up: done.*slowest on.*Hash Sum mismatch", report, re.DOTALL), report
    assert not re.search(r"(?m)^\w[\w ]{14} error: ", report), report
    status = commands.parsed(cluster.rpiomega("status", "--json"))
    assert status["findings"] == []
    counts = {service["name"]: (service["running"], service["desired"]) for service in status["services"]}
    (row,) = commands.parsed(cluster.rpiomega("ps", "household", "--json"))
    assert counts["household"] == (row["running"], row["desired"])
    assert (status["swarm"]["voters"], status["swarm"]["up"], status["swarm"]["quorum"]) == (3, 3, True)
    cluster.on(MASTER, "touch /run/before-the-apply")
    cluster.assert_converged()
    # restic touches the cache of each repository that it opens.
    caches = "find /var/cache/rpiomega/restic -mindepth 1 -maxdepth 1 -type d"
    assert cluster.on(MASTER, f"{caches} -newer /run/before-the-apply").split() == []


@needs_shop
@needs_programs
def test_dashboard(cluster, tmp_path):
    cluster.must("dashboard", "--export", str(tmp_path / "dashboard.html"))
    for page in ((tmp_path / "dashboard.html").read_text(), ingress.dashboard(cluster.lab, password(cluster))):
        tiles, sections = dashboard_data.tiles(page), dashboard_data.sections(page)
        assert [name for name in cluster.names if name not in sections["nodes"]] == []
        assert {name: tile.split()[0] for name, tile in tiles.items()} == dict.fromkeys(
            ["front", "household", "miniflux", "mosquitto", "pinned", "shop"], "Running"
        )
        assert household.HOST_NAME in tiles["front"] and "mosquitto was deployed" in sections["events"]
    with pytest.raises(engine.LabError, match="401"):
        ingress.dashboard(cluster.lab, "wrong")
    assert 'data-host="miniflux.local"' in page
    secret = password(cluster)
    icon = cluster.wait("Miniflux's own icon", lambda: ingress.dashboard(cluster.lab, secret, "/icons/miniflux.local"))
    assert icon.startswith("data:image/png;base64,")


def password(cluster):
    return cluster.must("dashboard", "--password").strip()


def test_ps_logs_exec_and_ssh(cluster):
    (app,) = commands.parsed(cluster.rpiomega("ps", "notes", "--json"))
    assert (app["name"], app["running"], app["nodes"]) == ("household", 6, [cluster.node_of("db")])
    assert f"https://{household.HOST_NAME}" in cluster.must("ps", household.STACK)
    assert "rpiomega-ingress" in cluster.must("ps", "--all")
    assert "GET /" in cluster.must("logs", "notes")

    node = commands.parsed(cluster.rpiomega("top", "household", "--json"))[cluster.node_of("db")]
    assert any(one["owner"]["service"] == "db" and one["memory"] for one in node["consumers"])
    stored = [item for disk in node["disks"] for item in disk["items"] if item["owner"]["service"] == "db"]
    assert any(item["kind"] == "data" and item["size"] > 10**6 for item in stored)

    # Each web replica has logged the requests of `household.check`.
    lines = cluster.must("logs", "front_web").splitlines()
    assert {line.partition("@")[2].split()[0] for line in lines if "GET /" in line} >= set(cluster.running("web"))

    def attach(*arguments, stdin=""):
        command, environment = cluster.command(*arguments), cluster.environment
        timeout = cluster.lab.timeout(120)
        done = subprocess.run(
            command, input=stdin, stdout=subprocess.PIPE, text=True, env=environment, timeout=timeout, check=False
        )
        return done.returncode, done.stdout

    assert attach("exec", "household", "db", "--", "psql", "-U", "postgres", "-At", stdin="SELECT 6 * 7") == (0, "42\n")
    other = cluster.running("web")[-1]
    assert attach("exec", "front", "web", "--node", other, stdin="exit 7") == (7, "")
    assert attach("ssh", other, "--", "hostname; exit 3") == (3, f"{other}\n")


def test_a_compose_project_is_imported_in_place_and_exported(cluster):
    """test_import_home.py has a whole home with real programs, other boards, and power cuts."""
    folder = "/home/pi/diary"
    write = "echo first > /data/day && chown 1234:99 /data/day && chmod 640 /data/day"
    read = "stat -c '%u:%g %a' /data/day && cat /data/day"

    def plain_compose(node, *arguments):
        return cluster.on(node, f"cd {folder} && {remote.quote('docker', 'compose', *arguments)}")

    remote.run(cluster.lab, MONITOR, f"mkdir {folder} && printf %s {remote.quote(DIARY)} > {folder}/compose.yaml")
    try:
        plain_compose(MONITOR, "up", "--detach")
        plain_compose(MONITOR, "exec", "-T", "main", "sh", "-c", write)
        cluster.must("import", f"pi@{cluster.lab.node_address(MONITOR)}", "diary", "--node", MONITOR, "--yes")
        assert (cluster.lab.folder / "apps/diary/compose.yaml").read_text() == DIARY
        cluster.must("exec", "diary", "main", "--", "sh", "-c", "echo second >> /data/day")
        assert cluster.on(MONITOR, "cat /var/lib/docker/volumes/diary_data/_data/day") == "first"

        cluster.must("export", "diary", f"pi@{cluster.lab.node_address(VICTIM)}:{folder}")
        plain_compose(VICTIM, "up", "--detach")
        assert plain_compose(VICTIM, "exec", "-T", "main", "sh", "-c", read) == "1234:99 640\nfirst\nsecond"
    finally:  # later steps expect no other app
        cluster.rpiomega("rm", "diary", "--volumes", "--yes")
        for node in (MONITOR, VICTIM):
            cluster.on(node, f"cd {folder} && docker compose down --volumes && rm -r {folder}", check=False)
    assert "diary" not in yaml.safe_load(cluster.lab.site_file.read_text())["rpiomega"].get("apps", {})


@needs_programs
def test_an_app_moves_with_its_data(cluster):
    cluster.must("move", household.APP, "--to", VICTIM, "--yes")
    household.check(cluster.lab)
    assert cluster.node_of("db") == VICTIM
    miniflux(cluster, "POST", "/v1/categories", json.dumps({"title": "Moved"}))
    cluster.must("move", "miniflux", "--to", VICTIM, "--yes")
    assert node_of_app(cluster, "miniflux") == VICTIM and "Moved" in categories(cluster)


@needs_backups_and_alerts
@needs_shop
@needs_programs
def test_salt_operates_apps_without_the_workstation(cluster):
    """tests/modules/apps/test_app_salt.py has the failures."""
    assert cluster.salt_all("*", "app.list")[MONITOR]["mosquitto"] == {"broker": "running"}
    assert cluster.salt(MONITOR, "app.restart", "mosquitto") == {"broker": "running"}

    target = MONITOR if node_of_app(cluster, "shop") == MASTER else MASTER
    cluster.on(MASTER, f"salt-call app.move shop {target} force=True", timeout=300)
    assert node_of_app(cluster, "shop") == target
    wait_for_shop(cluster, 2)
    assert cluster.on(MASTER, "grep -rlF 'hello $USER' /var/cache/salt/master/jobs /var/log/salt || true") == ""


@needs_backups_and_alerts
@needs_programs
def test_the_cluster_updates_an_app_by_itself_and_a_rollback_stays(cluster):
    """test_unattended_updates.py has the systemd unit, the bad releases and the power cuts."""
    phone = Ntfy(cluster.lab)
    publish_mosquitto(cluster, "touch $out/unattended")
    cluster.must("deploy", project(cluster, "mosquitto", MOSQUITTO), "--update=auto")
    cluster.on(MASTER, f"salt {MASTER} app.auto_update now=True", timeout=300)
    script = "test -e /unattended && mosquitto_pub -t door -m broken -r -q 1"
    cluster.must("exec", "mosquitto", "broker", "--", "sh", "-c", script)
    assert [message["title"] for message in phone.take_messages(1)] == ["Updated mosquitto"]

    cluster.must("rollback", "mosquitto", "--with-data", "--yes")
    cluster.on(MASTER, f"salt {MASTER} app.update mosquitto", timeout=300)
    check_programs(cluster)


def node_of_app(cluster, app):
    (node,) = commands.parsed(cluster.rpiomega("ps", app, "--json"))[0]["nodes"]
    return node


def restore_miniflux_from(cluster, former_node, *options):
    miniflux(cluster, "POST", "/v1/categories", json.dumps({"title": "Mistake"}))
    assert former_node in cluster.must("restore", "app", "miniflux", "--yes", *options)
    assert categories(cluster) == {"All", "Boards", "Moved"}


@needs_backups_and_alerts
@needs_apps_on_the_victim
def test_a_power_cut_fails_the_replicated_app_over_and_sends_alerts(cluster):
    """The standby has just lost its images, and the household has the usual mounts and `restart: always`.

    tests/faults/test_replication.py counts the lost writes, and `make bench` the seconds.
    """
    (app,) = commands.parsed(cluster.rpiomega("ps", "miniflux", "--json"))
    cluster.on(app["replica"]["standby"], "docker system prune --all --force")
    cluster.must("backup", "now", VICTIM)
    phone, others = Ntfy(cluster.lab), cluster.others(VICTIM)
    reports = FailoverReports(cluster, "miniflux", VICTIM)
    miniflux(cluster, "POST", "/v1/categories", json.dumps({"title": LAST_WRITE}))
    with cluster.powered_off(VICTIM):
        reports.await_forecast()
        cluster.wait(
            f"the swarm to report {VICTIM} as down",
            lambda: any(row.startswith(f"{VICTIM} Down") for row in cluster.swarm_nodes()),
        )
        status = cluster.rpiomega("status", "--json")
        page = ingress.dashboard(cluster.lab, password(cluster))
        sections = dashboard_data.sections(page)
        reports.check_during(status, page, plain_host="household-api.local")
        copied = categories(cluster, timeout=180)
        assert {"Boards", "Moved"} <= copied
        reports.check_backup()
        later_page = ingress.dashboard(cluster.lab, password(cluster))
        failover, alert = sorted(phone.take_messages(2), key=lambda message: "miniflux" not in message["title"])
        assert cluster.running("db", others) == [], "the database runs on a node that does not have its data"
        for host in (ingress.HOST, APP_HOST):
            show_address = f"ip address show to {cluster.lab.address(host)}"
            assert len([other for other in others if cluster.on(other, show_address)]) == 1
        own_address = cluster.lab.address(APP_HOST)
        assert urls.request(f"http://{own_address}:8070/healthcheck").ok
        assert ingress.request(own_address, "miniflux.local", cluster.lab.ca_file, "GET", "/healthcheck") == b"OK"
        restore_miniflux_from(cluster, VICTIM, "--at", reports.cut_at)
    assert VICTIM in alert["title"] and node_of_app(cluster, "miniflux") in failover["title"]
    assert status.returncode == 1
    findings = json.loads(status.stdout)["findings"]
    assert any("household is down" in finding["message"] for finding in findings), findings
    assert "household" in sections["findings"] and VICTIM in sections["findings"], sections
    household.check(cluster.lab, timeout=240)
    assert cluster.node_of("db") == VICTIM
    cluster.wait_healthy()
    assert "Traceback" not in cluster.on(VICTIM, "journalctl -b -u rpiomega-autostart -u 'rpiomega-catch-up*'")
    assert [message["title"] for message in phone.take_messages(1)] == [f"Resolved: {alert['title']}"]
    reports.check_loss(failover, later_page)
    if LAST_WRITE not in copied:
        reports.check_kept(LAST_WRITE)


@needs_ca
def test_maintenance(cluster):
    node = cluster.node_of("db")
    cluster.must("maintenance", node)
    assert cluster.on(node, "docker ps -q --filter label=rpiomega.app") == ""
    cluster.wait("web to run on the other nodes", lambda: cluster.running("web") == cluster.others(node))
    cluster.must("maintenance", node, "--end")
    household.check(cluster.lab)
    household.check_by_name(cluster.lab)


def test_the_masters_archive_has_its_secrets(cluster, tmp_path):
    """test_lost_master.py replaces a master from such an archive, which takes five minutes."""
    archive, phrase = str(tmp_path / "master.tar.age"), tmp_path / "passphrase"
    phrase.touch(0o600)
    phrase.write_text("correct horse battery staple")
    cluster.must("backup", "master", archive, "--passphrase-file", str(phrase))
    cluster.must("backup", "master", archive, "--check", "--passphrase-file", str(phrase))


@pytest.mark.story("faults")
@needs_programs
def test_a_replicated_app_leaves_a_node_whose_docker_hangs(cluster):
    """tests/faults/test_partial_faults.py hangs the other daemons."""
    miniflux(cluster, "POST", "/v1/categories", json.dumps({"title": "Before the hang"}))
    written = time.monotonic()

    def is_copied():
        elapsed = time.monotonic() - written - Timing().tick  # the status may be one tick old
        (app,) = commands.parsed(cluster.rpiomega("ps", "miniflux", "--json"))
        age = app["replica"]["copy_age"]
        return age is not None and age < elapsed

    cluster.wait("a copy", is_copied, timeout=180)
    node = node_of_app(cluster, "miniflux")
    list_containers = "docker ps -q --filter name=miniflux-app"
    cluster.on(node, "pkill -STOP -x dockerd")
    try:
        others = cluster.others(node)
        cluster.wait("the failover", lambda: any(cluster.on(other, list_containers) for other in others), timeout=240)
        assert "Before the hang" in categories(cluster)
        assert cluster.on(node, "pgrep -x miniflux", check=False) == ""
    finally:
        cluster.on(node, "pkill -CONT -x dockerd")
    cluster.wait_healthy()
    household.check(cluster.lab)


@pytest.mark.story("faults")
def test_an_app_waits_for_its_disk_and_returns_with_it(cluster):
    def is_reported():
        findings = json.loads(cluster.rpiomega("status", "--json").stdout)["findings"]
        return any("/mnt/photos" in finding["message"] for finding in findings)

    cluster.on(MASTER, ADD_PHOTO_DISK)
    cluster.must("deploy", project(cluster, "album", {"compose.yaml": ALBUM}), "--node", MASTER, "--allow=all")
    cluster.on(MASTER, f"mv /var/lib/photos.img /var/lib/unplugged.img && {usb_disk.failure_script('/mnt/photos')}")
    cluster.wait("status to name the disk", is_reported)
    cluster.wait("the app to stop", lambda: not cluster.on(MASTER, "docker ps -q --filter name=album-main"))

    cluster.on(MASTER, "mv /var/lib/unplugged.img /var/lib/photos.img")
    read_log = "docker exec album-main-1 cat /photos/log"
    cluster.wait("the second start", lambda: cluster.on(MASTER, read_log).split() == ["start", "start"])
    cluster.wait_healthy()
    cluster.must("rm", "album", "--volumes", "--yes")


@pytest.mark.story("cloud")
@needs_shop  # its build starts the registry, whose port is expected
def test_a_cloud_node_joins_runs_only_what_asks_for_it_and_leaves(cluster):
    """test_cloud_nodes.py has the second provider, a VPS, and the faults."""
    name, entry = next(iter(demo.cloud_nodes().items()))
    cluster.must("deploy", str(everywhere.COMPOSE_FILE))
    cluster.edit_site(nodes={name: entry})
    cluster.must("cloud", "up")
    everywhere.check(cluster.lab, name, [*cluster.names, name])
    assert cluster.on(name, f"docker ps -aq --filter name={household.STACK}") == ""
    cluster.must("status")
    master = MASTER, cluster.lab.node_address(MASTER)
    of_cluster = {f"{port}/tcp" for port in (2377, 4505, 4506, 5487, 5490, 7946, 8300, 8301, 8302)}
    assert port_scan.open_ports_from(cluster, name, "", *master) == of_cluster
    assert port_scan.open_ports_from(cluster, name, everywhere.SERVICE, *master) == set()

    cluster.must("cloud", "down", name, "--yes")
    assert commands.parsed(cluster.rpiomega("cloud", "list", "--json")) == []
    assert [row.split()[0] for row in cluster.swarm_nodes()] == sorted(cluster.names)
    household.check(cluster.lab)


@pytest.mark.story("upgrade")
@needs_a_backup
def test_upgrade(cluster):
    traefik = Ingress().image
    cluster.edit_site(docker={"version": NEWER}, ingress={"image": traefik})
    cluster.must("upgrade")
    show_image = "docker inspect -f '{{.Config.Image}}' $(docker ps -q --filter name=rpiomega-ingress_traefik)"
    cluster.wait("the new Traefik", lambda: {cluster.on(node, show_image) for node in cluster.names} == {traefik})
    versions = remote.run_everywhere(cluster.lab, "dpkg-query -W -f '${Version}' docker-ce")
    assert [node for node, version in versions.items() if NEWER not in version] == []
    household.check(cluster.lab)


def backup_credentials(cluster, node):
    """Return file -> digest, for a node's repository URL, password and B2 key."""
    lines = cluster.on(node, "cd /etc/rpiomega/backup && sha256sum repository password aws").splitlines()
    return {name: digest for digest, name in map(str.split, lines)}


def renewed(cluster, node, before):
    """Return the names of the `backup_credentials` that have changed."""
    return {name for name, digest in backup_credentials(cluster, node).items() if digest != before[name]}


@pytest.mark.story("eviction")
@needs_a_backup
@needs_shop
@needs_apps_on_the_victim
def test_a_stolen_manager_is_evicted_and_replaced(cluster):
    """The stolen board keeps running until it is replaced. test_stolen_board.py has a worker and the master.

    test_replicated_nodes.py checks the data of a replicated app whose primary is lost.
    """
    cluster.must("backup", "now", VICTIM)
    site, before = cluster.lab.site_file.read_text(), backup_credentials(cluster, VICTIM)
    still_valid = thief.steal(cluster, VICTIM)
    cluster.must("remove", VICTIM, "--compromised", "--yes", *cluster.admin_key)
    assert still_valid() == []

    cluster.lab.site_file.write_text(site)
    cluster.new_cards(VICTIM)
    cluster.must("bootstrap", MASTER)
    cluster.must("replace", VICTIM, "--yes", *cluster.admin_key)
    assert renewed(cluster, VICTIM, before) == {"repository", "password", "aws"}
    household.check(cluster.lab)
    assert cluster.node_of("db") == VICTIM
    cluster.must("exec", "pinned", "store", "--", "test", "-e", "/data/kept")

    old_ca = cluster.lab.ca_file.read_text()
    cluster.must("ca", "--out", str(cluster.lab.ca_file))
    assert cluster.lab.ca_file.read_text() != old_ca
    wait_for_shop(cluster, 2)
    delete = ("backup", "delete", VICTIM, "--yes", *cluster.admin_key)
    assert cluster.rpiomega(*delete).returncode == 1, "the retired repository has the only backup"
    cluster.must("backup", "now")
    cluster.must(*delete)
    cluster.wait_healthy()


@pytest.mark.story("restore")
@needs_a_backup
@needs_shop
@needs_programs
def test_restore_the_cluster_after_all_cards_and_the_workstation_burnt(cluster, tmp_path):
    """The owner has the kit, the disk, and the SSH key of the blank boards. B2 is out of reach.

    At the end, another apply changes nothing, not even the apps and stacks.
    """
    cluster.must("backup", "now")
    swarm = cluster.swarm_id()
    cluster.new_cards(*cluster.names)
    cluster.forget_host_keys(*cluster.names)
    usb_disk.attach(cluster.lab, MONITOR)

    home = tmp_path / "home"
    (home / "site").mkdir(parents=True)
    environment = {
        "HOME": str(home),
        "PATH": os.defpath,
        **engine.inherited_environment(*engine.PROXY_VARIABLES, "RPIOMEGA_DEBIAN_MIRROR"),
    }
    ssh_config = home / "ssh_config"  # ssh ignores HOME
    ssh_config.write_text(f"IdentityFile {cluster.lab.key}\nUserKnownHostsFile {cluster.lab.known_hosts}\n")
    command = cluster.command("restore", "cluster", "--from", cluster.kit, f"--ssh-config={ssh_config}")
    with b2_container.unreachable(engine.connect(), cluster.lab):
        done = run(command, cluster.lab.timeout(2400), cwd=home / "site", env=environment)
    # The kit restores everything, but cannot revoke the B2 keys of the lost boards.
    assert (done.returncode, "lost:" in done.stdout) == (1, False), done.stdout + done.stderr
    assert "next: rpiomega backup init" in done.stderr, done.stdout + done.stderr

    household.check(cluster.lab)
    household.check_by_name(cluster.lab)  # the devices still trust the CA
    wait_for_shop(cluster, 2)
    check_programs(cluster)
    cluster.must("exec", "pinned", "store", "--", "test", "-e", "/data/kept")
    cluster.must("backup", "init", *cluster.admin_key)
    assert sites.load(home / "site/site.sls").nodes == sites.load(cluster.lab.site_file).nodes
    assert cluster.swarm_id() == swarm
    cluster.wait_healthy()
    cluster.assert_converged()


@needs_shop
@pytest.mark.needs("test_restore_the_cluster_after_all_cards_and_the_workstation_burnt")
def test_rm_keeps_the_data_until_volumes_is_given(cluster):
    """A daily step that comes last, because the stories use the shop."""
    node = node_of_app(cluster, "shop")
    cluster.must("rm", "shop", "--yes")
    assert "shop" not in cluster.on(MASTER, "docker service ls") + cluster.on(node, "docker ps")
    assert cluster.on(node, "docker ps -aq --filter label=rpiomega.app=shop") == ""
    # Swarm deletes the container of a removed task in the background.
    cluster.wait("the stopped supervisor to go", lambda: "shop" not in cluster.on(node, "docker ps -a"))
    assert "version 2" in cluster.on(node, "cat /srv/rpiomega-data/shop/volumes/data/index.html")
    cluster.must("rm", "shop", "--volumes", "--yes")
    cluster.on(node, "test ! -e /srv/rpiomega-data/shop")
    folders = "/etc/rpiomega /var/lib/rpiomega /var/cache/salt /run/rpiomega"
    assert cluster.on(MASTER, f"grep -rlE 'hello [$]+USER' {folders} || true") == "", "a value of its .env is left"
