"""`rpiomega roster`. tests/lab/test_without_master.py runs salt-ssh with it."""

from pathlib import Path

import yaml
from click.testing import CliRunner

from rpiomega.commands.cli import main

ROOT = Path(__file__).resolve().parents[3]


def test_the_roster_uses_final_addresses_and_the_sites_login():
    done = CliRunner().invoke(main, ["roster", "--site", str(ROOT / "examples/site-seven-mixed.sls")])
    assert done.exit_code == 0, done.output
    made = yaml.safe_load(done.output)
    login = {"user": "pi", "port": 22, "sudo": True, "priv": "agent-forwarding"}
    assert "ForwardAgent=no" in made["old-pi"].pop("ssh_options")
    assert made["old-pi"] == {"host": "10.20.0.21", **login}
    assert len(made) == 7
