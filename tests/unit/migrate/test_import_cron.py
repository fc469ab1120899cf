"""What `import` makes of crontabs and timers. The old host is a directory; its accounts and the cluster are fakes."""

import dataclasses
import json
import os
import pwd
from types import SimpleNamespace

import pytest

from omega.apps.migrate import crontabs
from omega.apps.migrate.survey import Mount, Original, OriginalContainer, Survey
from omega.apps.model.jobs import Job
from omega.system import layout, schema, systemctl
from omega.system.errors import Failure
from rpiomega.apps.project import literal_values
from rpiomega.apps.project.compose import Project
from rpiomega.migrate import compose_text, cron
from rpiomega.migrate.candidate import Candidate, OldHost
from rpiomega.migrate.data import STAYS, DataPath

SPOOL = "spool/pi"
EXEC = "docker exec cloud-app-1 php cron.php"


class Host:
    """Has the project cloud in ~/cloud, with the services app and memos, and the project wiki."""

    def __init__(self, root):
        self.root = root
        self.home = f"{root}/home/pi"
        self.folder = f"{self.home}/cloud"
        self.node_zone = "UTC0"
        self.earlier = []
        self.site = SimpleNamespace(addresses={"pi1": ""}, remote=[])
        self.write("home/pi/cloud/app/file", "")
        mounts = [Mount("/data", True, f"{self.folder}/app")]
        containers = [OriginalContainer(f"cloud-{name}-1", "running", name, mounts=mounts) for name in ("app", "memos")]
        self.original = Original("cloud", self.folder, [f"{self.folder}/compose.yaml"], [], containers)
        self.wiki = Original("wiki", f"{self.home}/my wiki", [], [], [OriginalContainer("wiki", "running", "web")])

    def write(self, path, text, mode=0o644):
        file = self.root / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(mode)
        return file

    def call(self, _host, function, *arguments):
        result = function(*arguments)
        if dataclasses.is_dataclass(result):
            return schema.decode(type(result), json.loads(json.dumps(dataclasses.asdict(result))), "answer")
        return result

    def query_available(self, nodes, _function):
        return dict.fromkeys(nodes, self.node_zone)

    def say(self, *_lines):
        pass

    def examine(self, is_in_place=False, keeps_lines=False, outcome=None, **model):
        project = Project([], {"name": "cloud", "services": {"app": {}, "memos": {}}, **model}, {}, "", [])
        candidate = Candidate(self.original, project=project, node="old" if is_in_place else "pi1")
        candidate.data = [DataPath(f"{self.folder}/app", "./app")]
        if outcome:
            candidate.data[0].outcome = outcome
        host = OldHost("old", Survey([self.original, self.wiki]), is_node=is_in_place)
        self.cron = cron.CronImport(self, host, "", keeps_lines)
        self.cron.add_jobs([candidate])
        self.text = "\n".join(self.cron.lines([candidate], self.earlier)).replace(str(self.root), "")
        return candidate.override.get("x-jobs", {})


@pytest.fixture
def host(tmp_path, monkeypatch):
    host = Host(tmp_path)
    accounts = {
        name: pwd.struct_passwd((name, "x", uid, uid, "", host.home, "/bin/sh"))
        for name, uid in (("root", 0), ("pi", 1000), ("guest", 1001))
    }
    monkeypatch.setattr(crontabs, "pwd", SimpleNamespace(getpwnam=accounts.__getitem__, getpwall=accounts.values))
    docker = SimpleNamespace(gr_gid=999, gr_mem=["pi"])
    monkeypatch.setattr(crontabs, "grp", SimpleNamespace(getgrnam=lambda _: docker))
    monkeypatch.setattr(crontabs, "ETC", f"{tmp_path}/etc")
    monkeypatch.setattr(crontabs, "SPOOLS", [f"{tmp_path}/spool"])
    monkeypatch.setattr(crontabs, "SYSTEM_UNITS", [f"{tmp_path}/units"])
    monkeypatch.setattr(crontabs, "USER_UNITS", crontabs.USER_UNITS[:1])
    monkeypatch.setattr(crontabs, "SESSIONS", f"{tmp_path}/sessions")
    monkeypatch.setattr(crontabs, "PROGRAMS", f"{tmp_path}/bin")
    monkeypatch.setattr(layout, "ORIGINALS", f"{tmp_path}/originals")
    monkeypatch.setattr(systemctl, "is_booted", lambda: True)
    monkeypatch.setattr(cron, "is_system_path", lambda _: False)  # this host is in /tmp
    return host


