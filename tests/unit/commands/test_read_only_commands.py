"""Read-only commands report at once that they have started, and exit at once when they are interrupted."""

import os
import signal
import subprocess
import sys

import pytest

from omega.system.polling import until

SITE = """\
rpiomega:
  cluster: omega
  nodes:
    m: {address: 192.168.1.10, roles: [master, manager]}
    a: {address: 192.168.1.11}
"""
# Every board accepts the connection, unless $DOWN is set. A command then hangs, even after its input is closed, or
# exits with $CODE if that is set.
SSH = """#!/bin/sh
case " $* " in
  *" -G "*) exec /usr/bin/ssh "$@" ;;
  *" -O "*) exit 0 ;;
  *rpiomega-boot*)
    [ -z "$DOWN" ] || { touch "$CONTACTED"; echo "Connection refused" >&2; exit 255; }
    echo "rpiomega-boot $$ 1"; exit 0 ;;
esac
[ -z "$CODE" ] || exit "$CODE"
touch "$CONTACTED"
exec sleep 100
"""
PROGRAM = "from rpiomega.commands import cli; cli.main()"
# Skips the steps before the call of upgrade.run, so that the call is what hangs.
UPGRADE_PROGRAM = f"""
from rpiomega.repair.upgrade import ClusterUpgrade; from rpiomega.repair.upgrade import preflight
preflight.check_master = lambda *_: preflight.Membership([])
ClusterUpgrade._send_site_file = lambda self: False
{PROGRAM}
"""


@pytest.fixture
def start(tmp_path):
    """A function that starts `rpiomega` with the given arguments and environment variables."""
    (tmp_path / "site.sls").write_text(SITE)
    (tmp_path / "ssh").write_text(SSH)
    (tmp_path / "ssh").chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "CONTACTED": str(tmp_path / "contacted")}
    started = []

    def call(*arguments, program=PROGRAM, **variables):
        options = ["--site", str(tmp_path / "site.sls"), "--log-dir", str(tmp_path / "logs")]
        line = [sys.executable, "-c", program, *arguments, *options]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        started.append(subprocess.Popen(line, env=os.environ | environment | variables, **pipes))
        return started[-1]

    yield call
    for process in started:
        process.kill()
        process.communicate()


@pytest.mark.parametrize(
    ("arguments", "target"),
    [
        (("reset", "--all", "--dry-run"), ""),
        (("reset", "a", "--dry-run"), ""),
        (("shutdown", "--dry-run"), "2 nodes"),
    ],
)
def test_a_dry_run_names_its_nodes_and_exits_when_interrupted(start, tmp_path, arguments, target):
    process = start(*arguments)
    until((tmp_path / "contacted").exists, 120, pause=0.1)
    process.send_signal(signal.SIGTERM)
    _, stderr = process.communicate(timeout=40)
    assert process.returncode == 130, stderr
    assert target in stderr


@pytest.mark.parametrize("program", [PROGRAM, UPGRADE_PROGRAM], ids=["step", "call"])
def test_a_dry_run_of_an_upgrade_exits_when_interrupted(start, tmp_path, program):
    process = start("upgrade", "--dry-run", program=program)
    until((tmp_path / "contacted").exists, 120, pause=0.1)
    process.send_signal(signal.SIGTERM)
    stdout, stderr = process.communicate(timeout=40)
    assert process.returncode == 130, stderr
    assert stdout.startswith("[1/2]")


@pytest.mark.parametrize("command", ["verify", "doctor"])
def test_an_interrupted_check_reports_no_findings(start, tmp_path, command):
    process = start(command, "--wait", "100", DOWN="yes")
    until((tmp_path / "contacted").exists, 120, pause=0.1)
    process.send_signal(signal.SIGTERM)
    stdout, stderr = process.communicate(timeout=40)
    assert process.returncode == 130, stderr
    assert "minion" not in stdout and "no problems" not in stdout


def test_a_board_without_python_was_never_bootstrapped(start):
    stdout, stderr = start("status", CODE="92").communicate(timeout=120)
    assert "hint: rpiomega up\n" in stdout, stderr
    assert stdout.count("hint: ") == 1
