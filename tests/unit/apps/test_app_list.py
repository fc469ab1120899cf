"""`apps` in the site file: what `rpiomega deploy` writes and skips, and what `site add --from` accepts of a master."""

import contextlib
import json
import subprocess
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from omega.apps.data import storage
from omega.apps.images import images
from omega.apps.model import read_only_backups
from omega.apps.records import in_progress, record_store, source_store
from omega.apps.records.record_store import AppRecord
from omega.apps.run import url_probe
from omega.apps.run.placement import NodeDetails
from omega.cluster.services.service_list import ServiceList, list_swarm_services
from omega.cluster.services.service_states import is_swarm_manager
from omega.system import layout
from rpiomega.apps import lock, records
from rpiomega.apps.deploy import listing, stored_sources
from rpiomega.apps.deploy.spec import DeployRequest
from rpiomega.apps.project import app, compose, sources
from rpiomega.backup import site_files
from rpiomega.commands import cli
from rpiomega.errors import NodeError
from rpiomega.remote import reach
from rpiomega.remote.session import Session
from rpiomega.setup.fetch_apps import fetch_apps
from rpiomega.site import app_list, document
from rpiomega.site.apps import ListedApp

SITE = """\
# Our home.
rpiomega:
  cluster: omega  # the name
  nodes:
    m: {address: 192.168.1.10, roles: [master, manager]}
"""


def write(folder, contents):
    for name, text in contents.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


def project_text(**settings):
    return json.dumps({"services": {"web": {"image": "nginx", "deploy": {"replicas": 2}, **settings}}})


def entries(folder):
    return document.settings((folder / "site.sls").read_text()).get("apps", {})


class Home:
    """A site folder, and a master with real stores in a directory. Its projects are stacks, which need one call."""

    def __init__(self, root, monkeypatch):
        self.folder = write(root / "site", {"site.sls": SITE})
        self.secrets = str(write(root / "secrets", {"other": ""}))
        self.failing = set()
        self.deployed = []
        self._patch = monkeypatch
        answers = {
            is_swarm_manager: True,
            list_swarm_services: ServiceList({}, {}),
            images.inspect: {},
            images.resolve: {"nginx": images.Resolution("sha256:" + "1" * 64)},
            in_progress.announce: [],
            url_probe.request_all: {},
            "swarm.deploy_stack": self._deploy_stack,
            "swarm.remove_stack": self._remove_stack,
            storage.find: {},
            storage.find_kept: [],
            record_store.save: lambda _, call: record_store.save(**call),
            source_store.save: lambda _, call: source_store.save(
                **call | {"summary": source_store.SourceSummary(**call["summary"])}
            ),
        }
        for function in (
            source_store.read,
            source_store.read_names,
            source_store.read_summary,
            source_store.clear_digest,
            source_store.save_outline,
            source_store.read_outline,
            record_store.delete_history,
        ):
            answers[function] = lambda _, call, function=function: function(**call)
        self.master = FakeNode(answers).install(monkeypatch)
        monkeypatch.setattr(layout, "SECRETS", self.secrets)
        monkeypatch.setenv("XDG_STATE_HOME", str(root))
        monkeypatch.setattr(reach, "connected", lambda pool, site, name, *_: SimpleNamespace(name=name))
        monkeypatch.setattr(lock, "hold", lambda session, name, _: contextlib.nullcontext(lock.DeploymentLock(name)))
        monkeypatch.setattr(records, "read", lambda *_: record_store.parse_all(record_store.read_all(self.secrets)))

    def _deploy_stack(self, node, request):
        name = request["name"]
        if name in self.failing:
            return NodeError("tasks keep failing")
        self.deployed.append(name)
        if not request.get("test"):
            node.on_event({"event": "progress", "what": "", "commit": True})
        return {"changes": {}, "warnings": [], "services": {}}

    def _remove_stack(self, node, request):
        if not request.get("test"):
            node.on_event({"event": "progress", "what": "", "commit": True})
        return {"removed": [], "kept": {}}

    def remove(self, *words):
        self._patch.chdir(self.folder)
        self._patch.setattr(record_store, "PILLAR_CACHE", f"{self.secrets}/cache")
        self._patch.setattr(record_store, "FAILURE_LOG", f"{self.secrets}/log")
        result = CliRunner().invoke(cli.main, ["rm", *words, "--yes", "--site", "site.sls"], catch_exceptions=False)
        assert result.exit_code == 0, result.output

    def deploy(self, *words, folder=None, code=0):
        """Return the names that the command has deployed."""
        self._patch.chdir(folder or self.folder)
        self.deployed = []
        self.result = CliRunner().invoke(cli.main, ["deploy", *words, "--site", "site.sls"], catch_exceptions=False)
        assert self.result.exit_code == code, self.result.output
        return self.deployed

    def add(self, name, *options, **settings):
        write(self.folder, {f"apps/{name}/compose.yaml": project_text(**settings)})
        self.deploy(f"apps/{name}/compose.yaml", *options)

    def clone(self):
        """Return a checkout with what git would commit."""
        subprocess.run(["sh", "-c", "git init -q && git add -A"], cwd=self.folder, check=True)
        clone = self.folder.parent / "elsewhere" / "clone"
        subprocess.run(["git", "checkout-index", "-a", f"--prefix={clone}/"], cwd=self.folder, check=True)
        return clone

    def fetch(self, folder, text=SITE):
        folder.mkdir(exist_ok=True)
        path = folder / "site.sls"
        is_own = path.exists()
        path.write_text(fetch_apps(Session(path), self.master, path.read_text() if is_own else text, is_own))

    def forge(self, name, change):
        """Have a hostile master `change` the JSON of an app's sources."""
        stored = json.loads(source_store.read(self.secrets, name))
        change(stored)
        source_store.save(self.secrets, name, json.dumps(stored), source_store.SourceSummary())


