"""Virtual machines: nodes with their own kernel, clock and card.

QEMU runs in the node's container (files/machine-init). So a machine has the network, the power switch and the
clean-up of any other node, and the host needs no QEMU. Commands reach it only over SSH.
"""

from __future__ import annotations

import os
import platform
import re
from pathlib import Path
from typing import Any

import docker

from rpiomega_lab import image, network
from rpiomega_lab.consul import binary
from rpiomega_lab.engine import LabError
from rpiomega_lab.state import Lab

ARCHITECTURES = ("amd64", "arm64")
CARD = "/card"  # in the container: the files from which the card is written
KVM = Path("/dev/kvm")
CPU_INFO = Path("/proc/cpuinfo")


def foreign_architectures(lab: Lab) -> list[str]:
    """Return the architectures of the lab's machines that differ from this host's."""
    return sorted({arch for arch in lab.machines.values() if arch != binary.architecture()})


def accelerator(arch: str) -> str:
    """Return QEMU's accelerator for a machine: ``kvm`` with hardware virtualisation, else ``tcg`` (emulation)."""
    if arch != binary.architecture() or not KVM.exists():
        return "tcg"
    # Without Intel VT or AMD-V, /dev/kvm belongs to a software hypervisor such as PVM, on which Debian's kernel hangs.
    if platform.machine() == "x86_64" and not re.search(r"\b(vmx|svm)\b", CPU_INFO.read_text()):
        return "tcg"
    return "kvm"


def settings(client: docker.DockerClient, arch: str) -> dict[str, Any]:
    """Return the arguments of `create_container` for a machine."""
    selected = accelerator(arch)
    devices = ["/dev/net/tun", str(KVM)] if selected == "kvm" else ["/dev/net/tun"]
    return {
        "command": ["/usr/local/sbin/machine-init"],
        "environment": {"ARCH": arch, "ACCELERATOR": selected},
        "host_config": client.api.create_host_config(cap_add=["NET_ADMIN"], devices=devices),
    }


def check_supported(lab: Lab) -> None:
    """Raise LabError if the lab has machines, and a setting that they do not support."""
    if lab.machines and lab.stack not in image.STACKS:
        raise LabError(f"there is no card image for --stack {lab.stack}", "leave out --vm")
    for arch in foreign_architectures(lab):
        if lab.salt != "pip":
            hint = "create the lab with --salt pip"
            raise LabError(f"the stand-in for Salt's repository has no packages for {arch}", hint)
        if os.environ.get("RPIOMEGA_CONSUL"):
            raise LabError(f"RPIOMEGA_CONSUL provides no Consul for {arch}", "unset it")


def ensure_time_server(client: docker.DockerClient, lab: Lab, tag: str) -> None:
    """Start the lab's NTP server, which serves the host's clock and never sets it (chronyd -x)."""
    command = ["chronyd", "-d", "-x", "local stratum 2", "allow all"]
    network.start_service(client, lab, f"{lab.network}-time", tag, command, lab.address(network.TIME_HOST))
