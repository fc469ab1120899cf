"""The suites of .kitchen.yml converge in kitchen-salt's layout, and pass their verifier. Ruby is not needed.

A virtual Pi stands for the container, and the bootstrap for its `provision_command`.
"""

import json
import os
import shutil
import subprocess
import sys

import pytest
import yaml
from lab_cluster import APPLY_TIMEOUT, run

from rpiomega_lab import engine, pi
from tests.kitchen.layout import CONTAINER_ROOT, ROOT, SUITES, lay_out

# As a card with Raspberry Pi OS trixie has it, in place of the lab's own setting.
VOLATILE_JOURNAL = """
rm /etc/systemd/journald.conf.d/lab.conf
mkdir -p /usr/lib/systemd/journald.conf.d
printf '[Journal]\\nStorage=volatile\\n' > /usr/lib/systemd/journald.conf.d/40-rpi-volatile-storage.conf
journalctl --relinquish-var && systemctl restart systemd-journald
"""
NO_SALT_DAEMONS = (
    "systemctl disable --now salt-minion salt-master"
    " && rm -rf /etc/rpiomega/secrets /srv/rpiomega /etc/salt/minion.d/rpiomega.conf"
)


def prepare(lab, node, suite):
    """Give a blank board the suite's host name and `salt-call`; return its container, and the suite's site file.

    That file also has the addresses of the lab's stand-ins.
    """
    options = SUITES[suite]["provisioner"]
    labs = yaml.safe_load(lab.site_file.read_text())["rpiomega"]
    stand_ins = {key: labs[key] for key in ("salt", "docker", "consul", "sources", "users")}
    site = yaml.safe_load((ROOT / options["pillars_from_files"]["site.sls"]).read_text())["rpiomega"] | stand_ins
    alone = {options["salt_minion_id"]: {"address": lab.leased_address(node), "roles": ["master", "manager"]}}
    site_file = lab.folder / f"{suite}.sls"
    site_file.write_text(yaml.safe_dump({"rpiomega": site | {"nodes": alone}}))
    done = run([sys.executable, "-m", "rpiomega", "bootstrap", f"--site={site_file}"], lab.timeout(900))
    assert done.returncode == 0, done.stdout + done.stderr
    site_file.write_text("#!yaml\n" + yaml.safe_dump({"rpiomega": site}, sort_keys=False))
    container = pi.find(engine.connect(), lab, node)
    engine.run(container, f"{NO_SALT_DAEMONS} && {{ {VOLATILE_JOURNAL} }}")
    return container, site_file


def verifier_command(suite, site_file):
    """Return the suite's own command, for another site file."""
    command = SUITES[suite]["verifier"]["command"].replace(".venv/bin/python", sys.executable)
    return command.replace(SUITES[suite]["provisioner"]["pillars_from_files"]["site.sls"], str(site_file))


def converge(container, suite, site_file, folder):
    """Apply the suite's states as kitchen-salt does; return their results."""
    options = lay_out(suite, folder)
    shutil.copy(site_file, folder / "srv/pillar/site.sls")
    # `docker cp` cannot write to the board's /tmp, which is in memory.
    subprocess.run(["docker", "cp", "--quiet", f"{folder}/.", f"{container.id}:/root/kitchen"], check=True)
    engine.run(container, f"mv /root/kitchen {CONTAINER_ROOT}")
    highstate = (
        f"salt-call --local --config-dir={CONTAINER_ROOT}/etc/salt --out=json --out-file=/root/results state.highstate"
    )
    print(engine.run(container, f"{options['pre_salt_command']} && {highstate}", False, APPLY_TIMEOUT))
    return json.loads(engine.run(container, "cat /root/results"))["local"]


# `single` has the states of all suites.
@pytest.mark.parametrize(
    "suite",
    [pytest.param(name, marks=pytest.mark.cluster if name == "single" else pytest.mark.long) for name in SUITES],
)
def test_a_suite_converges_and_passes_its_checks(make_lab, tmp_path, suite):
    lab = make_lab("kitchen", 1)
    container, site_file = prepare(lab, lab.node_names()[0], suite)
    results = converge(container, suite, site_file, tmp_path)
    assert isinstance(results, dict), results
    assert {name: result["comment"] for name, result in results.items() if not result["result"]} == {}

    environment = os.environ | {"KITCHEN_CONTAINER_ID": container.id}
    done = run(["sh", "-c", verifier_command(suite, site_file)], lab.timeout(600), cwd=ROOT, env=environment)
    assert done.returncode == 0, done.stdout + done.stderr