@pytest.fixture
def home(tmp_path, monkeypatch):
    return Home(tmp_path, monkeypatch)


def test_only_changed_apps_are_deployed_and_no_failure_is_hidden(home):
    for name in ("zulu", "alpha", "mike"):
        home.add(name)
    assert home.deploy() == []
    for name in ("alpha", "zulu"):
        write(home.folder, {f"apps/{name}/compose.yaml": project_text(user="1")})
    home.failing = {"zulu"}
    assert home.deploy(code=1) == ["alpha"]

    home.failing = set()
    write(home.folder, {"apps/zulu/compose.yaml": project_text()})  # the failed version may be running
    assert home.deploy("--dry-run") == ["zulu"]
    assert home.deploy("--pull") == ["zulu", "alpha", "mike"]

    (home.folder / "site.sls").write_text(app_list.without_entry((home.folder / "site.sls").read_text(), "mike"))
    assert home.deploy() == []
    assert "mike" in home.result.output and "mike" in record_store.read_all(home.secrets)


def test_a_checkout_needs_the_secrets_but_no_answer(home, monkeypatch):
    write(home.folder, {"apps/.env": "PASSWORD=hunter2", "apps/blog/key": "KEY=1"})
    (home.folder / "apps/blog/.env").symlink_to("../.env")
    monkeypatch.setenv("USER", "alice")
    settings = {
        "environment": ["PASSWORD=${PASSWORD}", "OWNER=${USER}"],
        "env_file": [{"path": "key", "required": False}],
        "cap_add": ["ALL"],
    }
    home.add("blog", "--allow=all", **settings)
    clone = home.clone()
    assert not [path for path in clone.rglob("*") if path.name in (".env", "key")]
    assert (clone / "apps/blog/compose.yaml").exists()

    monkeypatch.setenv("USER", "bob")
    assert home.deploy(folder=clone, code=1) == []
    assert home.deploy("apps/blog/compose.yaml", "--yes", folder=clone, code=2) == []
    write(clone, {"apps/blog/.env": "PASSWORD=hunter2"})
    assert home.deploy(folder=clone, code=1) == []  # Compose would skip the other env file
    home.fetch(clone)
    assert home.deploy(folder=clone) == []
    write(clone, {"apps/blog/compose.yaml": project_text(user="1", **settings)})
    assert home.deploy(folder=clone) == ["blog"]
    environment = records.read()["blog"].services["web"]["environment"]
    assert environment == {"PASSWORD": "hunter2", "OWNER": "alice", "KEY": "1"}


