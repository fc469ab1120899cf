"""
The tests of apps that need a reboot, the ingress, Salt or real backups.

tests/modules/*/test_app_*.py has the others.

Each test has an app of its own.
"""

import contextlib
import ipaddress
import json
import re
import textwrap
from concurrent.futures import ThreadPoolExecutor

import commands
import pytest
from lab_cluster import Cluster, reboot

from omega.apps.model import naming
from omega.system import consul_agent, layout
from rpiomega_lab import engine, household, ingress, registry

pytestmark = pytest.mark.long
MASTER = "rpiomega-master"
NODE, OTHER = "rpiomega-3", "rpiomega-2"
# The stand-in has no init, and a shell as PID 1 ignores SIGTERM.
HEADER = """\
x-base: &base {image: "python:3-slim", init: true}
x-web: &web {<<: *base, command: python -m http.server -d /www 8000}
x-idle: &idle {<<: *base, command: sleep infinity, healthcheck: {test: "true", interval: 1s}}
"""


class Project:
    """A Compose project in a folder, and the commands for its app."""

    def __init__(self, cluster, folder):
        self.cluster, self.folder, self.name = cluster, folder, folder.name
        self.data = f"/srv/rpiomega-data/{self.name}"

    def write(self, compose="", **files):
        """Write compose.yaml, and other files, in whose names `__` stands for a slash."""
        for name, text in (
            {"compose.yaml": HEADER + textwrap.dedent(compose)} if compose else {}
        ).items() | files.items():
            path = self.folder / name.replace("__", "/")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        return self

    def deploy(self, *options, node=NODE):
        if node:
            options += ("--node", node)
        return self.cluster.rpiomega("deploy", str(self.folder / "compose.yaml"), "--allow=all", *options)

    def must_deploy(self, *options, node=NODE):
        done = self.deploy(*options, node=node)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def run(self, service, script):
        return self.cluster.must("exec", self.name, service, "--", "sh", "-c", script).strip()

    def row(self):
        return commands.parsed(self.cluster.rpiomega("ps", self.name, "--json"))[0]

    def get(self, name, path="/"):
        lab = self.cluster.lab
        return ingress.get(lab.address(ingress.HOST), f"{name}.local", lab.ca_file, path).decode().strip()

    def started(self):
        """Return the start times of the running containers on NODE."""
        containers = f"docker ps -q --filter label=rpiomega.app={self.name}"
        return self.cluster.on(NODE, f"{containers} | xargs -r docker inspect -f '{{{{.State.StartedAt}}}}' | sort")

    def wait_running(self):
        self.cluster.wait(self.name, lambda: (row := self.row())["running"] == row["desired"] and not row["status"])


@pytest.fixture(scope="module")
def cluster(restore_lab):
    cluster = Cluster(restore_lab("managers"))
    cluster.must("ca", "--out", str(cluster.lab.ca_file))
    return cluster


@pytest.fixture
def project(cluster, tmp_path):
    """`project(name)` returns a Project, which is removed with its data after a test."""
    names = []

    def create(name):
        names.append(name)
        return Project(cluster, tmp_path / name)

    yield create
    for name in reversed(names):
        cluster.rpiomega("rm", name, "--volumes", "--yes")
    for item in commands.parsed(cluster.rpiomega("kept", "ls", "--json")):  # `rm` spares the copies of host paths
        cluster.must("kept", "rm", item["app"], f"{item['node']}:{item['name']}", "--yes")


def findings(cluster, check="service", field="message"):
    result = json.loads(cluster.rpiomega("status", "--json").stdout)
    return [finding[field] for finding in result["findings"] if finding["check"] == check]


def move_as_status_says(cluster, check):
    def hints():
        return [hint for hint in findings(cluster, check, "hint") if hint.startswith("rpiomega move")]

    (hint,) = set(cluster.wait("status to suggest a move", hints))
    cluster.must(*hint.split()[1:], "--yes")
    assert hints() == []