@pytest.mark.parametrize(
    ("command", "job"),
    [
        (EXEC, {"exec": "app", "command": ["php", "cron.php"]}),
        (
            "/usr/bin/docker exec -u www-data -t cloud-app-1 php -f /var/www/html/cron.php > /dev/null 2>&1",
            {"exec": "app", "command": ["php", "-f", "/var/www/html/cron.php"], "user": "www-data"},
        ),
        (
            "docker exec --user=33 cloud-app-1 sleep 2 &>/dev/null  # it's | fine",
            {"exec": "app", "command": ["sleep", "2"], "user": "33"},
        ),
        (
            """docker exec cloud-app-1 sh -c 'cd /x && dump $DB | gzip > "a b"' 2>/dev/null""",
            {"exec": "app", "command": ["sh", "-c", 'cd /x && dump $DB | gzip > "a b"']},
        ),
        ('cd ~/cloud && docker compose exec -T app occ "a b"', {"exec": "app", "command": ["occ", "a b"]}),
        ("cd cloud/&&docker-compose run --rm app", {"run": "app"}),
        ("docker compose -f FOLDER/compose.yaml run --rm -T app v2>/dev/null", {"run": "app", "command": ["v2"]}),
    ],
)
def test_a_common_line_becomes_a_job(host, command, job):
    host.write(SPOOL, f'MAILTO=""\n# m h dom mon dow\n*/5  *\t* * * {command.replace("FOLDER", host.folder)}\n')
    assert host.examine() == {"cron-app": {"schedule": "*/5 * * * *", **job}}
    assert "/spool/pi:3 (*/5 * * * *): becomes the job cron-app" in host.text
    assert cron.named_paths(host.cron.found, host.original) == {}


@pytest.mark.parametrize(
    ("line", "cause", "elsewhere", "in_place"),
    [
        (f"@daily {EXEC} -phunter2 > /backup/db.sql", "a redirection", "WILL FAIL", "goes on working"),
        (f"@daily {EXEC} 3>/dev/null", "a redirection", "WILL FAIL", "goes on working"),
        (f"@daily {EXEC} hunter2 | gzip", "a pipe", "WILL FAIL", "goes on working"),
        (rf"@daily {EXEC} '\%hunter2'", "a %", "WILL FAIL", "goes on working"),
        (f'@daily {EXEC} "$(cat hunter2)"', "substitution", "WILL FAIL", "goes on working"),
        (f"@daily {EXEC} *.log", "needs a shell", "WILL FAIL", "goes on working"),
        (f"@daily {EXEC} && curl https://ping/hunter2", "several", "WILL FAIL", "goes on working"),
        (f"@daily sudo {EXEC}", "no plain", "WILL FAIL", "goes on working"),
        (f"@daily {EXEC}\r", "control character", "WILL FAIL", "goes on working"),
        ("@daily docker exec -e A=hunter2 cloud-app-1 x", "an option", "WILL FAIL", "goes on working"),
        ("@daily docker exec cloud-app-1", "lacks a command", "WILL FAIL", "goes on working"),
        (f"@reboot {EXEC}", "schedule", "WILL FAIL", "goes on working"),
        (f"0 3 * * hunter2 {EXEC}", "schedule", "WILL FAIL", "goes on working"),
        (f"CRON_TZ=Asia/Tokyo\n@daily {EXEC}", "CRON_TZ", "WILL FAIL", "goes on working"),
        ("@daily cd cloud && docker compose exec -T app dump > db.sql", "a redirection", "WILL FAIL", "WILL FAIL"),
        ("KEY=hunter2\n@daily cd cloud && docker compose run app", "KEY", "WOULD RUN", "WOULD RUN"),
        ("@daily cd cloud && docker compose run --rm tools", "its service", "WOULD RUN", "WOULD RUN"),
        ("@daily cd cloud && docker compose -f other.yaml run app", "the files", "WOULD RUN", "WOULD RUN"),
        ("@weekly cd $HOME/cloud; docker compose pull; docker compose up -d", "variable", "WOULD START", "WOULD START"),
        ("@daily tar czf /backup/a.tgz ~/cloud", "no plain", "OLD COPY of ./app", "OLD COPY of ./app"),
    ],
)
def test_any_other_line_is_listed_with_its_effect_and_without_its_arguments(host, line, cause, elsewhere, in_place):
    crontab = host.write(SPOOL, f"{line}\n")
    for is_in_place, effect in ((False, elsewhere), (True, in_place)):
        assert host.examine(is_in_place) == {}
        assert cause in host.text
        assert effect in host.text
        assert "hunter2" not in host.text
        host.cron.comment_out("cloud")
        assert crontab.read_bytes().decode() == f"{line}\n"


