"""Classifies ssh's error output into a kind, a cause and a hint."""

from __future__ import annotations

import re
import shlex

from omega.system.errors import ClassifiedFailure
from rpiomega.errors import NodeError
from rpiomega.remote.ssh_config import Settings

# (pattern, kind, cause, hint); the first match wins. {at} is the destination, {user} the login name.
_CAUSES = [
    (
        r"host key is known for .* you have requested strict checking",
        "host key",
        "no host key of {at} is known, and ssh_config asks for strict checking",
        "compare the key that `ssh-keyscan {at}` prints with the one on the board's screen, and add it to known_hosts",
    ),
    (
        r"REMOTE HOST IDENTIFICATION HAS CHANGED|Host key verification failed",
        "host key",
        "the host key of {at} has changed",
        "if you rewrote its card: `ssh-keygen -R {name}{known}`, then run the same command again; else find out who "
        "answers there",
    ),
    (
        r"Too many authentication failures",
        "auth",
        "{at} closed the connection: the agent offers too many keys",
        "name the right key in users.identity of the site file",
    ),
    (
        r'(?m)^Load key "(?P<key>[^"\n]+)": (?P<reason>[^\r\n]+)\r?\n[\s\S]*Permission denied',
        "auth",
        "ssh cannot use the key {key}: {reason}",
        "set users.identity in the site file to a private key with mode 600",
    ),
    (
        r"Permission denied",
        "auth",
        "{at} refuses the key login of user {user}",
        "check users.admin and users.identity of the site file; a key with a passphrase needs `ssh-add`; for a new "
        "computer or a lost key, see `rpiomega help access admins`",
    ),
    (
        r"Could not resolve hostname",
        "unreachable",
        "the name {at} does not resolve",
        "check the node's `host` in the site file, or give an address",
    ),
    (
        r"Connection refused",
        "refused",
        "{at} is up, but no SSH server answers",
        "if the board is booting, wait; otherwise check users.port, or enable SSH (Raspberry Pi OS: an empty file "
        "`ssh` on the boot partition)",
    ),
    (
        r"timed out|No route to host|Network is unreachable|Host is down",
        "unreachable",
        "{at} does not answer",
        "check power, cable or Wi-Fi, and the board's address in the site file; after a change of router, see "
        "`rpiomega help boards move-to-a-new-router`",
    ),
    (
        r"kex_exchange_identification: .*(?:closed|reset)",
        "lost",
        "{at} closes the connection before the login",
        "sshd is probably blocking this computer for a minute after failed logins: wait, then run the same command "
        "again; see `journalctl -u ssh` there",
    ),
    (
        r"Connection (?:closed|reset)|kex_exchange_identification|Broken pipe|not responding|client_loop|mux_client",
        "lost",
        "the connection to {at} was lost",
        "check the board's power and network, then run the same command again",
    ),
]


class SshError(ClassifiedFailure, NodeError):
    """A connection, a login or a command over SSH failed.

    `kind`: unreachable, busy (up, but overloaded), silent (a ProxyCommand exited without a message), refused, host key,
    auth, sudo, python, space, lost, timeout, invalid_answer or other. A board that is down or still booting is one of
    TRANSIENT.
    """

    TRANSIENT = frozenset({"unreachable", "busy", "silent", "refused", "lost"})


def classify_jump(jump: str, stderr: str, at: str, settings: Settings) -> SshError | None:
    """Return why a machine behind a jump host cannot be reached, None if ssh's output does not show it."""
    refused = re.search(r"open failed: connect failed: (.+)", stderr)
    if refused:
        cause = f"the jump host {jump} does not reach {at}: {refused[1].strip()}"
        kind = "refused" if "refused" in refused[1] else "unreachable"  # a kernel that refuses is up
        return SshError(kind, cause, "check power and network of the board, and its `host` in the site file")
    error = classify(stderr, f"the jump host {jump}", settings)
    if error.kind == "lost":
        return None
    if error.kind == "auth":  # the user there is that of ssh_config, not the board's
        return SshError("auth", f"the jump host {jump} refuses the key login", f"run `ssh {jump}` for details")
    hints = {"host key": "log in there once by hand: ssh asks you to compare its key"}
    return SshError(error.kind, error.message, hints.get(error.kind, f"run `ssh {at}` for details"))


def classify(stderr: str, at: str, settings: Settings, name: str = "") -> SshError:
    """Return the SshError for ssh's standard error output.

    `at` is the destination; `name` is its known_hosts name, if that differs.
    """
    held = re.search(r"^Offending .* key in (.+):\d+", stderr, re.MULTILINE)
    file = str(settings.known_hosts or "") or (held[1] if held else "")
    known = f" -f {shlex.quote(file)}" if file else ""
    for pattern, kind, cause, hint in _CAUSES:
        if match := re.search(pattern, stderr):
            known_as = name or (at if settings.port == 22 else f"[{at}]:{settings.port}")
            values = {"at": at, "user": settings.user, "known": known, "name": shlex.quote(known_as)}
            return SshError(kind, cause.format(**values, **match.groupdict()), hint.format(**values))
    lines = [line for line in stderr.splitlines() if line.strip()]
    if lines:
        hint = f"try `ssh {settings.user}@{at}` by hand"
        return SshError("other", f"ssh to {at} failed: {lines[-1].strip()}", hint)
    # ssh prints nothing when the shared connection that it uses breaks.
    return classify("Connection closed", at, settings)


def most_relevant(errors: list[SshError]) -> SshError:
    """Return the error to report when no destination accepts the login.

    That is the last error from a running SSH server; if there is none, all errors are combined.
    """
    specific = [error for error in errors if error.kind not in ("unreachable", "silent", "refused")]
    if specific:
        return specific[-1]
    first, *others = sorted(errors, key=lambda error: error.kind != "refused")  # a board that refuses is up
    return SshError(first.kind, ", ".join(error.message for error in (first, *others)), first.hint)
