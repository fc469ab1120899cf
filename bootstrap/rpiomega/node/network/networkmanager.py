"""NetworkManager: adds a profile with a higher priority than the existing profiles, which are not modified.

Source: nm-settings-keyfile(5): `autoconnect-priority` ranges from -999 to 999; the highest matching profile is used.
"""

from __future__ import annotations

import re
import uuid

from rpiomega.node.errors import StepError
from rpiomega.node.files import File
from rpiomega.node.network import keyfile, wifi
from rpiomega.node.network.secret_files import SecretFile, backup_copy
from rpiomega.node.network.stack import InterfaceConfig, Stack

FOLDER = "/etc/NetworkManager/system-connections"
WAIT = "45"
_UUID_NAMESPACE = uuid.UUID("6a5e1a4e-3a1c-4b57-9d5f-0f2b8c3c7d11")


class NetworkManager(Stack):
    """Manages keyfile profiles. Profiles from netplan belong to `Netplan`, except netplan-NM-*, which are exports."""

    name = "networkmanager"

    def owns(self) -> bool:
        state, _, file = self.active()
        return state > 10 and "netplan-" not in file.replace("netplan-NM-", "")

    def active(self) -> tuple[int, str, str]:
        """Return the device's state (nm-device-state: 10 unmanaged, 100 activated), active profile's UUID and file."""
        if not self.board.has("nmcli"):
            return 0, "", ""
        fields = ["nmcli", "-g", "GENERAL.STATE,GENERAL.CON-UUID", "device", "show", self.interface]
        result = self.board.shell.run(fields, timeout=15)
        lines = result.output.splitlines()
        number = re.match(r"\d+", lines[0]) if lines and not result.code else None
        if not number or "externally" in lines[0]:
            return 0, "", ""
        connection = lines[1].strip() if len(lines) > 1 else ""
        return int(number.group()), connection, self._file(connection) if connection else ""

    def _file(self, connection: str) -> str:
        shown = self.board.shell.run(
            ["nmcli", "-t", "-e", "no", "-f", "UUID,FILENAME", "connection", "show"], timeout=15
        )
        return next((line.partition(":")[2] for line in shown.output.splitlines() if line.startswith(connection)), "")

    @property
    def path(self) -> str:
        """Return our profile's path."""
        return f"{FOLDER}/rpiomega-{self.interface}.nmconnection"

    @property
    def uuid(self) -> str:
        """Return our profile's UUID, which depends only on the interface name."""
        return str(uuid.uuid5(_UUID_NAMESPACE, self.interface))

    def files(self, config: InterfaceConfig) -> list[File]:
        text = keyfile.rewrite(*self._base(config), config, f"rpiomega-{self.interface}", self.uuid)
        profile = SecretFile(self.path, text, mode=0o600, owner="root:root")
        return [*self._undo_migration(), profile, *wifi.country(config.wifi)]

    def _undo_migration(self) -> list[File]:
        """Return the removal of netplan's copy of our profile, which would take precedence; [] if there is none.

        Where NetworkManager stores its profiles in netplan (Ubuntu since 23.10), a package upgrade or `nmcli connection
        modify` migrates a keyfile (netplan documentation, "How to integrate Netplan with desktop").
        """
        definition = f"/etc/netplan/90-NM-{self.uuid}.yaml"
        if not self.board.exists(definition):
            return []
        generated = self.board.glob(f"/run/NetworkManager/system-connections/netplan-NM-{self.uuid}*")
        return [*backup_copy(self.board, definition), *(File(path, None) for path in (*generated, definition))]

    def _base(self, config: InterfaceConfig) -> tuple[str, str]:
        """Return the text and path of the profile to derive ours from: the active profile, or a default one."""
        _, connection, path = self.active()
        if connection == self.uuid and path and not self.board.exists(path):
            path = self.path  # NetworkManager reports a file that `apply` removed until it reloads its profiles
        text = (self.board.read(path) if path else None) or ""
        profile = keyfile.sections(text)
        if config.wifi and keyfile.ssid(profile) != config.wifi.ssid.encode():
            return keyfile.default_profile(config), self.path
        if any(section.name == "connection" for section in profile):
            return text, path
        if connection or (config.wireless and not config.wifi):
            cause = f"the profile of {self.interface} ({path or connection or 'none'}) cannot be read as a keyfile"
            hint = "set network.wifi in the site file" if config.wireless else "run `nmcli connection migrate`"
            raise StepError(cause, hint)
        return keyfile.default_profile(config), self.path

    def activate(self, config: InterfaceConfig) -> list[list[str]]:
        return [
            *wifi.country_commands(self.board, config),
            ["nmcli", "connection", "load", self.path],
            ["nmcli", "--wait", WAIT, "connection", "up", "uuid", self.uuid, "ifname", self.interface],
        ]

    def restore(self) -> list[list[str]]:
        _, connection, _ = self.active()
        commands = [["nmcli", "connection", "reload"]]
        target = ["connection", "up", "uuid", connection, "ifname"] if connection else ["device", "connect"]
        return [*commands, ["nmcli", "--wait", WAIT, *target, self.interface]]

    def restart(self) -> list[list[str]]:
        return [["systemctl", "restart", "NetworkManager.service"]]