def test_a_line_that_cron_or_docker_refuses_does_not_begin_to_run(host):
    host.write("spool/guest", f"@daily {EXEC}\n")
    host.write("spool/deleted-user", f"@daily {EXEC}\n")
    host.write("etc/cron.d/cloud.disabled", f"@daily root {EXEC}\n")
    host.write("etc/cron.d/writable", f"@daily root {EXEC}\n", 0o666)
    assert host.examine() == {}
    assert host.text.count("it is no job") == 4


def test_another_time_zone_or_the_option_leaves_the_lines_alone(host):
    host.write(SPOOL, f"0 3 * * * {EXEC}\n")
    assert host.examine(keeps_lines=True) == {}
    host.write("etc/localtime", "TZif2\0\nCET-1CEST,M3.5.0,M10.5.0/3\n")
    assert host.examine() == {}
    assert "time zone" in host.text
    assert host.examine(is_in_place=True)
    host.node_zone = "CET-1CEST,M3.5.0,M10.5.0/3"
    assert host.examine()


def test_exactly_the_jobs_are_commented_out_and_a_repeated_import_finds_them_again(host):
    before = f"# K\xfcche\n@daily root {EXEC}\n@hourly pi {EXEC} x\n@daily root docker exec wiki x\n".encode("latin-1")
    crontab = host.write("etc/crontab", "", 0o640)
    crontab.write_bytes(before)
    jobs = host.examine()
    assert list(jobs) == ["cron-app", "cron-app-2"]
    host.cron.comment_out("cloud")

    after = crontab.read_bytes()
    assert [line.startswith(b"#") for line in after.splitlines()] == [True, True, True, False]
    assert after.replace(b"# now a job of the rpiomega app cloud: ", b"") == before
    assert crontab.stat().st_mode & 0o777 == 0o640
    assert host.examine() == jobs
    host.cron.comment_out("cloud")
    assert crontab.read_bytes() == after
    assert [path.read_bytes() for path in (host.root / "originals").iterdir()] == [before]
    assert host.examine(keeps_lines=True) == {}
    assert "DOES NOT RUN" in host.text


