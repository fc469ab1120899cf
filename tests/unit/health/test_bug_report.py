"""`rpiomega doctor --report`: the file explains a failure, and can be posted in public."""

import getpass
import json
import re
import subprocess
import time
import traceback
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner
from fake_node import FakeNode

from omega.agent.board import Board
from omega.board.network import rollback
from omega.health.facts.journal import JournalError
from omega.health.facts.model import FactsRequest, NodeFacts
from omega.health.facts.node import read_facts
from omega.system import files, process
from rpiomega.commands import cli
from rpiomega.errors import NodeError
from rpiomega.health.bug_report import history, phrases, run
from rpiomega.health.doctor.run import Diagnosis
from rpiomega.output.finding import Finding
from rpiomega.remote import reach
from rpiomega.remote.phases import NodePhase, run_phases
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError

# Most of these look like ordinary words, and no file that the report reads has them.
SECRETS = {
    "mysqldump -u root -p{} shop": "marmalade",
    "{}": "legal winner thank year wave",
    "sshpass -p '{}' ssh nas": "a$$b c",
    "PIN {}": "90817263",
    'Post "https://deb.debian.org/{}"': "quiet-house",
    "{}:51820": "84.12.33.7",
    "connection '{}'": "Cafe Jones",
    "a line\nboard: {0}\n== {0}\nstate docker: {0}\nFAILED {0}: {0}": "otter",
    '\n  File "/x/omega/{0}.py", line 1, in {0}\n    {0}\n{0}Error: {0}': "violin",
}
IN_SITE = {
    "domain": "smith.casa",
    "e-mail": "jo@smith.casa",
    "Wi-Fi name": "Smith Family",
    "Wi-Fi passphrase": "let me in please",
    "bucket": "smiths-backups",
    "Telegram chat": "48151623",
    "admin": "josmith",
    "host": "smiths.example.org",
    "DNS server": "84.12.33.53",
    "label": "smiths-attic",
}
CAUSE = "No space left on device"
APP_LOG = "Dear diary"
SITE = {
    "cluster": "home",
    "nodes": {
        "pi-1": {"address": "192.168.1.11", "roles": ["master", "manager"]},
        "pi-2": {"address": "192.168.1.12", "host": IN_SITE["host"], "labels": {IN_SITE["label"]: "a"}},
    },
    "network": {"dns": [IN_SITE["DNS server"]], "wifi": {"ssid": IN_SITE["Wi-Fi name"], "secret_file": "wifi"}},
    "users": {"admin": IN_SITE["admin"]},
    "ingress": {
        "address": "192.168.1.9",
        "domain": IN_SITE["domain"],
        "acme": {"email": IN_SITE["e-mail"], "provider": "duckdns"},
    },
    "backup": {"bucket": IN_SITE["bucket"]},
    "monitoring": {"alerts": {"telegram": {"token": "bot", "chat": int(IN_SITE["Telegram chat"])}}},
}


@dataclass
class FakeRemote:
    name: str
    error: SshError | None = None

    def connect(self, _wait):
        if self.error:
            raise self.error
        return "192.168.1.11"

    def run(self, script):
        return subprocess.run(["sh", "-c", script], capture_output=True, check=False)


