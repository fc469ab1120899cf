"""Reads a machine's files as root, without Python on that machine."""

from __future__ import annotations

from pathlib import Path

from rpiomega.remote.ssh import Remote, shell

SERVER = "/usr/lib/openssh/sftp-server"  # Debian's and Ubuntu's openssh-server depends on it


def list_folder(remote: Remote, path: str) -> list[str]:
    """Return the untrusted names in a folder; [] if it is missing. Raise SshError."""
    return remote.run(remote.as_root(shell("ls", "--", path))).stdout.decode(errors="replace").splitlines()


def read_only_command(remote: Remote) -> str:
    """Return a command that speaks SFTP on its standard streams, until the connection's pool is closed.

    It is a script, because restic does not parse a shell's quoting (restic, internal/backend/shell_split.go).
    """
    script = Path(remote.pool.folder, "sftp")
    line = remote.argv(shell("sh", "-c", remote.as_root(f"exec {SERVER} -R")))
    script.write_text(f"exec {shell(*line)}\n", encoding="utf-8")
    return f"sh {script}"
