"""A command compares its release with the cluster's as it connects. The cluster is a real SSH server."""

import getpass
import re
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

from omega.system import layout
from rpiomega import __version__
from rpiomega.commands import cli, compatibility
from rpiomega.errors import Refused
from rpiomega.remote import agent, reach
from rpiomega.remote.session import Session

OLDER, NEWER = "0.0.1", "99.0"
NODES = {
    "master": {"address": "192.168.1.10", "roles": ["master", "manager"]},
    "manager": {"address": "192.168.1.11", "roles": ["manager"]},
    "manager2": {"address": "192.168.1.12", "roles": ["manager"]},
    "worker": {"address": "192.168.1.13", "roles": ["worker"]},
}


@pytest.fixture
def cluster(sshd, tmp_path, monkeypatch):
    """`cluster(version)` returns the files `site` and `ssh_config` of nodes that all have this version."""
    sshd.start()
    monkeypatch.setattr(reach, "IDENTIFY", reach.IDENTIFY.replace(layout.LIBRARY, str(tmp_path)))
    monkeypatch.setattr(agent, "launcher", lambda *_, **__: f"touch {tmp_path}/agent-has-run; exit 1")
    monkeypatch.setenv("RPIOMEGA_LOGS", str(tmp_path))
    users = {"admin": getpass.getuser(), "port": sshd.port, "identity": "key", "known_hosts": "known_hosts"}
    (tmp_path / "site.sls").write_text(
        yaml.safe_dump({"rpiomega": {"cluster": "home", "nodes": NODES, "users": users}})
    )
    (tmp_path / "ssh_config").write_text(f"HostName {sshd.address}\n")

    def install(version):
        package = tmp_path / "current/rpiomega"
        package.mkdir(parents=True)
        (package / "__init__.py").write_text(f'__version__ = "{version}"\n')
        return tmp_path / "site.sls", tmp_path / "ssh_config"

    return install


@pytest.mark.parametrize(
    ("command", "node", "version", "refusal"),
    [
        ("deploy", "master", __version__, ""),
        ("deploy", "master", "", ""),  # a blank board
        ("deploy", "master", NEWER, "downgrade"),
        ("deploy", "manager", NEWER, "downgrade"),
        ("deploy", "worker", NEWER, ""),
        ("deploy", "master", OLDER, "older_cluster"),
        ("deploy", "manager", OLDER, ""),
        ("apply", "master", NEWER, "downgrade"),
        ("apply", "master", OLDER, ""),
        ("doctor", "master", NEWER, ""),
        ("backup list", "master", OLDER, ""),
    ],
)
def test_the_command_and_the_role_decide(cluster, command, node, version, refusal):
    site, config = cluster(version)
    kind = ""
    try:
        with Session(site, ssh_config=config, versions=compatibility.versions_for(command)) as session:
            session.node(node)
    except Refused as error:
        kind = error.kind
    assert kind == refusal


@pytest.mark.parametrize(
    ("command", "version", "hint"),
    [
        ("stop blog", NEWER, "--downgrade"),
        ("apply", NEWER, "--downgrade"),
        ("kept rm blog moved-1 --yes", NEWER, "--downgrade"),
        ("maintenance manager", OLDER, "rpiomega apply"),
        ("rm blog --yes", OLDER, "rpiomega apply"),
    ],
)
def test_a_refused_command_says_so_once_and_runs_nothing(cluster, tmp_path, command, version, hint):
    site, config = cluster(version)
    # A worker's version is not compared, so the probe of `apply` may reach it before the master's refusal.
    settings = yaml.safe_load(site.read_text())
    del settings["rpiomega"]["nodes"]["worker"]
    site.write_text(yaml.safe_dump(settings))
    result = CliRunner().invoke(cli.main, [*command.split(), "--site", str(site), "--ssh-config", str(config)])
    print(result.output)
    assert (result.exit_code, result.output.count(version)) == (1, 1)
    assert hint in result.stderr.splitlines()[-1]
    assert not (tmp_path / "agent-has-run").exists()


def test_the_reference_lists_the_same_commands():
    page = (Path(__file__).resolve().parents[3] / "docs/reference/formats.md").read_text()
    rows = [line for line in page.splitlines() if line.endswith("| Runs |")]
    listed = [set(re.findall(r"`([a-z][a-z ]*)`", row)) for row in rows]
    assert listed == [compatibility.READ_ONLY, compatibility.FOR_OLDER_CLUSTERS]