def test_the_ingress_reaches_services_on_the_network_of_the_host_or_of_a_vpn(cluster, project):
    app = project("lacks").write(
        """
        services:
          vpn:
            <<: *idle
            privileged: true
            ports: ["127.0.0.1:8101:8000"]
          client:
            <<: *web
            network_mode: service:vpn
            volumes: ["./www:/www:ro"]
            x-ingress: {name: tunnelled, port: 8000}
          hub:
            <<: *base
            command: python -m http.server -d /www 8102
            network_mode: host
            volumes: ["./www:/www:ro"]
            x-ingress: {name: hub, port: 8102}
          panel:
            <<: *idle
            network_mode: host
        """,
        www__page="hello",
    )
    app.must_deploy()
    app.run("vpn", "mount -t tmpfs none /tmp")
    assert app.run("panel", "wget -qO- http://localhost:8102/page") == "hello"
    assert [app.get(name, "/page") for name in ("tunnelled", "hub")] == ["hello"] * 2
    cluster.on(NODE, "python3 -c \"import socket; socket.create_connection(('127.0.0.1', 8101))\"")
    with pytest.raises(engine.LabError):
        household.request("GET", f"http://{cluster.lab.node_address(NODE)}:8101")


JOBS = """
services:
  migrate:
    <<: *base
    command: sh /migrate.sh
    volumes: ["data:/www", "./migrate.sh:/migrate.sh:ro"]
  seed:
    <<: *base
    command: sh -c "sleep 15; echo seed >> /www/log"
    volumes: ["data:/www"]
  web:
    <<: *web
    volumes: ["data:/www"]
    depends_on: {migrate: {condition: service_completed_successfully}}
    x-ingress: {name: jobs, port: 8000}
  quiet:  # exits with 0 when it is stopped, like a job
    <<: *idle
    command: sh -c "trap 'exit 0' TERM; sleep infinity & wait"
volumes: {data: {}}
"""


def test_a_job_runs_once_despite_a_reboot_and_a_maintenance(cluster, project):
    app = project("jobs").write(JOBS, **{"migrate.sh": "echo migrate >> /www/log"})
    app.must_deploy()
    cluster.wait("the seed job", lambda: app.row()["services"]["seed"] == "finished")

    before = app.started()
    cluster.on(cluster.master, "docker service update --force --quiet jobs_supervisor")
    cluster.on(NODE, "docker kill $(docker ps -q --filter label=rpiomega.supervisor=jobs)")
    cluster.wait("a new supervisor", lambda: app.get("jobs", "/log"))
    assert app.started() == before

    reboot(cluster.lab, NODE)
    app.wait_running()
    cluster.must("maintenance", NODE)
    assert app.started() == ""
    cluster.must("maintenance", NODE, "--end")
    app.wait_running()
    assert app.row()["services"] == {"migrate": "finished", "seed": "finished", "web": "running", "quiet": "running"}
    assert app.run("web", "cat /www/log").split() == ["migrate", "seed"]
    cluster.wait("the node's other services, such as Traefik", lambda: findings(cluster) == [])


SCHEDULED = """
services:
  web: {<<: *idle, volumes: ["data:/data"]}
  tool: {<<: *base, command: sh -c "exit 3", profiles: [tools]}
volumes: {data: {}}
x-jobs:
  tick: {schedule: "* * * * *", exec: web, command: [sh, -c, "date +%H:%M >> /data/ticks"]}
  broken: {schedule: "@yearly", run: tool}
"""