class Home:
    """A site whose boards are folders, with one journal for all. The real functions of the nodes read them."""

    def __init__(self, folder, monkeypatch):
        self.folder = folder
        self.journal = []
        self.findings = []
        self.remotes = {name: FakeRemote(name) for name in SITE["nodes"]}
        (folder / "site.sls").write_text(yaml.safe_dump({"rpiomega": SITE}))
        files.write(str(folder / "wifi"), IN_SITE["Wi-Fi passphrase"], 0o600)
        self.node = FakeNode(
            {read_facts: lambda node, call: read_facts(self.board(node.remote.name), FactsRequest(**call["request"]))}
        ).install(monkeypatch)
        monkeypatch.chdir(folder)
        monkeypatch.setenv("XDG_STATE_HOME", str(folder / "state"))
        monkeypatch.delenv("RPIOMEGA_LOGS", raising=False)
        monkeypatch.setattr(reach, "board", lambda pool, site, node, *_, **__: self.remotes[node.name])
        monkeypatch.setattr(run, "diagnose", lambda *_: Diagnosis(self.findings, {}, {}))
        monkeypatch.setattr(run, "_program_version", lambda *_: "1.0")
        monkeypatch.setattr(Board, "has", lambda board, command: command == "journalctl")
        monkeypatch.setattr(process, "logged", lambda argv, **_: self._run(argv))

    def _run(self, argv):
        if argv[0] != "journalctl":
            return process.Result(0, "")
        is_kernel = "_TRANSPORT=kernel" in argv
        entries = [entry for entry in self.journal if (entry["_TRANSPORT"] == "kernel") == is_kernel]
        return process.Result(0, "\n".join(map(json.dumps, entries)))

    def board(self, name):
        return Board(str(self.folder / name))

    def put(self, name, path, text):
        files.write(self.board(name).path(path), text, 0o600)

    def log(self, source, message, **fields):
        at = str(int(time.time() * 1e6))
        origin = {"_TRANSPORT": "kernel" if source == "kernel" else "stdout", "_SYSTEMD_UNIT": f"{source}.service"}
        self.journal.append({"__REALTIME_TIMESTAMP": at, "MESSAGE": message, **origin, **fields})

    def fail(self, command, work, title="Set up"):
        """Run a command whose only phase calls `work(row)` for pi-2, and fails."""
        with pytest.raises(Exception, match="pi-2"), Session(Path("site.sls"), command=command) as session:
            run_phases(session, [NodePhase(title, ["pi-2"], work)])

    def report(self, code=0):
        """Return the text of a new report."""
        result = CliRunner().invoke(cli.main, ["doctor", "--report", "--site", "site.sls"])
        assert result.exit_code == code, result.output
        (file,) = self.folder.glob("rpiomega-report-*.txt")
        assert file.name in result.stdout
        assert files.mode_of(str(file)) == 0o600
        (self.folder / "posted").mkdir(exist_ok=True)
        return file.rename(self.folder / "posted/report.txt").read_text()


@pytest.fixture
def home(tmp_path, monkeypatch):
    return Home(tmp_path, monkeypatch)


def state(row, sls, name, failure=""):
    row.event({"event": "state", "sls": sls, "id": name, "number": 1, "total": 9})
    if failure:
        row.event({"event": "state_failed", "id": name, "message": failure})


def plant(home, text):
    """Put a text into every place that the report reads, beside CAUSE."""
    message = f"{CAUSE}: {text}"

    def fail_step(row):
        row.event({"event": "facts", "model": f"Raspberry Pi 5 {text}"})
        row.start(text)
        row.start("salt")
        for line in message.splitlines():
            row.event({"event": "log", "text": line})
        row.start("sources")
        row.event({"event": "log", "text": message})
        raise NodeError(message)

    def fail_state(row):
        state(row, "docker.install", f"docker {text}", text)
        state(row, "docker", "docker.service", f"{message}\n{message}")
        row.log(json.dumps([message], indent=2))
        raise ValueError(message)

    home.fail("up", fail_step, f"Set up {text}")
    home.fail("apply", fail_state)
    with pytest.raises(RuntimeError), Session(Path("site.sls"), command="deploy") as session:
        assert session.site
        raise RuntimeError(message)
    home.log("salt-minion", f"[ERROR   ] {message}", SYSLOG_IDENTIFIER=text)
    home.log("kernel", f"Out of memory: {message}")
    home.put("pi-2", f"{rollback.FOLDER}/outcome.json", json.dumps({"why": message, "failure": text}))
    home.put("pi-2", "/etc/resolv.conf", f"nameserver {text}\n")
    home.findings.append(Finding("pi-2", "dns", "warning", message, text))


@pytest.mark.parametrize(("template", "secret"), SECRETS.items(), ids=SECRETS.values())
def test_no_free_text_is_in_the_report_but_its_known_cause_is(home, template, secret):
    plant(home, template.format(secret))
    home.remotes["pi-1"].error = SshError("unreachable", f"{CAUSE}: {template.format(secret)}", "")
    text = home.report()
    assert [value for value in (secret, *IN_SITE.values()) if value.lower() in text.lower()] == []
    places = ("up failed", "sources failed", "docker.service failed", "RuntimeError", "ValueError", "salt-minion")
    places += ("kernel", "address change", "dns", "not examined")
    assert [place for place in places if not re.search(f"{place}.*{CAUSE}", text)] == []


