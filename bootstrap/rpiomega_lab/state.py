"""The state of a lab on disk: `.lab/<name>/` with its SSH key, known hosts, site file and settings."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from dataclasses import asdict, dataclass, field
from pathlib import Path

from rpiomega.remote import known_hosts
from rpiomega_lab.engine import LabError

ROOT = Path(os.environ.get("RPIOMEGA_LAB_DIR") or Path(__file__).resolve().parents[2] / ".lab")
_NAME = re.compile(r"[a-z][a-z0-9]{0,15}")
_DIAL = Path(__file__).with_name("dial.py")
FIRST_HOST, FIRST_WLAN, FIRST_STATIC = 10, 60, 110
VPS, VPS_HOST = "vps", 10
# For ssh_config and sshd_config. The default of OpenSSH 9.0 to 9.8, sntrup761, costs a slow client half a second of CPU
# time for each login, and tests log in thousands of times.
FAST_KEY_EXCHANGE = "KexAlgorithms curve25519-sha256"


@dataclass
class Lab:
    """One lab. `subnet` is empty until the network exists; `limits` lists the features that this host lacks.

    `docker`: "vendor" for Docker's packages, or "distribution" for Debian's.
    `salt`: "onedir" for Salt's packages, or "pip".
    `real_vendors`: whether the nodes use Docker Hub and the vendors' repositories instead of their stand-ins. The
    default is RPIOMEGA_REAL_VENDORS=1; what this machine can reach never decides.
    `b2`: whether the stand-in for Backblaze B2 runs.
    `cpus`: the CPU quota of each node in cores, 0 for no quota.
    `machines`: node -> Debian architecture, for the nodes that are virtual machines.
    `cloud`: whether the lab has an Internet, whose subnet is `internet`, and stand-ins for the cloud providers.
    `vps`: whether a plain machine runs on that Internet; implies `cloud`.
    `ingress`: whether the site file has `ingress.address`.
    """

    name: str
    release: str = "trixie"
    nodes: int = 3
    subnet: str = ""
    stack: str = "networkmanager"
    docker: str = "vendor"
    salt: str = "onedir"
    real_vendors: bool = field(default_factory=lambda: os.environ.get("RPIOMEGA_REAL_VENDORS") == "1")
    b2: bool = False
    cloud: bool = False
    vps: bool = False
    ingress: bool = False
    internet: str = ""
    cpus: float = 0
    machines: dict[str, str] = field(default_factory=dict)
    limits: dict[str, str] = field(default_factory=dict)

    @property
    def registry(self) -> bool:
        """Whether the stand-in for Docker Hub runs."""
        return not self.real_vendors

    @property
    def vendor(self) -> list[str]:
        """The apt repositories whose stand-ins the lab serves: some of "docker" and "salt"."""
        if self.real_vendors:
            return []
        is_used = {"docker": self.docker == "vendor", "salt": self.salt == "onedir"}
        return [part for part in is_used if is_used[part]]

    @property
    def folder(self) -> Path:
        """The lab's folder on disk."""
        return ROOT / self.name

    @property
    def results(self) -> Path:
        """The folder for test results, which outlives the lab. Its name is not a valid lab name."""
        return ROOT / f"{self.name}-results"

    @property
    def key(self) -> Path:
        """The private key that logs in as pi on every node."""
        return self.folder / "id_ed25519"

    @property
    def ssh_config(self) -> Path:
        """An OpenSSH configuration that knows every node by its name."""
        return self.folder / "ssh_config"

    @property
    def known_hosts(self) -> Path:
        """The nodes' SSH host keys, read from the nodes themselves and not from the network."""
        return self.folder / "known_hosts"

    @property
    def ca_file(self) -> Path:
        """Where the demo and the tests export the CA for .local names."""
        return self.folder / "rpiomega-ca.crt"

    @property
    def site_file(self) -> Path:
        """The lab's own site file."""
        return self.folder / "site.sls"

    @property
    def network(self) -> str:
        """Name of the lab's Docker network; its containers' names start with it too."""
        return f"rpiomega-{self.name}"

    @property
    def internet_network(self) -> str:
        """Name of the Docker network that stands for the Internet."""
        return f"{self.network}-internet"

    @property
    def cloud_env(self) -> Path:
        """A shell script with the variables that direct rpiomega to the stand-ins for the cloud providers."""
        return self.folder / "cloud.env"

    @property
    def vps_address(self) -> str:
        """The public address of the VPS."""
        return self.public_address(VPS_HOST)

    def timeout(self, seconds: float) -> float:
        """Scale a timeout that suits nodes with two cores to this lab's CPU quota: tenfold at 0.2 cores.

        Machines may be emulated, so they multiply it by five.
        """
        if self.machines:
            seconds *= 5
        return seconds * max(1, 2 / self.cpus) if self.cpus else seconds

    def node_names(self) -> list[str]:
        """Return the nodes' names in order; the first is the master."""
        return ["rpiomega-master", *(f"rpiomega-{number}" for number in range(2, self.nodes + 1))]

    def address(self, number: int) -> str:
        """Return an address in the lab's subnet.

        1: this machine; 2: DHCP and DNS; 3: download cache; 4: apt repositories; 5: B2 stand-in; 6: registry;
        7: time server; 8: NAT router.
        """
        return self.subnet.split("/")[0].rpartition(".")[0] + f".{number}"

    def public_address(self, number: int) -> str:
        """Return an address on the lab's Internet (see `rpiomega_lab.cloud.internet`)."""
        return self.internet.rpartition(".")[0] + f".{number}"

    def leased_address(self, name: str) -> str:
        """Return the address that DHCP gives the named node, until the bootstrap sets its static address."""
        return self.address(FIRST_HOST + 1 + self.node_names().index(name))

    def wlan_address(self, name: str) -> str:
        """Return the address that DHCP gives wlan0 of the named node, if its image has that interface."""
        return self.address(FIRST_WLAN + 1 + self.node_names().index(name))

    def node_address(self, name: str) -> str:
        """Return the static address that the site file has for the named node."""
        return self.address(FIRST_STATIC + 1 + self.node_names().index(name))

    def save(self) -> None:
        """Write lab.json, creating the folder if necessary."""
        self.folder.mkdir(parents=True, exist_ok=True)
        temporary = self.folder / "lab.json.new"
        temporary.write_text(json.dumps(asdict(self), indent=1) + "\n")
        temporary.replace(self.folder / "lab.json")

    def remove(self) -> None:
        """Remove the folder."""
        shutil.rmtree(self.folder, ignore_errors=True)


