"""What a household's projects depend on, and the text before the question.

Real: the examination, Compose and the projects' files. Stand-ins: Docker's report, the nodes' answers, and `deploy`.
"""

import os
import random
import re
import subprocess
from dataclasses import replace
from types import SimpleNamespace

import pytest
import yaml
from test_import_decisions import Host, container, sources

from omega.agent import rpc
from omega.apps.data import file_servers
from omega.apps.migrate import crontabs, originals, survey
from omega.apps.migrate.survey import Mount, Original, OriginalContainer, PathFacts, Survey
from omega.apps.model import exposure
from omega.apps.model.permissions import ROOT
from omega.apps.records.record_store import AppRecord
from omega.apps.run import control
from rpiomega.apps import records
from rpiomega.apps.deploy import listing
from rpiomega.apps.project.app import convert
from rpiomega.errors import BadInput
from rpiomega.migrate import importing, table
from rpiomega.migrate.candidate import OldHost
from rpiomega.migrate.data import COPIED, STAYS
from rpiomega.migrate.examine import Examination, ImportRequest
from rpiomega.migrate.note import Note
from rpiomega.migrate.proxy import ProxyImport

STACKS = "/home/pi/stacks"
SOCKET = "/var/run/docker.sock"
SITE = SimpleNamespace(addresses={"old": "10.0.0.1", "pi1": "10.0.0.2"}, master="pi1", managers=["pi1"])


class Home:
    """The host `old`, which is a node, and the node pi1."""

    def __init__(self, folder):
        self.folder = folder
        self.files = Host(folder / "old")
        self.projects = []
        self.loose = []
        self.writers = {}
        self.app_sources = []
        self.links = {}
        self.deployed = {}

    def add(self, name, volumes=(), network="", environment=(), **fields):
        folder = f"{STACKS}/{name}"
        network = network or f"{name}_default"
        networks = {"default": {"name": network, "external": not network.startswith(name)}}
        compose = {"services": {"web": {"image": "web", "volumes": list(volumes)}}, "networks": networks}
        self.files.write(f"{folder}/compose.yaml", yaml.safe_dump(compose))
        mounts = []
        for source, target, *mode in (entry.split(":") for entry in volumes):
            mounts.append(Mount(target, not mode, os.path.normpath(os.path.join(folder, source))))
        fields["networks"] = {network: ["Driver=bridge"]}
        web = container(f"{name}-web-1", {"Env": list(environment)}, mounts=mounts, **fields)
        web.settings[f"Networks.{network}"] = web.settings.pop(f"Networks.{name}_default")
        self.projects.append(Original(name, folder, [f"{folder}/compose.yaml"], [], [web]))

    def answer(self, node, function, *arguments):
        if function in (survey.read_files, survey.list_files):
            return self.files.query(node, function, *arguments)
        if function is survey.describe:
            facts = PathFacts("/", "directory", size=10**6, free=10**12)
            return {path: replace(facts, real=self.links.get(path, path)) for path in arguments[0]}
        answers = {
            crontabs.read_schedules: crontabs.HostSchedules(),
            survey.find_writers: self.writers,
            survey.read_app_sources: self.app_sources,
            survey.read: Survey([]),
            survey.with_content: arguments[0],
            control.read_state: "running",
        }
        return answers.get(function, {"for_departure": SimpleNamespace(trees=[])}.get(function.__name__, []))

    def examine(self, node, **options):
        """Return {name: candidate}."""
        cluster = SimpleNamespace(query=self.answer, call=self.answer, read_records=self.deployed.copy, site=SITE)
        cluster.session = SimpleNamespace(site=SimpleNamespace(apps={}))
        cluster.placement = SimpleNamespace(holder=str, apps=[])
        cluster.query_available = lambda *_: {}
        networks = {name: "bridge" for item in self.projects for name in item.containers[0].networks}
        found = Survey(self.projects, self.loose, networks={**networks, "bridge": "bridge", "lan": "macvlan"})
        self.host = OldHost("old", found, is_node=True, address="10.0.0.1")
        scratch = self.folder / f"scratch-{len(list(self.folder.iterdir()))}"
        self.examination = Examination(cluster, self.host, ImportRequest("old", node=node, **options), scratch)
        groups = self.examination.find_groups()
        return {candidate.name: candidate for group in groups for candidate in group}


@pytest.fixture
def home(tmp_path, monkeypatch):
    def preview(examination, candidate):
        paths = [mount.path for mount in candidate.original.mounts]
        permissions = {f"path:{SOCKET}": ROOT} if SOCKET in paths else {}
        candidate.record = AppRecord.__new__(AppRecord)
        vars(candidate.record).update(version=convert(candidate.project).version, permissions=permissions)
        candidate.names = [f"{candidate.name}.local"]
        candidate.notes += examination._notes_on_the_move(candidate)

    monkeypatch.setattr(records, "require_own", lambda *_: None)
    monkeypatch.setattr(listing, "site_folder", lambda _: tmp_path / "site")
    monkeypatch.setattr(exposure, "widened", lambda *_: ())
    monkeypatch.setattr(ProxyImport, "settle", lambda _, candidates, *__: (candidates, []))
    monkeypatch.setattr(Examination, "_preview_deployment", preview)
    return Home(tmp_path)