def test_a_scheduled_job_runs_once_a_minute_on_the_apps_node_after_a_move_and_a_boot(cluster, project):
    def ticks():
        return app.run("web", "cat /data/ticks 2>&- || true").split()

    def await_tick():
        before = len(ticks())
        cluster.wait("the job to run", lambda: len(ticks()) > before)

    def nodes_with_timer():
        script = "systemctl list-units --plain --no-legend 'rpiomega-job@cron.tick.timer'"
        return [node for node in (NODE, OTHER) if cluster.on(node, script)]

    app = project("cron").write(SCHEDULED)
    app.must_deploy()
    cluster.wait_for_first_backups("cron")
    await_tick()
    assert nodes_with_timer() == [NODE]
    assert "ticks" not in cluster.on(NODE, "systemctl cat rpiomega-job@cron.tick.timer rpiomega-job@cron.tick.service")

    cluster.must("move", "cron", "--to", OTHER, "--yes")
    await_tick()
    assert nodes_with_timer() == [OTHER]

    reboot(cluster.lab, OTHER)  # only the supervisor asks for the timers now
    app.wait_running()
    await_tick()
    minutes = ticks()
    assert len(minutes) == len(set(minutes))
    cluster.wait("the job's result", lambda: app.row()["jobs"]["tick"]["state"] == "succeeded")

    assert cluster.rpiomega("run", "cron", "broken").returncode == 3
    assert len(findings(cluster, "job")) == 1
    cluster.must("rm", "cron", "--volumes", "--yes")
    cluster.wait("the timer to go", lambda: nodes_with_timer() == [])


def test_system_paths_return_after_a_reboot_and_none_becomes_a_directory(cluster, project):
    """/run/late.sock stands for a socket or device that appears after dockerd has started."""
    cluster.on(NODE, "touch /run/late.sock")
    app = project("usual").write(
        """
        services:
          web:
            <<: *idle
            restart: always
            volumes:
              - /etc/timezone:/etc/timezone:ro
              - /etc/localtime:/etc/localtime:ro
              - /var/run/docker.sock:/var/run/docker.sock
              - /run/late.sock:/late.sock
              - /run/transcode:/transcode
          sidecar:
            <<: *idle
            restart: always
            volumes_from: [web]
        """
    )
    app.must_deploy()
    reboot(cluster.lab, NODE)
    cluster.wait("status to name the socket", lambda: any("/run/late.sock" in line for line in findings(cluster)))
    cluster.on(NODE, "test ! -e /run/late.sock && test ! -e /run/rpiomega/apps/usual/timezone")
    cluster.on(NODE, "touch /run/late.sock")
    app.wait_running()
    for service in ("web", "sidecar"):
        app.run(service, "test -f /etc/timezone && test -f /late.sock && test -d /transcode")


def test_a_first_version_gets_its_name_although_a_side_service_fails(cluster, project):
    """Like Beszel, whose agent needs a key from the page of its hub."""
    compose = """
        services:
          hub: {<<: *web, ports: ["8104:8000", "8105:8001"], volumes: ["./www:/www:ro"]}
          agent: {<<: *base, command: "sleep ${KEY}", restart: unless-stopped}
        """
    app = project("beszel").write(compose, www__page="key", **{".env": "KEY=missing"})
    done = app.deploy()
    assert (done.returncode, "https://beszel.local" in done.stdout) == (1, True), done.stdout + done.stderr
    assert app.get("beszel", "/page") == "key"
    assert "https://beszel.local" in app.write(**{".env": "KEY=infinity"}).must_deploy()
    clients = re.findall(r"(?m)^hub-1 .*?([\d.]+) - - .*GET /page", cluster.must("logs", "beszel"))
    assert ipaddress.ip_address(clients[0]) in ipaddress.ip_network("172.16.0.0/12")  # docs/how-to/names.md


TLS_SERVER = """\
import http.server, ssl
server = http.server.HTTPServer(("", 8443), http.server.SimpleHTTPRequestHandler)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("/srv/both.pem")
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
"""


