"""`import` between real engines: it loses no write, changes no original, and goes back or on after any failure."""

import copy
import json
import re
import subprocess
from unittest.mock import ANY

import app_site
import pytest
import yaml
from app_stand_ins import add_video_before_the_stop
from test_import_comparison import IMAGE, SECTIONS, SERVICES

from omega.apps.model import naming
from omega.apps.run import local_names
from rpiomega.apps.cluster import SshTransport
from rpiomega.errors import NodeError

# Appends a line to each of its logs ten times a second, and serves a page. The page is an installer without /db/ready.
SERVER = """
import http.server, os, signal, sys, threading, time

class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        is_ready = os.path.exists("/db/ready")
        self.send_response(200 if is_ready else 302)
        if not is_ready:
            self.send_header("Location", "/install")
        self.end_headers()

threading.Thread(target=http.server.HTTPServer(("", 80), Page).serve_forever, daemon=True).start()
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
while True:
    for folder in os.environ["LOGS"].split():
        with open(f"{folder}/log", "a") as log:
            print(os.environ["WORD"], time.time(), file=log)
    time.sleep(0.1)
"""
STACKS = "/srv/stacks"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1"], tmp_path_factory.mktemp("workstation"), strangers=["old"]) as site:
        subprocess.run(["git", "init", "--quiet", site.folder], check=True)
        site.registry.publish("server", Volumes={"/anonymous": {}})
        yield site


class Original:
    """A project under plain Compose, with one mount of each kind."""

    def __init__(self, site, host, name, port):
        self.site = site
        self.host = host
        self.name = name
        self.folder = f"{STACKS}/{name}"
        self.service = {
            "image": f"{site.registry.host}/server",
            "command": ["/usr/bin/python3", "/code/server.py"],
            "restart": "always",
            "ports": [f"{port}:80"],
            "environment": {"LOGS": "/data /db /anonymous", "WORD": "${WORD}", "PASSWORD": "${PASSWORD}"},
            "volumes": [
                *("/usr/bin:/usr/bin:ro", "/usr/lib:/usr/lib:ro"),
                *("data:/data", "./db:/db", "./code:/code:ro", "./passwd:/etc/app.passwd"),
            ],
        }
        self.compose = {"services": {"web": self.service}, "volumes": {"data": {}}}

    def up(self, variables=""):
        self.host.run(f"mkdir -p {self.folder}/db {self.folder}/code; touch {self.folder}/db/ready")
        self.write("compose.yaml", yaml.safe_dump(self.compose))
        self.write("code/server.py", SERVER)
        self.write(".env", "PASSWORD=hunter2\n")
        self.write("passwd", "owner:secret\n")
        self.host.run(f"cd {self.folder}; chown -R 999:998 db passwd; chmod 700 db; chmod 600 passwd")
        self.host.run(f"cd {self.folder}; WORD=from-shell {variables} docker compose up --detach")
        self.site.wait("the first write", lambda: self.host.path(f"{self.folder}/db/log").exists())
        return self

    def write(self, name, text):
        self.host.path(f"{self.folder}/{name}").write_text(text)

    def bring_in(self, *options, **keywords):
        address = self.host.daemon.address
        return self.site.rpiomega("import", address, self.name, "--yes", "--allow=all", *options, **keywords)

    def containers(self):
        listed = self.host.containers(f"{naming.PROJECT_LABEL}={self.name}", stopped_too=True)
        return [self.host.docker.inspect_container(item) for item in listed]

    def is_running(self):
        """Whether it runs as its owner has started it."""
        (container,) = self.containers()
        is_unchanged = container["HostConfig"]["RestartPolicy"]["Name"] == "always"
        return container["State"]["Running"] and is_unchanged and container["Name"] == f"/{self.name}-web-1"

    def is_retired(self):
        (container,) = self.containers()
        return not container["State"]["Running"] and container["HostConfig"]["RestartPolicy"]["Name"] == "no"

    def logs(self):
        """Return {path in the container: the content of its log}, from the original's files."""
        (container,) = self.containers()
        sources = {mount["Destination"]: mount["Source"] for mount in container["Mounts"]}
        return {path: self.host.run(f"cat {sources[path]}/log") for path in self.service["environment"]["LOGS"].split()}

    def in_app(self, script):
        return self.site.master.run(f"docker exec -i {self.name}-web-1 /bin/sh -e", script)

    def assert_taken_over(self):
        """The app goes on with all that its original has written, which stays as it was when it stopped."""
        assert self.is_retired()
        before = self.logs()
        for path, log in before.items():
            self.site.wait("a new write", lambda path=path, log=log: self.in_app(f"cat {path}/log") != log)
            assert self.in_app(f"cat {path}/log").startswith(log)
        assert self.in_app("stat -c '%u:%g %a' /db /etc/app.passwd").splitlines() == ["999:998 700", "999:998 600"]
        assert self.in_app("echo $WORD $PASSWORD") == "from-shell hunter2"
        assert self.logs() == before
        self.site.wait_supervised(self.name)


