"""What `import` decides from a project's files and containers. The old host is a directory of this machine."""

import cProfile
import os
import pstats
import subprocess
from dataclasses import replace
from types import SimpleNamespace

import pytest
import yaml

from omega.agent import rpc
from omega.apps.migrate import crontabs, originals, settings, survey
from omega.apps.migrate.survey import HostFile, Mount, Original, OriginalContainer, PathFacts, Survey
from omega.apps.model import exposure
from omega.apps.records.record_store import AppRecord
from omega.plans.importing import Transfer
from omega.system.files import replacing
from rpiomega.apps.project import sources as site_sources
from rpiomega.apps.project.app import convert
from rpiomega.apps.project.compose import Project
from rpiomega.errors import BadInput
from rpiomega.migrate import comparison, compose_text, data, fetch, findings, override, running_values
from rpiomega.migrate.candidate import Candidate, OldHost
from rpiomega.migrate.data import COPIED, EXTERNAL, FOUND, HOST_PATH, IN_FOLDER, STAYS, DataPath
from rpiomega.migrate.destination import Destination, without_nested
from rpiomega.migrate.examine import Examination, ImportRequest
from rpiomega.migrate.proxy import ProxyImport

FOLDER = "/home/pi/shop"


class Host:
    """Answers the calls that read files, from the directory `root`."""

    def __init__(self, root):
        self.root = str(root)

    def write(self, path, text):
        os.makedirs(os.path.dirname(self.root + path), exist_ok=True)
        with open(self.root + path, "w") as file:
            file.write(text)

    def query(self, _host, function, paths, *arguments):
        if function is survey.read_files:
            found = function([self.root + path for path in paths])
        else:
            found = function(self.root + paths, [self.root + path for path in arguments[0]], arguments[1])
        return {path.removeprefix(self.root): value for path, value in found.items()}


def container(name="shop-web-1", config=(), host_config=(), **fields):
    """Return a container of the service web. tests/modules/migrate/test_import_comparison.py has real ones."""
    details = {"Config": {"Image": "web", **dict(config)}, "HostConfig": dict(host_config)}
    found = settings.flatten({**details, "Networks": {f"{name.partition('-')[0]}_default": {}}})
    for mount in fields.get("mounts", ()):
        kind = "volume" if mount.volume else "bind"
        options = {"Type": kind, "Source": mount.volume or mount.path, "ReadOnly": not mount.is_writable}
        found[f"Mounts.{mount.target}"] = settings.of_mount(options)
    fields.setdefault("networks", {f"{name.partition('-')[0]}_default": ["Driver=bridge"]})
    return OriginalContainer(
        name, **{"state": "running", "service": "web", "image": "web", "settings": found, **fields}
    )


def project_of(**services):
    """Return what Compose makes of these services."""
    services = {name: {"image": "web", "networks": {"default": None}, **item} for name, item in services.items()}
    model = {"name": "shop", "services": services, "networks": {"default": {"name": "shop_default"}}, "volumes": {}}
    return Project([], model, {}, "", [])


def judged(containers, **service):
    candidate = Candidate(Original("shop", FOLDER, [], [], containers))
    findings.add(candidate, project_of(web=service))
    return candidate


def imported(host, original, tmp_path, sizes=None, others=(), is_in_place=False):
    """Return the candidate of a project, as read from the site folder tmp_path/site."""
    files, project = fetch.fetch_project(fetch.Mirror(host, "old", tmp_path / "mirror" / original.name), original)
    candidate = Candidate(original, files=files, notes=list(files.notes))
    project = running_values.carry_over(candidate, files, project)
    candidate.data = data.collect(original, project)
    for item in candidate.data:
        kind = "file" if os.path.isfile(host.root + item.origin) else "directory"
        item.facts = PathFacts(item.origin, kind, True, size=(sizes or {}).get(item.origin, 1))
    data.choose_places(candidate.data, original, project, others, is_in_place)
    override.complete(candidate, files, project)
    findings.add(candidate, project)
    fetch.fetch_mounted(files, candidate.data)
    fetch.fetch_contexts(files, project, candidate.data)
    (tmp_path / "site").mkdir(exist_ok=True)
    site_sources.ignore_in_git(tmp_path / "site", files.for_git_to_ignore(candidate.override))
    files.write(tmp_path / "site", candidate.override)
    candidate.load(tmp_path / "site")
    return candidate


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path / "old")


