"""netplan with systemd-networkd: adds a file that is merged last.

Existing files lose only the settings that would be merged with ours.
`netplan_edit` computes the edit; `netplan_check` validates it with netplan's generator before anything is written.
"""

from __future__ import annotations

import os

from omega.agent.files import File
from omega.board.network import links, netplan_check, netplan_edit, networkd, wifi
from omega.board.network.secret_files import SecretFile, backup_copy
from omega.board.network.stack import MANUAL_HINT, MARK, InterfaceConfig, NetworkStack
from omega.system.errors import Failure
from omega.system.files import BACKUP_SUFFIX

FOLDER = "/etc/netplan"
# Our file takes the first of these names that sorts after all existing files. It must be last so that its
# `dhcp4: false` wins, and because a Wi-Fi definition is valid only after the file that lists its access points.
OWN_NAMES = ("99-rpiomega.yaml", "99_rpiomega.yaml", "99z-rpiomega.yaml", "zz-rpiomega.yaml", "zzzz-rpiomega.yaml")


def own_name(others: list[str]) -> str:
    """Return a name for our file that sorts after all `others`; raise Failure if there is none."""
    last = max(others, default="")
    found = next((name for name in OWN_NAMES if name > last), "")
    if not found:
        raise Failure(
            f"cannot choose a file name that sorts after {last}", f"rename it to {FOLDER}/99-{last.lstrip('z-_~')}"
        )
    return found


class Netplan(NetworkStack):
    """Manages the definitions that netplan renders for networkd. Those for NetworkManager belong to that stack."""

    name = "netplan"

    def owns(self) -> bool:
        return bool(self._generated())

    def _generated(self) -> str:
        """Return the definition from which netplan generated this interface's file, or ""."""
        _, file = networkd.status(self.board, self.interface)
        if "/run/systemd/network/10-netplan-" in file:
            return os.path.basename(file)[len("10-netplan-") : -len(".network")]
        return ""

    def _definition(self, texts: dict[str, str]) -> tuple[str, str]:
        """Return kind (``ethernets``, ``wifis``) and name of the definition that configures the interface."""
        name = self._generated()
        kinds = {}
        for path, text in texts.items():
            network = netplan_edit.value(netplan_edit.load(text, path), "network")
            for kind, definitions in getattr(network, "value", ()):
                if isinstance(definitions.value, list):
                    for key, _ in definitions.value:
                        kinds[getattr(key, "value", "")] = kind.value
        if kinds.get(name) in ("ethernets", "wifis"):
            return kinds[name], name
        what = f"{name} of section {kinds[name]}" if name in kinds else name
        cause = f"{self.interface} is configured by netplan as {what}, which is not a plain Ethernet or Wi-Fi interface"
        raise Failure(cause, MANUAL_HINT)

    def files(self, config: InterfaceConfig) -> list[File]:
        everything = netplan_check.definitions(self.board)
        present = [path for path in everything if path.startswith(f"{FOLDER}/") and os.path.basename(path) in OWN_NAMES]
        owners = {path: text for path, text in everything.items() if path not in present}
        kind, name = self._definition(everything)
        own = f"{FOLDER}/{own_name([os.path.basename(path) for path in owners])}"
        previous = everything[present[-1]] if present else ""
        result = netplan_edit.rewrite(owners, kind, name, config, links.drivers(self.board), previous)
        for path in result.changed:
            if not path.startswith(f"{FOLDER}/"):
                raise Failure(f"{path} also configures {self.interface}", f"move it to {FOLDER}, or remove it")
        changed = {path: f"{MARK} The original: {path}{BACKUP_SUFFIX}\n{text}" for path, text in result.changed.items()}
        before = netplan_check.generate(everything, "netplan rejects the existing configuration", "correct them first")
        after = netplan_check.generate(
            {**owners, **changed, own: result.own}, "netplan would reject the new configuration", MANUAL_HINT
        )
        netplan_check.check_output(before, after, name, config, result.removed)
        found: list[File] = []
        for path, text in changed.items():
            found += [*backup_copy(self.board, path), SecretFile(path, text, mode=0o600)]
        found += [File(path, None) for path in present if path != own]
        found.append(SecretFile(own, result.own, mode=0o600))
        return found + networkd.resolver(self.board, config.dns)

    def activate(self, config: InterfaceConfig) -> list[list[str]]:
        return [*wifi.country_commands(self.board, config), *self.restore()]

    def restore(self) -> list[list[str]]:
        # Avoid `netplan apply`: it affects all interfaces.
        commands = [["netplan", "generate"], ["systemctl", "daemon-reload"]]
        unit = f"netplan-wpa-{self.interface}.service"
        if links.wireless(self.interface):
            commands.append(["systemctl", "restart", unit])
        return commands + networkd.Networkd(self.board, self.interface).restore()

    def restart(self) -> list[list[str]]:
        return networkd.Networkd(self.board, self.interface).restart()

    def boot(self) -> list[list[str]]:
        # At this boot, systemd ran netplan's generator before the old files were restored.
        return [["netplan", "generate"]]
