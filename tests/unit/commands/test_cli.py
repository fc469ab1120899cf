"""The command line: node selection and machine-readable output."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from rpiomega.commands import check, cli
from rpiomega.errors import BadInput, ChecksFailed, NodeError, NodesFailed, Stopped, on_interrupt
from rpiomega.site import Problem, SiteError

SITE = """
rpiomega:
  cluster: omega
  nodes:
    pi-master: {address: 127.0.0.2, roles: [master, manager]}
    pi-2: {address: 127.0.0.3, roles: [worker]}
    other: {address: 127.0.0.4, roles: [worker]}
  network: {prefix: 8, manage: false}
  users: {port: 9}
"""


@pytest.fixture
def run(tmp_path):
    """Run `rpiomega bootstrap` where nothing listens; return exit code, events and standard error."""
    (tmp_path / "site.sls").write_text(SITE)

    def run(*arguments):
        base = ["bootstrap", "--site", str(tmp_path / "site.sls"), "--log-dir", str(tmp_path), "--wait", "0"]
        return CliRunner().invoke(cli.main, [*base, *arguments])

    return run


def events(result):
    return [json.loads(line) for line in result.stdout.splitlines()]


def test_json_reports_each_nodes_outcome_and_the_exit_code(run):
    result = run("--json")
    ends = {event["node"]: event for event in events(result) if event["event"] == "end"}
    assert set(ends) == {"pi-master", "pi-2", "other"}
    assert ends["pi-master"]["state"] == "failed"
    assert ends["pi-master"]["step"] == "ssh"
    assert ends["pi-master"]["message"]
    assert ends["pi-master"]["hint"]
    assert events(result)[-1] == {"event": "finished", "exit": 1}
    assert result.exit_code == 1


@pytest.mark.parametrize("arguments", [["pi-*"], ["pi-2", "pi-master"]])
def test_nodes_are_chosen_by_name_or_pattern(run, arguments):
    ends = [event["node"] for event in events(run("--json", *arguments)) if event["event"] == "end"]
    assert sorted(ends) == ["pi-2", "pi-master"]


@pytest.mark.parametrize(
    ("only", "said"), [("nonsense", "no check is named nonsense"), ("docker swarm", "Wrong expression passed to '-k'")]
)
def test_an_unknown_check_is_rejected_before_contacting_nodes(run, tmp_path, only, said):
    site = ["--site", str(tmp_path / "site.sls"), "--log-dir", str(tmp_path)]
    result = CliRunner().invoke(cli.main, ["verify", *site, "--only", only])
    assert result.exit_code == 2
    assert f"--only: {said}" in result.stderr
    assert "rpiomega verify --list" in result.stderr
    assert "pi-master" not in result.stderr


def test_an_unmatched_name_is_rejected(run):
    result = run("pi-3")
    assert result.exit_code == 2
    assert "pi-3" in result.stderr


@pytest.mark.parametrize("error", [None, NodeError("the master does not answer", "switch it on")])
def test_accept_prints_the_next_step_unless_it_failed(tmp_path, monkeypatch, error):
    def accept(session, bulk):
        bulk.run(lambda row: None, session.pool.cancel)
        if error:
            raise error
        return []

    monkeypatch.setattr("rpiomega.commands.accept.accept_keys", accept)
    (tmp_path / "site.sls").write_text(SITE)
    result = CliRunner().invoke(cli.main, ["accept", "--site", str(tmp_path / "site.sls"), "--log-dir", str(tmp_path)])
    assert result.exit_code == int(bool(error)), result.output
    assert ("next: rpiomega apply" in result.stdout) is not bool(error)


def test_help_lists_each_command_once():
    shown = CliRunner().invoke(cli.main, ["--help"]).stdout
    assert sorted(re.findall(r"^  ([a-z][a-z-]*)  ", shown, re.M)) == sorted(cli.main.commands)


def test_the_summaries_in_help_are_those_of_the_commands():
    listed = {name: summary for section in cli.SECTIONS.values() for name, summary in section.items()}
    assert {command.name: command.get_short_help_str(120) for command in cli.main.commands.values()} == listed


@pytest.mark.parametrize("name", sorted({*cli.main.commands} - {"lab", "init"}))  # `init --site` names its output
def test_connection_options_come_last_in_a_section_of_their_own(name):
    connection = {"--site", "--ssh-config", "--log-dir", "--jobs", "--wait"}
    option = re.compile(r"^  (?:-\w, )?(--[a-z-]+)", re.M)
    subcommands = getattr(cli.main.commands[name], "commands", {})
    for words in [[name, subcommand] for subcommand in subcommands] or [[name]]:
        shown = CliRunner().invoke(cli.main, [*words, "--help"]).stdout
        first, _, last = shown.partition("Connection options:")
        assert "--help" in option.findall(first)
        assert connection.isdisjoint(option.findall(first)), words
        assert connection.issuperset(option.findall(last)), words


def test_help_imports_no_subcommand_and_no_large_library():
    program = "import atexit, sys; atexit.register(lambda: print(*sys.modules, file=sys.stderr)); "
    program += "from rpiomega.__main__ import main; main()"
    command = [sys.executable, "-c", program, "--help"]
    modules = subprocess.run(command, capture_output=True, text=True, check=True).stderr.split()
    assert [name for name in modules if name.startswith("rpiomega.commands.")] == ["rpiomega.commands.cli"]
    assert not {"pydantic", "rich", "b2sdk", "yaml", "rpiomega_lab"}.intersection(modules)


@pytest.mark.parametrize(
    ("error", "code", "mentions"),
    [
        (NodeError("CAUSE"), 1, 1),
        (BadInput("CAUSE"), 2, 1),
        (SiteError(Path("site.sls"), [Problem((), "syntax", "CAUSE")]), 2, 1),
        (NodesFailed({"a": NodeError("CAUSE"), "b": BadInput("other")}, Path()), 1, 1),
        (NodesFailed({"a": BadInput("CAUSE")}, Path()), 2, 1),
        (PermissionError(13, "CAUSE", "file"), 1, 1),
        (ChecksFailed(), 1, 0),
        (Stopped(), 130, 1),
        (KeyboardInterrupt(), 130, 1),
    ],
)
def test_an_error_is_printed_once_on_standard_error_and_sets_the_exit_code(monkeypatch, error, code, mentions):
    def fail():
        with on_interrupt("CAUSE"):
            raise error

    monkeypatch.setattr(check.check, "callback", fail)
    result = CliRunner().invoke(cli.main, ["check"])
    assert (result.exit_code, result.stdout, result.stderr.count("CAUSE")) == (code, "", mentions)


def test_the_error_of_a_node_is_not_repeated_in_the_progress(run):
    result = run("--json", "pi-master")
    (end,) = [event for event in events(result) if event["event"] == "end"]
    assert result.stderr.count(end["message"]) == 1


@pytest.mark.parametrize("arguments", [("--help",), ("roster",)])
def test_a_full_disk_behind_the_output_is_one_line(tmp_path, arguments):
    """As in `rpiomega roster > roster`."""
    (tmp_path / "site.sls").write_text(SITE)
    line = [sys.executable, "-m", "rpiomega", *arguments]
    options = ["--site", str(tmp_path / "site.sls")] * (arguments != ("--help",))
    with open("/dev/full", "w", encoding="utf-8") as full:
        done = subprocess.run([*line, *options], stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    assert done.returncode == 1
    assert done.stderr.startswith("No space left on device") and len(done.stderr.splitlines()) == 2


def test_ctrl_c_while_the_command_is_loaded_ends_it_without_a_traceback():
    program = """
import os, signal, sys
class Press:
    def find_spec(self, name, *_):
        if name == "rpiomega.commands.cli":
            os.kill(os.getpid(), signal.SIGINT)
sys.meta_path.insert(0, Press())
from rpiomega.__main__ import main
main()
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (130, "", "")


@pytest.mark.parametrize("arguments", [("maintenance", "pi-2"), ("rebalance",), ("remove", "gone", "--yes")])
def test_an_unreachable_master_is_reported_by_commands_for_other_nodes(tmp_path, arguments):
    (tmp_path / "site.sls").write_text(SITE)
    options = ["--site", str(tmp_path / "site.sls"), "--log-dir", str(tmp_path), "--wait", "0"]
    result = CliRunner().invoke(cli.main, [*arguments, *options])
    assert result.exit_code == 1
    assert "pi-master: 127.0.0.2 " in result.stderr
