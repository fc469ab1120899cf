"""Reads the user's ssh_config, and overrides the options that would break commands or lend something to a node."""

from __future__ import annotations

import fnmatch
import os
import subprocess
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

# Overrides for the settings (ssh_config(5)) that would give a node access to the workstation, its keys or its network.
ISOLATION = {
    "ForwardAgent": "no",
    "ForwardX11": "no",
    "ClearAllForwardings": "yes",
    "Tunnel": "no",
    "PermitLocalCommand": "no",
    "UpdateHostKeys": "no",
    "SetEnv": "LC_ALL=C",  # there is no value for "nothing", and ssh uses only the first SetEnv
}
# A shared connection keeps the forwardings with which it was opened, so the user's own is never used.
NO_MULTIPLEXING = {"ControlMaster": "no", "ControlPath": "none", "ControlPersist": "no"}
# Overrides for interactive settings that would replace our commands. The last three need OpenSSH 8.7.
_NON_INTERACTIVE = {
    "RemoteCommand": "none",
    "RequestTTY": "no",
    "NoHostAuthenticationForLocalhost": "no",
    "EscapeChar": "none",
    "SessionType": "default",
    "StdinNull": "no",
    "ForkAfterAuthentication": "no",
}
# Values of UserKnownHostsFile with which ssh stores no host keys.
_NOWHERE = {"/dev/null", "none"}
# Variables that ssh or a ProxyCommand needs, even if `SendEnv *` sends them.
_REQUIRED_VARIABLES = {"HOME", "PATH", "SSH_AUTH_SOCK"}


@dataclass(frozen=True)
class Settings:
    """SSH login settings. Unset values are left to the user's ssh_config."""

    user: str
    port: int = 22
    identity: Path | None = None
    known_hosts: Path | None = None
    config: Path | None = None


def overrides(settings: dict[str, list[str]]) -> dict[str, str]:
    """Return the options that every connection to a node needs. `settings`: the user's, see `effective`."""
    options = ISOLATION | _NON_INTERACTIVE
    if value(settings, "gssapidelegatecredentials") == "yes":  # an ssh without GSSAPI complains about the option
        options["GSSAPIDelegateCredentials"] = "no"
    return options


def environment(settings: Iterable[dict[str, list[str]]] = ()) -> dict[str, str]:
    """Return the environment for ssh and its tools: `ssh_errors` knows their messages in English only.

    :param settings: the user's, for the destinations. The variables that their SendEnv names are left out, because no
        option can cancel a SendEnv in ssh_config.
    """
    patterns = {pattern for each in settings for pattern in each.get("sendenv", [])}
    sent = {name for pattern in patterns for name in fnmatch.filter(os.environ, pattern)} - _REQUIRED_VARIABLES
    return {name: text for name, text in os.environ.items() if name not in sent} | {"LC_ALL": "C"}


def run(*argv: str) -> subprocess.CompletedProcess[str]:
    """Run ssh or one of its tools locally. The exit code is 1 if it cannot be run."""
    try:
        return subprocess.run(
            argv, env=environment(), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=15, check=False
        )
    except (OSError, subprocess.TimeoutExpired):
        return subprocess.CompletedProcess(argv, 1, "", "")


def effective(argv: list[str]) -> dict[str, list[str]]:
    """Return ssh's settings for a command line: lowercase name -> values (`ssh -G`); empty if it fails.

    :param argv: a complete ssh command line, or one up to the destination
    """
    found: dict[str, list[str]] = {}
    for line in run(argv[0], "-G", *argv[1:]).stdout.splitlines():
        name, _, value = line.partition(" ")
        found.setdefault(name, []).append(value)
    return found


def value(settings: dict[str, list[str]], name: str, default: str = "") -> str:
    """Return the first value of a setting."""
    return settings.get(name, [default])[0]


def known_as(settings: dict[str, list[str]]) -> str:
    """Return the name under which ssh looks for the host key (sshd(8), SSH_KNOWN_HOSTS FILE FORMAT)."""
    alias = value(settings, "hostkeyalias")
    if alias and alias != "none":
        return alias
    host = value(settings, "hostname")
    port = value(settings, "port", "22")
    return host if port == "22" else f"[{host}]:{port}"


def files(settings: dict[str, list[str]], kind: str = "user") -> list[str]:
    """Return the known_hosts files that ssh reads, without /dev/null and none; `kind`: user or global."""
    text = value(settings, f"{kind}knownhostsfile")
    # `ssh -G` prints several names with spaces between them, and a name with a space as it is.
    names = [text] if os.path.exists(text) else text.split()
    return [str(Path(name).expanduser()) for name in names if name not in _NOWHERE]


def discards_host_keys(settings: dict[str, list[str]]) -> bool:
    """Return whether ssh stores no host key for this destination, and would therefore accept any machine."""
    return bool(settings) and not files(settings) and value(settings, "knownhostscommand") in ("", "none")


def jump(settings: dict[str, list[str]]) -> str:
    """Return the jump host or proxy command of a destination, or "" for a direct connection."""
    found = [value(settings, name) for name in ("proxyjump", "proxycommand")]
    return next((one for one in found if one not in ("", "none")), "")


def fixed_proxy(settings: dict[str, list[str]]) -> bool:
    """Return whether a ProxyCommand leads to one machine, whatever the destination's address is."""
    command = value(settings, "proxycommand")
    return command not in ("", "none") and "%h" not in command


def path_value(path: Path) -> str:
    """Return a path as the value of an option on the command line: ssh splits at spaces and expands %."""
    text = str(path).replace("%", "%%")
    if not set(text) & set(" '\"\\"):
        return text
    quoted = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{quoted}"'