def check_name(name: str) -> str:
    """Return `name`; raise LabError if it is not a valid lab name."""
    if not _NAME.fullmatch(name):
        rule = "use up to 16 lower-case letters and digits, beginning with a letter"
        raise LabError(f"`{name}` is not a valid lab name: {rule}")
    return name


def load(name: str) -> Lab | None:
    """Return the lab of that name, or None if this checkout has none."""
    path = ROOT / check_name(name) / "lab.json"
    try:
        return Lab(**json.loads(path.read_text()))
    except FileNotFoundError:
        return None
    except (ValueError, TypeError) as err:
        raise LabError(f"{path} cannot be read ({err}): `rpiomega lab down --name {name}`, then up") from err


def existing(name: str) -> Lab:
    """Return the lab of that name; raise LabError if there is none."""
    lab = load(name)
    if lab is None:
        raise LabError(f"lab `{name}` does not exist: run `rpiomega lab up --name {name}`")
    return lab


def ensure_key(lab: Lab) -> None:
    """Generate the lab's SSH key unless it exists."""
    if lab.key.exists():
        return
    if not shutil.which("ssh-keygen"):
        raise LabError("ssh-keygen is missing: `apt-get install openssh-client`")
    lab.folder.mkdir(parents=True, exist_ok=True)
    command = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", f"rpiomega lab {lab.name}", "-f", str(lab.key)]
    subprocess.run(command, check=True, stdin=subprocess.DEVNULL)


def write_ssh(lab: Lab, host_keys: dict[str, list[str]]) -> None:
    """Write ssh_config and known_hosts; `host_keys` maps a node's name to its public host keys."""
    lines = []
    known = []
    for name in lab.node_names():
        static = lab.node_address(name)
        leased = lab.leased_address(name)
        # After the bootstrap a node has its static address. HostKeyAlias checks the same key at both addresses.
        lines += [f"Host {name}", f"    HostName {leased}", f"    HostKeyAlias {name}", "    ProxyUseFdpass yes"]
        lines += [f'    ProxyCommand "{sys.executable}" -I "{_DIAL}" {static} {leased}']
        # Name and address have a line each, so that `ssh-keygen -R ADDRESS` keeps the key of the name.
        known += [f"{host} {key}" for host in (name, leased) for key in host_keys.get(name, [])]
    rewritten = {*lab.node_names(), *map(lab.leased_address, lab.node_names())}
    if lab.vps:
        lines += [f"Host {VPS}", f"    HostName {lab.vps_address}", f"    HostKeyAlias {VPS}"]
        known += [f"{host} {key}" for host in (VPS, lab.vps_address) for key in host_keys.get(VPS, [])]
        rewritten |= {VPS, lab.vps_address}
    if lab.known_hosts.exists():
        # Keep the lines that rpiomega has written for the nodes and for cloud instances.
        kept = {lab.node_address(name) for name in lab.node_names()}
        kept |= {known_hosts.node_name(lab.name, name) for name in lab.node_names()}
        for line in lab.known_hosts.read_text().splitlines():
            host = line.split(" ")[0]
            if host in kept or (lab.cloud and host not in rewritten):
                known.append(line)
    lines += [
        "Host *",
        "    User pi",
        f'    IdentityFile "{lab.key}"',
        "    IdentitiesOnly yes",
        f'    UserKnownHostsFile "{lab.known_hosts}"',
        "    StrictHostKeyChecking yes",
        f"    ConnectTimeout {lab.timeout(10):.0f}",
        "    LogLevel ERROR",
        f"    {FAST_KEY_EXCHANGE}",
    ]
    lab.ssh_config.write_text("\n".join(lines) + "\n")
    lab.known_hosts.write_text("\n".join(known) + "\n")
