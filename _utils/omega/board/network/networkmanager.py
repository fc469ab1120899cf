"""NetworkManager: adds a profile with a higher priority than the existing profiles, which are not modified.

Source: nm-settings-keyfile(5): `autoconnect-priority` ranges from -999 to 999; the highest matching profile is used.

This stack also serves where netplan generates the profiles, and never relies on a file in /etc/netplan. The
NetworkManager of Raspberry Pi OS rewrites that directory at every start, under other file names (iiab/iiab#4267), so a
rollback could not find its file again. It leaves keyfiles alone (raspberrypi/trixie-feedback#99).
"""

from __future__ import annotations

import re
import uuid

from omega.agent.files import File
from omega.board.network import keyfile, wifi
from omega.board.network.secret_files import SecretFile, backup_copy
from omega.board.network.stack import InterfaceConfig, NetworkStack
from omega.system import process
from omega.system.errors import Failure

FOLDER = "/etc/NetworkManager/system-connections"
GENERATED = "/run/NetworkManager/system-connections"
WAIT = "45"
_UUID_NAMESPACE = uuid.UUID("6a5e1a4e-3a1c-4b57-9d5f-0f2b8c3c7d11")


class NetworkManager(NetworkStack):
    """Manages a keyfile for any interface of NetworkManager, wherever its active profile comes from."""

    name = "networkmanager"

    def owns(self) -> bool:
        state, _, _ = self.active()
        return state > 10

    def active(self) -> tuple[int, str, str]:
        """Return the device's state (nm-device-state: 10 unmanaged, 100 activated), active profile's UUID and file."""
        if not self.board.has("nmcli"):
            return 0, "", ""
        fields = ["nmcli", "-g", "GENERAL.STATE,GENERAL.CON-UUID", "device", "show", self.interface]
        result = process.logged(fields, timeout=15)
        lines = result.stdout.splitlines()
        number = re.match(r"\d+", lines[0]) if lines and not result.returncode else None
        if not number or "externally" in lines[0]:
            return 0, "", ""
        connection = lines[1].strip() if len(lines) > 1 else ""
        return int(number.group()), connection, self._file(connection) if connection else ""

    def _file(self, connection: str) -> str:
        shown = process.logged(["nmcli", "-t", "-e", "no", "-f", "UUID,FILENAME", "connection", "show"], timeout=15)
        return next((line.partition(":")[2] for line in shown.stdout.splitlines() if line.startswith(connection)), "")

    @property
    def path(self) -> str:
        """Return our profile's path."""
        return f"{FOLDER}/rpiomega-{self.interface}.nmconnection"

    @property
    def uuid(self) -> str:
        """Return our profile's UUID, which depends only on the interface name."""
        return str(uuid.uuid5(_UUID_NAMESPACE, self.interface))

    @property
    def _migrated(self) -> str:
        """Return the path that our profile has if NetworkManager has moved it to netplan.

        On Raspberry Pi OS trixie and Ubuntu since 23.10, `nmcli connection modify` does so, and on Ubuntu also a
        package upgrade (netplan documentation, "How to integrate Netplan with desktop").
        """
        return f"/etc/netplan/90-NM-{self.uuid}.yaml"

    def files(self, config: InterfaceConfig) -> list[File]:
        text = keyfile.rewrite(*self._base(config), config, f"rpiomega-{self.interface}", self.uuid)
        profile = SecretFile(self.path, text, mode=0o600, owner="root:root")
        return [*self._undo_migration(), profile, *wifi.country(config.wifi)]

    def _undo_migration(self) -> list[File]:
        """Return the removal of netplan's copy of our profile, which would take precedence; [] if there is none."""
        if not self.board.exists(self._migrated):
            return []
        generated = self.board.glob(f"{GENERATED}/netplan-NM-{self.uuid}*")
        return [*backup_copy(self.board, self._migrated), *(File(path, None) for path in (*generated, self._migrated))]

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
            raise Failure(cause, hint)
        return keyfile.default_profile(config), self.path

    def activate(self, config: InterfaceConfig) -> list[list[str]]:
        return [
            *wifi.country_commands(self.board, config),
            ["nmcli", "connection", "load", self.path],
            ["nmcli", "--wait", WAIT, "connection", "up", "uuid", self.uuid, "ifname", self.interface],
        ]

    def restore(self) -> list[list[str]]:
        _, connection, _ = self.active()
        commands = [*self._remove_later_migration(), ["nmcli", "connection", "reload"]]
        target = ["connection", "up", "uuid", connection, "ifname"] if connection else ["device", "connect"]
        return [*commands, ["nmcli", "--wait", WAIT, *target, self.interface]]

    def restart(self) -> list[list[str]]:
        return [["systemctl", "restart", "NetworkManager.service"]]

    def boot(self) -> list[list[str]]:
        return self._remove_later_migration()

    def _remove_later_migration(self) -> list[list[str]]:
        """Return the commands that remove the unconfirmed profile if it has been moved to netplan in the meantime."""
        if self.board.exists(self._migrated):
            return []  # the rollback restores this file
        return [
            ["rm", "-f", self.board.path(self._migrated)],
            ["-find", self.board.path(GENERATED), "-name", f"netplan-NM-{self.uuid}*", "-delete"],
        ]
