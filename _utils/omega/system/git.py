"""Run git non-interactively with a timeout, and verify commit signatures. Standard library only."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import tempfile
from collections.abc import Iterable, Mapping

from omega.system import process
from omega.system.errors import Failure

TIMEOUT = 40
PGP = "-----BEGIN PGP PUBLIC KEY BLOCK-----"
# The prefixes of remotes whose server is authenticated (git-fetch(1), "GIT URLS").
AUTHENTICATED = ("https://", "ssh://", "git+ssh://", "ssh+git://", "file://")
# (cause, hint) for a remote that `needs_signers` and has none
UNVERIFIED = (
    "the remote's protocol does not authenticate the server, so anyone on the network path could change the formula",
    "use an https:// or SSH remote, or set formula.signers",
)


class FormulaError(Failure):
    """The formula cannot be fetched, verified or updated."""


class GitFailed(Exception):
    """A git command failed. The message is git's error line; ``hint`` is the command that git suggests, or ""."""

    def __init__(self, cause: str, hint: str = "") -> None:
        super().__init__(cause)
        self.hint = hint


def run(folder: str, *arguments: str, timeout: float = TIMEOUT, environment: Mapping[str, str] | None = None) -> str:
    """Run `git -C folder arguments` and return its output. Raise GitFailed on failure or after ``timeout`` seconds."""
    try:
        git = subprocess.Popen(
            ["git", "-C", folder, *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            errors="replace",
            env={**_environment(), **(environment or {})},
            start_new_session=True,
        )
    except OSError as error:
        raise GitFailed(f"git cannot be run: {error}", "install git") from None
    # Kill the whole process group: git reads from the remote in a child, which would keep the output open.
    with git:
        try:
            out, err = git.communicate(timeout=timeout)
        except subprocess.TimeoutExpired:
            os.killpg(git.pid, signal.SIGKILL)
            git.communicate()
            raise GitFailed(f"timed out after {timeout} s") from None
    if git.returncode:
        lines = [line.strip() for line in err.splitlines() if line.strip() and not line.startswith("hint:")]
        errors = [line for line in lines if line.startswith(("fatal:", "error:", "ssh:"))]
        # If the checkout belongs to another user, git's last line is the command to run.
        hint = lines[-1] if lines and lines[-1].startswith("git config") else ""
        raise GitFailed((errors or lines or [f"exit code {git.returncode}"])[0], hint)
    return out.strip()


def query(folder: str, *arguments: str) -> str:
    """Like `run`, but return "" on failure, as for a ref or a repository that does not exist."""
    try:
        return run(folder, *arguments)
    except GitFailed:
        return ""


def _environment() -> dict[str, str]:
    kept = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    return {
        **kept,
        "LC_ALL": "C.UTF-8",
        "GIT_TERMINAL_PROMPT": "0",
        "GIT_OPTIONAL_LOCKS": "0",
        "GIT_SSH_COMMAND": "ssh -o BatchMode=yes -o ConnectTimeout=10",
    }


def needs_signers(remote: str) -> bool:
    """Return whether only a signature can authenticate the commits of a remote, as with ``http://`` and ``git://``."""
    # Without a scheme or a remote helper (NAME::ADDRESS), a remote is a local path or SSH's HOST:PATH.
    return bool(re.match(r"[A-Za-z0-9][\w+.-]*(://|::)", remote)) and not remote.startswith(AUTHENTICATED)


def check_signature(folder: str, commit: str, signers: Iterable[str]) -> None:
    """
    Raise FormulaError unless ``commit`` has a valid signature from one of ``signers``.

    :param signers: allowed-signers lines (ssh-keygen(1): ``NAME ssh-ed25519 AAAA...``) or armored OpenPGP public keys
    """
    cause = f"commit {commit[:12]} is not signed by an allowed signer"
    hint = "sign it, or add the signer's public key to formula.signers in the site file"
    with tempfile.TemporaryDirectory(prefix="rpiomega-signers-") as home:
        allowed = os.path.join(home, "allowed_signers")
        with open(allowed, "w", encoding="utf-8") as file:
            file.writelines(f"{line.strip()}\n" for line in signers if PGP not in line)
        environment = {"GNUPGHOME": home}
        _import_keys(home, [key for key in signers if PGP in key])
        try:
            # gpg.minTrustLevel keeps its default: this GNUPGHOME contains only keys that the site trusts.
            run(folder, "-c", f"gpg.ssh.allowedSignersFile={allowed}", "verify-commit", commit, environment=environment)
        except GitFailed as error:
            raise FormulaError(f"{cause} ({error})", hint) from None


def _import_keys(home: str, keys: Iterable[str]) -> None:
    for key in keys:
        result = process.run(["gpg", "--homedir", home, "--batch", "--quiet", "--no-autostart", "--import"], 60, key)
        if result.returncode == process.NOT_STARTED:
            raise FormulaError(result.error, "install gnupg, or sign with ssh keys")
        if result.returncode:
            cause = f"an OpenPGP key under formula.signers cannot be imported ({result.error})"
            raise FormulaError(cause, "export it again with `gpg --armor --export`")
