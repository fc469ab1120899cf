"""Shell commands that enable the Wi-Fi radio, which some images block by default.

Sources: pi-gen, stage2/02-net-tweaks (NetworkManager's state with WirelessEnabled=false, since 2024-10-31);
raspi-config, do_wifi_country; systemd-rfkill(8).
"""

from __future__ import annotations

STATE = "/var/lib/NetworkManager/NetworkManager.state"


def script(country: str) -> str:
    """Return a shell script that always exits with 0. `country` is a two-letter code, or empty."""
    lines = []
    if country:
        lines += [
            "if command -v raspi-config >/dev/null",
            f"then raspi-config nonint do_wifi_country {country}",
            f"elif command -v iw >/dev/null; then iw reg set {country}; fi",
        ]
    return "\n".join(
        [
            *lines,
            # NetworkManager reads this file at startup; `nmcli` below covers a running instance.
            f"if [ -e {STATE} ]; then sed -i 's/^WirelessEnabled=.*/WirelessEnabled=true/' {STATE}; fi",
            'for saved in /var/lib/systemd/rfkill/*:wlan; do if [ -e "$saved" ]; then echo 0 >"$saved"; fi; done',
            "if command -v rfkill >/dev/null; then rfkill unblock wifi; fi",
            "if systemctl -q is-active NetworkManager; then nmcli radio wifi on; fi",
            "true",
        ]
    )