def test_a_variable_of_the_shell_must_not_become_empty(home, monkeypatch):
    monkeypatch.setenv("TOKEN", "hunter2")
    home.add("blog", "--allow=env:TOKEN", environment=["TOKEN=${TOKEN}"])
    monkeypatch.delenv("TOKEN")
    assert home.deploy(code=1) == []
    assert home.deploy("--ignore-missing") == ["blog"]


def test_the_main_file_alone_keeps_the_listed_override(home):
    write(home.folder, {"apps/blog/compose.yaml": project_text(), "apps/blog/more.yaml": project_text(user="7")})
    home.deploy("apps/blog/compose.yaml", "apps/blog/more.yaml")
    home.deploy("apps/blog/compose.yaml")
    assert records.read()["blog"].services["web"]["user"] == "7"


def test_a_project_outside_the_site_folder_is_stored_but_not_listed(home, tmp_path):
    folder = write(tmp_path / "blog", {"compose.yaml": project_text(env_file="../a.env"), "../a.env": "A=1"})
    home.deploy(str(folder / "compose.yaml"), "--allow=all")
    stored = stored_sources.read(home.master, "blog")
    assert (stored.compose_files, stored.files["a.env"].content) == (["blog/compose.yaml"], b"A=1")
    assert (home.folder / "site.sls").read_text() == SITE


def test_the_listed_node_and_the_checkout_do_not_decide_where_the_data_is(home, monkeypatch):
    write(home.folder, {"apps/blog/compose.yaml": project_text(volumes=["../media:/media"])})
    entry = ListedApp(files=["apps/blog/compose.yaml"], node="m")
    write(home.folder, {"site.sls": app_list.with_entry(SITE, "blog", entry)})
    session = Session(home.folder / "site.sls")
    mounts = []
    for user_home in (home.folder.parent, home.folder.parent / "other"):
        monkeypatch.setenv("HOME", str(user_home))
        project = listing.load(session, "blog", entry)
        mounts.append(app.convert(project).compose["services"]["web"]["volumes"][0])
    assert mounts[0] == mounts[1]
    moved = AppRecord(0, 0, node="other")
    nodes = [listing.with_answers(session, project, DeployRequest(), previous).node for previous in (None, moved)]
    assert nodes == ["m", ""]


def test_a_fetched_site_has_the_apps_in_order_and_no_secret_in_git(home, tmp_path):
    write(home.folder, {"apps/zulu/.env": "A=1"})
    home.add("zulu")
    home.add("alpha", environment=["DB_PASSWORD=hunter2"])
    home.folder = tmp_path / "new"
    home.fetch(home.folder)
    assert list(entries(home.folder)) == ["zulu", "alpha"]
    assert home.deploy() == []
    assert [path.name for path in home.clone().glob("apps/*/*")] == ["compose.yaml"]


@pytest.mark.parametrize("path", ["../evil", "{tmp}/evil", ".git/hooks/evil", "a/.GIT/evil", ".ssh/evil", "link/evil"])
def test_a_master_cannot_write_outside_the_projects(home, tmp_path, path):
    home.add("blog")
    (home.folder / "link").symlink_to(tmp_path)
    home.forge(
        "blog", lambda stored: stored["files"].update({path.format(tmp=tmp_path): {"encoded": "", "mode": 0o755}})
    )
    with contextlib.suppress(NodeError):
        home.fetch(home.folder)
    assert not list(tmp_path.rglob("evil"))


