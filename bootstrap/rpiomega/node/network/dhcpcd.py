"""dhcpcd: appends one marked block per interface to dhcpcd.conf.

Sources: dhcpcd.conf(5), and tests with dhcpcd 10.1.0: all blocks of an interface apply, in file order. If repeated, the
last `static ip_address=` wins, the first `static routers=` wins, and name servers are concatenated.
"""

from __future__ import annotations

import re

from rpiomega.node.errors import StepError
from rpiomega.node.files import File
from rpiomega.node.network import supplicant, wifi
from rpiomega.node.network.secret_files import backup_copy
from rpiomega.node.network.stack import MANUAL_HINT, InterfaceConfig, Stack, ip_version

CONF = "/etc/dhcpcd.conf"
UNIT = "dhcpcd.service"
DISABLED_PREFIX = "#rpiomega: "
# Settings that do not work with a static address, or that prevent the default route.
_CONFLICTING = ("inform", "nogateway", "noipv4", "ipv6only", "arping", "nodhcp", "denyinterfaces")
_SCOPES = ("interface", "profile", "ssid")
_ADDRESS_SETTING = re.compile(r"static\s+(ip_address|routers|domain_name_servers)\s*=\s*(.*)")
_DEFAULT = re.compile(r"static\s+\w*routes\s*=.*(?<![\d.])0\.0\.0\.0/0(?!\d)")


def _block(interface: str) -> tuple[str, str, re.Pattern[str]]:
    begin, end = f"# rpiomega: begin {interface} (from the site file)", f"# rpiomega: end {interface}"
    pattern = rf"^\n?# rpiomega: begin {re.escape(interface)} .*?^{re.escape(end)}$\n?"
    return begin, end, re.compile(pattern, re.M | re.S)


def edit(text: str, interface: str, lines: list[str]) -> str:
    """Return dhcpcd.conf with the interface's rpiomega block set to `lines`; all other content is preserved."""
    begin, end, block = _block(interface)
    rest = block.sub("", text)
    if rest and not rest.endswith("\n"):
        rest += "\n"
    return rest + "\n".join(["", begin, f"interface {interface}", *lines, end]) + "\n"


def settings(text: str) -> list[tuple[int, str, str]]:
    """Return (zero-based line number, scope, setting) for each setting; scope is "", ``interface eth0``, etc."""
    found, scope = [], ""
    for number, line in enumerate(text.splitlines()):
        words = [] if line.lstrip().startswith(("#", ";")) else line.split()
        if words and words[0] in _SCOPES:
            scope = " ".join(words)
        elif words:
            found.append((number, scope, " ".join(words)))
    return found


def rewrite(text: str, config: InterfaceConfig) -> str:
    """Return dhcpcd.conf with the static address. The interface's other settings stay in effect.

    Address settings that dhcpcd would merge with ours are commented out. Raise StepError for a conflicting line.
    """
    own = f"interface {config.interface}"
    lines, servers = text.splitlines(), list[str]()
    _, _, block = _block(config.interface)
    ours = {number for found in block.finditer(text)
            for number in range(text.count("\n", 0, found.start()), text.count("\n", 0, found.end()))}  # fmt: skip
    for number, scope, setting in settings(text):
        static = _ADDRESS_SETTING.match(setting)
        if scope not in ("", own) and not (scope.startswith("ssid ") and config.wireless):
            continue
        if number in ours:
            servers = static[2].split() if static and static[1] == "domain_name_servers" else servers
            continue
        if setting.split()[0] in _CONFLICTING or _DEFAULT.match(setting):
            _reject_setting(number, scope, setting, config)
        if not static:
            continue
        if scope != own:
            raise StepError(f"{CONF} line {number + 1}: `{setting}` applies to more interfaces than {config.interface}",
                            f"move it into a block `{own}`, or remove it")  # fmt: skip
        if static[1] == "domain_name_servers":
            servers = static[2].split()
        lines[number] = DISABLED_PREFIX + lines[number]
    newline = "\n" if text.endswith("\n") or not text else ""
    return edit(
        "\n".join(lines) + newline,
        config.interface,
        [
            f"static ip_address={config.cidr}",
            f"static routers={config.gateway}",
            # The list is a single value, so the existing IPv6 servers must be repeated.
            f"static domain_name_servers={' '.join([*config.dns, *_ipv6(servers, config)])}",
        ],
    )


def _ipv6(servers: list[str], config: InterfaceConfig) -> list[str]:
    return [server for server in servers if ip_version(server) == 6 and server not in config.dns]


def _reject_setting(number: int, scope: str, setting: str, config: InterfaceConfig) -> None:
    words = setting.split()
    if words[0] == "denyinterfaces" and config.interface not in words[1:]:
        return
    cause = f"{CONF} line {number + 1}: `{setting}`{f' ({scope})' if scope else ''} conflicts with a static address"
    raise StepError(cause, f"remove the line, or {MANUAL_HINT}")


class Dhcpcd(Stack):
    """The default DHCP client of Raspberry Pi OS before bookworm; it also configures static addresses."""

    name = "dhcpcd"

    def owns(self) -> bool:
        if not self.board.has("dhcpcd") or self.board.shell.run(["systemctl", "is-active", UNIT], timeout=15).code:
            return False
        shown = self.board.shell.run(["dhcpcd", "-U", self.interface], timeout=15)
        return not shown.code and "reason=" in shown.output

    def files(self, config: InterfaceConfig) -> list[File]:
        old = self.board.read(CONF) or ""
        text = rewrite(old, config)
        block = _block(self.interface)[2]
        edited = block.sub("", text) != block.sub("", old)
        first = backup_copy(self.board, CONF) if old and (edited or "# rpiomega: begin" not in old) else []
        return [*first, File(CONF, text), *supplicant.files(self.board, config)]

    def activate(self, config: InterfaceConfig) -> list[list[str]]:
        start = supplicant.commands(self.interface) if config.wifi else []
        return [*wifi.country_commands(self.board, config), *start, *self.restart()]

    def restore(self) -> list[list[str]]:
        return [*supplicant.restore(self.board, self.interface), *self.restart()]

    def restart(self) -> list[list[str]]:
        # With `persistent`, which Debian and Raspberry Pi OS set, dhcpcd does not remove its addresses when it exits.
        flush = ["ip", "-4", "addr", "flush", "dev", self.interface, "scope", "global"]
        return [["systemctl", "stop", UNIT], flush, ["systemctl", "start", UNIT]]

    def boot(self) -> list[list[str]]:
        return supplicant.boot(self.board, self.interface)
