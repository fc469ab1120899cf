"""The rollback script. It is installed on the board until the new address is confirmed.

It runs without the rest of this package and imports only the standard library.

guard.py activate     activate the new configuration; roll back immediately if a command fails
guard.py rollback     roll back unless the new address was confirmed (started by a timer)
guard.py boot         the same, before the network starts, after a power loss or reboot
guard.py radio IFACE  wait until NetworkManager has enabled a wireless interface (run by `activate`)

Files in its directory: pending.json (old files, commands, whether activation began), outcome.json (last rollback),
lock.
"""

from __future__ import annotations

import fcntl
import json
import os
import subprocess
import sys
import time
from typing import Any

FOLDER = "/var/lib/rpiomega/network"
PYTHON = "/usr/bin/python3"
UNIT = "/etc/systemd/system/rpiomega-network-guard.service"
WANTS = "/etc/systemd/system/multi-user.target.wants/rpiomega-network-guard.service"
COMMAND_TIMEOUT = 90
# Seconds to wait for a DHCP lease or for the radio.
LINK_TIMEOUT = 20


def main(mode: str, folder: str) -> int:
    """Run one of the modes; return the exit code."""
    with open(os.path.join(folder, "lock"), "a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        path = os.path.join(folder, "pending.json")
        try:
            with open(path, encoding="utf-8") as handle:
                pending = json.load(handle)
        except FileNotFoundError:
            return 0
        if mode == "activate":
            write(path, json.dumps({**pending, "began": True}), 0o600)
            failure = run(pending["activate"], True)
            if not failure:
                return 0
            why = f"the new configuration could not be activated ({failure})"
        elif mode == "boot":
            why = "the board lost power or rebooted before the new address was confirmed"
        else:
            why = f"the new address was not confirmed within {pending['timeout']} s"
        restore(pending)
        failure = run(pending["boot" if mode == "boot" else "restore"], False)
        if mode != "boot" and not has_address(pending):
            failure = (failure + "; " if failure else "") + "got no address, so the network service was restarted"
            run(pending["restart"], False)
        outcome = {"token": pending["token"], "why": why, "failure": failure, "when": time.time()}
        write(os.path.join(folder, "outcome.json"), json.dumps(outcome), 0o600)
        os.unlink(path)
        disarm()
    return 0


def restore(pending: dict[str, Any]) -> None:
    """Restore the saved files, and remove those that did not exist before."""
    for item in pending["files"]:
        path = item["path"]
        if item["text"] is None:
            if os.path.lexists(path):
                os.unlink(path)
        else:
            write(path, item["text"], item["mode"], item["uid"], item["gid"])
    os.sync()


def write(path: str, text: str, mode: int, uid: int = 0, gid: int = 0) -> None:
    """Replace a file atomically. Symbolic links are followed."""
    path = os.path.realpath(path)
    os.makedirs(os.path.dirname(path), exist_ok=True)  # after a boot, /run is empty
    temporary = os.path.join(os.path.dirname(path), "." + os.path.basename(path) + ".rpiomega")
    handle = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(handle, "wb") as stream:
        stream.write(text.encode("utf-8", "surrogateescape"))
        stream.flush()
        os.fchown(stream.fileno(), uid, gid)
        os.fchmod(stream.fileno(), mode)
        os.fsync(stream.fileno())
    os.replace(temporary, path)


def run(commands: list[list[str]], stop: bool) -> str:
    """Run commands in order; return the first failure as one line, or "".

    With `stop`, stop at the first failure. As in systemd units, a failure is ignored if the command starts with "-".
    """
    failure = ""
    for argv in commands:
        optional = argv[0].startswith("-")
        argv = [argv[0].lstrip("-"), *argv[1:]]
        try:
            done = subprocess.run(
                argv,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                timeout=COMMAND_TIMEOUT,
            )
            code = done.returncode
            output = done.stdout.decode("utf-8", "replace").strip()
        except (OSError, subprocess.TimeoutExpired) as error:
            code = -1
            output = str(error)
        print("$", " ".join(argv), "->", code, output, flush=True)
        if code and not optional:
            last = output.splitlines()[-1] if output else f"exit code {code}"
            failure = failure or " ".join(argv[:3]) + ": " + last
            if stop:
                break
    return failure


def has_address(pending: dict[str, Any]) -> bool:
    """Wait until the interface has an old address, or any other than the rolled-back one; False on timeout."""
    for _ in range(LINK_TIMEOUT):
        shown = subprocess.run(
            ["ip", "-4", "-o", "addr", "show", "dev", pending["interface"], "scope", "global"],
            stdout=subprocess.PIPE, stderr=subprocess.DEVNULL,
        ).stdout.decode().split()  # fmt: skip
        found = [word for word in shown if "/" in word]
        if any(word in pending["before"] or word != pending["target"] for word in found):
            return True
        time.sleep(1)
    return False


def radio(interface: str, nmcli: str = "nmcli", timeout: int = LINK_TIMEOUT) -> int:
    """Wait until NetworkManager can use a wireless interface; return 0, or print the reason and return 1."""
    device = ["-g", "GENERAL.STATE", "device", "show", interface]
    for left in range(timeout, 0, -1):
        enabled, hardware, state = (
            subprocess.run(
                [nmcli, *words], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL,
                env=dict(os.environ, LC_ALL="C"),
            ).stdout.decode("utf-8", "replace").strip()
            for words in (["radio", "wifi"], ["-g", "WIFI-HW", "radio"], device)
        )  # fmt: skip
        # nm-device-state: 20 is unavailable, 30 disconnected.
        number = state.split()[0] if state else ""
        if enabled == "enabled" and number.isdigit() and int(number) >= 30:
            return 0
        if left > 1:
            time.sleep(1)
    print(f"Wi-Fi is off: `nmcli radio wifi` is {enabled}, hardware {hardware}, {interface} is {state or 'missing'}")
    return 1


def disarm() -> None:
    """Remove the boot-time unit. If a power loss leaves it behind, it finds no pending change and does nothing."""
    for path in (WANTS, UNIT):
        if os.path.lexists(path):
            os.unlink(path)


if __name__ == "__main__":
    if sys.argv[1] == "radio":
        sys.exit(radio(sys.argv[2]))
    sys.exit(main(sys.argv[1], os.path.dirname(os.path.abspath(__file__))))
