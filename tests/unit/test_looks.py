"""Commands that only look at the nodes: they say so at once, and end at once when they are interrupted."""

import os
import signal
import subprocess
import sys

import pytest

from omega.core.polling import until

SITE = """\
rpiomega:
  cluster: omega
  nodes:
    m: {address: 192.168.1.10, roles: [master, manager]}
    a: {address: 192.168.1.11}
"""
# Every board lets us in, unless it is $DOWN. What it is asked then does not end, also without its input; with $CODE it
# ends with that.
SSH = """#!/bin/sh
case " $* " in
  *" -G "*) exec /usr/bin/ssh "$@" ;;
  *" -O "*) exit 0 ;;
  *rpiomega-look*)
    [ -z "$DOWN" ] || { touch "$ASKED"; echo "Connection refused" >&2; exit 255; }
    echo "rpiomega-look $$ 1"; exit 0 ;;
esac
[ -z "$CODE" ] || exit "$CODE"
touch "$ASKED"
exec sleep 100
"""
# The master has this site file already, so that the upgrade itself is asked.
PROGRAM = """
from rpiomega.commands import cli
from rpiomega.actions.upgrade import Upgrade
Upgrade.bring_site = lambda self, dry_run: False
cli.main()
"""


@pytest.fixture
def begin(tmp_path):
    """Give a function that starts `rpiomega` with these arguments."""
    (tmp_path / "site.sls").write_text(SITE)
    (tmp_path / "ssh").write_text(SSH)
    (tmp_path / "ssh").chmod(0o755)
    own = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "ASKED": str(tmp_path / "asked")}
    started = []

    def call(*arguments, program=PROGRAM, **more):
        options = ["--site", str(tmp_path / "site.sls"), "--log-dir", str(tmp_path / "logs")]
        line = [sys.executable, "-c", program, *arguments, *options]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        started.append(subprocess.Popen(line, env=os.environ | own | more, **pipes))
        return started[-1]

    yield call
    for process in started:
        process.kill()
        process.communicate()


@pytest.mark.parametrize(
    ("arguments", "program", "said"),
    [
        (("upgrade", "--dry-run"), PROGRAM, "2 nodes"),
        (("upgrade", "--dry-run", "--skip", "a"), "from rpiomega.commands import cli; cli.main()", "1 node"),
        (("reset", "--all", "--dry-run"), PROGRAM, "2 nodes"),
        (("reset", "a", "--dry-run"), PROGRAM, "a"),
        (("shutdown", "--dry-run"), PROGRAM, "2 nodes"),
    ],
)
def test_a_look_says_whom_it_asks_and_ends_when_it_is_interrupted(begin, tmp_path, arguments, program, said):
    process = begin(*arguments, program=program)
    until((tmp_path / "asked").exists, 120, pause=0.1)
    process.send_signal(signal.SIGTERM)
    _, stderr = process.communicate(timeout=40)
    assert process.returncode == 130, stderr
    assert stderr.splitlines()[0].endswith(f" {said}...")


@pytest.mark.parametrize(
    ("command", "said"), [("verify", "interrupted before a check ran"), ("doctor", "interrupted, 0 nodes examined")]
)
def test_an_interrupted_look_does_not_say_what_it_has_not_seen(begin, tmp_path, command, said):
    process = begin(command, "--wait", "100", DOWN="yes")
    until((tmp_path / "asked").exists, 120, pause=0.1)
    process.send_signal(signal.SIGTERM)
    stdout, stderr = process.communicate(timeout=40)
    assert process.returncode == 130, stderr
    assert said in stdout
    assert "minion" not in stdout and "nothing found" not in stdout


def test_a_board_without_python_was_never_bootstrapped(begin):
    stdout, stderr = begin("status", CODE="92").communicate(timeout=120)
    assert "these boards have no cluster yet: m, a" in stdout, stderr
    assert stdout.count("hint: ") == 1