def test_the_site_is_shown_by_its_roles_addresses_and_keys(home):
    section = home.report().partition("## Site")[2].partition("##")[0]
    for part in ("address 192.168.1.11, roles master manager", "wifi.ssid set", "alerts.telegram.chat set"):
        assert part in section


def test_the_logs_of_apps_diffs_and_the_owners_states_are_not_included(home):
    def deploy(row):
        row.start("salt")
        row.event({"event": "done", "status": "changed", "seconds": 1, "diff": [APP_LOG], "notes": [], "step": "salt"})
        state(row, "nas", f"mount {APP_LOG}: now", APP_LOG)
        row.start("activate")
        row.event({"event": "log", "text": f"web | {APP_LOG}"})
        raise NodeError(f"{CAUSE}\n{APP_LOG}")

    home.fail("deploy", deploy)
    home.log("shop", f"ERROR {APP_LOG}", CONTAINER_ID="1")
    home.log("salt-minion", f"[ERROR   ] Rendering SLS failed\n{APP_LOG}")
    text = home.report()
    assert CAUSE in text and "Rendering SLS" in text
    assert APP_LOG not in text


@pytest.mark.parametrize("damage", ["  nodes: [", "  hunter2: 1", "  system: {swap:hunter2}", "  apps: {hunter2: 1}"])
def test_an_invalid_site_file_still_gives_the_logs_without_its_values(home, damage):
    plant(home, " and ".join(value for name, value in IN_SITE.items() if name != "Wi-Fi passphrase"))
    with open("site.sls", "a", encoding="utf-8") as site:
        site.write(f"{damage}\n")
    text = home.report(code=2)
    assert "invalid: line" in text and CAUSE in text and "Raspberry Pi 5" in text
    assert [value for value in ("hunter2", *IN_SITE.values()) if value in text] == []


def test_a_crash_of_the_doctor_is_in_the_report(home, monkeypatch):
    monkeypatch.setattr(run, "diagnose", lambda *_: 1 / 0)
    assert re.search(r"rpiomega/health/bug_report/run.py:\d+\nZeroDivisionError", home.report(code=1))


def test_a_board_without_sudo_is_described_by_the_shell(home):
    home.node.answers[read_facts] = SshError("sudo", "Permission denied", "")
    text = home.report()
    assert "Permission denied" in text
    assert re.search(r"(?m)^system .*Linux", text.partition("## Node pi-2")[2])


def test_a_board_that_was_lost_in_its_address_change_is_described_by_its_log(home):
    def change_address(row):
        row.event({"event": "facts", "model": "Raspberry Pi 4 Model B", "system": "Debian 13", "machine": "aarch64"})
        row.start("network")
        row.log("network stack: netplan on wlan0")
        raise NodeError("192.168.1.12: Connection timed out")

    home.fail("up", change_address)
    home.remotes["pi-2"].error = SshError("unreachable", "No route to host", "")
    section = home.report().partition("## Node pi-2")[2]
    for part in ("Raspberry Pi 4 Model B, Debian 13", "netplan on wlan0", "timed out", "No route to host"):
        assert part in section


def test_the_boot_flags_the_card_and_the_kernels_complaints_are_shown(home):
    home.put("pi-2", "/proc/cmdline", "cgroup_disable=memory ip=secret-host rootwait")
    home.put("pi-2", "/boot/firmware/cmdline.txt", "rootwait cgroup_enable=memory\n")
    home.put("pi-2", "/sys/block/mmcblk0/device/name", "SD32G\n")
    home.put("pi-2", "/proc/pressure/io", "some avg10=0 total=99000000\nfull avg10=0 total=95000000\n")
    for message in ("hwmon hwmon1: Undervoltage detected!", "mmc0: Timeout waiting for hardware interrupt."):
        home.log("kernel", message)
    home.log("kernel", "IN=eth0 SRC=192.168.1.77")
    for number in range(500):
        home.log("docker", f"level=error attempt {number}: i/o timeout")
    section = home.report().partition("## Node pi-2")[2]
    shown = ("cgroup_disable=memory", "cgroup_enable=memory", "SD32G", "95 s", "Undervoltage", "mmc0", "300 times")
    assert [part for part in shown if part not in section] == []
    assert "secret-host" not in section and "SRC=" not in section
    assert section.count("i/o timeout") == 1