def listed_apps(site):
    return yaml.safe_load(site.file.read_text())["rpiomega"].get("apps", {})


@pytest.fixture
def fail_at(monkeypatch):
    """`fail_at(function, is_lost=False)`: the next call of that name fails; with `is_lost`, all after it too."""
    send = SshTransport.send

    def install(function, is_lost=False):
        failed = []

        def failing(self, node, request, read_only):
            if (is_lost and failed) or (not failed and request.function.endswith(function)):
                failed.append(request.function)
                raise NodeError("the connection is lost")
            return send(self, node, request, read_only)

        monkeypatch.setattr(SshTransport, "send", failing)

    return install


@pytest.mark.cluster
def test_projects_come_from_another_host_together_with_what_they_share(site):
    old = site.strangers["old"]
    films = Original(site, old, "films", 8001)
    books = Original(site, old, "books", 8002)
    films.service["volumes"].append("../media:/media")
    films.service["environment"]["LOGS"] += " /media"
    books.service["volumes"].append("../media/books:/books")
    books.service["environment"]["LOGS"] += " /books"
    films.up()
    books.up()
    running = films.containers()[0]["Image"]
    site.registry.publish("server", Volumes={"/anonymous": {}}, Env=["RELEASE=newer"])

    films.bring_in("--dry-run")
    assert films.is_running()
    assert not (site.folder / "apps").exists()
    films.bring_in()

    films.assert_taken_over()
    books.assert_taken_over()
    assert films.in_app("cat /media/books/log").startswith(books.logs()["/books"])
    assert site.master.docker.inspect_container("films-web-1")["Image"] == running
    assert (site.folder / "apps/films/compose.yaml").read_text() == old.run(f"cat {films.folder}/compose.yaml") + "\n"
    assert {"films", "books"} <= listed_apps(site).keys()
    in_git = subprocess.check_output(
        ["git", "ls-files", "-o", "--exclude-standard", "apps"], cwd=site.folder, text=True
    )
    assert in_git == ""  # even the Compose files have values

    check = ("import", old.daemon.address, "films", "--check")
    safe = re.findall(r"(?m)^films +(.*?) +safe to delete", site.rpiomega(*check).stdout)
    assert {"volume films_data", f"{films.folder}/db", f"{films.folder}/passwd", f"{STACKS}/media"} <= set(safe)
    old.run(f"cd {films.folder}; WORD= docker compose down; echo later >> ../media/books/log")
    assert re.findall(r"(?m)^films +(\S+) +KEEP", site.rpiomega(*check, code=1).stdout) == [f"{STACKS}/media"]