@pytest.fixture
def examine(host, tmp_path):
    """`examine(service, mounts, ...)`: the candidate of the project shop, as read from a site folder."""

    def run(service, mounts=(), sizes=None, others=(), is_in_place=False, sections=None, name="shop", **config):
        compose = {"services": {"web": {"image": "web", **service}}, **(sections or {})}
        host.write(f"{FOLDER}/compose.yaml", yaml.safe_dump(compose))
        running = container(name=f"{name}-web-1", mounts=list(mounts), config=config)
        original = Original(name, FOLDER, [f"{FOLDER}/compose.yaml"], [], [running])
        return imported(host, original, tmp_path, sizes, others, is_in_place)

    return run


def sources(candidate):
    """Return {path in the container: its source on the node}."""
    mounts = convert(candidate.project).version.services["web"]["volumes"]
    return {mount["target"]: mount["source"] for mount in mounts}


def test_each_path_means_on_the_node_what_it_meant_on_the_old_host(examine):
    written = ["./db:/db", "../media:/media", "~/music:/music:ro", "./uploads:/uploads", "./films:/films", "${A}/b:/b"]
    origins = [f"{FOLDER}/db", "/home/pi/media", "/home/pi/music", f"{FOLDER}/uploads", f"{FOLDER}/films", "/srv/b"]
    mounts = [Mount(entry.split(":")[1], "ro" not in entry, origin) for entry, origin in zip(written, origins)]
    neighbour = Mount("/incoming", False, f"{FOLDER}/uploads/new")
    sizes = {f"{FOLDER}/films": data.LARGE + 1}
    found = sources(examine({"volumes": written}, mounts, sizes, [neighbour], is_in_place=True))
    assert found.pop("/db") == "/srv/rpiomega-data/shop/project/db"
    assert [found[mount.target] for mount in mounts[1:]] == origins[1:]


def test_the_data_of_a_service_that_does_not_run_is_named_as_left_behind(examine, host):
    job = {"image": "job", "profiles": ["tools"], "volumes": ["./dumps:/dumps", "./db:/db"]}
    services = {"web": {"image": "web", "volumes": ["./db:/db"]}, "job": job}
    candidate = examine({}, [Mount("/db", True, f"{FOLDER}/db")], sections={"services": services})
    original = replace(candidate.original, idle_volumes=["shop_tools"])
    assert data.left_behind(original, candidate.data, candidate.files.written) == ["./dumps", "volume shop_tools"]


@pytest.mark.parametrize(
    ("size", "expected"), [(4096, ["/var/lib/shop.db"]), (10**9, ["/var/lib/shop.db", "/tmp/uploads/film"])]
)
def test_files_outside_the_mounts_are_named_and_temporary_ones_only_if_they_may_be_large(monkeypatch, size, expected):
    written = ["/tmp", "/tmp/uploads", "/tmp/uploads/film", "/var", "/var/lib", "/var/lib/shop.db", "/data"]
    changes = [{"Path": path, "Kind": 1} for path in written] + [{"Path": "/setup.sh", "Kind": survey.DELETED}]
    answers = {"/containers/1/changes": changes, "/containers/1/json?size=true": {"SizeRw": size}}
    monkeypatch.setattr(survey, "engine", lambda _method, path: answers[path])
    details = {"Id": "1", "HostConfig": {}, "Mounts": [{"Destination": "/data/"}]}
    assert survey._unsaved_paths(details) == expected


def test_a_volume_that_another_project_uses_stays_one_volume(examine):
    mount = Mount("/data", True, "/var/lib/docker/volumes/shop_data/_data", "shop_data", is_plain_volume=True)
    candidate = examine({"volumes": ["data:/data"]}, [mount], others=[mount], sections={"volumes": {"data": {}}})
    assert convert(candidate.project).version.beside_original().external("volumes") == ["shop_data"]


def test_the_values_that_run_count_and_the_shell_has_no_say(examine, host, monkeypatch):
    monkeypatch.setenv("FROM_FILE", "of the workstation")
    host.write("/home/pi/.env", "FROM_FILE=a\n")
    service = {"env_file": ["../.env"], "environment": {"FROM_SHELL": "${FROM_SHELL}", "OWN": "${FROM_FILE:-b}"}}
    running = {"FROM_FILE": "a", "FROM_SHELL": "pa$$word", "OWN": "b"}
    candidate = examine(service, Env=[f"{key}={value}" for key, value in running.items()])
    assert candidate.project.services["web"]["environment"] == running
    assert candidate.problems == []