def outcomes(candidate):
    return {item.label: item.outcome for item in candidate.data}


def test_the_processes_that_write_and_the_shares_are_found_also_through_links(tmp_path, monkeypatch):
    for name in ("written", "read", "shared"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "file").touch()
        (tmp_path / f"{name}-link").symlink_to(name)
    monkeypatch.setattr(file_servers, "shares", lambda: {f"{tmp_path}/shared-link": "Samba"})
    with open(tmp_path / "written/file", "a") as written, open(tmp_path / "read/file") as read:
        process = subprocess.Popen(["sleep", "60"], stdin=read, stdout=written)
    with process:
        found = survey.find_writers([f"{tmp_path}/written-link", f"{tmp_path}/read"])
        process.kill()
    found = rpc.decode_result(survey.find_writers, found)
    assert found.pop(f"{tmp_path}/written/file") == "the process sleep"
    assert found.pop(f"{tmp_path}/shared") == "Samba"
    assert set(found.values()) <= {"Samba"}  # other paths to the same folder


def test_a_folder_that_a_program_uses_stays_in_place_and_is_refused_elsewhere(home):
    folder = f"{STACKS}/paper"
    home.add("paper", ["./consume:/consume", "./certs:/certs:ro", "./db:/db"])
    home.writers = {f"{folder}/consume": "Samba", f"{folder}/certs/key.pem": "the crontab of pi"}

    paper = home.examine("old")["paper"]
    assert outcomes(paper) == {"./certs": STAYS, "./consume": STAYS, "./db": COPIED}
    assert sources(paper)["/consume"] == f"{folder}/consume"
    assert sources(paper)["/certs"] == f"{folder}/certs"

    problems = "".join(home.examine("pi1")["paper"].problems)
    assert "Samba" in problems
    assert "the crontab of pi" in problems
    paths = tuple(re.findall(r"--leave-behind (\S+)", problems))
    assert home.examine("pi1", leave_behind=paths[:1])["paper"].problems
    paper = home.examine("pi1", leave_behind=paths)["paper"]
    assert paper.problems == []
    assert "Samba" in "".join(paper.notes)


@pytest.mark.parametrize(
    ("shared", "is_refused"),
    [("/home/pi", False), (f"{STACKS}/films", False), ("/ssd", False), ("/ssd/films/db", True), ("/mnt", True)],
)
def test_a_share_around_the_whole_project_is_a_warning_and_one_around_a_library_is_not(home, shared, is_refused):
    home.add("films", ["./db:/db", "/mnt/films:/films:ro"])
    home.links = {f"{STACKS}/films/db": "/ssd/films/db"}
    home.writers = {shared: "NFS"}
    films = home.examine("pi1")["films"]
    assert bool(films.problems) == is_refused
    assert "NFS" in "".join(films.problems or films.notes)


def test_a_resumed_import_keeps_the_places_that_its_app_has(home):
    folder = f"{STACKS}/paper"
    home.add("paper", ["./consume:/consume", "./db:/db"], state="exited")
    home.projects[0] = replace(home.projects[0], handover=originals.Handover(originals.HANDED_OVER, "old"))
    home.app_sources = [f"{folder}/consume"]
    home.writers = {f"{folder}/db/rows": "the process sqlite3"}
    found = sources(home.examine("old")["paper"])
    assert (found["/consume"], found["/db"]) == (f"{folder}/consume", "/srv/rpiomega-data/paper/project/db")


@pytest.mark.parametrize(
    ("fields", "refused_on"),
    [
        ({"networks": {"proxy": []}}, ["pi1"]),
        ({"networks": {"bridge": [], "other": []}}, []),
        ({"mounts": [Mount("/in", True, f"{STACKS}/front/sites/new")]}, ["pi1"]),
        ({"mounts": [Mount("/in", False, f"{STACKS}/front/sites"), Mount("/home", True, "/home")]}, []),
        ({"settings": {"HostConfig.NetworkMode": ["container:front-web-1"]}}, ["old", "pi1"]),
    ],
)
def test_a_project_is_not_parted_unasked_from_a_container_that_stays(home, fields, refused_on):
    home.add("front", ["./sites:/sites"], network="proxy")
    home.loose = [OriginalContainer("portainer", "running", **fields)]
    problems = {node: "".join(home.examine(node)["front"].problems) for node in ("old", "pi1")}
    assert [node for node, text in problems.items() if "--leave-behind portainer" in text] == refused_on
    front = home.examine("pi1", leave_behind=("portainer",))["front"]
    assert front.problems == []
    assert "portainer" in "".join(front.notes) or not refused_on