def test_traefiks_labels_and_a_name_for_port_443(cluster, project):
    generate = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=x -keyout - 2>/dev/null"
    app = project("proxied").write(
        """
        services:
          secure:
            <<: *base
            command: python /srv/server.py
            working_dir: /srv
            ports: ["443:8443"]
            volumes: ["./srv:/srv:ro"]
          first: &labelled
            <<: *web
            expose: [8000]
            networks: [proxy]
            volumes: ["./first:/www:ro"]
            labels: ["traefik.enable=true", "traefik.http.routers.first.rule=Host(`first.local`)"]
          second:
            <<: *labelled
            volumes: ["./second:/www:ro"]
            labels:
              traefik.http.routers.second.rule: Host(`second.local`) && PathPrefix(`/page`)
              traefik.http.routers.second.tls.certresolver: letsencrypt
              traefik.http.services.second.loadbalancer.server.port: "8000"
        networks: {proxy: {external: true}}
        """,
        first__page="first",
        second__page="second",
        srv__page="secure",
        **{"srv__server.py": TLS_SERVER, "srv__both.pem": cluster.on(NODE, generate)},
    )
    app.must_deploy("--ingress", "secure")
    assert [app.get(name, "/page") for name in ("first", "second", "secure")] == ["first", "second", "secure"]
    app.must_deploy()  # the name is remembered

    neighbour = project("neighbour").write(
        "services: {a: {<<: *idle, networks: [proxy]}}\nnetworks: {proxy: {external: true}}"
    )
    neighbour.must_deploy(node="")
    assert neighbour.run("a", "wget -qO- http://first:8000/page") == "first"
    cluster.must("move", "proxied", "--to", OTHER, "--yes")  # with the app that shares its network
    assert neighbour.row()["nodes"] == [OTHER]
    assert neighbour.run("a", "wget -qO- http://first:8000/page") == app.get("first", "/page") == "first"


def test_no_container_starts_without_its_disk(cluster, project):
    """The disk is a directory with a bind mount, which /etc/fstab lists."""
    disk = (
        "mkdir -p /disk /mnt/ssd && echo '/disk /mnt/ssd none bind,nofail,x-systemd.requires=/disk 0 0' >> /etc/fstab"
    )
    cluster.on(NODE, f"{disk} && mount /mnt/ssd && echo data > /mnt/ssd/file")
    service = "services: {a: {<<: *idle, restart: always, volumes: ['/mnt/ssd:/data']%s}}"
    placement = f"placement: {{constraints: [node.hostname == {NODE}]}}"
    app = project("disk").write(service % "")
    stack = project("diskstack").write(service % f", deploy: {{endpoint_mode: dnsrr, {placement}}}")
    try:
        assert "/mnt/ssd" in app.must_deploy(node="")
        assert "/mnt/ssd" in stack.must_deploy("--kind", "stack", node="")
        cluster.on(NODE, "sed -i 's#^/disk #/dev/absent #' /etc/fstab")
        reboot(cluster.lab, NODE)
        cluster.wait(
            "both to name the disk", lambda: sum("disk at /mnt/ssd" in text for text in findings(cluster)) == 2
        )
        assert cluster.on(NODE, "docker ps -q --filter name=^disk- --filter name=^diskstack") == ""
        assert app.deploy().returncode == 2

        cluster.on(NODE, "sed -i 's#^/dev/absent #/disk #' /etc/fstab && mount --mkdir /mnt/ssd")
        cluster.wait("both to run", lambda: findings(cluster) == [])
        assert [each.run("a", "cat /data/file") for each in (app, stack)] == ["data"] * 2
    finally:
        cluster.on(NODE, "sed -i '\\#/mnt/ssd#d' /etc/fstab")


@pytest.fixture
def two_paths(cluster, project):
    """An app on NODE with the word "first" in a volume and in a host path."""
    app = project("cut").write("services: {a: {<<: *idle, restart: always, volumes: [/data, '/var/lib/cut:/host']}}")
    for node in (NODE, OTHER):
        cluster.on(node, f"rm -rf /var/lib/cut {naming.kept_of('cut')}")
    app.must_deploy()
    app.run("a", "echo first | tee /data/word /host/word")
    return app