def test_a_command_a_user_and_limits_from_a_shell_are_carried_over_and_not_shown(examine, host, tmp_path):
    limits = {"resources": {"limits": {"memory": "${MEMORY:-1g}"}}, "restart_policy": {"condition": "any"}}
    service = {"command": "--password ${PASSWORD:-}", "user": "${MY_UID:-0}", "deploy": limits}
    host.write(f"{FOLDER}/compose.yaml", yaml.safe_dump({"services": {"web": {"image": "web", **service}}}))
    running = container(config={"Cmd": ["--password", "tulip"], "User": "1000"}, host_config={"Memory": 1 << 26})
    candidate = imported(host, Original("shop", FOLDER, [f"{FOLDER}/compose.yaml"], [], [running]), tmp_path)
    assert candidate.problems == []
    assert comparison.compare(candidate.original, candidate.project.model) == []
    assert candidate.notes[0].endswith("command, user, mem_limit, restart")
    assert "/apps/shop/compose.import.yaml" in (tmp_path / "site/.gitignore").read_text()


@pytest.mark.parametrize("dotenv", ["", "NEW=1\n"])
def test_a_variable_that_the_container_lacks_is_removed(examine, host, dotenv):
    host.write(f"{FOLDER}/.env", dotenv)
    host.write(f"{FOLDER}/web.env", "NEW=1\nOLD=1\n")
    candidate = examine({"env_file": "web.env"}, Env=["OLD=1"])
    assert candidate.problems == []
    assert convert(candidate.project).version.services["web"]["environment"] == {"OLD": "1"}


@pytest.mark.parametrize(
    ("name", "path", "place"),
    [
        ("/opt/secrets/db.env", "/opt/secrets/db.env", "opt-secrets-db.env"),
        (f"{FOLDER}/conf/db.env", f"{FOLDER}/conf/db.env", "conf/db.env"),
        ("${SECRETS}/db", "/opt/secrets/db", "opt-secrets-db.env"),
        ("${PWD}/${STAGE:-live}.env", f"{FOLDER}/live.env", "live.env"),
        ("~/db.env", "/home/pi/db.env", "home-pi-db.env"),
        ("$HOME/db.env", "/home/pi/db.env", "home-pi-db.env"),
        ("../../${WHERE:-secrets}/keys", "/home/secrets/keys", "home-secrets-keys.env"),
    ],
)
def test_the_path_of_an_env_file_means_what_it_meant_on_the_old_host(examine, host, tmp_path, name, path, place):
    host.write(f"{FOLDER}/.env", "SECRETS=/opt/secrets\n")
    host.write(path, "PASSWORD=tulip\n")
    candidate = examine({"env_file": [{"path": name}]}, Env=["PASSWORD=tulip"])
    assert (candidate.problems, candidate.override) == ([], {})
    assert candidate.project.services["web"]["environment"] == {"PASSWORD": "tulip"}
    assert tmp_path / "site/apps/shop" / place in candidate.project.inputs
    script = "git init --quiet && git ls-files --others --exclude-standard apps"
    assert subprocess.check_output(["sh", "-c", script], cwd=tmp_path / "site") == b"apps/shop/compose.yaml\n"


def test_an_env_file_that_only_the_workstation_or_a_shell_knows_is_not_read(examine, tmp_path):
    (tmp_path / "keys").write_text("KEY=secret")
    candidate = examine({"env_file": [str(tmp_path / "keys"), "${APP_DATA_DIR}/app.env"]}, Env=["PASSWORD=tulip"])
    assert candidate.problems == []
    assert candidate.project.services["web"]["environment"] == {"PASSWORD": "tulip"}


def test_only_the_paths_of_env_files_change_in_the_copy_of_a_file():
    text = "# ü /a\nx-all: &all {env_file: &one '/a'}\nservices:\n  web:\n    <<: *all\n    working_dir: /a  # /a\n"
    assert compose_text.with_env_files(text, lambda _: "./b") == text.replace("'/a'", "./b")


