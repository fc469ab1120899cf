"""Validates netplan definitions by running netplan's generator on a copy in a temporary directory."""

from __future__ import annotations

import glob
import os
import re
import tempfile
from collections import Counter

from omega.agent.board import Board
from omega.board.network.secret_files import redact
from omega.board.network.stack import MANUAL_HINT, InterfaceConfig, ip_version
from omega.system import process
from omega.system.errors import Failure

# Of files with the same name, the one in the first directory wins (netplan(5)).
FOLDERS = ("/etc/netplan", "/run/netplan", "/usr/lib/netplan", "/lib/netplan")
LIBEXEC = ("/usr/libexec/netplan", "/usr/lib/netplan", "/lib/netplan")
# IPv4 settings that may change in the generated files. DHCP settings are unused with a static address.
_LEASE = {"DHCP", "DHCPv4", "DHCPV4"}
_ADDRESSING = {"Address", "Gateway", "DNS"}


def definitions(board: Board) -> dict[str, str]:
    """Return path -> text of the files that netplan reads, in the order it reads them (by name, bytewise)."""
    found: dict[str, str] = {}
    for folder in FOLDERS:
        for path in glob.glob(f"{glob.escape(board.path(folder))}/*.yaml"):
            found.setdefault(os.path.basename(path), folder)
    return {f"{found[name]}/{name}": board.read(f"{found[name]}/{name}") or "" for name in sorted(found)}


def generate(tree: dict[str, str], cause: str, hint: str) -> dict[str, str]:
    """Run the generator on `tree` (path -> text); return path -> text of its output.

    If netplan rejects the input, raise Failure with `cause` and netplan's message. Nothing is logged, because the
    files contain Wi-Fi keys.
    """
    with tempfile.TemporaryDirectory(dir="/run" if os.access("/run", os.W_OK) else None) as root:
        for path, text in tree.items():
            os.makedirs(os.path.dirname(f"{root}{path}"), mode=0o755, exist_ok=True)
            with open(f"{root}{path}", "w", encoding="utf-8", errors="surrogateescape", newline="") as handle:
                os.fchmod(handle.fileno(), 0o600)
                handle.write(text)
        for argv in _generators(root):
            done = process.run(argv, 60)
            if done.aborted:
                raise Failure(done.error, "run `netplan generate` on the board")
            if done.returncode:
                output = (done.stderr + done.stdout).replace(root, "").strip().splitlines()
                # netplan 1.x puts warnings (a file's mode, Open vSwitch) before the error.
                line = next((line for line in output if "rror" in line), output[0] if output else "no reason given")
                raise Failure(f"{cause}: {redact(line)}", hint)
        return _read(root)


def _generators(root: str) -> list[list[str]]:
    """Return the generator's command lines; from netplan 1.2 on `configure` writes the backends' files.

    Avoid `netplan generate --root-dir`: in 1.1 it still reloads udev and systemd.
    """
    for folder in LIBEXEC:
        if os.path.exists(f"{folder}/generate"):
            found = [f"{folder}/{name}" for name in ("generate", "configure") if os.path.exists(f"{folder}/{name}")]
            return [[program, "--root-dir", root] for program in found]
    return [["netplan", "generate", "--root-dir", root]]


def _read(root: str) -> dict[str, str]:
    found = {}
    for folder, _, names in os.walk(root):
        for path in (os.path.join(folder, name) for name in names):
            inside = path[len(root) :]
            if os.path.isfile(path) and not os.path.islink(path) and not inside.endswith(".yaml"):
                with open(path, encoding="utf-8", errors="surrogateescape") as handle:
                    found[inside] = handle.read()
    return found


def entries(text: str) -> Counter[tuple[str, str, str]]:
    """Count each (section, key, value) of a generated file. A route, address or rule section counts as one value."""
    found: Counter[tuple[str, str, str]] = Counter()
    for block in re.split(r"^(?=\[)", text, flags=re.M):
        lines = [line.strip() for line in block.splitlines() if line.strip() and not line.lstrip().startswith("#")]
        if not lines:
            continue
        section = lines[0].strip("[]")
        if section in ("Route", "Address", "RoutingPolicyRule"):
            found[section, "", "\n".join(sorted(lines[1:]))] += 1
            continue
        for line in lines[1:]:
            key, _, value = line.partition("=")
            found[section, key, value] += 1
    return found


def check_output(
    before: dict[str, str], after: dict[str, str], name: str, config: InterfaceConfig, removed: set[str]
) -> None:
    """Raise Failure if netplan's output changes more than intended, or lacks the static address.

    :param before: path -> text of the current output; `after` is the output with our edit
    :param removed: the values that were removed on purpose
    """
    own = f"/run/systemd/network/10-netplan-{name}.network"
    if own not in after:
        raise Failure(f"netplan would generate no configuration for {name}", MANUAL_HINT)
    for path, text in before.items():
        if path == own:
            lost = entries(text) - entries(after[path])
        elif not path.endswith((".network", ".netdev", ".link", ".nmconnection")):
            continue  # the boot-time wait list and wpa_supplicant's file are derived from these
        else:
            lost = Counter() if after.get(path) == text else Counter({("file", "", path): 1})
        for section, key, value in sorted(lost):
            if not _is_intended(section, key, value, removed, config):
                what = f"[{section}] {key}{'=' if key else ''}{redact(value)}".replace("\n", " ")
                raise Failure(f"netplan's {os.path.basename(path)} would lose {what}", MANUAL_HINT)
    _check_static(os.path.basename(own), entries(after[own]), config)


def _is_intended(section: str, key: str, value: str, removed: set[str], config: InterfaceConfig) -> bool:
    if section in _LEASE or (section, key) == ("Network", "DHCP"):
        return True
    words = set(re.split(r"[\s,;=]+", value)) - {""}
    if section == "Route":
        return bool(words & removed) and not any(ip_version(word) == 6 for word in words - {"::/0"})
    if section == "Address" or (section == "Network" and key in _ADDRESSING):
        return words <= {*removed, config.gateway}
    return False


def _check_static(file: str, found: Counter[tuple[str, str, str]], config: InterfaceConfig) -> None:
    """Raise Failure if a generated file lacks the static address or still enables DHCP."""
    if any(("Network", "DHCP", value) in found for value in ("yes", "true", "ipv4")):
        raise Failure(f"netplan would generate a {file} that still enables DHCP", MANUAL_HINT)
    if ("Network", "Address", config.cidr) not in found:
        raise Failure(f"netplan would generate a {file} that lacks {config.cidr}", MANUAL_HINT)
