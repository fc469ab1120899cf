"""Diagnoses a refused key login on the workstation: a missing, encrypted or unreadable key."""

from __future__ import annotations

import os
import re
from pathlib import Path

from rpiomega.remote import ssh_config

_OPEN = re.compile(r"Permissions (\d+) for '(.+)' are too open")
_UNREADABLE = re.compile(r'Load key "(.+)": (.+)')


def explain(stderr: str, argv: list[str], at: str, user: str) -> tuple[str, str] | None:
    """Return (cause, hint) for a refused login, or None if the local keys are usable.

    `stderr` is ssh's error output; `argv` is the ssh command line, from which the configuration is read.
    """
    settings = ssh_config.effective(argv)
    files = [Path(name).expanduser() for name in settings.get("identityfile", [])]
    keys = [path for path in files if path.is_file()]
    agent = _agent(settings.get("identityagent", [""])[0])
    public = [path for path in keys if path.suffix == ".pub" and not _known(path, agent)]
    if public:
        hint = f"set users.identity in the site file to the private key, {public[0].with_suffix('')}"
        return f"{public[0]} is a public key, and no agent has the private one", hint
    found = _OPEN.search(stderr)
    if found:
        return f"ssh ignores the key {found[2]}: others can read it (mode {found[1]})", f"chmod 600 {found[2]}"
    found = _UNREADABLE.search(stderr)
    if found:
        hint = "set users.identity in the site file to a readable private key"
        return f"ssh cannot use the key {found[1]} ({found[2].strip()})", hint
    encrypted = [path for path in keys if _encrypted(path) and not _known(path, agent)]
    if encrypted and len(encrypted) == len(keys) and not (agent and settings.get("identitiesonly") != ["yes"]):
        add = f"run `ssh-add {encrypted[0]}` (after `eval $(ssh-agent)` if no agent is running)"
        hint = f"{add}, then run the same command again"
        return f"the key {encrypted[0]} has a passphrase, and no agent knows it", hint
    if not keys and not agent:
        hint = f"create one with `ssh-keygen -t ed25519`, and install it with `ssh-copy-id {user}@{at}`"
        return f"this machine has no SSH key to log in to {at} as user {user}", hint
    return None


def _agent(socket: str) -> set[str]:
    """Return the fingerprints of the agent's keys; `socket`: IdentityAgent of ssh_config, used before SSH_AUTH_SOCK."""
    named = socket not in ("", "none", "SSH_AUTH_SOCK")
    return _fingerprints("ssh-add", "-l", **({"SSH_AUTH_SOCK": os.path.expanduser(socket)} if named else {}))


def _fingerprints(*argv: str, **more: str) -> set[str]:
    return set(re.findall(r"SHA256:\S+", ssh_config.run(*argv, **more).stdout))


def _known(path: Path, agent: set[str]) -> bool:
    return bool(_fingerprints("ssh-keygen", "-l", "-f", str(path)) & agent)


def _encrypted(path: Path) -> bool:
    """Return whether a private key has a passphrase."""
    return "passphrase" in ssh_config.run("ssh-keygen", "-y", "-P", "", "-f", str(path)).stderr
