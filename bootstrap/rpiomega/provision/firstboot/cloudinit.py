"""cloud-init (NoCloud on the boot partition): Raspberry Pi OS since trixie, Ubuntu.

Sources: docs.cloud-init.io (NoCloud, network configuration version 2, module reference), netplan.readthedocs.io;
cloudinit/sources/DataSourceNoCloud.py and cloudinit/sources/__init__.py (kernel command line overrides);
Raspberry Pi Imager (``ds=nocloud;i=`` since 2.0.10, singular ``user``).
"""

from __future__ import annotations

import hashlib
import re
from typing import Any

import yaml

from rpiomega.node import kernel_line
from rpiomega.provision.firstboot import radio
from rpiomega.provision.firstboot.settings import GROUPS, SSHD_PORT_FILE, FirstBoot

# Kernel parameters that select a cloud-init data source, and parameters that disable cloud-init or its networking.
_SOURCE = re.compile(r'"?(ds|ci\.ds|ci\.datasource)=.*')
_DISABLED = re.compile(r'"?(cloud-init=disabled|network-config=.*)')
# A data source that points to the card's own boot partition.
_BOOT_PARTITION_SOURCE = re.compile(r'"?ds=nocloud(-net)?;([^"]*;)?(s|seedfrom)=(file://)?/boot(/firmware)?/?[;"]?.*')


def files(settings: FirstBoot) -> dict[str, str]:
    """Return file name -> text; names are relative to the boot partition."""
    user_data, network_config = _render(settings)
    meta = _yaml({"instance-id": instance_id(settings), "local-hostname": settings.name, "dsmode": "local"})
    # An empty file `ssh` enables sshd on Raspberry Pi OS; other images enable it by default.
    return {"user-data": user_data, "network-config": network_config, "meta-data": meta, "ssh": ""}


def instance_id(settings: FirstBoot) -> str:
    """Return the instance-id. It depends on the settings, so that cloud-init applies changed settings again."""
    return f"{settings.name}-{hashlib.sha256(''.join(_render(settings)).encode()).hexdigest()[:12]}"


def edit_line(line: str, identity: str) -> str:
    """Return a kernel command line that makes cloud-init apply the boot partition's files as a new instance.

    An instance-id on the command line overrides the one in meta-data, and makes cloud-init trust its cached data, so
    it is replaced by `identity`. Other data sources are removed, as are parameters that disable cloud-init or its
    network configuration. A line without such parameters is unchanged: cloud-init reads the partition at each boot.
    """
    seed = next((filter(None, map(_seed, kernel_line.words(line)))), "")
    has_source = any(_SOURCE.fullmatch(word) for word in kernel_line.words(line))
    new = f"ds=nocloud;i={identity}{seed}" if has_source else ""
    return kernel_line.replace(line, lambda word: bool(_SOURCE.fullmatch(word) or _DISABLED.fullmatch(word)), new)


def removal_notes(line: str, name: str) -> list[str]:
    """Return a note for each significant parameter that `edit_line` removes from `line`, read from the file `name`."""
    removed = [
        word
        for word in kernel_line.words(line)
        if _DISABLED.fullmatch(word)
        or (_SOURCE.fullmatch(word) and not re.fullmatch(r'"?ds=nocloud(-net)?(;(i|instance-id)=[^;]*)?;?"?', word)
            and not _seed(word))
    ]  # fmt: skip
    reason = f"because cloud-init would ignore the generated files; a backup of {name} is kept"
    return [f"removed {word} from {name}, {reason}" for word in removed]


def _seed(word: str) -> str:
    return ";s=file:///boot/firmware/" if _BOOT_PARTITION_SOURCE.fullmatch(word) else ""


def _render(settings: FirstBoot) -> tuple[str, str]:
    return "#cloud-config\n" + _yaml(_user_data(settings)), _yaml(_network(settings))


def _yaml(data: dict[str, Any]) -> str:
    return yaml.safe_dump(data, sort_keys=False, allow_unicode=True, width=1000)


def _user_data(settings: FirstBoot) -> dict[str, Any]:
    data: dict[str, Any] = {
        "hostname": settings.name,
        # The bootstrap writes /etc/hosts; rewriting it at each boot would undo that.
        "manage_etc_hosts": False,
        # `user`, not `users`: the image's first account keeps its groups (video, gpio, i2c...).
        "user": {
            "name": settings.user,
            "shell": "/bin/bash",
            "sudo": "ALL=(ALL) NOPASSWD:ALL",
            "lock_passwd": True,
            "ssh_authorized_keys": settings.keys,
        },
        "ssh_pwauth": False,
    }
    hosts = f"grep -qw {settings.name} /etc/hosts || printf '127.0.1.1\\t%s\\n' {settings.name} >> /etc/hosts"
    groups = (
        f"for group in {' '.join(GROUPS)}; do "
        f"if getent group $group >/dev/null; then usermod -aG $group {settings.user}; fi; done"
    )
    # Raspberry Pi OS renames its first account with userconf, which writes no sudo rules.
    rule = f"/etc/sudoers.d/010_{settings.user}-nopasswd"
    sudo = f"umask 227; echo '{settings.user} ALL=(ALL) NOPASSWD: ALL' > {rule}"
    commands = [hosts, groups, sudo]
    if settings.wifi:
        # As early as possible, and again at the end: NetworkManager may still be starting during bootcmd.
        script = radio.script(settings.wifi.country)
        data["bootcmd"] = [["cloud-init-per", "instance", "rpiomega-radio", "sh", "-c", script]]
        commands.append(script)
    if settings.port != 22:
        data["write_files"] = [{"path": SSHD_PORT_FILE, "content": f"Port {settings.port}\n"}]
        # With socket activation, systemd's generator has read the port before this file existed.
        commands.append("systemctl daemon-reload; systemctl try-restart ssh.socket ssh")
    data["runcmd"] = [["sh", "-c", command] for command in commands] + [["systemctl", "enable", "--now", "ssh"]]
    return data


def _network(settings: FirstBoot) -> dict[str, Any]:
    # `optional`: without a link, the boot must not wait for minutes.
    device: dict[str, Any] = {"dhcp4": not settings.static, "optional": True}
    if settings.static:
        device["addresses"] = [f"{settings.address}/{settings.prefix}"]
        device["routes"] = [{"to": "default", "via": settings.gateway}]
        device["nameservers"] = {"addresses": settings.dns}
    if not settings.wifi:
        return {"version": 2, "ethernets": {settings.interface: device}}
    if settings.wifi.country:
        device["regulatory-domain"] = settings.wifi.country
    # `hidden` enables active probing, which finds both hidden and broadcast SSIDs.
    device["access-points"] = {settings.wifi.ssid: {"password": settings.wifi.psk, "hidden": True}}
    # Keep Ethernet as a fallback, in case the Wi-Fi key is wrong.
    fallback = {"dhcp4": True, "optional": True}
    return {"version": 2, "ethernets": {"eth0": fallback}, "wifis": {settings.interface: device}}
