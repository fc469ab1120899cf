"""An app behaves as under Compose: jobs, slow starts, devices. tests/lab/test_apps.py has what needs the ingress."""

import os
import re
import shutil

import app_site
import pytest
import yaml
from app_project import HEALTH_CHECK

from omega.apps.records import record_store
from omega.plans.endpoints import Endpoints
from omega.system import layout

pytestmark = pytest.mark.cluster
READY = ": > /dev/shm/ready; trap 'exit 0' TERM; sleep infinity & wait"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1"], tmp_path_factory.mktemp("workstation")) as site:
        yield site


@pytest.mark.long
def test_what_swarm_lacks_works(app):
    app.main.update(devices=["/dev/zero:/dev/ttyUSB0"], group_add=["4711"])
    app.main["environment"]["TEMPLATE"] = "{{ x }} $$HOME"
    app.main["volumes"].append("/etc/timezone:/etc/timezone:ro")
    app.deploy()
    app.run("test -c /dev/ttyUSB0")
    assert app.run('echo "$TEMPLATE"') == "{{ x }} $HOME"
    assert re.fullmatch(r"[\w/+-]+", app.read("/etc/timezone"))
    settings = app.host.docker.inspect_container(app.containers()[0])["HostConfig"]
    assert settings["GroupAdd"] == ["4711"]


def test_values_and_paths_reach_the_container_unchanged(app):
    value = "\n 🏠\x85\u2028\x7f\x1b'\"\\"
    app.main["environment"]["VALUE"] = value
    app.main["labels"] = {"a$b": value}
    app.main["volumes"].append("./🏠:/🏠:ro")
    app.write("🏠", "home")
    app.deploy()
    config = app.host.docker.inspect_container(app.containers()[0])["Config"]
    assert f"VALUE={value}" in config["Env"]
    assert config["Labels"]["a$b"] == value
    assert app.read("/🏠") == "home"


def test_a_large_upload_needs_consent_and_room(app):
    app.main["volumes"].append("./photos:/photos:ro")
    film = app.write("photos/film", "")
    os.truncate(film, 1_100_000_000)
    app.deploy(answer="n")
    os.truncate(film, shutil.disk_usage(app.host.path("/srv")).total)
    assert "would fill its disk" in app.deploy("--dry-run").stderr
    assert not app.host.path(app.data).exists()