def test_files_that_need_the_paths_of_a_shell_are_written_from_the_container(examine):
    candidate = examine({"volumes": ["${APP_DATA_DIR}:/data"]}, [Mount("/data", True, "/home/umbrel/app-data/shop")])
    assert candidate.problems == []
    assert "written from what runs" in candidate.notes[0]
    assert sources(candidate)["/data"] == "/home/umbrel/app-data/shop"


def test_configuration_gets_to_the_site_folder_and_data_does_not(examine, host, tmp_path):
    for name, text in {"conf/a": "a", "app.ini": "b", "app.db": "\0", "db/rows": "c", "conf/.gitignore": "!*"}.items():
        host.write(f"{FOLDER}/{name}", text)
    names = {"conf": False, "app.ini": True, "app.db": True, "db": True}
    written = [f"./{name}:/{name}:{'rw' if is_writable else 'ro'}" for name, is_writable in names.items()]
    examine({"volumes": written}, [Mount(f"/{name}", rw, f"{FOLDER}/{name}") for name, rw in names.items()])
    folder = tmp_path / "site/apps/shop"
    found = {str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_file()}
    assert found == {"compose.yaml", "conf/a", "app.ini"}


def test_a_file_of_the_owner_in_the_site_folder_is_never_replaced(examine, tmp_path):
    candidate = examine({})
    own = tmp_path / "site/apps/shop/compose.yaml"
    own.write_text("mine")
    assert list(candidate.files.conflicts(tmp_path / "site"))
    candidate.files.write(tmp_path / "site", {})
    assert own.read_text() == "mine"


def test_a_write_that_was_killed_blocks_nothing_and_leaves_no_copy_of_a_secret(examine, tmp_path):
    candidate = examine({})
    folder = tmp_path / "site/apps/shop"
    complete = set(folder.iterdir())
    killed = replacing(str(folder / ".env"))
    killed.__enter__().write(b"PASSWORD=secret")
    assert list(candidate.files.conflicts(tmp_path / "site")) == []
    candidate.files.write(tmp_path / "site", {})
    assert set(folder.iterdir()) == complete


def test_each_project_has_a_folder_of_its_own_and_reads_no_file_of_another(examine, host, tmp_path):
    host.write(f"{FOLDER}/.env", "PASSWORD=first\n")
    service = {"environment": {"PASSWORD": "${PASSWORD:-}"}}
    examine(service)
    os.remove(f"{host.root}{FOLDER}/.env")
    second = examine(service, name="blog", Env=["PASSWORD="])
    assert second.project.services["web"]["environment"] == {"PASSWORD": ""}
    assert list(second.files.conflicts(tmp_path / "site")) == []
    (tmp_path / "site/apps/blog/.env").write_text("PASSWORD=of an earlier project\n")
    assert ".env" in "".join(second.files.conflicts(tmp_path / "site"))


@pytest.mark.parametrize("head", ["HEAD", "head"])
def test_a_folder_that_git_would_take_for_a_repository_is_refused(examine, host, tmp_path, head):
    for name in (head, "config", "objects/a", "refs/a"):
        host.write(f"{FOLDER}/conf/{name}", "")
    candidate = examine({"volumes": ["./conf:/conf:ro"]}, [Mount("/conf", False, f"{FOLDER}/conf")])
    assert f"conf/{head}" in "".join(candidate.files.conflicts(tmp_path / "empty"))


@pytest.mark.parametrize(("environment", "shared"), [({"A": "${A}"}, ["apps/shop/compose.yaml"]), ({"A": "b"}, [])])
def test_git_gets_only_a_compose_file_without_values(examine, host, tmp_path, environment, shared):
    for name in (".env", "config.xml", "token.txt", "conf/a", "src/Dockerfile", "src/settings.py"):
        host.write(f"{FOLDER}/{name}", "A=b\n")
    names = ("config.xml", "token.txt", "conf")
    service = {"volumes": [f"./{name}:/{name}:ro" for name in names], "build": "src", "environment": environment}
    examine(service, [Mount(f"/{name}", False, f"{FOLDER}/{name}") for name in names], Env=["A=from the shell"])
    script = "git init --quiet && git ls-files --others --exclude-standard apps"
    assert subprocess.check_output(["sh", "-c", script], cwd=tmp_path / "site", text=True).split() == shared


