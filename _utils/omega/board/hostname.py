"""Sets the host name, including in the cloud-init settings that would restore the old name."""

from __future__ import annotations

import os
import re
import socket
from dataclasses import dataclass, field

from omega.agent.files import File
from omega.agent.step import Diff, Step
from omega.board import mark
from omega.system import systemctl
from omega.system.errors import Failure

BEGIN = "# rpiomega: begin (nodes of the cluster, written by the bootstrap)"
END = "# rpiomega: end"
# Match only generated lines between the markers, so that a lost marker cannot cause the user's lines to be removed.
_BLOCK = re.compile(r"^# rpiomega: begin.*\n(?:[\d.]+\t\S+\n)*# rpiomega: end.*\n?", re.MULTILINE)
_STRAY = re.compile(r"^# rpiomega: (?:begin|end).*\n?", re.MULTILINE)
CLOUD_PATH = "/etc/cloud/cloud.cfg.d/99-rpiomega-hostname.cfg"
CLOUD = """# Written by rpiomega: without this, cloud-init restores the first boot's name at every boot.
preserve_hostname: true
manage_etc_hosts: false
"""
# User data, such as Raspberry Pi Imager's, overrides cloud.cfg.d; the file in CLOUD_CFG overrides user data
# (cloudinit/helpers.py, ConfigMerger). The units differ between releases: this folder applies to all named cloud-*.
DROP_IN_PATH = "/etc/systemd/system/cloud-.service.d/rpiomega-hostname.conf"
DROP_IN = f"# Written by rpiomega.\n[Service]\nEnvironment=CLOUD_CFG={CLOUD_PATH}\n"


def edit_hosts(text: str, name: str, old: str, others: dict[str, str]) -> str:
    """Return hosts(5) text with `name` replacing `old` at 127.0.1.1, and `others` (name -> address) in one block.

    Order, domains, aliases, comments and all other lines are preserved. The first line with a name wins, so the block
    directly follows the board's own line.
    """
    lines = [_renamed(line, old.partition(".")[0], name) for line in without_block(text).splitlines()]
    entries = [line.partition("#")[0].lower().split() for line in lines]
    own = next((i for i, words in enumerate(entries) if words[:1] == ["127.0.1.1"] and name in words), None)
    if own is None:
        own = next((i + 1 for i, words in enumerate(entries) if words[:1] == ["127.0.0.1"]), 0)
        lines.insert(own, f"127.0.1.1\t{name}")
    if others:
        lines[own + 1 : own + 1] = [BEGIN, *(f"{address}\t{other}" for other, address in others.items()), END]
    return "\n".join(lines) + "\n"


def _renamed(line: str, old: str, name: str) -> str:
    """Return a loopback line with the old name replaced by the new name, keeping the domain."""
    if old.lower() in ("", "localhost", name) or not line.lstrip().startswith(("127.", "::1")):
        return line
    entry, hash_sign, comment = line.partition("#")
    return re.sub(rf"(?<=\s){re.escape(old)}(?=[.\s]|$)", name, entry, flags=re.IGNORECASE) + hash_sign + comment


def without_block(text: str) -> str:
    """Return hosts(5) text without the cluster's block; all other lines stay."""
    return _STRAY.sub("", _BLOCK.sub("", text))


@dataclass
class Hostname(Step[None]):
    """Sets the board's name and mark, and the names of all nodes in /etc/hosts.

    :param cluster: written with the name as the board's mark
    :param nodes: name -> address of all nodes
    """

    step_name = "hostname"

    name: str
    cluster: str = ""
    nodes: dict[str, str] = field(default_factory=dict)

    def check(self) -> Diff:
        diff = Diff()
        for file in self._files():
            diff += file.diff(self.board)
        if self.board.live and self._effective() != self.name:
            diff.add(f"host name {self._effective()} -> {self.name}")
        return diff

    def apply(self) -> None:
        for file in self._files():
            file.apply(self.board)
        if not self.board.live or self._effective() == self.name:
            return
        try:
            socket.sethostname(self.name)
        except OSError as error:
            hint = f"run `hostnamectl set-hostname {self.name}` on the board to see the error"
            raise Failure(f"the kernel refuses the name: {error.strerror}", hint) from None
        if self.board.has("avahi-daemon"):
            # avahi reads the host name only at startup, and would keep announcing the old name.
            systemctl.run("try-restart", "avahi-daemon", timeout=30)

    def _effective(self) -> str:
        return os.uname().nodename

    def _files(self) -> list[File]:
        name = self.name
        nodes = self.nodes
        lines = (line.strip() for line in (self.board.read("/etc/hostname") or "").splitlines())
        old = next((line for line in lines if line and not line.startswith("#")), "")  # hostname(5)
        others = {other: address for other, address in nodes.items() if other != name}
        hosts = edit_hosts(self.board.read("/etc/hosts") or "127.0.0.1\tlocalhost\n", name, old, others)
        desired = [File("/etc/hosts", hosts), File("/etc/hostname", f"{name}\n")]
        if self.cluster:
            desired.append(File(mark.PATH, mark.text(self.cluster, name), 0o644))
        if self.board.exists("/etc/cloud"):
            desired += [File(CLOUD_PATH, CLOUD), File(DROP_IN_PATH, DROP_IN)]
        return desired
