"""Recognise the messages with which Docker, containerd and Consul reject their files. No restart cures those."""

from __future__ import annotations

import re
from dataclasses import dataclass

HINT = "rpiomega rebuild"
MAX_LENGTH = 300
# From swarmkit (ca/, manager/state/raft/storage), etcd's raft and wal, and Go's x509. A certificate that is not valid
# yet means a wrong clock, and "raft" alone also occurs when a manager is unreachable.
_SWARM = re.compile(
    r"not valid after|certificate has expired.* is after |error while loading TLS certificate(?!.*not valid before)"
    r"|\bWAL\b|\bwal(pb)?: |\bsnap: |raft log corrupted|tocommit\(|(failed|unable) to decrypt"
    r"|(^|swarm component could not be started.*)(invalid database|invalid character|unexpected end of JSON)"
)
# The stores that keep dockerd from starting, as patterns in its data root -> the words that name one in an error, or
# in the stack of a panic. Docker recreates each, and none has an app's data.
_DOCKER_STORES = {
    "swarm": "swarmkit|cluster component",
    "network/files": "libnetwork|network controller",
    "volumes/metadata.db": "volume/service|volume store metadata",
    "buildkit": "buildkit|builder-next|^invalid database$",  # the last is all that it says of containerdmeta.db
    "image/*/repositories.json": "reference store",
}
NETWORK_STORE = "network/files"
_GO_CRASH = r"^panic: |^unexpected fault address|^fatal error: "
# Not a full or read-only card, which no rebuild cures.
_UNREADABLE = (
    r"invalid database|checksum error|version mismatch|file size too small"
    r"|invalid character|unexpected end of JSON|\bEOF\b"
)
_DOCKER_FAILURE = re.compile(rf"{_GO_CRASH}|^(?!time=).*({_UNREADABLE})|level=fatal.*({_UNREADABLE})", re.MULTILINE)
# containerd either crashes, or runs without the services that need its database. dockerd then starts no container.
_CONTAINERD = re.compile(rf'msg="failed to load plugin".*({_UNREADABLE}).*io\.containerd\.metadata')
# From Consul (agent/consul/server.go, agent/agent.go) and hashicorp/raft. BoltDB has no checksums, so most damage
# ends in a panic with any text (measured on 1.8.7).
_CONSUL = re.compile(
    r"Failed to start Raft|failed to (load any existing snapshots|get (last )?log)"
    r"|(?i:failed to setup node ID):.*\buuid |error reading server metadata"
    r"|Failed to configure keyring: (unexpected end of JSON|invalid character)|^panic: |^unexpected fault address"
)


@dataclass(frozen=True)
class DamagedStore:
    """A store of Docker, as a glob pattern in its data root, and the line with which dockerd has ended."""

    path: str
    message: str


def of_docker(log: str) -> DamagedStore | None:
    """Return the store for which dockerd has last exited, if its log shows one."""
    failures = list(_DOCKER_FAILURE.finditer(log))
    for failure in reversed(failures):
        line = log[failure.start() :].partition("\n")[0]
        evidence = line
        if re.match(_GO_CRASH, line):
            evidence = _crashed_stack(log[failure.start() :])
            if "bbolt" not in evidence:
                continue
        for path, words in _DOCKER_STORES.items():
            if re.search(words, evidence):
                return DamagedStore(path, _shortened(line))
    return None


def of_containerd(log: str) -> str:
    """Return the line with which containerd has rejected its database at its last start, or ""."""
    for start in reversed(log.split('msg="starting containerd"')):
        crash = re.search(_GO_CRASH, start, re.MULTILINE)
        if crash and "bbolt" in _crashed_stack(start[crash.start() :]):
            return _shortened(start[crash.start() :].partition("\n")[0])
        if crash or "containerd successfully booted" in start:  # otherwise it is just starting again
            return _last_match(_CONTAINERD, start)
    return ""


def _crashed_stack(crash: str) -> str:
    """Return the stack of the goroutine that has crashed, which comes first."""
    return "".join(crash.split("\ngoroutine ")[1:2])


def of_swarm(text: str) -> str:
    """Return the last line of Docker's error or log that reports an expired certificate or damaged state, or ""."""
    return _last_match(_SWARM, text)


def lacks_raft_log(error: str) -> bool:
    """Return whether a manager's error says that it cannot join Raft. That is no damage while another has a log."""
    return "can't initialize raft node" in error


def of_consul(log: str) -> str:
    """Return the last line of an agent's log that reports unusable data, or ""."""
    return _last_match(_CONSUL, log)


def _last_match(pattern: re.Pattern[str], text: str) -> str:
    lines = [line for line in text.splitlines() if pattern.search(line)]
    return _shortened(lines[-1]) if lines else ""


def _shortened(line: str) -> str:
    return " ".join(line.split())[:MAX_LENGTH]