@pytest.mark.parametrize(
    "answer", [{"/a": HostFile(0, "x")}, {"/a": HostFile(0, "ü")}, {"/a": HostFile(0, ""), "/a/b": HostFile(0, "")}]
)
def test_a_malformed_file_of_the_host_gets_a_message(tmp_path, answer):
    mirror = fetch.Mirror(SimpleNamespace(query=lambda *_: answer), "old", tmp_path)
    with pytest.raises(BadInput, match="/a"):
        mirror.fetch(["/a", "/a/b"])


def test_remaining_differences_are_refused_by_their_keys_and_not_shown():
    config = {"Cmd": ["--password", "tulip"], "User": "1000"}
    running = container(config=config, host_config={"OfALaterDocker": {"Mode": "tulip"}, "Unused": False})
    problems = "".join(judged([running], command=["--password", ""], user="0").problems)
    assert "Config.Cmd, Config.User, HostConfig.OfALaterDocker.Mode" in problems
    assert "tulip" not in problems
    assert "Unused" not in problems


def test_a_port_that_only_the_old_daemon_restricts_is_refused():
    def problems(address):
        bindings = {"80/tcp": [{"HostIp": "", "HostPort": "81"}]}
        details = {"Config": {"Image": "web", "ExposedPorts": {"80/tcp": {}}}, "HostConfig": {"PortBindings": bindings}}
        ports = {"80/tcp": [{"HostIp": address, "HostPort": "81"}]}
        details |= {"Mounts": [], "NetworkSettings": {"Networks": {"shop_default": {}}, "Ports": ports}}
        is_restricted = settings.has_default_address(details)
        running = container(settings=settings.of_container(details, {}), has_default_address=is_restricted)
        return "".join(judged([running], ports=[{"host_ip": address, "published": "81", "target": 80}]).problems)

    assert not problems("0.0.0.0")
    assert "HostConfig.PortBindings" in problems("127.0.0.1")


def test_a_host_cannot_report_a_project_twice():
    shop = rpc.to_json(Original("shop", FOLDER, [], [], []))
    with pytest.raises(ValueError, match="same name"):
        rpc.decode_result(survey.read, {"projects": [shop, shop]})


def test_a_limit_that_the_old_kernel_has_dropped_is_printed_and_another_one_refused():
    candidate = judged([container()], mem_limit="1000")
    assert not candidate.problems
    assert "HostConfig.Memory" in "".join(candidate.notes)
    assert judged([container(host_config={"Memory": 2000})], mem_limit="1000").problems


def test_a_second_container_of_a_service_is_refused():
    volume = Mount("/data", True, "/var/lib/docker/volumes/a/_data", "a")
    containers = [container(mounts=[volume]), container("shop-web-2", mounts=[replace(volume, volume="b")])]
    assert "shop-web-2" in "".join(judged([containers[0], replace(containers[1], state="created")]).problems)
    assert "Mounts./data" in "".join(judged(containers, scale=2).problems)


@pytest.mark.parametrize("path", ["/home/../../x", "relative", "/a/./b", "/a/.."])
def test_a_host_cannot_name_a_path_that_leaves_the_mirror(path):
    with pytest.raises(ValueError, match="expected text"):
        rpc.decode_result(survey.list_files, {path: 1})


@pytest.mark.parametrize(
    "service",
    [
        {"env_file": [{"path": "../../secrets/keys", "required": False}]},
        {"build": "../../secrets"},
    ],
)
def test_a_project_gets_no_file_of_the_workstation(examine, tmp_path, service):
    (tmp_path / "site/secrets").mkdir(parents=True)
    (tmp_path / "site/secrets/keys").write_text("KEY=secret")
    with pytest.raises(BadInput, match="secrets"):
        examine(service)


def test_a_host_cannot_reopen_the_import_of_a_listed_app():
    def is_imported(listed):
        session = SimpleNamespace(site=SimpleNamespace(apps=listed))
        examination = SimpleNamespace(cluster=SimpleNamespace(session=session), _deployed={"shop"})
        original = Original("shop", FOLDER, [], [], [], originals.Handover(originals.HANDED_OVER, "pi1"))
        return Examination.is_imported(examination, original)

    assert is_imported({"shop"})
    assert not is_imported(set())