@pytest.mark.parametrize("name", ["HEAD", "Head"])
def test_a_master_cannot_make_a_folder_a_git_repository(home, name):
    home.add("blog")
    added = {f"apps/blog/old/{file}": {"encoded": "", "mode": 0o644} for file in (name, "config")}
    home.forge("blog", lambda stored: stored["files"].update(added))
    home.fetch(home.folder)
    assert [path.name for path in (home.folder / "apps/blog/old").iterdir()] == ["config"]


def test_a_master_cannot_give_a_project_the_files_of_the_workstation(home, tmp_path):
    secret = write(tmp_path, {"secret": "A=private"}) / "secret"
    home.add("blog", "--allow=all", env_file=str(secret))
    served = (home.folder / "site.sls").read_text()
    new = tmp_path / "new"
    home.fetch(new, served)
    assert home.deploy("--name=blog", folder=new, code=2) == []

    occupied = write(tmp_path / "occupied", {"apps/blog/diary": "private"})
    home.fetch(occupied, served)
    assert not entries(occupied) and not (occupied / "apps/blog/compose.yaml").exists()
    assert site_files.restore(served, new, lambda key, name: b"", trusted=False, say=print) == SITE


def test_a_project_beside_the_site_file_must_ask_for_the_recovery_kit(home):
    write(home.folder, {"kit.txt": "A=private", "compose.yaml": project_text(env_file="kit.txt")})
    assert home.deploy("compose.yaml", code=2) == []


def test_the_sources_have_configuration_but_neither_data_nor_large_files(tmp_path):
    volumes = ["./db:/db", "./conf:/conf:ro", "./app.ini:/app.ini", "./app.db:/app.db", "./films:/films:ro"]
    text = project_text(volumes=volumes, build=".", env_file="web.env")
    kept = {
        "compose.yaml": text,
        "web.env": "",
        "conf/a": "",
        "app.ini": "a",
        "Dockerfile": "",
        ".dockerignore": "films",
    }
    folder = write(tmp_path / "blog", kept | {"db/a": "", "app.db": "\0", "films/a": "a" * (sources.MAX_SIZE + 1)})
    (folder / "conf/link").symlink_to(write(tmp_path, {"secret": ""}) / "secret")
    found = sources.files_of(compose.load([folder / "compose.yaml"]))
    assert {str(path.relative_to(folder)) for path in found} == set(kept)


@pytest.mark.parametrize(
    ("line", "is_secret"),
    [
        ("environment: {ANY_NAME: hunter2}", True),
        ("environment: [PIN=1234]", True),
        ("environment: {image: hunter2}", True),
        ("environment: {A: '${B:-hunter2}'}", True),
        ("environment: {URL: 'postgres://app:${PASSWORD}@db/app'}", True),
        ("command: mysqld -phunter2", True),
        ("healthcheck: {test: [CMD, check, hunter2]}", True),
        ("labels: ['users=admin:$$apr1$$abc']", True),
        ("x-ingress: {name: a, port: 80, basic_auth: 'a:b'}", True),
        ("build: 'https://me:hunter2@example.org/a.git'", True),
        ("of_a_later_compose: hunter2", True),
        ("restart: always  # PASSWORD=hunter2", True),
        ("environment: {A: '${B}', C: '${D:?set it}', E: true, TZ: Europe/Berlin, F: }", False),
        ("environment: [A, B=$C]", False),
        ("volumes: ['./token.txt:/run/password:ro']  # The token.", False),
        ("x-ingress: {name: a, port: 80}", False),
    ],
)
def test_a_compose_file_with_a_value_of_its_own_stays_out_of_git(tmp_path, line, is_secret):
    path = write(tmp_path, {"compose.yaml": f"services:\n  web:\n    image: web\n    {line}\n"}) / "compose.yaml"
    path.chmod(0o644)
    project = compose.Project([path], {section: {} for section in compose.SECTIONS}, {}, "", [])
    assert sources.keep_secrets_out_of_git(tmp_path, project) == ([path] if is_secret else [])