def test_a_job_runs_once_and_a_failed_migration_rolls_back(site, app):
    services = app.compose["services"]
    services["migrate"] = app.service("echo migrate >> /data/log")
    app.main["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
    app.deploy()
    site.master.run(f"docker service update --force --quiet {app.name}_supervisor")
    assert app.log() == ["migrate", "start 1 a"]

    app.replace_supervisor()  # the main service exits with 0, like a job
    app.command("restart")
    assert app.row()["services"] == {"migrate": "finished", "main": "running"}

    services["migrate"] = app.service("echo no such column; exit 3")
    assert "no such column" in app.deploy(version="2", code=1).stderr
    assert app.running() == "1 a"
    assert app.log().count("migrate") == 1


@pytest.mark.long
def test_a_dependency_may_be_slower_than_its_health_check(app):
    app.compose["services"]["db"] = app.service(f"echo db >> /data/log; sleep 3; {READY}", healthcheck=HEALTH_CHECK)
    app.main["depends_on"] = {"db": {"condition": "service_healthy"}}
    app.deploy()
    assert app.log() == ["db", "start 1 a"]


@pytest.mark.long
def test_a_slow_first_start_is_not_killed(site, app):
    app.deploy("--timeout=1", version="slow", code=1)
    app.run(": > /dev/shm/ready")
    app.wait_supervised()
    site.wait("the service", lambda: app.row()["services"] == {"main": "running"})
    assert app.log() == ["start slow a"]


FIND_WEB_PORTS = """
import sys
from omega.apps.model import version
from omega.apps.run import runtime; from omega.apps.run import web_ports
targets = [version.Forward("main", web_ports.ANY_PORT)]
for found in web_ports.find(runtime.App(sys.argv[1]).installed(), targets, 60):
    print(found.scheme, found.port)
"""


def test_the_web_port_of_a_service_on_the_host_network_is_found(app):
    server = "/usr/bin/python3 -m http.server"
    script = f"{server} --bind 127.0.0.1 8122 & {server} 8123 & {READY}"
    service = app.service(script, healthcheck=HEALTH_CHECK, network_mode="host", volumes=["/usr:/usr:ro"])
    app.compose["services"]["main"] = service
    app.deploy()
    assert app.host.run(f"cd {app_site.PROGRAMS}; python3 - {app.name}", FIND_WEB_PORTS) == "http 8123"


@pytest.fixture
def with_ingress(site, monkeypatch):
    """The site file names an ingress. None runs, so no URL is requested."""
    original = site.file.read_text()
    settings = yaml.safe_load(original)
    settings["rpiomega"]["ingress"] = {"address": site.master.daemon.address.rpartition(".")[0] + ".200"}
    site.file.write_text(yaml.safe_dump(settings))
    monkeypatch.setattr(Endpoints, "request", lambda *_: None)
    yield
    site.file.write_text(original)


@pytest.mark.long
@pytest.mark.usefixtures("with_ingress")
def test_each_page_gets_a_name_even_if_it_is_slow_or_in_a_shared_network(app):
    def server(port, delay=0, **settings):
        script = f"(sleep {delay}; exec /usr/bin/python3 -m http.server {port}) & {READY}"
        return app.service(script, healthcheck=HEALTH_CHECK, volumes=["/usr:/usr:ro"], **settings)

    app.main.update(network_mode="bridge", ports=["8131:8131", "8132:8132"])
    app.compose["services"]["gateway"] = app.compose["services"].pop("main")
    app.compose["services"] |= {
        "books": server(8131, network_mode="service:gateway"),
        "films": server(8132, network_mode="service:gateway"),
        "music": server(8133, 12, network_mode="bridge", ports=["8133:8133"], environment={"AT": "$RPIOMEGA_DOMAIN"}),
    }

    def deployed():
        app.deploy()
        return record_store.parse(app.host.path(record_store.path(layout.SECRETS, app.name)).read_text())

    first = deployed()
    ports = {name: (page.service, page.port) for name, page in first.pages.items()}
    assert ports == {"books": ("books", 8131), "films": ("films", 8132), "music": ("music", 8133)}
    assert [entry["name"] for entry in first.routes.entries] == list(ports)
    assert app.run("echo $AT", "music") == "local"
    second = deployed()
    assert (second.version.id, second.routes) == (first.version.id, first.routes)


# The image's RELEASE names the fault: "no-tcp", "no-udp", or "mute", which reads queries and never answers.
PORT_SERVER = """
import os, socket
release = os.environ["RELEASE"]
chosen_by_the_kernel = socket.create_server(("", 0))
broker = socket.create_server(("127.0.0.1" if release == "no-tcp" else "", 1883))
resolver = socket.socket(type=socket.SOCK_DGRAM)
resolver.bind(("", 0 if release == "no-udp" else 53))
open("/dev/shm/ready", "w").close()
while True:
    query, client = resolver.recvfrom(512)
    if release != "mute":
        resolver.sendto(query, client)
"""


@pytest.mark.parametrize(
    ("network", "release", "port"),
    [
        ("bridge", "no-tcp", "1883/tcp"),
        pytest.param("bridge", "no-udp", "53/udp", marks=pytest.mark.long),
        pytest.param("bridge", "mute", "53/udp", marks=pytest.mark.long),
        pytest.param("host", "no-tcp", "1883/tcp", marks=pytest.mark.long),
        pytest.param("host", "no-udp", "53/udp", marks=pytest.mark.long),
    ],
)
def test_a_healthy_release_that_lacks_a_port_is_rolled_back(app, network, release, port):
    app.main.update(command=["/usr/bin/python3", "-Sc", PORT_SERVER], stop_signal="SIGKILL", network_mode=network)
    app.main["volumes"].append("/usr:/usr:ro")
    if network == "bridge":
        app.main["ports"] = ["1883:1883", "53:53/udp"]
    app.deploy()
    app.publish("b")
    app.deploy("--pull")
    app.publish(release)
    assert port in app.deploy("--pull", "--timeout=12", code=1).stderr
    assert app.running() == "1 b"
    if network == "host":  # the owner accepts it
        app.command("stop")
        app.deploy("--pull")
        assert app.running() == f"1 {release}"


@pytest.mark.long
def test_a_service_may_crash_until_its_database_is_ready(app):
    crash = "for n in 1 2 3; do [ -e /data/$n ] || { : > /data/$n; exit 1; }; done"
    app.compose["services"]["main"] = app.service(f"{crash}; {READY}", healthcheck=HEALTH_CHECK, restart="always")
    app.deploy()


def test_another_project_replaces_the_app_with_consent(app, tmp_path):
    app.deploy()
    app.folder = tmp_path / app.name
    app.compose["services"] = {"other": app.main}
    app.deploy("--yes")
    assert app.row()["services"] == {"other": "running"}
    assert len(app.containers(stopped_too=True)) == 1


@pytest.mark.long
def test_an_update_without_a_backup(site, app, monkeypatch):
    monkeypatch.setattr(site.backups, "failure", "backup")
    app.deploy()
    app.publish("b")
    app.command("update", "--no-backup")
    assert app.running() == "1 b"
    app.publish("c")
    app.deploy("--pull")
    assert app.running() == "1 c"
