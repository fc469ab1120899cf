"""The Ansible side of `make bench`: runs ansible/site.yml on a lab."""

from __future__ import annotations

import json
import sys
from pathlib import Path

from rpiomega import site
from tests.bench.meter import Meter

ANSIBLE = Path(__file__).with_name("ansible")


class Playbook:
    """The playbook for one lab, with its inventory and its cache of facts."""

    def __init__(self, meter: Meter) -> None:
        self._meter = meter
        inventory = meter.lab.folder / "inventory.json"
        inventory.write_text(json.dumps(_inventory(meter)))
        program = Path(sys.executable).with_name("ansible-playbook")
        self._command = [str(program), "-i", str(inventory), str(ANSIBLE / "site.yml")]
        self._environment = {
            "ANSIBLE_CONFIG": str(ANSIBLE / "ansible.cfg"),
            "ANSIBLE_CACHE_PLUGIN_CONNECTION": str(meter.lab.folder / "facts"),
            "ANSIBLE_SSH_CONTROL_PATH_DIR": "/tmp",  # the path of a socket must be short
            "LC_ALL": "C.UTF-8",
        }
        meter.run([*self._command, "--syntax-check"], **self._environment)  # compiles Ansible's bytecode

    def run(self) -> None:
        """Run the playbook; see `Meter.run`."""
        self._meter.run(self._command, **self._environment)


def _inventory(meter: Meter) -> dict:
    """Return Ansible's inventory. Its variables come from the site file, so that both sides use the same sources."""
    lab = meter.lab
    variables = {
        "ansible_user": "pi",
        "ansible_ssh_private_key_file": str(lab.key),
        "ansible_ssh_common_args": f"-o 'UserKnownHostsFile=\"{lab.known_hosts}\"'",
        "site": site.load(lab.site_file).model_dump(mode="json", include={"sources", "docker", "b2", "consul"}),
        "consul_archive": str(meter.consul_archive),
    }
    hosts = {name: {"ansible_host": lab.leased_address(name)} for name in lab.node_names()}
    return {"all": {"hosts": hosts, "vars": variables}, "managers": {"hosts": dict.fromkeys(meter.managers)}}
