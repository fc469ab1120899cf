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
from lived_in import FOLDER, PROJECTS, SCANNED, UNTIDY

from omega.apps.model import naming
from omega.system import polling
from rpiomega_lab import engine, ingress, pi, state
from tests import saved_labs

pytestmark = [pytest.mark.long, pytest.mark.step]
IN_PLACE = "in_place"
OTHER_BOARDS = "other_boards"
PROXY_HOST = 228  # of the address that the owner's proxy first gets on other boards, in the lab's network
MAX_DOWNTIME = 60  # seconds
COMMAND_TIMEOUT = 1200  # seconds
MAX_POWER_CUT = 90  # seconds, if the command does not end sooner
MAX_QUESTION = 80  # lines before the import's question
WRITTEN_APPS = ("blog", "gitea", "mqtt", "uploads")
APPS_WITH_PORTS = ("blog", "gitea", "mqtt", "uploads", "recipes", "proxy")
EXPORTED_APPS = ("wiki", *PROJECTS)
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
        self.apps = [*UNTIDY, *PROJECTS]
        # What the clients know when the import begins. In place, `up` has made it static.
        self.old_address = lab.node_address(self.old) if way == IN_PLACE else lab.leased_address(self.old)
        self.host = f"pi@{self.old_address}"
        self.front = self.old_address if way == IN_PLACE else lab.address(PROXY_HOST)  # the proxy's, after the import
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

    def app_container(self, service):
        """Return the running container of an app's service. Skip the test if the import has not brought it."""
        container = self.running().get(service)
        assert container, f"{service} does not run"
        if not container.is_app:
            pytest.skip(f"{service} was not imported")
        return container

    @contextlib.contextmanager
    def describing(self, boards=None):
        """If the block fails, print the state of some boards, by default of all."""
        try:
            yield
        except Exception:
            print(*(lived_in.describe(self.lab, node) for node in boards or self.boards), sep="\n")
            raise

    @contextlib.contextmanager
    def writing(self):
        """Write to all apps during the block. If it fails, print the state of the boards."""
        addresses = [self.lab.leased_address(self.old), *map(self.lab.node_address, self.names)]
        with self.describing(), writers.Writers(addresses, self.front, self.ledger) as active:
            yield active

    def await_writes(self, active, timeout=120):
        """Wait until each app has acknowledged another write."""
        start = time.time()

        def all_answer():
            if silent := active.silent_since(start):
                raise polling.NotYet(json.dumps(silent))
            return True

        self.wait("all apps to answer", all_answer, timeout)

    def start_import(self):
        """Return the running import, once it is past its question. The first call records the lines before that."""
        options = [] if self.way == IN_PLACE else ["--proxy", self.front, "--leave-behind", SCANNED]
        run = Run(self, "import", self.host, *options, "--yes", "--allow", "all")
        if run.read_until("^importing ") and not (self.records / "question").exists():
            self.remember("question", "".join(run.lines[:-1]).strip())
        return run

    def await_old_client(self):
        """Wait until all that a client knows of the old host works at its address."""

        def all_work():
            if problems := writers.broken_bookmarks(self.old_address):
                raise polling.NotYet("; ".join(problems))
            return True

        self.wait(f"the old names and ports at {self.old_address}", all_work, 60)

    def findings(self):
        return commands.parsed(self.rpiomega("status", "--json"))["findings"]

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


def test_the_old_names_and_ports_work_before_the_import(home):
    with home.describing():
        home.await_old_client()


@only(OTHER_BOARDS)
def test_a_project_is_not_parted_from_its_scanner_unasked(home):
    run = Run(home, "import", home.host, "scans", "--proxy", home.front, "--dry-run")
    assert run.finish() == 1, run.tail()
    assert "is used by the process" in run.tail()
    assert f"--leave-behind {SCANNED}" in run.tail()


@only(OTHER_BOARDS)
def test_the_old_board_loses_its_power_during_a_live_copy(home):
    with home.writing() as active:
        run = home.start_import()
        assert run.read_until("blog: .*live copy"), run.tail()  # the proxy's group is the last, and the largest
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
        run = home.start_import()
        exit_code = run.finish()
        home.remember("last lines", run.tail())
        home.await_writes(active)
        home.remember("period", (start, time.time()))
        assert exit_code == 0, run.tail()
    listed = commands.parsed(home.rpiomega("ps", "--json"))
    assert sorted(row["name"] for row in listed if row["running"] == row["desired"]) == sorted(home.apps)
    plain = [service for service, container in home.running().items() if not container.is_app]
    assert plain == []