def test_a_neighbour_comes_along_and_one_that_cannot_be_read_holds_the_project_back(home, monkeypatch):
    home.add("front", network="proxy")
    home.add("blog", network="proxy")
    found = home.examine("pi1", projects=("front",))
    assert {name: candidate.problems for name, candidate in found.items()} == {"blog": [], "front": []}
    monkeypatch.setattr(records, "require_own", refuse_blog)
    assert "blog-web-1" in "".join(home.examine("pi1", projects=("front",))["front"].problems)


def refuse_blog(_session, name):
    if name == "blog":
        raise BadInput("the name is taken")


def live_in(home, chance):
    """Add 15 projects, with values from a shell, a shared library and network, Docker's socket, and stray files."""
    for number in range(15):
        name = f"project{number:02}"
        volumes = [f"./{part}:/{part}" for part in ("config", "data", "cache", "logs")[: chance.randint(1, 4)]]
        volumes += [item for item in ("/mnt/media:/media", f"{SOCKET}:{SOCKET}") if chance.random() < 0.25]
        fields = {"ports": [f"{8000 + number}/tcp"], "network": chance.choice(["proxy", "proxy", ""])}
        fields["unsaved"] = [f"/app/{file}.db" for file in "abc"[: chance.randint(0, 3)]]
        environment = ["TOKEN=tulip", "URL=http://10.0.0.1"][: chance.randint(0, 2)]
        home.add(name, volumes, environment=environment, host_config={"LogConfig": {"Type": "journald"}}, **fields)
        if chance.random() < 0.2:
            home.projects[-1] = replace(home.projects[-1], idle_volumes=[f"{name}_dumps"])
    home.writers = {"/home/pi": "Samba"}


@pytest.mark.parametrize("node", ["old", "pi1"])
def test_a_home_of_15_projects_fits_two_screens_and_the_summary_has_all_that_differs(home, node):
    live_in(home, random.Random(1))
    candidates = list(home.examine(node).values())
    assert [candidate.problems for candidate in candidates] == [[]] * 15
    candidates[3].notes.append("warning: a note without a short form")
    candidates[14].problems.append("service web is unhealthy")
    summary = list(table.lines(home.host, candidates, SITE))
    details = list(table.lines(home.host, candidates, SITE, details=True))
    assert sum(len(line) // 120 + 1 for line in summary) <= 60
    assert len(details) > 140
    assert "tulip" not in "".join(summary + details)

    def is_shown(*texts):
        return any(all(text in line for text in texts) for line in summary)

    assert is_shown("service web is unhealthy")
    assert is_shown(SOCKET, "ROOT ACCESS")
    for candidate in candidates[:14]:
        for note in candidate.notes:
            assert f"  {note}" in details
            assert is_shown(candidate.name, note.topic if isinstance(note, Note) else note)
        for permission in candidate.permissions:
            assert is_shown(candidate.name, permission)
        for item in candidate.data:
            assert item.outcome == COPIED or is_shown(item.label, item.outcome)
        for label in candidate.left:
            assert is_shown(label, "NOT COPIED")
        if len(candidate.original.containers[0].unsaved) == 3:
            assert is_shown("NOT COPIED", candidate.name, "/app/a.db, /app/b.db +1")


def test_a_short_text_has_all_details(home):
    home.add("paper", ["./consume:/consume", "./db:/db"])
    candidates = list(home.examine("pi1").values())
    assert "./db" in "".join(table.lines(home.host, candidates, SITE))


def test_the_closing_lines_repeat_the_findings_of_the_imported_projects(home, monkeypatch):
    for name in ("blog", "paper", "wiki"):
        home.add(name, ["./db:/db"], unsaved=[f"/app/{name}.db"])
        home.projects[-1] = replace(home.projects[-1], idle_volumes=[f"{name}_dumps"])
    home.projects[0] = replace(home.projects[0], handover=originals.Handover(originals.FINISHED, "pi1"))
    home.deployed = {"blog": SimpleNamespace(node="pi1")}
    groups = [[candidate] for candidate in home.examine("pi1").values()]
    for name in ("blog", "paper", "wiki"):
        mentions = crontabs.Mentions(commands=[["exec", f"{name}-web-1"]])
        entry = crontabs.Entry(crontabs.TIMER, f"/units/{name}.timer", schedule="daily", mentions=mentions)
        home.examination.cron.found.entries.append(entry)

    def import_group(_examination, group):
        if group[0].name == "wiki":
            raise BadInput("it has failed")
        group[0].is_finished = True

    said = []
    vars(home.examination.cluster.session).update(say=lambda *lines: said.extend(lines), warn=lambda *_: None)
    monkeypatch.setattr(importing, "_import_group", import_group)
    assert importing._import_all(home.examination, groups) == ["wiki"]
    closing = "\n".join(said).partition("imported: paper")[2]
    assert re.search("paper.*NOT COPIED.*/app/paper.db", closing)
    assert re.search("paper_dumps.*NOT COPIED", closing)
    assert re.findall(r"(\w+)\.timer.*WILL FAIL", closing) == ["blog", "paper"]
    assert "wiki" not in closing
