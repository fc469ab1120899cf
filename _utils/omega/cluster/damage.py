"""Recognise the messages with which Docker and Consul reject their own files. No restart or apply cures those."""

from __future__ import annotations

import re

HINT = "rpiomega rebuild"
MAX_LENGTH = 300
# From swarmkit (ca/, manager/state/raft/storage), etcd's raft and wal, and Go's x509. A certificate that is not valid
# yet means a wrong clock, and "raft" alone also occurs when a manager is unreachable.
_SWARM = re.compile(
    r"not valid after|certificate has expired.* is after |error while loading TLS certificate(?!.*not valid before)"
    r"|\bWAL\b|\bwal(pb)?: |\bsnap: |raft log corrupted|tocommit\(|(failed|unable) to decrypt"
    r"|swarm component could not be started.*(invalid database|invalid character|unexpected end of JSON)"
)
# From Consul (agent/consul/server.go, agent/agent.go) and hashicorp/raft. BoltDB has no checksums, so most damage
# ends in a panic with any text (measured on 1.8.7).
_CONSUL = re.compile(
    r"Failed to start Raft|failed to (load any existing snapshots|get (last )?log)"
    r"|^panic: |^unexpected fault address"
)


def of_swarm(text: str) -> str:
    """Return the last line of Docker's error or log that reports an expired certificate or damaged state, or ""."""
    return _last_match(_SWARM, text)


def lacks_raft_log(error: str) -> bool:
    """Return whether a manager's error says that it cannot join Raft. That is no damage while another has a log."""
    return "can't initialize raft node" in error


def of_consul(log: str) -> str:
    """Return the last line of an agent's log that reports unusable Raft data, or ""."""
    return _last_match(_CONSUL, log)


def _last_match(pattern: re.Pattern[str], text: str) -> str:
    lines = [line for line in text.splitlines() if pattern.search(line)]
    return " ".join(lines[-1].split())[:MAX_LENGTH] if lines else ""
