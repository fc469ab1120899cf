"""Reads repositories with a recovery kit and nothing else, with this machine's restic."""

from __future__ import annotations

import json
import subprocess
from dataclasses import dataclass
from typing import Any

from omega.core.service_data import within
from rpiomega.backup import opening
from rpiomega.errors import NodeError
from rpiomega.remote.ssh import shell

TIMEOUT = 1800.0


@dataclass(frozen=True)
class Reader:
    """`program`: the path of restic."""

    kit: dict[str, Any]
    program: str

    def snapshots(self, node: str, group: str = "") -> list[dict[str, Any]]:
        """Return the snapshots of a group, or of all groups, oldest first. Raise NodeError."""
        tags = f"rpiomega,group={group}" if group else "rpiomega"
        found = json.loads(self.read(node, "snapshots", "--json", "--tag", tags) or b"null") or []
        return sorted(found, key=lambda row: row["time"])

    def tar(self, node: str, snapshot: str, path: str) -> bytes:
        """Return a folder of a snapshot as a tar archive, with owners and modes. Raise NodeError."""
        return self.read(node, "dump", "--archive", "tar", snapshot, path)

    def listing(self, node: str, snapshot: str, path: str) -> list[dict[str, Any]]:
        """Return what a snapshot has at and below a path, as `restic ls --json` does. Raise NodeError."""
        listed = self.read(node, "ls", "--json", "--recursive", snapshot, path).splitlines()
        return [one for one in map(json.loads, listed) if within(one.get("path", ""), path)]

    def read(self, node: str, *arguments: str) -> bytes:
        """Return what restic prints on a node's repository. Secrets go over its standard input, none to a disk.

        :raises NodeError: it failed: cause and hint
        """
        begin = f"set -- {shell(node, *arguments)}\n{opening.opened(self.kit, self.program)}"
        script = f'{begin}node=$1; shift\nnice -n 19 "$RESTIC" -r "$BASE/$node" --no-lock "$@" </dev/null\n'
        secrets = opening.given(self.kit)
        try:
            done = subprocess.run(
                ["sh", "-c", script], input=secrets, capture_output=True, timeout=TIMEOUT, check=False
            )
        except subprocess.TimeoutExpired:
            raise NodeError(f"hosts/{node} did not answer within {TIMEOUT:.0f} s", "check the network") from None
        if done.returncode:
            lines = done.stderr.decode(errors="replace").strip().splitlines() or [""]
            failed = opening.judged(node, done.returncode, lines[-1])
            raise NodeError(f"hosts/{node}: {failed.cause}", failed.hint)
        return done.stdout