@pytest.mark.long
def test_on_its_own_node_the_original_stays_whole_and_can_run_again(site):
    shop = Original(site, site.master, "shop", 8003)
    shop.service["volumes"].append("/srv/photos:/photos")
    shop.up()
    shop.in_app("mkdir -p /tmp /var/lib/shop; echo rows > /var/lib/shop/albums.db; echo 1 > /tmp/shop.pid")
    preview = shop.bring_in("--dry-run").stdout
    assert re.findall(r"NOT COPIED.* such as (.*)", preview) == ["/var/lib/shop/albums.db"]
    shop.bring_in()
    shop.assert_taken_over()
    shop.in_app("echo new > /photos/file")
    assert site.master.run("cat /srv/photos/file") == "new"
    kept = re.findall(r"(?m)^shop +(.*?) +KEEP", shop.bring_in("--check", code=1).stdout)
    assert kept == ["/srv/photos", "container shop-web-1"]

    started = site.master.docker.inspect_container("shop-web-1")["State"]["StartedAt"]
    files = [str(site.folder / path) for path in listed_apps(site)["shop"]["files"]]
    site.rpiomega("deploy", *files)
    shop.bring_in()
    assert site.master.docker.inspect_container("shop-web-1")["State"]["StartedAt"] == started
    assert json.loads(site.rpiomega("ps", "shop", "--json").stdout)
    site.rpiomega("logs", "shop")

    before = shop.logs()
    assert "rpiomega rm shop" in shop.bring_in("--undo", code=1).stderr
    original = site.master.docker.inspect_container("shop-web-1.before-rpiomega")["Id"]
    site.rpiomega("rm", "shop", "--volumes", "--yes")
    assert "safe to delete" not in shop.bring_in("--check", code=1).stdout
    site.rpiomega("deploy", *files, "--allow", "all", "--yes")  # the same name, with empty volumes
    assert "does not come from this import" in shop.bring_in("--check", code=1).stdout
    site.rpiomega("rm", "shop", "--volumes", "--yes")

    shop.bring_in("--undo")
    assert site.master.docker.inspect_container("shop-web-1")["Id"] == original
    site.wait("a write of the original", lambda: len(shop.logs()["/data"]) > len(before["/data"]))
    assert all(shop.logs()[path].startswith(log) for path, log in before.items())


@pytest.mark.long
def test_a_project_without_data_of_its_own_is_imported(site):
    idle = Original(site, site.master, "idle", 0)
    site.registry.publish("idle")
    service = {"image": f"{site.registry.host}/idle", "command": ["/bin/sleep", "600"], "stop_signal": "SIGKILL"}
    site.master.run(f"mkdir -p {idle.folder}")
    idle.write("compose.yaml", yaml.safe_dump({"services": {"web": service}}))
    site.master.run(f"cd {idle.folder}; docker compose up --detach")
    idle.bring_in()
    assert idle.is_retired()
    site.wait_supervised("idle")


@pytest.mark.long
def test_the_app_gets_the_values_of_a_shell_and_an_env_file_of_the_old_host(site):
    old = site.strangers["old"]
    shell = Original(site, old, "shell", "${BIND:-0.0.0.0}:8005")
    shell.service["command"].append("--password=${KEY:-}")
    shell.service["env_file"] = "/srv/shell.env"
    old.run("echo TOKEN=daisy > /srv/shell.env")
    shell.up("BIND=127.0.0.1 KEY=tulip")
    output = shell.bring_in().output
    assert not re.search("tulip|daisy", output)
    shell.assert_taken_over()
    app = site.master.docker.inspect_container("shell-web-1")
    assert app["Config"]["Cmd"][-1] == "--password=tulip"
    assert "TOKEN=daisy" in app["Config"]["Env"]
    assert app["HostConfig"]["PortBindings"] == {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "8005"}]}


@pytest.mark.long
def test_a_project_whose_files_are_gone_is_imported_also_after_an_interruption(site, fail_at, monkeypatch):
    gone = Original(site, site.strangers["old"], "gone", 8006).up()
    gone.host.run(f"rm {gone.folder}/compose.yaml {gone.folder}/.env")
    with monkeypatch.context() as patch:
        patch.setattr(SshTransport, "send", SshTransport.send)
        fail_at("answers.await_same", is_lost=True)
        gone.bring_in(code=1)
    assert gone.is_retired()
    gone.bring_in()  # the stopped container must give the same file
    gone.assert_taken_over()
    assert (
        "./db:/db" in yaml.safe_load((site.folder / "apps/gone/compose.yaml").read_text())["services"]["web"]["volumes"]
    )


