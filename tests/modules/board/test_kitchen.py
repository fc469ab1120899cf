"""The suites of .kitchen.yml without Ruby: Salt reads what kitchen-salt would lay out in the container.

tests/lab/test_kitchen_suites.py applies all their states.
"""

import os
import pathlib
import re
import subprocess
import sys

import commands
import pytest

from rpiomega.site import load
from tests.kitchen.layout import KITCHEN, SUITES, lay_out

ROOT = pathlib.Path(__file__).resolve().parents[3]
SALT_CALL = pathlib.Path(sys.executable).parent / "salt-call"
# These are off in the suites' sites.
SITE_OPTIONS = (
    "admins",
    "alerts",
    "dashboard",
    "ingress",
    "keepalived",
    "monitoring",
    "names",
    "replication",
    "wireguard",
)
# The checks of these states skip a container without a minion.
NOT_IN_A_CONTAINER = ("minion", "watchdog")


def lay_out_here(name, root):
    return lay_out(name, root, {"/tmp/kitchen": str(root), "/etc/rpiomega/secrets": f"{root}/secrets"})


def call(root, *arguments):
    command = [SALT_CALL, "--local", "-c", root / "etc/salt", "--out=json", "--log-level=quiet", *arguments]
    done = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False, timeout=commands.TIMEOUT)
    return commands.parsed(done)["local"]


def test_the_container_has_our_states_and_its_secrets(tmp_path):
    lay_out_here("single", tmp_path)
    assert "swarm.member" in call(tmp_path, "sys.list_state_functions", "swarm")
    assert "token" in call(tmp_path, "pillar.raw", "rpiomega_secrets")["consul"]


def test_the_container_can_install_the_library(tmp_path):
    lay_out_here("single", tmp_path)
    pillar = f"pillar={{rpiomega: {{consul: {{programs: {tmp_path}/programs}}}}}}"
    (result,) = call(tmp_path, "state.apply", "rpiomega.library", pillar).values()
    assert result["result"], result["comment"]
    assert (tmp_path / "programs/omega/run.py").exists()


@pytest.mark.parametrize("name", ["single", "master", "manager", "worker"])
def test_a_suite_renders_its_states_and_no_others(name, tmp_path):
    options = lay_out_here(name, tmp_path)
    low = call(tmp_path, "state.show_lowstate")
    assert all(isinstance(chunk, dict) for chunk in low), low
    own = [chunk for chunk in low if chunk["__sls__"] != "rpiomega.library"]  # any state may include it
    found = list(dict.fromkeys(chunk["__sls__"].split(".")[0] for chunk in own))
    wanted = options["state_top"]["base"]["*"]
    # Some states have nothing to do unless the site asks for it.
    assert found == [state for state in wanted if state in found]
    assert {"packages", "docker", "b2"} <= set(found)
    assert ("swarm" in found) is ("swarm" in wanted)
    assert "schedule" not in {chunk["state"] for chunk in low}, "the container runs no minion"


@pytest.mark.parametrize("suite", SUITES.values(), ids=SUITES)
def test_a_suite_is_a_node_of_its_site_in_its_role(suite):
    options = suite["provisioner"]
    path = ROOT / options["pillars_from_files"]["site.sls"]
    assert f"--site={path.relative_to(ROOT)} " in suite["verifier"]["command"]
    node = load(path).nodes[options["salt_minion_id"]]
    assert suite["driver_config"]["hostname"] == node.name
    role = "master" if suite["name"] == "single" else suite["name"]
    assert role in node.roles
    if "consul" in options["state_top"]["base"]["*"]:
        assert f" {node.address}/" in KITCHEN["provisioner"]["pre_salt_command"]


@pytest.mark.skipif(os.geteuid() != 0, reason="root is needed to be another host")
@pytest.mark.parametrize("name", ["single", "master"])
def test_checks_that_need_a_minion_are_left_out_without_one(name):
    """On this machine, which has no salt-minion either, under the node's name."""
    command = SUITES[name]["verifier"]["command"].replace(".venv/bin/python", sys.executable)
    command = command.replace("docker://$KITCHEN_CONTAINER_ID", "local://").replace(
        "tests/verify", "tests/verify/test_consul.py"
    )
    command = re.sub("-k '[^']*'|-k \"[^\"]*\"", '-k "snapshots or salt-minion"', command)
    inside = ["unshare", "--uts", "sh", "-c", f"hostname kitchen-{name}; {command} -rs"]
    done = subprocess.run(inside, cwd=ROOT, capture_output=True, text=True, check=False, timeout=commands.TIMEOUT)
    assert "2 skipped" in done.stdout and "failed" not in done.stdout, done.stdout + done.stderr


@pytest.mark.parametrize("suite", SUITES.values(), ids=SUITES)
def test_a_suites_verifier_finds_its_checks(suite, tmp_path):
    """Its own command, but only to list what it would run."""
    environment = {**os.environ, "KITCHEN_CONTAINER_ID": "none"}  # by the shell verifier itself
    command = suite["verifier"]["command"].replace(".venv/bin/python", sys.executable) + " --collect-only -q"
    done = subprocess.run(command, shell=True, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    files = {line.split("::")[0].rpartition("/")[2] for line in done.stdout.splitlines() if "::" in line}
    states = suite["provisioner"]["state_top"]["base"]["*"]
    expected = {f"test_{name}.py" for name in (*states, *SITE_OPTIONS, *NOT_IN_A_CONTAINER)}
    assert files == expected, done.stdout + done.stderr
    assert ("every_node" in done.stdout) is (suite["name"] == "single")
