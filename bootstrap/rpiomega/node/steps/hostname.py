"""Sets the host name, including in the cloud-init settings that would restore the old name."""

from __future__ import annotations

import os
import re
import socket
from dataclasses import dataclass, field

from rpiomega.node import mark
from rpiomega.node.errors import StepError
from rpiomega.node.files import File
from rpiomega.node.step import Diff, Step
from rpiomega.node.steps.machineid import in_swarm
from rpiomega.node.steps.minion import CONF as MINION_CONF

BEGIN = "# rpiomega: begin (nodes of the cluster, written by the bootstrap)"
END = "# rpiomega: end"
# Match only generated lines between the markers, so that a lost marker cannot cause the user's lines to be removed.
_BLOCK = re.compile(r"^# rpiomega: begin.*\n(?:[\d.]+\t\S+\n)*# rpiomega: end.*\n?", re.MULTILINE)
_MINION_ID = re.compile(r"^id: '?([^'\n]+)", re.MULTILINE)
_STRAY = re.compile(r"^# rpiomega: (?:begin|end).*\n?", re.MULTILINE)
# Raspberry Pi Imager asks cloud-init to write /etc/hosts from the old name at every boot.
_MANAGES_HOSTS = re.compile(r"^\s*manage_etc_hosts:\s*[\"']?(true|template|yes|on)\b", re.MULTILINE | re.IGNORECASE)
_USER_DATA = ("/boot/firmware/user-data", "/boot/user-data", "/var/lib/cloud/instance/user-data.txt")
CLOUD = """# Written by rpiomega: without this, cloud-init restores the first boot's name at every boot.
preserve_hostname: true
manage_etc_hosts: false
"""


def edit_hosts(text: str, name: str, old: str, others: dict[str, str]) -> str:
    """Return hosts(5) text with `name` replacing `old` at 127.0.1.1, and `others` (name -> address) in one block.

    Order, domains, aliases, comments and all other lines are preserved; a line's first name is the canonical one
    (`hostname -f`). The first line with a name wins, so the block goes before any line that contradicts it.
    """
    old, _, domain = old.partition(".")
    old = "" if old.lower() in ("localhost", name) else old.lower()
    lines = [_renamed(line, old, name) for line in without_block(text).splitlines()]
    own = next((i for i, line in enumerate(lines) if _own(line, name)), None)
    if own is None:
        after = next((i for i, line in enumerate(lines) if line.split()[:1] == ["127.0.0.1"]), -1) + 1
        lines.insert(after, f"127.0.1.1\t{' '.join([*_full_names(lines, name, domain), name])}")
        own = after
    elif name not in _lower(lines[own]):
        lines[own] = _line([*_words(lines[own]), name], lines[own])  # the line had only the fully qualified name
    rest = [_without(line, name) for line in lines[own + 1 :]]
    lines = [*lines[: own + 1], *(line for line in rest if line is not None)]
    if others:
        at = next((i for i, line in enumerate(lines) if _contradicts(line, others)), len(lines))
        lines[at:at] = [BEGIN, *(f"{address}\t{other}" for other, address in others.items()), END]
    return "\n".join(lines) + "\n"


def without_block(text: str) -> str:
    """Return hosts(5) text without the cluster's block; all other lines stay."""
    return _STRAY.sub("", _BLOCK.sub("", text))


def _words(line: str) -> list[str]:
    return line.partition("#")[0].split()


def _lower(line: str) -> list[str]:
    return [word.lower() for word in _words(line)]


def _own(line: str, name: str) -> bool:
    words = _lower(line)
    return words[:1] == ["127.0.1.1"] and any(word == name or word.startswith(f"{name}.") for word in words[1:])


def _contradicts(line: str, others: dict[str, str]) -> bool:
    words = _lower(line)
    return bool(words) and ":" not in words[0] and any(others.get(word, words[0]) != words[0] for word in words[1:])


def _full_names(lines: list[str], name: str, domain: str) -> list[str]:
    """Return [name with its domain], taken from the lines of this machine or the old host name; [] without a domain."""
    found = [word for line in lines if _loopback(line) for word in _words(line)[1:]]
    for word in found:
        if word.lower().startswith(f"{name}."):
            return [word]
    return [f"{name}.{domain}"] if domain else []


