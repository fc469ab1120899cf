"""A lived-in Pi moves in with one command, and out again, while its apps get writes: in place, and onto other boards.

The tests of each way share a lab, and run in their order. To run one way, and to repeat a test on its lab:

    RPIOMEGA_KEEP_LAB=1 .venv/bin/python -m pytest tests/lab/test_import_home.py -s -k in_place
    RPIOMEGA_LAB=inplace .venv/bin/python -m pytest tests/lab/test_import_home.py -s -k 'in_place and export'

The other way is `other_boards`, and its lab is `managers`. The lab's folder has the commands' output, the acknowledged
writes and the state before the import in lived-in/.
"""

import contextlib
import json
import os
import pickle
import re
import shlex
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import commands
import installed
import lived_in
import lived_in_data as data
import lived_in_writers as writers
import pytest
import yaml
from lab_cluster import Cluster, InstalledCluster, reboot
from lived_in import FOLDER, PROJECTS

from omega.apps.model import naming
from omega.system import polling
from rpiomega_lab import ingress, state
from tests import saved_labs

pytestmark = [pytest.mark.long, pytest.mark.step]
IN_PLACE = "in_place"
OTHER_BOARDS = "other_boards"
PROXY_HOST = 228  # of the address that the owner's proxy gets, in the lab's network
MAX_DOWNTIME = 60  # seconds
COMMAND_TIMEOUT = 1200  # seconds
MAX_POWER_CUT = 90  # seconds, if the command does not end sooner
WRITTEN_APPS = ("blog", "gitea", "mqtt", "uploads")
# The user nobody, without any capability, in a namespace in which the files of root are its own.
AS_ORDINARY_USER = ["unshare", "--user", "--map-user=65534", "--map-group=65534"]
# A kept lab has the export of an earlier run.
EMPTY_THE_SPARE = f"""
docker ps -aq | xargs -r docker rm --force --volumes
docker network prune --force
rm -rf {FOLDER}
install -d -o pi -g pi {FOLDER}
"""