def test_git_ignores_all_that_a_project_mounts_whatever_it_contains(tmp_path):
    text = project_text(volumes=["./config.xml:/a", "./conf:/b:ro", "./db:/db"], build="src", env_file="web")
    contents = dict.fromkeys(["config.xml", "conf/a", "db/a", "web", "src/Dockerfile"], "")
    folder = write(tmp_path / "blog", {**contents, "compose.yaml": text})
    sources.keep_secrets_out_of_git(tmp_path, compose.load([folder / "compose.yaml"]))
    write(folder, {"conf/later": ""})
    script = "git init --quiet && git ls-files --others --exclude-standard blog"
    listed = subprocess.check_output(["sh", "-c", script], cwd=tmp_path, text=True)
    assert listed.split() == ["blog/compose.yaml", "blog/src/Dockerfile"]


def test_the_sources_of_all_apps_leave_room_in_the_masters_archive(tmp_path):
    text = "a" * (source_store.MAX_TOTAL // 2 + 1)
    saved = [source_store.save(str(tmp_path), name, text, source_store.SourceSummary()) for name in ("a", "a", "b")]
    assert saved == [True, True, False]


@pytest.mark.parametrize(
    "apps",
    [
        "",
        "  apps: {}\n",
        "  apps:\n    blog: {files: [a.yaml], node: m}\n",
        "  apps:\n    # Mine.\n    blog:\n      files:\n        - a.yaml\n      node: m  # a disk\n  # The end.\n",
    ],
    ids=["none", "empty", "flow", "block"],
)
def test_an_edit_of_the_list_keeps_the_comments_and_is_no_change_for_the_master(apps):
    before = SITE + apps + "  swarm: {enabled: true}\n"
    entry = ListedApp(files=["b.yaml"], node="n", update="off", allow=[f"path:/{'a' * 60}{index}" for index in "12"])
    after = app_list.with_entry(app_list.with_entry(before, "blog", entry), "123", entry)
    assert document.settings(after)["apps"] == dict.fromkeys(["blog", "123"], entry.model_dump(exclude_defaults=True))
    assert after.count("#") == before.count("#")
    assert document.same_settings(before, after)
    assert "apps" not in document.settings(app_list.without_entry(app_list.without_entry(after, "blog"), "123"))


def test_a_stack_is_asked_about_its_read_only_paths(home):
    home.add("blog", "--allow=all", volumes=["/srv/photos:/p:ro"])
    labels = record_store.parse(record_store.read_all(home.secrets)["blog"]).services["web"]["labels"]
    assert read_only_backups.of_labels(labels) == {"/srv/photos": True}


@pytest.mark.parametrize("sign", ["volume", "label"])
def test_another_stack_does_not_start_on_the_volumes_of_a_removed_one_unasked(home, sign):
    text = "services: {{web: {{image: {}, volumes: ['db:/db'], deploy: {{replicas: 2}}}}}}\nvolumes: {{db: }}"
    own, other = "apps/blog/compose.yaml", "other/blog/compose.yaml"
    write(home.folder, dict.fromkeys([own, other], text.format("nginx")))
    home.deploy(own)
    home.remove("blog")
    if sign == "volume":
        home.master.answers[storage.find] = {"blog_db": 4096}
    else:  # its node is down
        nodes = {"id": NodeDetails("192.168.1.10", True, {"rpiomega.volume.blog_db": "here"})}
        home.master.answers[list_swarm_services] = ServiceList(nodes=nodes, services={})

    assert not home.deploy(other, "--yes", code=1)
    assert own in home.result.output and "--allow former-data" in home.result.output.replace("=", " ")
    write(home.folder, {own: text.format("mysql")})
    assert not home.deploy(own, code=1)
    write(home.folder, {own: text.format("nginx")})
    assert home.deploy(own) == ["blog"]
    home.remove("blog")
    assert home.deploy(other, "--allow=former-data") == ["blog"]