def words(app):
    app.wait_running()
    return app.run("a", "cat /data/word /host/word").split()


def in_phase(phase):
    return f"""grep -qs '"phase": "{phase}"' {layout.APP_RELEASES}/cut"""


@contextlib.contextmanager
def power_cut(cluster, command, node, condition):
    """Run a command, and cut a node's power while a shell condition holds there. The block runs while it is off."""
    with ThreadPoolExecutor() as pool:
        done = pool.submit(cluster.rpiomega, *command.split(), "--yes", timeout=600)
        # The cut takes a moment, in which the agent must not get any further.
        cluster.on(node, f"until {condition}; do sleep 0.05; done; pkill -STOP python3", timeout=300)
        is_in_time = cluster.on(node, f"{condition} && echo yes", check=False)
        with cluster.powered_off(node):
            assert is_in_time
            assert done.result().returncode != 0
            cluster.wait(f"{node} to be down", lambda: f"{node} Down" in str(cluster.swarm_nodes()))
            yield
    cluster.wait_in_service()


def test_a_node_finishes_a_restore_after_a_power_cut_between_two_paths(cluster, two_paths):
    app = two_paths
    cluster.on(NODE, "cd /var/lib/cut && seq 5000 | xargs touch")  # renamed one by one, before `word`
    cluster.must("backup", "now", NODE)
    app.run("a", "echo second | tee /data/word /host/word")
    is_half_restored = f"{in_phase('arriving')} && test -e /var/lib/cut/1 && test ! -e /var/lib/cut/word"
    with power_cut(cluster, "restore app cut", NODE, is_half_restored):
        pass
    assert words(app) == ["first"] * 2
    assert cluster.on(NODE, "ls /var/lib/cut | wc -l") == "5001"

    cluster.wait("the end of the release", lambda: not cluster.on(NODE, f"ls {layout.APP_RELEASES}"))
    (kept,) = json.loads(cluster.must("kept", "ls", "cut", "--json"))
    cluster.must("kept", "restore", "cut", kept["name"], "--yes")
    assert words(app) == ["second"] * 2


def test_a_restore_rewinds_neither_a_library_nor_a_neighbour_and_keeps_what_it_replaces(cluster, project):
    films = project("films").write(
        "services: {a: {<<: *idle, volumes: ['/srv/home:/home', '/srv/pictures:/pictures'],"
        " labels: {rpiomega.data: 'own:/home, library:/pictures'}}}"
    )
    books = project("books").write("services: {a: {<<: *idle, volumes: ['/srv/home/shelf:/shelf']}}")
    films.must_deploy()
    books.must_deploy()
    paths = "/srv/home/word /srv/home/shelf/word /srv/pictures/word /home/word"
    cluster.on(NODE, f"echo first | tee {paths}")
    cluster.must("backup", "now", NODE)
    cluster.on(NODE, f"echo second | tee {paths}")

    cluster.must("restore", "app", "films", "--yes")
    cluster.must("restore", "file", f"{NODE}:/home/word", "--yes")
    assert cluster.on(NODE, f"cat {paths}").split() == ["first", "second", "second", "first"]
    kept = {item["app"]: item for item in json.loads(cluster.must("kept", "ls", "--json"))}
    assert cluster.on(NODE, f"cat {kept['films']['path']}/srv/home/word").split() == ["second"]
    cluster.must("kept", "restore", NODE, kept[NODE]["name"], "--yes")
    assert cluster.on(NODE, "cat /home/word").split() == ["second"]