class Home(InstalledCluster):
    """A cluster, the lived-in board `old`, and the board `spare`, which never sees rpiomega."""

    def __init__(self, lab, program, way):
        super().__init__(lab, program)
        self.way = way
        self.spare = self.names.pop()
        self.old = self.master if way == IN_PLACE else self.names.pop()
        self.boards = sorted({self.old, *self.names})
        self.apps = [name for name in PROJECTS if way == IN_PLACE or name != "proxy"]
        self.front = lab.address(PROXY_HOST if way == IN_PLACE else ingress.HOST)  # has the routes after the import
        self.records = lab.folder / "lived-in"
        self.ledger = self.records / "writes.jsonl"
        self._write_ssh_wrapper()

    def _write_ssh_wrapper(self):
        """ssh ignores HOME, so this stands in for the owner's ~/.ssh."""
        self.records.mkdir(exist_ok=True)
        config = self.records / "ssh_config"
        settings = [f"IdentityFile {self.lab.key}", f"UserKnownHostsFile {self.lab.known_hosts}"]
        config.write_text("\n".join([*settings, state.FAST_KEY_EXCHANGE, ""]))
        wrapper = self.records / "ssh"
        wrapper.write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {config} "$@"\n')
        wrapper.chmod(0o755)

    def command(self, *arguments):
        command = super().command(*arguments)
        return command if os.geteuid() else [*AS_ORDINARY_USER, *command]

    @property
    def environment(self):
        environment = super().environment | {"PYTHONUNBUFFERED": "1"}
        environment["PATH"] = os.pathsep.join([str(self.records), environment["PATH"]])
        if self.way == OTHER_BOARDS:  # no `init` has registered it
            environment["RPIOMEGA_SITE"] = str(self.lab.site_file)
        return environment

    def remember(self, name, value):
        """Keep a value for later tests, also for those of another run on this lab."""
        (self.records / name).write_bytes(pickle.dumps(value))

    def recall(self, name):
        if not (self.records / name).exists():
            pytest.skip(f"an earlier test has not recorded `{name}`")
        return pickle.loads((self.records / name).read_bytes())

    def running(self):
        """Return service -> its running container, of the originals and the apps."""
        return data.running(self.lab, self.boards)

    def originals(self):
        """Return service -> the present state of the container that it had before the import."""
        ids = self.recall("originals")
        found = {item.service: item for item in data.containers(self.lab, self.old) if item.id in ids}
        assert sorted(found) == sorted(data.SERVICES), "an original container was removed"
        return found

    def replaced(self):
        """Return `originals` without a proxy that was not imported, and keeps running."""
        return {name: item for name, item in self.originals().items() if self.way == IN_PLACE or name != "nginx"}

    @contextlib.contextmanager
    def writing(self):
        """Write to all apps during the block. If it fails, print the state of the boards."""
        addresses = [self.lab.leased_address(self.old), *map(self.lab.node_address, self.names)]
        try:
            with writers.Writers(addresses, self.front, self.ledger) as active:
                yield active
        except Exception:
            print(*(lived_in.describe(self.lab, node) for node in self.boards), sep="\n")
            raise

    def await_writes(self, active, timeout=120):
        """Wait until each app has acknowledged another write."""
        start = time.time()

        def all_answer():
            if silent := active.silent_since(start):
                raise polling.NotYet(json.dumps(silent))
            return True

        self.wait("all apps to answer", all_answer, timeout)

    def start_import(self):
        proxy = self.front if self.way == IN_PLACE else "ingress"
        host = f"pi@{data.address_of(self.lab, self.old)}"
        return Run(self, "import", host, "--proxy", proxy, "--yes", "--allow", "all")

    def git(self, *arguments):
        return subprocess.check_output(["git", "-C", self.lab.folder, *arguments], text=True, timeout=60)

    def files_for_git(self):
        """Return path -> content, for the files of the site folder that `git add .` would take."""
        paths = self.git("ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
        return {path: (self.lab.folder / path).read_bytes() for path in paths if (self.lab.folder / path).is_file()}


class Run:
    """A running command. Its lines are printed as they come, with the time of day, as the writes have it."""

    def __init__(self, home, *arguments):
        self.home = home
        self.lines = []
        print(f"$ rpiomega {shlex.join(arguments)}")
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        self.process = subprocess.Popen(home.command(*arguments), env=home.environment, text=True, **streams)
        self._watchdog = threading.Timer(home.lab.timeout(COMMAND_TIMEOUT), self.process.kill)
        self._watchdog.daemon = True
        self._watchdog.start()

    def read_until(self, pattern):
        """Return whether a line has matched `pattern`; False at the end of the output."""
        for line in self.process.stdout:
            self.lines.append(line)
            timed = f"{writers.clock(time.time())} {line}"
            print(timed, end="", flush=True)
            with (self.home.records / "output.log").open("a") as log:
                log.write(timed)
            if pattern and re.search(pattern, line):
                return True
        return False

    def finish(self):
        """Read the remaining lines, and return the exit code."""
        self.read_until(None)
        self._watchdog.cancel()
        print(f"exit code {self.process.wait()}")
        return self.process.returncode

    def must_succeed(self):
        assert self.finish() == 0, self.tail()

    def tail(self):
        return "".join(self.lines[-25:])

    def finish_with_power_cut(self, node):
        """Keep a board off until the command has ended, or for MAX_POWER_CUT."""
        with ThreadPoolExecutor() as pool:
            reader = pool.submit(self.finish)
            with self.home.powered_off(node):
                print(f"{writers.clock(time.time())} POWER CUT of {node}")
                with contextlib.suppress(subprocess.TimeoutExpired):
                    self.process.wait(MAX_POWER_CUT)
            print(f"{writers.clock(time.time())} {node} is back")
            reader.result()
        assert "Traceback" not in "".join(self.lines), self.tail()


def with_two_more_boards(lab):
    """Return the lab with two blank boards that its site file does not list."""
    site = lab.site_file.read_text()
    cluster = Cluster(lab)
    cluster.extend(nodes=lab.nodes + 2)
    lab.site_file.write_text(site)
    return cluster.lab


@pytest.fixture(scope="module", params=[IN_PLACE, OTHER_BOARDS])
def home(request, make_lab, restore_lab, tmp_path_factory):
    way = request.param
    kept = os.environ.get("RPIOMEGA_LAB")
    with ThreadPoolExecutor() as pool:
        program = pool.submit(installed.install, tmp_path_factory.mktemp("installed"))
        if kept:
            lab = state.existing(kept)
        elif way == IN_PLACE:
            lab = make_lab("inplace", 2, ingress=True)
        else:
            lab = with_two_more_boards(restore_lab("managers"))
    home = Home(lab, program.result(), way)
    if not kept:
        live_in(home)
    with contextlib.chdir(lab.folder):
        yield home
    if not kept:
        saved_labs.tear_down(lab.name)


def live_in(home):
    """Set the old board up, and record its state. The site folder becomes a repository, without the lab's own files."""
    lived_in.move_in(home.lab, home.old)
    with home.writing() as active:
        home.await_writes(active)
    services = data.running(home.lab, [home.old])
    home.remember("originals", [container.id for container in services.values()])
    home.remember("files", data.mounted_files(home.lab, services))
    home.git("init", "--quiet")
    own = [f"/{path.name}\n" for path in home.lab.folder.iterdir() if path.name not in ("site.sls", ".gitignore")]
    (home.lab.folder / ".git/info").mkdir(exist_ok=True)
    (home.lab.folder / ".git/info/exclude").write_text("".join([*own, "/config\n"]))


@pytest.fixture
def imported(home):
    """The home, if at least one app has arrived. Otherwise the test would only repeat the failure of the import."""
    if not any(container.is_app for node in home.names for container in data.containers(home.lab, node)):
        pytest.skip("nothing was imported")
    return home


def only(way):
    """Mark a test that belongs to one way."""
    return pytest.mark.parametrize("home", [way], indirect=True)


@only(IN_PLACE)
def test_init_and_up_name_the_projects_and_leave_them_running(home):
    lab = home.lab
    stand_ins = yaml.safe_load(lab.site_file.read_text())["rpiomega"]
    for key in ("cluster", "nodes", "ingress"):
        del stand_ins[key]
    lab.site_file.unlink()
    answers = [f"--host={lab.leased_address(home.old)}", f"--first-address={lab.node_address(home.old)}"]
    answers += [f"--cluster={lab.name}", f"--ingress={lab.address(ingress.HOST)}", f"--key={lab.key}.pub"]
    with home.writing() as active:
        init = Run(home, "init", *answers)
        init.must_succeed()
        home.edit_site(**stand_ins)
        up = Run(home, "up")
        up.must_succeed()
        home.await_writes(active)
    assert [service for service, container in home.originals().items() if not container.pid] == []
    output = "".join(init.lines + up.lines)
    assert [project for project in PROJECTS if project not in output] == []


@only(OTHER_BOARDS)
def test_the_old_board_loses_its_power_during_a_live_copy(home):
    with home.writing() as active:
        run = home.start_import()
        assert run.read_until(": live copy"), run.tail()
        run.finish_with_power_cut(home.old)
        home.await_writes(active)


@only(OTHER_BOARDS)
def test_the_target_loses_its_power_when_an_original_has_stopped(home):
    with home.writing():
        run = home.start_import()
        assert run.read_until(r"^\s*stopped .* on "), run.tail()
        app = re.search(r"stopped (\w+)", run.lines[-1])[1]
        labelled = f"docker node ls --filter node.label={naming.label_of(app)} --format '{{{{.Hostname}}}}'"
        target = lived_in.run(home.lab, home.master, labelled)
        assert target in home.names, f"no node has the label of {app} yet"
        run.finish_with_power_cut(target)
        home.wait_for_minions()
        home.wait_in_service()


def test_the_import_succeeds(home):
    with home.writing() as active:
        if home.way == IN_PLACE:  # a power cut may have left an app down until this run
            home.await_writes(active)
        start = time.time()
        home.start_import().must_succeed()
        home.await_writes(active)
        home.remember("period", (start, time.time()))
    listed = commands.parsed(home.rpiomega("ps", "--json"))
    assert sorted(row["name"] for row in listed if row["running"] == row["desired"]) == sorted(home.apps)
    plain = [service for service, container in home.running().items() if not container.is_app]
    assert plain == ([] if home.way == IN_PLACE else ["nginx"])


def test_each_app_was_down_for_under_a_minute(imported):
    start, end = imported.recall("period")
    too_long = []
    for app in writers.CLIENTS:
        writes = writers.read_ledger(imported.ledger, app)
        # The downtime that a power cut has caused does not count.
        first = next(write.time for write in writes if write.time > start) if imported.way == OTHER_BOARDS else start
        seconds, since = writers.longest_gap(writes, first, end)
        line = f"{app}: no answer for {seconds:.0f} s from {writers.clock(since)}"
        print(line)
        if seconds >= imported.lab.timeout(MAX_DOWNTIME):
            too_long.append(line)
    assert too_long == []


def assert_no_write_is_lost(home, services):
    def all_are_stored():
        lost = []
        for app in WRITTEN_APPS:
            writes = writers.read_ledger(home.ledger, app)
            missing = data.lost_writes(writes, data.rows(home.lab, services, app))
            lost += data.abridged([f"{app}, one of {len(writes)}: {write}" for write in missing], 4)
        if lost:
            raise polling.NotYet("; ".join(lost))
        return True

    # The logger gets the last messages a moment after the broker has acknowledged them.
    home.wait("all acknowledged writes to be stored", all_are_stored, 15)


def test_no_acknowledged_write_is_lost(imported):
    assert_no_write_is_lost(imported, imported.running())


def test_files_keep_their_content_owners_and_modes(imported):
    after = data.mounted_files(imported.lab, imported.running())
    assert data.differences(imported.recall("files"), after) == []


def test_the_routes_work_and_the_login_is_still_asked_for(imported):
    def answer(address, port, name, path="/", login=None):
        try:
            return writers.fetch(address, port, "GET", path, {"Host": name} | (login or {}))
        except writers.FAILURES as error:
            return 0, repr(error)

    front = imported.front
    domain = "home.test" if imported.way == IN_PLACE else "local"
    photos = f"photos.{domain}"
    assert answer(front, 443, photos)[0] == 401
    assert answer(front, 443, photos, login=writers.basic_login("family", "wrong"))[0] == 401
    assert "2019/" in answer(front, 443, photos, login=writers.Photos.login)[1]
    assert "Our year 2024" in answer(front, 443, f"blog.{domain}", "/?rest_route=/wp/v2/posts")[1]
    assert "owner/notes" in answer(front, 443, f"git.{domain}", "/api/v1/repos/owner/notes")[1]

    lab = imported.lab
    addresses = {front, lab.address(ingress.HOST), *map(lab.node_address, imported.names)}
    names = ("photos.home.test", "photos.local", "gallery.local")
    doors = [(address, port, name) for address in addresses for port in (80, 443, 8000) for name in names]
    assert [door for door in doors if "2019/" in answer(*door)[1]] == []


def test_the_originals_are_unchanged_since_they_stopped(imported):
    lab = imported.lab
    originals = imported.replaced()
    assert [service for service, container in originals.items() if container.pid] == []
    # In place, an app may go on in a host path.
    in_use = {path for item in imported.running().values() if item.node == imported.old for path in item.sources}
    changed = []
    for origin in {mount.origin for mount in data.MOUNTS if mount.service in originals} - in_use:
        stopped_at = max(originals[mount.service].finished_at for mount in data.MOUNTS if mount.origin == origin)
        found = data.files(lab, imported.old, origin)
        changed += data.abridged([f"{origin}/{path}" for path, file in found.items() if file.changed_at > stopped_at])
    assert changed == []

    written = lived_in.owners_files()
    found = {path: lived_in.run(lab, imported.old, f"cat {FOLDER}/{path}") for path in written}
    assert found == {path: text.strip() for path, text in written.items()}


def test_the_site_folder_has_the_unedited_projects(imported):
    listed = yaml.safe_load(imported.lab.site_file.read_text())["rpiomega"].get("apps", {})
    assert sorted(listed) == sorted(imported.apps)
    for_git = imported.files_for_git()
    print(*for_git, sep="\n")
    for path, text in lived_in.owners_files().items():
        copy = imported.lab.folder / "apps" / path
        if path.split("/")[0] in imported.apps and "compose.y" in path:
            assert copy.exists()
            assert (f"apps/{path}" in for_git) == (path.split("/")[0] in ("mqtt", "proxy"))  # the others have values
        if copy.exists():
            assert copy.read_text() == text, path


def test_no_secret_is_in_git_or_in_the_output(imported):
    texts = imported.files_for_git() | {"the output": (imported.records / "output.log").read_bytes()}
    secrets = {f"the password {name}": password for name, password in writers.PASSWORDS.items()}
    secrets["the hash in htpasswd"] = lived_in.htpasswd_hash(writers.PASSWORDS["photos"])
    secrets["the hash in Mosquitto's passwd"] = lived_in.mosquitto_hash(writers.PASSWORDS["mqtt"])
    secrets["the proxy's key"] = "PRIVATE KEY"
    found = [
        f"{name} in {path}" for path in texts for name, secret in secrets.items() if secret.encode() in texts[path]
    ]
    assert found == []


def test_a_deploy_in_the_site_folder_changes_nothing(imported):
    containers = imported.running()
    for_git = imported.files_for_git()
    Run(imported, "deploy").must_succeed()
    assert imported.running() == containers
    after = imported.files_for_git()
    assert [path for path in for_git | after if for_git.get(path) != after.get(path)] == []


def test_the_old_containers_stay_down_after_a_reboot(imported):
    before = imported.replaced()
    with imported.writing() as active:
        reboot(imported.lab, imported.old)
        imported.await_writes(active, timeout=240)
    after = imported.replaced()
    assert [name for name, item in after.items() if item.pid or item.started_at != before[name].started_at] == []
    assert_no_write_is_lost(imported, imported.running())


def test_after_an_export_plain_compose_has_the_same_rows_and_files(imported):
    lab = imported.lab
    spare = imported.spare
    lived_in.install_docker(lab, spare)
    lived_in.run(lab, spare, EMPTY_THE_SPARE)
    imported.wait_for_minions()
    services = imported.running()
    files = data.mounted_files(lab, services)
    rows = {app: data.rows(lab, services, app) for app in WRITTEN_APPS}

    for app in imported.apps:
        Run(imported, "export", app, f"pi@{lab.leased_address(spare)}:{FOLDER}/{app}").must_succeed()
    try:
        lived_in.run(lab, spare, "docker network create proxy")  # as on the old board, no project defines it
        for app in imported.apps:
            lived_in.compose_up(lab, spare, f"{FOLDER}/{app}")
        lived_in.wait_for_programs(lab, spare)
        services = data.running(lab, [spare])
        assert {app: data.rows(lab, services, app) for app in WRITTEN_APPS} == rows
        assert data.differences(files, data.mounted_files(lab, services)) == []
    except Exception:
        print(lived_in.describe(lab, spare))
        raise