def test_the_text_before_the_question_fits_two_screens_and_has_the_cron_lines(home):
    text = home.recall("question")
    print(text)
    assert len(text.splitlines()) <= MAX_QUESTION
    assert "becomes the job cron-shop of shop" in text
    assert "WOULD START the original of shop" in text


@only(IN_PLACE)
def test_the_old_names_and_ports_work_after_the_import(imported):
    imported.app_container("nginx")
    with imported.describing():
        imported.await_old_client()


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
    front = imported.front
    photos = "photos.home.test"
    assert writers.get(front, 443, photos)[0] == 401
    assert writers.get(front, 443, photos, login=writers.basic_login("family", "wrong"))[0] == 401
    for name, (path, text) in writers.PAGES.items():
        assert text in writers.get(front, 443, name, path, writers.Photos.login if name == photos else None)[1], name

    lab = imported.lab
    addresses = {front, lab.address(ingress.HOST), *map(lab.node_address, imported.names)}
    names = ("photos.home.test", "photos.local", "gallery.local")
    doors = [(address, port, name) for address in addresses for port in (80, 443, 8000) for name in names]
    assert [door for door in doors if "2019/" in writers.get(*door)[1]] == []


def test_ps_lists_the_proxys_names(imported):
    output = imported.must("ps")
    assert [name for name in writers.PAGES if f"://{name} (through proxy)" not in output] == []


def test_the_values_from_the_shell_and_the_env_file_are_kept(imported):
    shop = imported.app_container("shop")
    details = shop.inspect(imported.lab)
    assert details["Config"]["User"] == "1000:1000"
    assert f"ADMIN_PASSWORD={writers.PASSWORDS['shop']}" in details["Config"]["Env"]
    assert f"API_TOKEN={writers.PASSWORDS['shop_token']}" in details["Config"]["Env"]
    assert details["NetworkSettings"]["Ports"]["8000/tcp"] == [{"HostIp": "127.0.0.1", "HostPort": "8060"}]
    assert writers.get(imported.lab.node_address(shop.node), writers.SHOP_PORT, "shop")[0] == 0


def test_the_projects_without_files_have_their_data_and_a_compose_file(imported):
    for app, page in (("recipes", "Pancakes"), ("wiki", "Family wiki")):
        assert imported.app_container(app).read(imported.lab, "/pages/index.html") == page
        text = (imported.lab.folder / "apps" / app / "compose.yaml").read_text()
        print(text)
        assert list(yaml.safe_load(text)["services"]) == [app]


def test_the_image_that_ran_is_imported_and_not_the_newer_one_of_its_tag(imported):
    assert imported.app_container("scans").read(imported.lab, "/release") == "first"


@only(IN_PLACE)
def test_the_scanner_still_reaches_its_app(imported):
    lab = imported.lab
    scans = imported.app_container("scans")
    assert SCANNED in scans.sources
    before = scans.read(lab, "/consume/pages")
    lived_in.run(lab, imported.old, lived_in.SCAN_A_PAGE)
    imported.wait("the app to see the page", lambda: scans.read(lab, "/consume/pages") != before, 15)


def test_status_has_no_finding_about_the_originals_or_the_proxys_names(imported):
    def has_none():
        found = [item for item in imported.findings() if item["check"] == "import" or ".home.test" in item["message"]]
        if found:
            raise polling.NotYet(json.dumps(found))
        return True

    imported.wait("`status` to have no such finding", has_none, 45)


def verdicts_on_the_originals(home, *projects):
    """Return volume or path -> its verdict, from `import --check`."""
    output = home.rpiomega("import", home.host, *projects, "--check").stdout
    return dict(re.findall(r"(?m)^\S+ +(\S.*?) +(safe to delete|KEEP: .*)$", output))


def test_check_calls_an_unchanged_original_safe_and_a_changed_one_not(imported):
    imported.app_container("recipes")
    verdicts = verdicts_on_the_originals(imported)
    assert verdicts["volume recipes_pages"] == "safe to delete"
    assert {name: verdict for name, verdict in verdicts.items() if "has changed" in verdict} == {}
    assert verdicts[SCANNED].startswith("KEEP")

    lived_in.run(imported.lab, imported.old, "echo Waffles > /var/lib/docker/volumes/recipes_pages/_data/late.html")
    assert "has changed since the import" in verdicts_on_the_originals(imported, "recipes")["volume recipes_pages"]
    if imported.way == IN_PLACE:  # `status` sees only nodes
        (finding,) = [item for item in imported.findings() if item["check"] == "import"]
        assert "the original of recipes has changed" in finding["message"]