@pytest.mark.parametrize(
    ("command", "node", "effect"),
    [
        ("docker compose -p wiki up -d", "old", "WOULD START the original of wiki"),
        ("docker exec wiki dump > dump.sql", "pi1", "WILL FAIL"),
        ("docker exec wiki dump", "pi1", "WILL FAIL"),
        ("docker exec wiki dump", "old", "goes on working"),
        ("tar cf /backup/a.tar 'HOME/my wiki'", "pi1", "WOULD USE THE OLD COPY"),
    ],
)
def test_a_later_import_says_what_a_line_does_to_an_earlier_project(host, command, node, effect):
    host.earlier = [Candidate(host.wiki, node=node, data=[DataPath(f"{host.wiki.folder}/db", "db")])]
    host.write("home/pi/my wiki/db/file", "")
    host.write(SPOOL, f"@daily {command.replace('HOME', host.home)}\n")
    host.examine()
    assert effect in host.text
    assert "not imported" not in host.text


def test_a_line_that_is_a_job_of_an_earlier_project_is_not_listed_for_another_that_it_mentions(host):
    host.earlier = [Candidate(host.wiki, node="pi1")]
    host.write(SPOOL, f"# now a job of the rpiomega app wiki: @daily docker exec wiki scan {host.folder}/app\n")
    host.examine()
    assert host.text == ""


def test_a_line_that_was_edited_after_the_question_is_not_touched(host):
    host.write(SPOOL, f"@daily {EXEC}\n")
    host.examine()
    crontab = host.write(SPOOL, f"@hourly {EXEC}\n")
    with pytest.raises(Failure, match="has changed"):
        host.cron.comment_out("cloud")
    assert crontab.read_text() == f"@hourly {EXEC}\n"


def test_the_line_of_an_exported_job_does_not_become_a_second_job(host):
    crontab = host.write(SPOOL, f"@daily cd {host.folder} && docker compose run --rm --no-deps -T --user=a app x\n")
    job = Job("app", ["@daily"], command=["x"], user="a", timeout=60)
    assert host.examine(**{"x-jobs": {"report": dataclasses.asdict(job)}}) == {}
    host.cron.comment_out("cloud")
    assert crontab.read_text().startswith("#")


def test_a_job_keeps_its_file_out_of_git_whatever_its_service_is_called(host):
    host.write(SPOOL, "@daily docker exec cloud-memos-1 dump -phunter2\n")
    assert literal_values.are_in(compose_text.dumps({"x-jobs": host.examine()}).encode())


def test_scripts_are_read_one_level_deep_and_unrelated_entries_are_left_out(host):
    host.write("etc/crontab", "17 * * * * root cd / && run-parts --report /etc/cron.hourly\n")
    host.write("etc/cron.daily/logrotate", "#!/bin/sh\n# not for docker\n/usr/sbin/no-such-program /etc/x\n", 0o755)
    host.write("etc/cron.daily/disabled", "docker system prune\n")
    host.write("etc/cron.weekly/clean", "#!/bin/sh\ndocker system prune -af\n", 0o755)
    host.write("bin/update", f'DIR="{host.folder}"\ncd "$DIR" || exit\ndocker compose \\\n  up -d\n', 0o755)
    host.write("home/pi/cloud/save.sh", 'cd "$(dirname "$0")"\nrsync -a app nas:\n')
    host.write(SPOOL, "@daily update\n@daily sh cloud/save.sh\n@daily ls '" + host.wiki.folder + "'\n@daily uptime\n")
    host.examine()
    assert [line.strip().split(";")[0] for line in host.text.splitlines()[2:] if "no job" not in line] == [
        "/spool/pi:1 (@daily): WOULD START the original of cloud beside the app",
        "/spool/pi:2 (@daily): WOULD USE THE OLD COPY of ./app of cloud",
        "/spool/pi:3 (@daily): stays, with wiki",
        "/etc/cron.weekly/clean (@weekly): WOULD DELETE the stopped originals",
    ]
    host.examine(outcome=STAYS)
    assert "OLD COPY" not in host.text