def _loopback(line: str) -> bool:
    address = (_words(line) or [""])[0]
    return address.startswith("127.") or address == "::1"


def _renamed(line: str, old: str, name: str) -> str:
    """Return a loopback line with the old name replaced by the new name, keeping the domain."""
    words = _words(line)
    if not old or not _loopback(line) or not any(word.partition(".")[0].lower() == old for word in words[1:]):
        return line
    new = [name + word[len(old) :] if word.partition(".")[0].lower() == old else word for word in words[1:]]
    return _line([words[0], *dict.fromkeys(new)], line)


def _without(line: str, name: str) -> str | None:
    """Return a later line of 127.0.1.1 without the name, None if nothing is left of it."""
    words = _words(line)
    if words[:1] != ["127.0.1.1"] or name not in _lower(line):
        return line
    rest = [word for word in words[1:] if word.lower() != name]
    return _line([words[0], *rest], line) if rest else None


def _line(words: list[str], line: str) -> str:
    """Join `words` into a line, keeping the separator and comment of `line`."""
    body, mark, comment = line.partition("#")
    gap = re.match(r"\s*\S+(\s+)", body)
    return f"{words[0]}{gap[1] if gap else chr(9)}{' '.join(words[1:])}" + (f" #{comment}" if mark else "")


@dataclass
class Hostname(Step[None]):
    """Sets the board's name and mark, and the names of all nodes in /etc/hosts.

    :param cluster: written with the name as the board's mark
    :param nodes: name -> address of all nodes
    :param renew: also rename a member of the swarm, because its card is a copy
    """

    step_name = "hostname"

    name: str
    cluster: str = ""
    nodes: dict[str, str] = field(default_factory=dict)
    renew: bool = False

    def check(self) -> Diff:
        self._check_rename()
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
            raise StepError(f"the kernel refuses the name: {error.strerror}", hint) from None
        if self.board.has("avahi-daemon"):
            # avahi reads the host name only at startup, and would keep announcing the old name.
            self.board.shell.run(["systemctl", "try-restart", "avahi-daemon"], timeout=30)

    def _check_rename(self) -> None:
        """Raise StepError if a swarm member would be renamed: Consul, Swarm and Salt know it by its old name."""
        found = _MINION_ID.search(self.board.read(MINION_CONF) or "")
        known, name = found[1] if found else "", self.name
        if known in ("", name) or self.renew or not in_swarm(self.board):
            return
        cause = f"this board is {known}, a member of the swarm, and cannot become {name}"
        hint = (
            f"name it {known} in the site file again, or run `rpiomega remove {known}` before renaming it; if its card "
            f"is a copy of {known}'s, add --renew-identity"
        )
        raise StepError(cause, hint)

    def _effective(self) -> str:
        return os.uname().nodename

    def _files(self) -> list[File]:
        name, nodes = self.name, self.nodes
        lines = (line.strip() for line in (self.board.read("/etc/hostname") or "").splitlines())
        old = next((line for line in lines if line and not line.startswith("#")), "")  # hostname(5)
        others = {other: address for other, address in nodes.items() if other != name}
        hosts = edit_hosts(self.board.read("/etc/hosts") or "127.0.0.1\tlocalhost\n", name, old, others)
        desired = [File("/etc/hosts", hosts), File("/etc/hostname", f"{name}\n")]
        if self.cluster:
            desired.append(File(mark.PATH, mark.text(self.cluster, name), 0o644))
        if self.board.exists("/etc/cloud"):
            desired.append(File("/etc/cloud/cloud.cfg.d/99-rpiomega-hostname.cfg", CLOUD))
            if any(_MANAGES_HOSTS.search(self.board.read(path) or "") for path in _USER_DATA):
                # User data overrides cloud.cfg.d, so give cloud-init a template with the desired content.
                template = "## template:jinja\n" + hosts
                desired.append(File("/etc/cloud/templates/hosts.debian.tmpl", template))
        return desired