def destination(items, there, node="pi1", free=10**12, records=(), projects=()):
    """Return the node for a project with these `DataPath`s. `there`: {path: False, "same" or "other" files in it}."""

    def answer(machine, function, *arguments):
        if function is survey.fingerprint:
            return there[arguments[0]] if machine == node else "same"
        if function is survey.describe:
            return {path: PathFacts(path, "directory", bool(there.get(path)), free=free) for path in arguments[0]}
        return {"read": Survey(projects), "for_departure": SimpleNamespace(trees=[]), "read_all": []}[function.__name__]

    cluster = SimpleNamespace(query=answer, call=answer, read_app_records=lambda: dict(records))
    candidate = Candidate(Original("shop", FOLDER, [], [], []), data=items)
    return Destination(cluster, OldHost("pi0", Survey([]), is_node=True), node, [candidate])


def media(**fields):
    facts = PathFacts("/srv/media", "directory", True, size=10**9)
    return replace(DataPath("/srv/media", "/srv/media", is_writable=True, facts=facts, place=HOST_PATH), **fields)


@pytest.mark.parametrize(
    ("item", "has_files", "node", "outcome", "is_refused"),
    [
        (media(), False, "pi1", COPIED, False),
        (media(), "same", "pi0", STAYS, False),
        (media(place=IN_FOLDER), False, "pi0", COPIED, False),
        (media(), "same", "pi1", FOUND, True),
        (media(is_writable=False), "same", "pi1", FOUND, False),
        (media(is_writable=False), "other", "pi1", FOUND, True),
        (media(facts=PathFacts("/srv/media", "directory", True, is_share=True)), "same", "pi1", FOUND, False),
        (media(facts=PathFacts("/srv/media", "directory", True, is_share=True)), "other", "pi1", FOUND, True),
        (media(facts=PathFacts("/srv/media", "directory", True, is_share=True)), False, "pi1", FOUND, True),
        (media(origin="", volume="nas", place=EXTERNAL), False, "pi1", FOUND, True),
    ],
)
def test_an_app_never_starts_on_other_data_or_none(item, has_files, node, outcome, is_refused):
    problems = destination([item], {"/srv/media": has_files}, node).problems()
    assert (item.outcome, bool(problems)) == (outcome, is_refused)


@pytest.mark.parametrize(
    ("path", "is_asked"),
    [("/srv/media", False), ("/root/.ssh", True), ("/usr/local/bin", True), ("/srv/rpiomega-data/a/volumes/b", True)],
)
def test_a_copy_to_a_path_of_the_system_needs_a_permission_even_if_it_is_only_read(path, is_asked):
    item = media(origin=path, is_writable=False)
    assert bool(destination([item], {}).permissions([item])) == is_asked


@pytest.mark.parametrize(("handover", "is_refused"), [(None, True), (originals.Handover("finished", "pi1"), False)])
def test_the_files_of_an_app_count_as_the_originals_only_if_an_import_has_brought_them(handover, is_refused):
    films = Original(
        "films", "/films", [], [], [OriginalContainer("a", "exited", mounts=[Mount("/m", True, "/srv/media")])]
    )
    record = SimpleNamespace(node="pi1", version=SimpleNamespace(paths=lambda: ["/srv/media"]))
    projects = [replace(films, handover=handover)]
    node = destination(
        [media(is_writable=False)], {"/srv/media": "other"}, records={"films": record}, projects=projects
    )
    assert bool(node.problems()) == is_refused


def test_a_copy_has_the_same_fingerprint_until_a_file_differs(host):
    for root in ("/a", "/b"):
        host.write(f"{root}/conf/site", "allow")
    assert survey.fingerprint(f"{host.root}/a") == survey.fingerprint(f"{host.root}/b")
    host.write("/b/conf/site", "deny!")
    assert survey.fingerprint(f"{host.root}/a") != survey.fingerprint(f"{host.root}/b")
    assert survey.fingerprint(f"{host.root}/a/conf/site") != survey.fingerprint(f"{host.root}/b/conf/site")


def test_data_that_does_not_fit_is_refused():
    assert destination([media()], {}, free=10**9).problems()


def test_a_directory_with_a_written_part_is_copied_again_after_the_stop():
    code = Transfer("/old", "/app", ".", may_change=False)
    assert without_nested([Transfer("/old/db", "/app/db", "./db"), code]) == [replace(code, may_change=True)]