def entries(*timed):
    return [history.Entry(datetime(2027, 1, 4) + timedelta(seconds=second), text) for second, text in timed]


def test_an_up_that_was_killed_has_the_times_of_its_phases_and_states():
    commands = entries((0, "=== up"), (0, "[1/2] A"), (50, "[1/2] A: done (50 s)"), (50, "[2/2] B"))
    commands += entries((9000, "=== status"), (9000, "failed: checks failed"))
    node = entries((0, "== salt"), (40, "salt: changed"), (50, "=== run"), (50, "state docker: docker.service"))
    node += entries((350, "state docker: docker.config"), (350, "state nas: my.share"), (357, "waiting"))
    node += entries((9000, "=== run"), (9000, "== ssh"))
    heading, first, second, slowest = history.describe_set_up(history.command_runs(commands), {"pi": node})
    assert ("killed" in heading, "50 s" in first, "[2/2]" in second) == (True, True, True)
    assert re.findall(r"(\S+) (\d+) s", slowest) == [("docker.service", "300"), ("salt", "40"), ("own", "7")]


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("E: Unable to locate package tulip", "[...] Unable to locate package [...]"),
        ("dial tcp 84.1.2.3:2377: connect: no route to host", "[...] No route to host"),
        ("the variable TULIP is not set", "the variable [...] is not set"),
        ("tulip, rose", "[...]"),
    ],
)
def test_the_fixed_parts_of_our_messages_and_well_known_errors_remain(message, expected):
    assert phrases.known(message) == expected


@pytest.mark.parametrize("unit", ["a", "does not answer ", "\x1b[2J\n"])
def test_a_worker_can_neither_flood_nor_stall_the_report(home, unit):
    flood = " ".join([unit * (3900 // len(unit))] * 3)
    facts = {f"{number}": flood for number in range(100)}
    answer = NodeFacts(safe_lines=facts, unreadable=facts, journal_errors=[JournalError(1e300, "docker", flood)] * 100)
    real = home.node.answers[read_facts]
    home.node.answers[read_facts] = lambda node, call: answer if node.remote.name == "pi-2" else real(node, call)
    text = home.report()
    assert len(text) < 50_000
    assert text.replace("\n", "").isprintable()


def test_a_failed_up_names_the_report_which_has_its_error_and_the_board_that_answers(sshd, tmp_path, monkeypatch):
    """With the real agent and doctor. One node is at its old address, and no machine has that of the master."""
    sshd.start()
    nodes = {
        "pi-1": {"address": "127.0.0.9", "roles": ["master", "manager"]},
        "pi-2": {"host": "127.0.0.1", "address": "127.0.0.8"},
    }
    users = {"admin": getpass.getuser(), "port": sshd.port, "identity": "key", "known_hosts": "known_hosts"}
    site = {"cluster": "home", "nodes": nodes, "users": users, "network": {"prefix": 8}}
    (tmp_path / "site.sls").write_text(yaml.safe_dump({"rpiomega": site}))
    monkeypatch.chdir(tmp_path)
    options = ["--site", "site.sls", "--log-dir", "logs", "--wait", "0"]
    failed = CliRunner().invoke(cli.main, ["up", "pi-1", *options])
    assert failed.exit_code == 1, failed.output
    assert "rpiomega doctor --report --site site.sls" in failed.stderr.splitlines()[-1]

    assert CliRunner().invoke(cli.main, ["doctor", "--report", *options]).exit_code == 1
    (file,) = tmp_path.glob("rpiomega-report-*.txt")
    text = file.read_text()
    assert re.search(r"rpiomega up failed: .*SSH server", text), text
    assert re.search(r"(?m)^reached at +127\.0\.0\.1$", text)
    assert re.search(r"(?m)^4 KiB write ", text)


def test_an_unexpected_exception_ends_with_a_line_that_names_the_report(monkeypatch):
    monkeypatch.setattr("rpiomega.commands.check.check.callback", lambda: 1 / 0)
    result = CliRunner().invoke(cli.main, ["check"])
    *_, cause, last = traceback.format_exception(result.exception)
    assert cause.startswith("ZeroDivisionError") and "doctor --report" in last
