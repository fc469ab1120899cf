"""What `rpiomega upgrade` prints and refuses before it reaches a node."""

import pytest
from click.testing import CliRunner

from rpiomega.actions.upgrade import lines, salt_turns
from rpiomega.commands.cli import main
from rpiomega.provision.bootstrap import Bootstrap
from rpiomega.site import load

SITE = """
rpiomega:
  cluster: home
  nodes:
    pi1: {address: 192.168.1.10, roles: [master, manager]}
    pi2: {address: 192.168.1.11, roles: [manager]}
    pi3: {address: 192.168.1.12, roles: [manager]}
    pi4: {address: 192.168.1.13}
"""


def test_a_dry_run_names_each_service_that_stops_below_its_step():
    drain = {"action": "drain", "node": "pi2", "why": "its engine stops", "pauses": {"db": "its volume is there"}}
    save = {"action": "save", "node": "", "why": "first", "pauses": {}}
    assert lines([save, drain]) == [
        "save           first",
        "drain     pi2  its engine stops",
        "              service db pauses: its volume is there",
    ]


def test_a_dry_run_names_the_nodes_that_have_everything_already():
    install = {"action": "install", "node": "pi2", "why": "b2 5.0.1 -> 5.0.2", "pauses": {}}
    assert lines([install], ["pi1", "pi2", "worker"]) == [
        "install   pi2     b2 5.0.1 -> 5.0.2",
        "          pi1     nothing to do",
        "          worker  nothing to do",
    ]
    assert lines([], ["pi1", "pi2"]) == ["nothing to do"]


def test_the_master_gets_a_new_salt_before_its_minions(tmp_path):
    (tmp_path / "site.sls").write_text(SITE)
    site = load(tmp_path / "site.sls")
    assert salt_turns(site, "pi4", ["pi3"]) == [("pi1", "pi4"), ("pi2",)]
    assert salt_turns(site, "", []) == [("pi1",), ("pi2", "pi3", "pi4")]


@pytest.mark.parametrize(
    ("diffs", "shown"),
    [
        ({"salt": ["+Pin: version 3008.*", "salt 3007.1 -> 3008"], "sources": ["x"]}, "salt 3007.1 -> 3008"),
        ({"salt": ["install salt-minion 3008"]}, "install salt-minion 3008"),
        ({"sources": ["x"], "clock": ["y"]}, "Salt stays, other steps of the bootstrap have changes: sources, clock"),
        ({}, "nothing to do"),
    ],
)
def test_a_dry_run_says_which_salt_a_node_has_and_gets(diffs, shown, tmp_path, monkeypatch):
    def run(self, bulk):
        def work(row):
            for step, diff in diffs.items():
                row.event({"event": "done", "step": step, "status": "changed", "seconds": 1, "diff": diff, "notes": []})

        return bulk.run(work, lambda: None)

    monkeypatch.setattr(Bootstrap, "run", run)
    (tmp_path / "site.sls").write_text(SITE)
    options = ["--site", str(tmp_path / "site.sls"), "--log-dir", str(tmp_path / "logs")]
    done = CliRunner().invoke(main, ["upgrade", "salt", "--dry-run", *options])
    assert done.stdout.splitlines() == [f"pi{number}: {shown}" for number in (1, 2, 3, 4)]
    assert done.exit_code == 0


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["docker", "--skip", "pi9"], "pi9"),
        (["kernel"], "'kernel' is not one of"),
        (["--skip", "pi2", "--canary", "pi2"], "--canary and --skip both name pi2"),
        (["salt", "--skip", "pi1"], "pi1"),
    ],
)
def test_what_cannot_be_upgraded_is_refused_before_any_node_is_asked(tmp_path, monkeypatch, arguments, said):
    monkeypatch.setattr("rpiomega.remote.session.Pool", None)
    (tmp_path / "site.sls").write_text(SITE)
    done = CliRunner().invoke(main, ["upgrade", *arguments, "--site", str(tmp_path / "site.sls")])
    assert done.exit_code == 2
    assert said in done.output