def work_for(count, tmp_path, monkeypatch, network):
    """Return how many functions the examination of some projects calls, without Compose and their deployment."""

    def fetch_project(mirror, original):
        project = project_of(web={"volumes": [{"type": "bind", "source": f"/srv/{original.name}", "target": "/a"}]})
        project.model.update(name=original.name, configs={}, secrets={})
        project.model["networks"]["default"] = {"name": network or original.name, "external": True}
        return fetch.ProjectFiles(original, mirror), replace(project, files=[tmp_path / "compose.yaml"])

    def answer(_node, function, *arguments):
        if function is survey.describe:
            return {path: PathFacts(path, "directory", free=10**12) for path in arguments[0]}
        if function is survey.find_writers:
            return dict.fromkeys((f"{path}.old" for path in arguments[0]), "Samba")
        if function is crontabs.read_schedules:
            return crontabs.HostSchedules()
        return {"read": Survey([]), "for_departure": SimpleNamespace(trees=[]), "read_all": []}[function.__name__]

    def preview(_, candidate):
        candidate.record = AppRecord.__new__(AppRecord)
        vars(candidate.record).update(version=convert(candidate.project).version, permissions={})

    monkeypatch.setattr(fetch, "fetch_project", fetch_project)
    monkeypatch.setattr(running_values, "carry_over", lambda _candidate, _files, project: project)
    monkeypatch.setattr(findings, "add", lambda *_: None)
    monkeypatch.setattr(exposure, "widened", lambda *_: ())
    monkeypatch.setattr(ProxyImport, "settle", lambda _, candidates, *__: (candidates, []))
    monkeypatch.setattr(Examination, "_write", lambda *_: None)
    monkeypatch.setattr(Examination, "_preview_deployment", preview)
    projects = []
    for name in (f"app{number}" for number in range(count)):
        mounts = [Mount("/a", True, f"/srv/{name}")]
        projects.append(Original(name, f"/{name}", [], [], [container(name, mounts=mounts)]))
    cluster = SimpleNamespace(query=answer, call=answer, read_records=dict, session=SimpleNamespace(require_swarm=int))
    cluster.placement = SimpleNamespace(holder=str, apps=[])
    host = OldHost("old", Survey(projects), is_node=False)
    with cProfile.Profile() as profile:
        groups = Examination(cluster, host, ImportRequest("old", node="pi1"), tmp_path).find_groups()
    assert [item.node for group in groups for item in group] == ["pi1"] * count
    assert len(groups) == (1 if network else count)
    return pstats.Stats(profile).total_calls


@pytest.mark.parametrize("network", ["", "proxy"])
def test_the_work_grows_in_step_with_the_number_of_projects(tmp_path, monkeypatch, network):
    assert work_for(300, tmp_path, monkeypatch, network) < 6 * work_for(60, tmp_path, monkeypatch, network)


def test_a_service_that_only_a_job_runs_is_not_said_to_start():
    candidate = Candidate(Original("shop", FOLDER, [], [], [container()]))
    findings.add(candidate, project_of(web={}, idle={}, dump={"x-on-demand": True}))
    assert [note for note in candidate.notes if "will be started" in note] == [
        "these services do not run now, and will be started: idle"
    ]


def test_a_running_service_keeps_its_profile_although_a_job_also_runs_it(host, tmp_path):
    services = {"web": {"image": "web", "profiles": ["extra"]}, "db": {"image": "db"}}
    document = {"services": services, "x-jobs": {"tidy": {"schedule": "@daily", "run": "web"}}}
    host.write(f"{FOLDER}/compose.yaml", yaml.safe_dump(document))
    original = Original("shop", FOLDER, [f"{FOLDER}/compose.yaml"], [], [container()])
    files, project = fetch.fetch_project(fetch.Mirror(host, "old", tmp_path / "mirror"), original)
    assert (files.profiles, project.started_services) == (["extra"], {"db", "web"})


@pytest.mark.parametrize("named", [(), ("shop",)])
def test_a_finished_home_is_not_examined_again(named):
    """The fake has no cluster, so it can neither read a file nor settle a proxy."""
    host = OldHost("old", Survey([Original("shop", FOLDER, [], [], [container(state="exited")])]), is_node=False)
    request = ImportRequest("old", named, proxy="ingress")
    examination = SimpleNamespace(host=host, request=request, is_imported=lambda _: True)
    assert Examination.find_groups(examination) == []