def test_what_cannot_be_read_is_named(host):
    host.write("bin/large", "#" * (crontabs.MAX_SIZE + 1), 0o755)
    host.write(SPOOL, "@daily large\n@daily ./unplugged/backup.sh hunter2\n")
    (host.root / "spool/loop").symlink_to("loop")
    os.mkfifo(host.root / "spool/pipe")
    host.examine()
    named = [line.split()[2] for line in host.text.splitlines() if "NOT READ" in line]
    assert named == ["/spool/loop", "/bin/large", "/home/pi/unplugged/backup.sh"]


def test_enabled_timers_are_listed_with_their_services(host):
    def enable(folder, name, file):
        (host.root / folder / "timers.target.wants").mkdir(exist_ok=True)
        (host.root / folder / "timers.target.wants" / name).symlink_to(file)

    timer = host.write("units/pull@.timer", "[Timer]\nOnCalendar=Sun *-*-* 04:00\n")
    host.write("units/pull@.service", f"[Service]\nWorkingDirectory={host.home}/%i\nExecStart=/bin/true\n")
    host.write("units/pull@.service.d/a.conf", "[Service]\nExecStart=\nExecStart=-/usr/bin/docker compose up -d\n")
    enable("units", "pull@cloud.timer", timer)
    enable("units", "rpiomega-job@a.timer", timer)
    host.write("units/off.timer", "[Timer]\nOnCalendar=daily\nUnit=pull@cloud.service\n")
    own = "home/pi/.config/systemd/user"
    enable(own, "tick.timer", host.write(f"{own}/tick.timer", "[Timer]\nOnUnitActiveSec=5m\nUnit=occ.service\n"))
    host.write(f"{own}/occ.service", f"[Service]\nExecStart={EXEC}\n")
    host.write("sessions/1000/bus", "")

    assert host.examine() == {}
    system, user = host.text.splitlines()[2:]
    assert "pull@cloud.timer (Sun *-*-* 04:00): WOULD START" in system
    assert "tick.timer (at intervals): WILL FAIL" in user


def test_the_paths_that_entries_name_in_a_projects_folder(host):
    (host.root / "link").symlink_to(host.folder)
    lines = [
        "cd cloud && docker compose exec -T app dump > dumps/db.sql",
        f"wget -O {host.root}/link/app/list https://example.org/",
        "cd cloud && docker compose up -d",
        "ls ~/cloud-2",
    ]
    crontab = host.write(SPOOL, "".join(f"@daily {line}\n" for line in lines))
    host.examine()
    assert cron.named_paths(host.cron.found, host.original) == {
        f"{host.folder}/dumps/db.sql": f"the cron job {crontab}:1 (@daily)",
        f"{host.folder}/app/list": f"the cron job {crontab}:2 (@daily)",
    }


@pytest.mark.parametrize(
    "command",
    [
        'tar czf /backup/a.tgz "FOLDER/pages"',
        r"tar czf /backup/a.tgz ~/my\ wiki/pages",
        "tar czf /backup/a.tgz ~/'my wiki'/pages",
        'cd "my wiki" && tar czf /backup/a.tgz ./pages',
        'date > "$HOME"/"my wiki/pages"',
    ],
)
def test_a_folder_with_a_space_is_found_however_it_is_quoted(host, command):
    host.write(SPOOL, f"@daily {command.replace('FOLDER', host.wiki.folder)}\n")
    host.examine()
    assert list(cron.named_paths(host.cron.found, host.wiki)) == [f"{host.wiki.folder}/pages"]


def test_an_apostrophe_in_a_folders_name_is_no_quote(host):
    host.wiki = dataclasses.replace(host.wiki, folder=f"{host.home}/Ann's wiki")
    host.write(SPOOL, f'@daily tar czf /backup/a.tgz "{host.wiki.folder}/pages"\n')
    host.examine()
    assert list(cron.named_paths(host.cron.found, host.wiki)) == [f"{host.wiki.folder}/pages"]
