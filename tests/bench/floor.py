"""The floor of `rpiomega up`: a shell script runs the installers and starts the daemons, and checks nothing."""

from __future__ import annotations

import shlex
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import yaml

from omega.core.polling import until
from rpiomega import paths, site
from rpiomega.provision import salt_builds
from rpiomega_lab import remote
from rpiomega_lab.engine import LabError
from tests.bench.meter import Meter

SCRIPT = Path(__file__).with_suffix(".sh")
FORMULA = paths.FORMULA / "salt/rpiomega"
INPUTS = "/var/tmp"  # on the nodes
MINIONS_TIMEOUT = 120  # seconds


class Floor:
    """The script for one lab of blank managers. The nodes get its inputs here, so their upload is not measured.

    :raises LabError: if there is no cached build of Salt
    """

    def __init__(self, meter: Meter) -> None:
        self._meter = meter
        lab = meter.lab
        builds = sorted(salt_builds.folder(lab.name).glob("*/*.tar.gz"), key=lambda path: path.stat().st_mtime)
        if not builds:
            raise LabError("there is no cached build of Salt", "run the section `cold` first")
        self._build = builds[-1]
        self._settings = site.load(lab.site_file)
        defaults = yaml.safe_load((FORMULA / "defaults.yaml").read_text())
        self._packages = defaults["docker"]["packages"]["vendor"] + defaults["packages"]["development"]
        inputs = {
            "floor.sh": SCRIPT,
            "salt.tar.gz": self._build,
            "consul.tar.gz": meter.consul_archive,
            "b2.txt": FORMULA / "locks/b2.txt",
        }
        for node in lab.node_names():
            for name, source in inputs.items():
                remote.send(lab, node, source, f"{INPUTS}/{name}")

    def run(self) -> None:
        """Set up all nodes at once, form the swarm, and wait until all minions answer. Raise LabError."""
        meter = self._meter
        nodes = meter.lab.node_names()
        with ThreadPoolExecutor(len(nodes)) as pool:
            list(pool.map(self._install, nodes))
        address = meter.lab.leased_address(meter.master)
        meter.on(meter.master, f"docker swarm init --advertise-addr {address}")
        token = meter.on(meter.master, "docker swarm join-token --quiet manager")
        for node in nodes[1:]:
            meter.on(node, f"docker swarm join --token {token} {address}")
        ping = f"salt --list {','.join(nodes)} test.ping"
        until(
            lambda: meter.on(meter.master, ping).count("True") == len(nodes), MINIONS_TIMEOUT, "the minions", LabError
        )

    def _install(self, node: str) -> None:
        lab = self._meter.lab
        settings = self._settings
        variables = {
            "NAME": node,
            "ADDRESS": lab.leased_address(node),
            "MASTER": lab.leased_address(self._meter.master),
            "SERVERS": lab.nodes,
            "SALT_BUILD": self._build.name.removesuffix(".tar.gz"),
            "APT_PROXY": settings.sources.apt_proxy,
            "PIP_INDEX_URL": settings.sources.pip_index,
            "DOCKER_URI": settings.docker.repository.uri,
            "DOCKER_KEY_URL": settings.docker.repository.key_url,
            "PACKAGES": " ".join(self._packages),
            "CONSUL_IMAGE": settings.consul.image,
        }
        environment = shlex.join(f"{name}={value}" for name, value in variables.items())
        # Not `Meter.on`, whose processes do not count as the node's CPU time.
        self._meter.ssh_at(lab.leased_address(node), f"cd {INPUTS} && sudo env {environment} sh floor.sh")
