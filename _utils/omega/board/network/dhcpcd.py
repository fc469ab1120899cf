"""dhcpcd: appends one marked block per interface to dhcpcd.conf.

Sources: dhcpcd.conf(5), and tests with dhcpcd 10.1.0: all blocks of an interface apply, in file order. If repeated, the
last `static ip_address=` wins, the first `static routers=` wins, and name servers are concatenated.
"""

from __future__ import annotations

import re

from omega.agent.files import File
from omega.board.network import supplicant, wifi
from omega.board.network.secret_files import backup_copy
from omega.board.network.stack import InterfaceConfig, NetworkStack, ip_version
from omega.system import process, systemctl

CONF = "/etc/dhcpcd.conf"
UNIT = "dhcpcd.service"
DISABLED_PREFIX = "#rpiomega: "
_SCOPES = ("interface ", "profile ", "ssid ")
_ADDRESS_SETTING = re.compile(r"static\s+(ip_address|routers|domain_name_servers)\s*=\s*(.*)")


def _block(interface: str) -> tuple[str, str, re.Pattern[str]]:
    begin = f"# rpiomega: begin {interface} (from the site file)"
    end = f"# rpiomega: end {interface}"
    pattern = rf"^\n?# rpiomega: begin {re.escape(interface)} .*?^{re.escape(end)}$\n?"
    return begin, end, re.compile(pattern, re.M | re.S)


def edit(text: str, interface: str, lines: list[str]) -> str:
    """Return dhcpcd.conf with the interface's rpiomega block set to `lines`; all other content is preserved."""
    begin, end, block = _block(interface)
    rest = block.sub("", text)
    if rest and not rest.endswith("\n"):
        rest += "\n"
    return rest + "\n".join(["", begin, f"interface {interface}", *lines, end]) + "\n"


def rewrite(text: str, config: InterfaceConfig) -> str:
    """Return dhcpcd.conf with the static address. The interface's other settings stay in effect.

    The interface's address settings, which dhcpcd would merge with ours, are commented out.
    """
    lines = []
    scope = ""
    servers = list[str]()
    for line in _block(config.interface)[2].sub("", text).splitlines(keepends=True):
        original = line.removeprefix(DISABLED_PREFIX)
        setting = " ".join(original.split())
        if setting.startswith(_SCOPES):
            scope = setting
        static = _ADDRESS_SETTING.match(setting) if scope == f"interface {config.interface}" else None
        if static and static[1] == "domain_name_servers":
            servers = static[2].split()
        lines.append(DISABLED_PREFIX + original if static else line)
    # The list is a single value, so the existing IPv6 servers must be repeated.
    dns = [*config.dns, *(server for server in servers if ip_version(server) == 6)]
    settings = [
        f"static ip_address={config.cidr}",
        f"static routers={config.gateway}",
        f"static domain_name_servers={' '.join(dns)}",
    ]
    return edit("".join(lines), config.interface, settings)


class Dhcpcd(NetworkStack):
    """The default DHCP client of Raspberry Pi OS before bookworm; it also configures static addresses."""

    name = "dhcpcd"

    def owns(self) -> bool:
        if not self.board.has("dhcpcd") or not systemctl.is_active(UNIT):
            return False
        shown = process.logged(["dhcpcd", "-U", self.interface], timeout=15)
        return not shown.returncode and "reason=" in shown.stdout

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