@pytest.mark.long
@pytest.mark.parametrize(("name", "port"), [("Away.1", 8007), ("Here.1", 8008)])
def test_a_container_from_docker_run_is_imported_and_returns_after_a_failure(site, fail_at, name, port):
    host = site.strangers["old"] if name == "Away.1" else site.master
    app = name.lower().replace(".", "-")
    host.run(f"mkdir -p /srv/{app}; touch /srv/{app}/ready; cat > /srv/{app}/server.py", SERVER)
    options = f"--restart always -p {port}:80 -e 'LOGS=/data /anonymous' -e WORD=tulip -v {app}:/data -v /srv/{app}:/db"
    options += f" -v /usr/bin:/usr/bin:ro -v /usr/lib:/usr/lib:ro --network {app}"
    host.run(f"docker network create {app}")  # these engines have no default bridge
    host.run(f"docker run -d --name {name} {options} {site.registry.host}/server /usr/bin/python3 /db/server.py")
    site.wait("the first write", lambda: host.run(f"docker exec {name} sh -c 'cat /data/log; true'"))
    command = ("import", host.daemon.address)
    assert re.search(rf"(?m)^{app} ", site.rpiomega(*command, "--dry-run", code=ANY).stdout)

    fail_at("arrival.install")
    assert f"stopped {app}" in site.rpiomega(*command, name, "--yes", "--allow=all", code=1).output
    original = host.docker.inspect_container(name)
    assert (original["State"]["Running"], original["HostConfig"]["RestartPolicy"]["Name"]) == (True, "always")

    assert "tulip" not in site.rpiomega(*command, name, "--yes", "--allow=all").output
    assert not host.docker.inspect_container(f"{name}.before-rpiomega")["State"]["Running"]
    for mount in original["Mounts"]:
        if mount["Type"] == "volume":
            log = site.master.run(f"docker exec {name} cat {mount['Destination']}/log")
            assert log.startswith(host.run(f"cat {mount['Source']}/log"))
    site.wait_supervised(app)
    assert "imported earlier" in site.rpiomega(*command, name, "--yes").output


@pytest.mark.long
def test_a_container_that_a_stop_would_delete_or_cut_off_stays(site):
    old = site.strangers["old"]
    program = f"--stop-signal KILL {site.registry.host}/server /bin/sleep 600"
    old.run(f"docker run -d --rm --name brief {program}; docker run -d --name target {program}")
    old.run(f"docker run -d --name linked --link target:db {program}")
    command = ("import", old.daemon.address)
    stay = re.search("unless you name them: (.*)", site.rpiomega(*command, "--dry-run", code=ANY).stdout)
    assert sorted(stay[1].split(", ")) == ["brief", "linked", "target"]
    for name, key in {"brief": "HostConfig.AutoRemove", "linked": "HostConfig.Links", "target": "--link"}.items():
        assert key in site.rpiomega(*command, name, "--yes", "--allow=all", code=1).output
        assert old.docker.inspect_container(name)["State"]["Running"]


@pytest.mark.long
def test_a_project_whose_app_would_differ_keeps_running(site):
    old = site.strangers["old"]
    twice = Original(site, old, "twice", 0).up()
    old.run(f"cd {twice.folder}; WORD=from-shell docker compose create --scale web=2")
    other = Original(site, old, "other", 0)
    other.service["volumes"].append("/srv/rules:/rules:ro")
    old.run("mkdir /srv/rules; echo allow > /srv/rules/a")
    site.master.run("mkdir /srv/rules; echo deny! > /srv/rules/a")
    other.up()

    for original, key in {twice: "twice-web-2", other: "/srv/rules"}.items():
        output = original.bring_in(code=1).output
        assert key in output.partition("cannot be imported")[2]
        assert any(container["State"]["Running"] for container in original.containers())


@pytest.mark.long
def test_an_app_with_a_setting_that_the_table_did_not_name_gives_way_to_its_original(site, monkeypatch):
    wiki = Original(site, site.strangers["old"], "wiki", 8009).up()
    send = SshTransport.send

    def changing(self, node, request, read_only):
        if request.function.endswith("survey.read_app"):
            site.master.run("docker update --restart on-failure wiki-web-1")
        return send(self, node, request, read_only)

    monkeypatch.setattr(SshTransport, "send", changing)
    assert "service web differs in HostConfig.RestartPolicy.Name;" in wiki.bring_in(code=1).output
    assert wiki.is_running()
    assert site.master.containers(f"{naming.APP_LABEL}=wiki", stopped_too=True) == []


