"""`rpiomega backup list` in a narrow terminal, and when a node does not respond."""

import io
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from omega.backup.backup_secrets import BackupSecrets
from omega.backup.calls import list_snapshots
from rpiomega.backup import render
from rpiomega.commands import cli
from rpiomega.output.terminal import Terminal
from rpiomega.remote import reach
from rpiomega.remote.ssh_errors import SshError

SITE = """\
rpiomega:
  cluster: omega
  backup: {bucket: home-backup}
  nodes:
    m: {address: 192.168.1.10, roles: [master, manager]}
    a: {address: 192.168.1.11}
"""


class Board:
    """A board that is off if it is `a`."""

    def __init__(self, name):
        self.name = name

    def connect(self, wait):
        if self.name == "a":
            raise SshError("unreachable", "no route", "switch it on")


@pytest.mark.parametrize("names", [["a"], []])
def test_an_offline_node_is_not_reported_as_having_no_snapshots(tmp_path, monkeypatch, names):
    monkeypatch.setattr(reach, "board", lambda pool, site, node, log: Board(node.name))
    FakeNode({list_snapshots: [], BackupSecrets: SimpleNamespace(generations={})}).install(monkeypatch)
    (tmp_path / "site.sls").write_text(SITE)
    options = ["--site", str(tmp_path / "site.sls"), "--log-dir", str(tmp_path / "logs")]
    done = CliRunner().invoke(cli.main, ["backup", "list", *names, *options])
    assert done.exit_code == 1
    assert ("no snapshots" in done.stdout) == (not names)
    assert "not listed: the snapshots of a." in done.stderr
    assert "rpiomega replace" in done.stderr


def test_a_narrow_terminal_breaks_no_path():
    out = io.StringIO()
    group = "volume:/srv/rpiomega-data/household"
    snapshot = {"id": "89e0b665", "time": 0, "group": group, "mode": "pause", "run": "1", "target": "disk"}
    render.print_snapshots(Terminal(file=out, width=60), {"a": [snapshot]})
    assert group in out.getvalue()
