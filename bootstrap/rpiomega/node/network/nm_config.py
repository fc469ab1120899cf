"""Checks NetworkManager's configuration and the other profiles for settings that would override our profile.

Sources: NetworkManager.conf(5) (device list format, keyfile.path), nm-settings-keyfile(5).
"""

from __future__ import annotations

import fnmatch
import glob
import os
import re
import subprocess

from rpiomega.node.board import Board
from rpiomega.node.errors import StepError
from rpiomega.node.network import ini, keyfile, links
from rpiomega.node.network.secret_files import redact

FOLDERS = tuple(f"{root}/NetworkManager/system-connections" for root in ("/etc", "/run", "/usr/lib"))
CONF = ("/etc/NetworkManager/NetworkManager.conf",) + tuple(
    f"{root}/NetworkManager/conf.d/*.conf" for root in ("/usr/lib", "/run", "/etc")
)
# NetworkManager skips hidden files and names that end in "~". Any other file in its directory in /etc is a profile,
# including x.bak and x.nmconnection.save (observed with 1.52.1).
_IGNORED = re.compile(r"^\.|~$")


def profiles(board: Board) -> dict[str, list[ini.Section]]:
    """Return path -> sections of all keyfiles."""
    found = {}
    for folder in FOLDERS:
        for real in sorted(glob.glob(f"{glob.escape(board.path(folder))}/*")):
            name = os.path.basename(real)
            if os.path.isfile(real) and not _IGNORED.search(name):
                found[f"{folder}/{name}"] = keyfile.sections(board.read(f"{folder}/{name}") or "")
    return found


def duplicates(found: dict[str, list[ini.Section]], uuid: str, path: str) -> list[str]:
    """Return the paths of other profiles with our UUID, such as manual copies. NetworkManager may load any of them."""
    return [other for other, profile in found.items()
            if other != path and ini.last(profile, "connection", "uuid") == uuid]  # fmt: skip


def migrated_to(board: Board, path: str, uuid: str) -> str:
    """Return the netplan file that generates the profile `path`, or "" if the profile was not migrated to netplan.

    Since Ubuntu 23.10, NetworkManager stores profiles in netplan. It migrates those in /etc/NetworkManager on a package
    upgrade, and when nmcli modifies one (netplan documentation, "How to integrate Netplan with desktop"). The generated
    profile in /run takes precedence over one in /etc (NMSKeyfileStorageType).
    """
    definition = f"/etc/netplan/90-NM-{uuid}.yaml"
    generated = os.path.basename(path).startswith(f"netplan-NM-{uuid}") and path.startswith(f"{FOLDERS[1]}/")
    return definition if generated and board.exists(definition) else ""


def check_priority(found: dict[str, list[ini.Section]], interface: str, uuid: str) -> None:
    """Raise StepError if another profile for the interface has the highest priority too."""
    for path, profile in found.items():
        has = {key: value for section in profile if section.name == "connection" for key, value, _ in section.items}
        matching = keyfile.TYPES.get(has.get("type", "")) == ("wifi" if links.wireless(interface) else "ethernet")
        matching = matching and has.get("interface-name", "") in ("", interface) and has.get("uuid") != uuid
        if not matching or has.get("autoconnect-priority") != "999" or not ini.true(has.get("autoconnect", "true")):
            continue
        name = has.get("id", path)
        cause = f"{path} has autoconnect-priority=999, like rpiomega's profile, so NetworkManager may use either"
        raise StepError(cause, f"nmcli connection modify '{name}' connection.autoconnect-priority 0")


def check_managed(board: Board, interface: str) -> None:
    """Raise StepError if NetworkManager would ignore the interface or our profile directory after a restart."""
    shown = board.shell.run(["NetworkManager", "--print-config"], timeout=15) if board.has("NetworkManager") else None
    if shown is None or shown.code:
        return
    configuration = ini.parse(shown.output)
    path = ini.last(configuration, "keyfile", "path")
    if path and os.path.normpath(path) != FOLDERS[0]:
        raise StepError(f"NetworkManager keeps its profiles in {path} (keyfile.path)", f"use {FOLDERS[0]}")
    for section in configuration:
        values = section.values("unmanaged-devices") if section.name == "keyfile" else []
        managed = section.values("managed") if section.name.startswith("device") else []
        if managed and not ini.true(managed[-1]):
            values = section.values("match-device") or ["*"]
        for value in values:
            if matches(value, interface, _mac(interface), links.wireless(interface)):
                cause = f"{_where(board, value)} makes {interface} unmanaged when NetworkManager restarts ({value})"
                raise StepError(cause, f"remove {interface} from that setting, or let another stack configure it")


def _mac(interface: str) -> str:
    try:
        return links.mac(interface).hex(":")
    except (OSError, ValueError):
        return ""


def _where(board: Board, value: str) -> str:
    for pattern in reversed(CONF):
        for real in sorted(glob.glob(board.path(pattern)), reverse=True):
            path = f"{os.path.dirname(pattern)}/{os.path.basename(real)}"
            if value in (board.read(path) or ""):
                return path
    return "NetworkManager's configuration"


def matches(spec: str, interface: str, mac: str, wireless: bool) -> bool:
    """Return whether a device list in NetworkManager.conf matches an interface; a matching `except:` excludes it."""
    plain, matching = False, False
    for word in filter(None, (word.strip() for word in re.split(r"[;,]", spec))):
        negated = word.startswith("except:")
        hit = _hit(word[len("except:") :] if negated else word, interface, mac, wireless)
        if negated and hit:
            return False
        plain, matching = plain or not negated, matching or (hit and not negated)
    return matching or not plain


def _hit(word: str, interface: str, mac: str, wireless: bool) -> bool:
    kind, _, value = word.partition(":")
    if kind == "interface-name":
        return value[1:] == interface if value.startswith("=") else fnmatch.fnmatchcase(interface, value.lstrip("~"))
    if kind == "type":
        return value == ("wifi" if wireless else "ethernet")
    if kind == "mac":
        return value.lower() == mac
    return word in ("*", interface) or word.lower() == mac


def check_valid(board: Board, text: str, path: str) -> None:
    """Raise StepError if NetworkManager's parser rejects a profile (needs nmcli 1.40; skipped with older versions).

    Nothing is logged, because the profile may contain a key.
    """
    if not board.has("nmcli"):
        return
    argv = ["nmcli", "--offline", "connection", "modify", "connection.autoconnect", "yes"]
    try:
        done = subprocess.run(
            argv, input=text, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, encoding="utf-8",
            errors="surrogateescape", timeout=30, check=False, env={**os.environ, "LC_ALL": "C.UTF-8"},
        )  # fmt: skip
    except (OSError, subprocess.TimeoutExpired):
        return
    output = redact(done.stderr.strip())
    if done.returncode and "--offline" not in output and "unknown" not in output:
        last = (output or f"exit code {done.returncode}").splitlines()[-1]
        raise StepError(f"NetworkManager would reject the profile derived from {path}: {last}", "see this node's log")