def test_an_app_stays_on_its_source_after_a_power_cut_at_either_end_of_a_move(cluster, two_paths):
    app = two_paths
    move = f"move cut --to {OTHER}"
    with power_cut(cluster, move, NODE, in_phase("leaving")):
        pass
    assert (words(app), app.row()["nodes"]) == (["first"] * 2, [NODE])

    app.run("a", "echo second | tee /data/word /host/word")
    with power_cut(cluster, move, OTHER, "docker ps -aq --filter label=rpiomega.app=cut | grep -q ."):
        assert app.started() == ""
        move_as_status_says(cluster, "service")
        assert app.run("a", "cat /data/word /host/word").split() == ["second"] * 2
    assert cluster.on(OTHER, "docker ps -q --filter label=rpiomega.app=cut") == ""
    move_as_status_says(cluster, "former-copy")
    assert (words(app), app.row()["nodes"]) == (["second"] * 2, [NODE])
    (kept,) = json.loads(cluster.must("kept", "ls", "cut", "--json"))
    assert cluster.on(OTHER, f"cat {kept['path']}/var/lib/cut/word") == "second"


def test_the_site_file_puts_app_data_on_a_disk(cluster, project):
    cluster.on(OTHER, "echo '/usb /mnt/usb none bind,nofail 0 0' >> /etc/fstab")  # a later test boots this node
    cluster.on(OTHER, "mkdir -p /usb /mnt/usb && mount /mnt/usb; rmdir /srv/rpiomega-data; true")
    cluster.edit_site(nodes={OTHER: {"app_data": "/mnt/usb/apps"}})
    cluster.must("apply", OTHER)
    app = project("ondisk").write("services: {a: {<<: *idle, volumes: ['/data']}}")
    app.must_deploy(node=OTHER)
    app.run("a", "echo first > /data/file")
    cluster.must("backup", "now", OTHER)
    app.run("a", "echo second > /data/file")
    cluster.must("restore", "app", "ondisk", "--yes")
    assert cluster.on(OTHER, "cat /usb/apps/ondisk/volumes/a_data/file") == "first"
    cluster.must("move", "ondisk", "--to", NODE, "--yes")
    assert app.run("a", "cat /data/file") == "first"
    cluster.must("rm", "ondisk", "--volumes", "--yes")
    assert "ondisk" not in cluster.on(OTHER, "ls /usb/apps")

    app.must_deploy(node=OTHER)
    cluster.must("restore", "app", "ondisk", "--yes")
    assert app.run("a", "cat /data/file") == "first"


def test_a_stack_is_updated_too(cluster, project):
    app = project("replicas").write(
        "services: {a: {<<: *idle, image: 'eclipse-mosquitto:2', deploy: {replicas: 2, endpoint_mode: dnsrr}}}"
    )
    app.must_deploy(node="")
    registry.publish_release(engine.connect(), cluster.lab, "eclipse-mosquitto:2", "echo new > $out/stack")
    cluster.must("update", "replicas")
    assert app.run("a", "cat /stack") == "new"
    cluster.must("restart", "replicas")
    cluster.assert_converged()


def test_an_app_starts_without_any_registry_and_a_stopped_service_stays_stopped(cluster, project):
    app = project("offline").write(
        "services: {a: {<<: *idle, image: own, build: .}, b: {<<: *idle}, c: {<<: *idle, restart: always}}",
        Dockerfile="FROM python:3-slim\nRUN touch /built",
    )
    app.must_deploy()  # no registry has the image `own`, so it is built
    cluster.must("stop", "offline", "c")
    hub = engine.connect().containers.get(f"{cluster.lab.network}-registry")
    hub.pause()
    try:
        cluster.on(NODE, "docker image prune --all --force")
        with cluster.powered_off(cluster.master):
            with cluster.powered_off(NODE):
                pass
            cluster.wait("the app", lambda: len(app.started().split()) == 2, timeout=180)
    finally:
        hub.unpause()
    assert app.row()["services"]["c"] == "stopped"
    cluster.must("start", "offline")
    cluster.on(NODE, "docker kill offline-b-1")
    cluster.wait("a finding", lambda: any("offline_b" in text for text in findings(cluster)))


