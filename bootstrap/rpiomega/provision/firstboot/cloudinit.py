"""cloud-init (NoCloud on the boot partition): Raspberry Pi OS since trixie, Ubuntu.

Sources: docs.cloud-init.io (NoCloud, network configuration version 2, module reference), netplan.readthedocs.io;
cloudinit/sources/DataSourceNoCloud.py and cloudinit/sources/__init__.py (what the kernel's command line overrides);
Raspberry Pi Imager (``ds=nocloud;i=`` since 2.0.10, singular ``user``).
"""

from __future__ import annotations

import hashlib
import re
from typing import Any

import yaml

from rpiomega.node import kernel_line
from rpiomega.node.steps.locale import built_in, gen_line
from rpiomega.provision.firstboot import radio
from rpiomega.provision.firstboot.plan import GROUPS, PORT, Plan

# Words of the kernel's command line that give cloud-init another data source than the boot partition.
_SOURCE = re.compile(r'"?(ds|ci\.ds|ci\.datasource)=.*')
_OFF = re.compile(r'"?(cloud-init=disabled|network-config=.*)')
# This data source is the card's own boot partition, whose files we write.
_HERE = re.compile(r'"?ds=nocloud(-net)?;([^"]*;)?(s|seedfrom)=(file://)?/boot(/firmware)?/?[;"]?.*')


def files(plan: Plan) -> dict[str, str]:
    """Return file name -> text; names are relative to the boot partition."""
    meta = _yaml({"instance-id": instance_id(plan), "local-hostname": plan.name, "dsmode": "local"})
    # An empty file `ssh` switches SSH on in Raspberry Pi OS; elsewhere it is on.
    return {"user-data": _texts(plan)[0], "network-config": _texts(plan)[1], "meta-data": meta, "ssh": ""}


def instance_id(plan: Plan) -> str:
    """Return the instance-id. It changes with the settings: cloud-init then applies those of a card prepared again."""
    return f"{plan.name}-{hashlib.sha256(''.join(_texts(plan)).encode()).hexdigest()[:12]}"


def edit_line(line: str, identity: str) -> str:
    """Return a kernel command line with which cloud-init applies the boot partition's files as those of a new instance.

    An instance-id on the command line overrides the one in meta-data, and makes cloud-init trust its cached data, so
    `identity` takes its place. Other data sources are removed, and words that switch off cloud-init or its network
    configuration. A line without such words stays as it is: cloud-init then reads the boot partition at each boot.
    """
    seed = next((found for found in map(_seed, kernel_line.words(line)) if found), "")
    sourced = any(_SOURCE.fullmatch(word) for word in kernel_line.words(line))
    new = f"ds=nocloud;i={identity}{seed}" if sourced else ""
    return kernel_line.replace(line, lambda word: bool(_SOURCE.fullmatch(word) or _OFF.fullmatch(word)), new)


def overrides(line: str, name: str) -> list[str]:
    """Return a sentence for the user about each word that `edit_line` removes from the line of file `name`."""
    lost = [
        word
        for word in kernel_line.words(line)
        if _OFF.fullmatch(word)
        or (_SOURCE.fullmatch(word) and not re.fullmatch(r'"?ds=nocloud(-net)?(;(i|instance-id)=[^;]*)?;?"?', word)
            and not _seed(word))
    ]  # fmt: skip
    why = f"because cloud-init would ignore these files; a copy of {name} is kept"
    return [f"removed {word} from {name}, {why}" for word in lost]


def _seed(word: str) -> str:
    return ";s=file:///boot/firmware/" if _HERE.fullmatch(word) else ""


def _texts(plan: Plan) -> tuple[str, str]:
    return "#cloud-config\n" + _yaml(_user_data(plan)), _yaml(_network(plan))


def _yaml(data: dict[str, Any]) -> str:
    return yaml.safe_dump(data, sort_keys=False, allow_unicode=True, width=1000)


def _user_data(plan: Plan) -> dict[str, Any]:
    data: dict[str, Any] = {
        "hostname": plan.name,
        # The bootstrap writes /etc/hosts; rewriting it at each boot would undo that.
        "manage_etc_hosts": False,
        # `user`, not `users`: the image's first account keeps its groups (video, gpio, i2c...).
        "user": {
            "name": plan.user,
            "shell": "/bin/bash",
            "sudo": "ALL=(ALL) NOPASSWD:ALL",
            "lock_passwd": True,
            "ssh_authorized_keys": plan.keys,
        },
        "ssh_pwauth": False,
    }
    if plan.timezone:
        data["timezone"] = plan.timezone
    if plan.locale:
        data["locale"] = plan.locale
    if plan.locale and not built_in(plan.locale):
        # cloud-init runs `locale-gen NAME`; Debian's takes no name and generates what this file lists.
        line = gen_line(plan.locale)
        script = f"grep -qx '{line}' /etc/locale.gen || echo '{line}' >> /etc/locale.gen"
        data["bootcmd"] = [["cloud-init-per", "instance", "rpiomega-locale", "sh", "-c", script]]
    hosts = f"grep -qw {plan.name} /etc/hosts || printf '127.0.1.1\\t%s\\n' {plan.name} >> /etc/hosts"
    groups = (
        f"for group in {' '.join(GROUPS)}; do "
        f"if getent group $group >/dev/null; then usermod -aG $group {plan.user}; fi; done"
    )
    # Raspberry Pi OS changes its first account by a program of its own, which writes no sudo rules.
    rule = f"/etc/sudoers.d/010_{plan.user}-nopasswd"
    sudo = f"umask 227; echo '{plan.user} ALL=(ALL) NOPASSWD: ALL' > {rule}"
    commands = [hosts, groups, sudo]
    if plan.wifi:
        # As early as possible, and again at the end: NetworkManager may have been starting the first time.
        script = radio.script(plan.wifi.country)
        data.setdefault("bootcmd", []).append(["cloud-init-per", "instance", "rpiomega-radio", "sh", "-c", script])
        commands.append(script)
    if plan.port != 22:
        data["write_files"] = [{"path": PORT, "content": f"Port {plan.port}\n"}]
        # With socket activation, systemd's generator has read the port before this file existed.
        commands.append("systemctl daemon-reload; systemctl try-restart ssh.socket ssh")
    data["runcmd"] = [["sh", "-c", command] for command in commands] + [["systemctl", "enable", "--now", "ssh"]]
    return data


def _network(plan: Plan) -> dict[str, Any]:
    # `optional`: a board without its cable must not wait minutes at each boot.
    card: dict[str, Any] = {"dhcp4": not plan.static, "optional": True}
    if plan.static:
        card["addresses"] = [f"{plan.address}/{plan.prefix}"]
        card["routes"] = [{"to": "default", "via": plan.gateway}]
        card["nameservers"] = {"addresses": plan.dns}
    if not plan.wifi:
        return {"version": 2, "ethernets": {plan.interface: card}}
    if plan.wifi.country:
        card["regulatory-domain"] = plan.wifi.country
    # `hidden`: the board asks for the network by name. It finds one that announces itself as well.
    card["access-points"] = {plan.wifi.ssid: {"password": plan.wifi.psk, "hidden": True}}
    # The cable works as well, in case the Wi-Fi secret is wrong.
    spare = {"dhcp4": True, "optional": True}
    return {"version": 2, "ethernets": {"eth0": spare}, "wifis": {plan.interface: card}}