def test_the_originals_are_unchanged_since_they_stopped(imported):
    lab = imported.lab
    originals = imported.originals()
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
        if path.split("/")[0] in PROJECTS and "compose.y" in path:
            assert copy.exists()
            assert (f"apps/{path}" in for_git) == (path.split("/")[0] in ("mqtt", "proxy"))  # the others have values
        if copy.exists():
            assert copy.read_text() == text.replace("/opt/secrets/shop.env", "./opt-secrets-shop.env"), path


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


def assert_only_the_timer_runs_the_job(home, since):
    """Wait for a run after the moment `since`. Assert that no minute after it has two runs, or one by cron."""
    lab = home.lab
    shop = home.app_container("shop")

    def has_run():
        runs = [run for run in data.nightly_runs(lab, shop) if run.time > since]
        # Cron begins a second or two after the timer, so the minute must be under way.
        return runs if any(run.is_job and time.time() > run.time + 5 for run in runs) else []

    with home.describing():
        try:
            runs = home.wait("the job to run", has_run, 150)
        finally:
            print(f"runs after {writers.clock(since)} count:", shop.read(lab, "/data/runs"), sep="\n")
        assert [writers.clock(run.time) for run in runs if not run.is_job] == []
        assert len({run.minute for run in runs}) == len(runs)
        timers = "systemctl list-units --plain --no-legend 'rpiomega-job@shop.cron-shop.timer'"
        assert [node for node in home.boards if lived_in.run(lab, node, timers)] == [shop.node]


def test_the_nightly_job_runs_once_and_its_cron_line_no_longer_does(imported):
    lab = imported.lab
    assert_only_the_timer_runs_the_job(imported, imported.recall("period")[1])
    nightly, weekly = lived_in.run(lab, imported.old, "crontab -l -u pi").splitlines()
    assert nightly == f"# now a job of the rpiomega app shop: {lived_in.NIGHTLY}"
    assert weekly.startswith("0 4 ")
    assert not data.nightly_runs(lab, imported.app_container("shop"))[0].is_job, "cron has never run the line"


@only(OTHER_BOARDS)
def test_the_nightly_job_runs_once_after_a_move(imported):
    target = imported.others(imported.app_container("shop").node)[0]
    Run(imported, "move", "shop", "--to", target, "--yes").must_succeed()
    assert imported.app_container("shop").node == target
    assert_only_the_timer_runs_the_job(imported, time.time())


def test_the_old_containers_stay_down_after_a_reboot(imported):
    before = imported.originals()
    with imported.writing() as active:
        reboot(imported.lab, imported.old)
        imported.await_writes(active, timeout=240)
    after = imported.originals()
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

    for app in EXPORTED_APPS:
        Run(imported, "export", app, f"pi@{lab.leased_address(spare)}:{FOLDER}/{app}").must_succeed()
    with imported.describing([spare]):
        lived_in.run(lab, spare, "docker network create proxy")  # as on the old board, no project defines it
        for app in EXPORTED_APPS:
            lived_in.compose_up(lab, spare, f"{FOLDER}/{app}")
        lived_in.wait_for_programs(lab, spare)
        services = data.running(lab, [spare])
        assert {app: data.rows(lab, services, app) for app in WRITTEN_APPS} == rows
        assert data.differences(files, data.mounted_files(lab, services)) == []


@only(OTHER_BOARDS)
def test_the_apps_take_the_old_address_with_its_names_and_ports(imported):
    """The old board stays off, so this is the last test."""
    lab = imported.lab
    node = imported.app_container("nginx").node
    pi.kill(pi.find(engine.connect(), lab, imported.old))
    with imported.describing(imported.names):
        for app, service in (("mqtt", "mosquitto"), ("recipes", "recipes")):  # the others are in the proxy's group
            if data.running(lab, imported.names)[service].node != node:
                Run(imported, "move", app, "--to", node, "--yes").must_succeed()
        address = f"--address={imported.old_address}"
        names = [f"--name={app}" for app in APPS_WITH_PORTS]
        Run(imported, "deploy", address, *names, "--yes").must_succeed()
        imported.await_old_client()
    assert f"rpiomega deploy {address} --name=" in imported.recall("last lines")