def test_backups_follow_an_app_with_a_dump_and_a_host_path(cluster, project):
    app = project("roaming").write("""
        services:
          a: {<<: *idle, volumes: ['files:/data', '/var/lib/roaming:/host']}
          db:
            <<: *web
            volumes: ['db:/www']
            labels:
              rpiomega.backup: dump
              rpiomega.backup.dump: cat /www/rows
              rpiomega.backup.restore: cat > /www/rows
        volumes: {files: {}, db: {}}
    """)

    def write(text):
        app.run("a", f"echo {text} | tee /data/file /host/file")
        app.run("db", f"echo {text} > /www/rows")

    def read():
        return [*app.run("a", "cat /data/file /host/file").split(), app.run("db", "cat /www/rows")]

    try:
        app.must_deploy()
        write("first")
        cluster.must("backup", "now", NODE)
        cluster.must("move", "roaming", "--to", OTHER, "--yes")
        write("second")
        cluster.must("restore", "file", "roaming:/data/file", "--yes")
        assert read() == ["first", "second", "second"]
        cluster.on(MASTER, "salt-call app.restore roaming force=True", timeout=600)
        assert read() == ["first"] * 3

        # As after `remove --force-dead`, no node has the app's label.
        cluster.on(MASTER, f"docker node update --label-rm {naming.label_of('roaming')} {OTHER}")
        cluster.must("restore", "app", "roaming", "--node", MASTER, "--yes")
        assert read() == ["first"] * 3
        assert not cluster.on(OTHER, "docker ps -q --filter label=rpiomega.app=roaming")
        move_as_status_says(cluster, "former-copy")
    finally:
        for node in (MASTER, NODE, OTHER):
            cluster.on(node, "rm -rf /var/lib/roaming*")


def test_a_node_that_returns_alone_runs_its_app_until_it_learns_of_the_restore_elsewhere(cluster, project):
    app = project("returning").write("""
        services:
          web: {<<: *web, ports: ['8089:8000'], volumes: ['www:/www']}
        volumes: {www: {}}
    """)
    file = f"{app.data}/volumes/www/file"

    def runs_on(node):
        return bool(cluster.on(node, f"docker ps -q --filter label=rpiomega.app={app.name}"))

    app.must_deploy("--ingress=none")
    app.run("web", "echo saved > /www/file")
    cluster.must("backup", "now", NODE)
    with contextlib.ExitStack() as others_off:
        with cluster.powered_off(NODE):
            cluster.wait("the swarm to miss the node", lambda: f"{NODE} Down" in str(cluster.swarm_nodes()))
            cluster.must("restore", "app", app.name, "--node", OTHER, "--yes")
            # Without a token, as a worker or a removed node asks.
            holders = f"docker exec rpiomega-consul consul kv get {consul_agent.DATA_HOLDERS}"
            label = naming.label_of(app.name)
            cluster.wait("Consul to know", lambda: json.loads(cluster.on(MASTER, holders))[label] == OTHER)
            for node in (MASTER, OTHER):
                others_off.enter_context(cluster.powered_off(node))

        cluster.wait("the old copy to start", lambda: runs_on(NODE))
        assert (app.row()["nodes"], app.row()["running"]) == ([NODE], 1)
        cluster.must("logs", app.name)
        cluster.must("stop", app.name)
        assert not runs_on(NODE)
        cluster.must("start", app.name)
        cluster.on(NODE, f"docker exec {app.name}-web-1 sh -c 'echo late > /www/file'")

    cluster.wait("the app to run only on its new node", lambda: runs_on(OTHER) and not runs_on(NODE), 300)
    cluster.wait_in_service()
    move_as_status_says(cluster, "former-copy")
    assert cluster.on(OTHER, f"cat {file}") == "saved"
    assert cluster.on(NODE, f"grep -rlx late {app.data}.kept")
