"""The command line: which nodes are meant, and what another program can read of a run."""

import json
import re
import signal
import subprocess
import sys

import pytest
from click.testing import CliRunner

from rpiomega.commands import cli
from rpiomega.errors import NodeError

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
    """Run `rpiomega bootstrap` where nothing listens; give exit code, events and standard error."""
    (tmp_path / "site.sls").write_text(SITE)

    def run(*arguments):
        base = ["bootstrap", "--site", str(tmp_path / "site.sls"), "--log-dir", str(tmp_path), "--wait", "0"]
        return CliRunner().invoke(cli.main, [*base, *arguments])

    return run


def events(result):
    return [json.loads(line) for line in result.stdout.splitlines()]


def test_json_gives_every_nodes_end_with_cause_and_hint_and_the_exit_code(run):
    result = run("--json")
    ends = {event["node"]: event for event in events(result) if event["event"] == "end"}
    assert set(ends) == {"pi-master", "pi-2", "other"}
    assert ends["pi-master"]["state"] == "failed"
    assert ends["pi-master"]["step"] == "ssh"
    assert ends["pi-master"]["cause"]
    assert ends["pi-master"]["hint"]
    assert events(result)[-1] == {"event": "finished", "exit": 1}
    assert result.exit_code == 1


@pytest.mark.parametrize("arguments", [["pi-*"], ["--limit", "pi-*"], ["--limit", "pi-2", "--limit", "pi-master"]])
def test_nodes_are_chosen_by_name_or_pattern(run, arguments):
    ends = [event["node"] for event in events(run("--json", *arguments)) if event["event"] == "end"]
    assert sorted(ends) == ["pi-2", "pi-master"]


@pytest.mark.parametrize(
    ("only", "said"), [("nonsense", "no check is named nonsense"), ("docker swarm", "Wrong expression passed to '-k'")]
)
def test_a_check_that_there_is_not_is_said_before_any_node_is_asked(run, tmp_path, only, said):
    site = ["--site", str(tmp_path / "site.sls"), "--log-dir", str(tmp_path)]
    result = CliRunner().invoke(cli.main, ["verify", *site, "--only", only])
    assert result.exit_code == 2
    assert f"--only: {said}" in result.stderr
    assert "rpiomega verify --list" in result.stderr
    assert "pi-master" not in result.stderr


def test_a_name_that_fits_nothing_is_refused(run):
    result = run("--limit", "pi-3")
    assert result.exit_code == 2
    assert "pi-3" in result.stderr


@pytest.mark.parametrize("error", [None, NodeError("the master does not answer", "switch it on")])
def test_accept_says_what_comes_next_unless_it_failed(tmp_path, monkeypatch, error):
    def accept(site, pool, bulk, wait):
        bulk.run(lambda row: None, pool.cancel)
        if error:
            raise error
        return []

    monkeypatch.setattr("rpiomega.commands.accept.accept_keys", accept)
    (tmp_path / "site.sls").write_text(SITE)
    result = CliRunner().invoke(cli.main, ["accept", "--site", str(tmp_path / "site.sls"), "--log-dir", str(tmp_path)])
    assert result.exit_code == int(bool(error)), result.output
    assert ("next: on the master: sudo salt '*' state.apply" in result.stdout) is not bool(error)


def test_help_has_each_command_once_in_its_section():
    shown = CliRunner().invoke(cli.main, ["--help"]).stdout
    named = re.findall(r"^  ([a-z][a-z-]*)  ", shown, re.M)
    assert sorted(named) == sorted(cli.main.commands)
    assert shown.index("Set up:") < shown.index("  bootstrap  ") < shown.index("Look:") < shown.index("  status  ")


@pytest.mark.parametrize("arguments", [("--help",), ("roster",)])
def test_a_full_disk_behind_the_output_is_one_line(tmp_path, arguments):
    """As in `rpiomega roster > roster`."""
    (tmp_path / "site.sls").write_text(SITE)
    line = [sys.executable, "-m", "rpiomega", *arguments]
    options = ["--site", str(tmp_path / "site.sls")] * (arguments != ("--help",))
    with open("/dev/full", "w", encoding="utf-8") as full:
        done = subprocess.run([*line, *options], stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    assert done.returncode == 1
    assert done.stderr == "output: No space left on device; free some space, run it again\n"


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
    done = subprocess.run(
        [sys.executable, "-c", program],
        capture_output=True,
        text=True,
        check=False,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.default_int_handler),
    )
    assert (done.returncode, done.stdout, done.stderr) == (130, "", "")


@pytest.mark.parametrize("arguments", [("maintenance", "pi-2"), ("rebalance",), ("remove", "gone", "--yes")])
def test_a_master_that_does_not_answer_is_named_also_by_commands_about_other_nodes(tmp_path, arguments):
    (tmp_path / "site.sls").write_text(SITE)
    options = ["--site", str(tmp_path / "site.sls"), "--log-dir", str(tmp_path), "--wait", "0"]
    result = CliRunner().invoke(cli.main, [*arguments, *options])
    assert result.exit_code == 1
    assert result.stderr.startswith("pi-master: 127.0.0.2 ")