@pytest.mark.long
def test_what_the_cluster_changes_in_every_app_undoes_no_import(site):
    host = site.master
    many = Original(site, host, "many", 0)
    site.registry.publish("many", **IMAGE)
    services = copy.deepcopy(SERVICES)
    del services["unstarted"]
    web = services["web"]
    web |= {"container_name": many.name, "ports": ["87"], "configs": ["text"], "read_only": False}
    web["volumes"] = ["data:/data/", "./files:/files:ro,z", "/anonymous", "/dev/null:/null", "memory:/memory"]
    del web["networks"]["back"]
    healthcheck = {"test": "sleep 0", "interval": "1s"}  # so that nothing waits for a port
    services["twice"] = {"scale": 2, "tmpfs": ["/declared"], "networks": ["traefik"]}
    for service in services.values():
        service |= {"image": f"{site.registry.host}/many", "healthcheck": healthcheck, "stop_signal": "SIGKILL"}
    sections = {**SECTIONS, "configs": {"text": {"content": "hello"}}, "networks": {"traefik": {}}}
    host.run(f"mkdir -p {many.folder}/files; touch {many.folder}/key")
    many.write("compose.yaml", yaml.safe_dump({"services": services, **sections}))
    host.run(f"cd {many.folder}; docker compose up --detach")
    site.master.run(f"mkdir -p $(dirname {local_names.CA}); echo authority > {local_names.CA}")
    try:
        many.bring_in()
        assert site.master.docker.inspect_container(many.name)["HostConfig"]["Dns"] == web["dns"]
        assert site.master.docker.inspect_container(f"{many.name}-plain-1")["HostConfig"]["Dns"] == [
            local_names.RESOLVER
        ]
    finally:
        site.master.run(f"rm {local_names.CA}")


@pytest.mark.long
def test_an_app_that_answers_otherwise_gives_way_to_its_original(site):
    blog = Original(site, site.strangers["old"], "blog", 8004)
    blog.service["command"] = ["/bin/sh", "-c", "[ ! -e /node/hostname ] || rm /db/ready; exec python3 /code/server.py"]
    blog.service["volumes"].append("/tmp/blog:/node:ro")
    site.strangers["old"].run("mkdir -p /tmp/blog")
    blog.up()
    site.master.run("mkdir -p /tmp/blog; touch /tmp/blog/hostname")
    try:
        blog.bring_in("--timeout=5", code=1)
        assert site.master.containers(f"{naming.APP_LABEL}=blog", stopped_too=True) == []
        assert "blog" not in listed_apps(site)
    finally:
        site.master.run("rm -r /tmp/blog/hostname")
    site.wait("the original", blog.is_running)


@pytest.mark.long
@pytest.mark.parametrize(
    ("function", "is_lost"),
    [
        ("originals.stop", False),
        ("checksum_copy", True),
        ("arrival.install", False),
        ("originals.set_phase", True),
        ("start_received", False),
        ("answers.await_same", True),
        ("record_store.save", True),
    ],
)
def test_after_a_failure_at_any_step_the_same_command_loses_no_write(site, fail_at, monkeypatch, function, is_lost):
    name = function.replace(".", "-").replace("_", "-")
    original = Original(site, site.strangers["old"], name, 0)
    del original.service["ports"]
    original.service["volumes"].append(f"/srv/{name}:/library")
    original.service["environment"]["LOGS"] += " /library"
    original.up()
    with monkeypatch.context() as patch:
        patch.setattr(SshTransport, "send", SshTransport.send)
        fail_at(function, is_lost)
        original.bring_in(code=1)
    has_new_writes = bool(site.master.containers(f"{naming.APP_LABEL}={name}"))
    assert not (has_new_writes and original.is_running())
    accepted = original.in_app("cat /db/log") if has_new_writes else ""
    assert is_lost or original.is_running()

    original.bring_in()
    original.assert_taken_over()
    assert original.in_app("cat /db/log").startswith(accepted)
    site.rpiomega("rm", name, "--yes")


@pytest.mark.long
def test_a_large_file_from_just_before_the_stop_is_copied_while_the_original_runs_again(site, monkeypatch):
    original = Original(site, site.strangers["old"], "videos", 8040).up()
    add_video_before_the_stop(monkeypatch, original.host, f"{original.folder}/db")
    assert original.bring_in().stdout.count("stopped videos") == 2
    original.assert_taken_over()
    original.in_app("test -s /db/video")
