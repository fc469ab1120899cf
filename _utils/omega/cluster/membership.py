"""Reads which cluster a board belongs to, and the site file that it serves as Salt master."""

from __future__ import annotations

import glob
import os
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated

from omega.agent.board import Board
from omega.board import identity, mark, usage
from omega.board.formula import formula_tree, site_files
from omega.board.machineid import in_swarm
from omega.board.network import links, renumbering
from omega.board.salt import saltkeys
from omega.board.salt.eviction import block_file
from omega.cluster.secrets import secret_file
from omega.cluster.workload import Workload, read_workload
from omega.system import layout
from omega.system.schema import Matches

ACCEPTED = "/etc/salt/pki/master/minions"
# The secrets that the master cannot generate, below layout.SECRETS.
PROVIDED_SECRETS = ("acme/*", "b2/*", "monitoring/*", "backup/nodes/*/key")
# Those that it generates only if their file is missing.
GENERATED_SECRETS = (
    *(layout.DASHBOARD_PASSWORD, "revision.key", "backup/recovery", "backup/disk/logins/*", "registry/pull.password"),
    *("consul/gossip.key", "consul/management.token", "consul/nodes/*/token"),
    *("consul/ca.pem", "**/ca-key.pem", "**/key.pem", f"{layout.LOCAL_CA}/root.pem", f"{layout.LOCAL_CA}/cert.pem"),
)


@dataclass(frozen=True)
class Membership:
    """What a board belongs to. The defaults are those of a blank board.

    `start`: tells this board, since its last boot, from all others; `node`, `cluster`, `master`: its mark
    (omega.board.mark); `swarm`: whether it is a member of one; `cached_master`: fingerprint of the master's key that
    its minion has stored; `master_finger`: fingerprint of its own key as a master; `site`: text of the site file that
    it serves as a master; `accepted`: the minions whose keys it has accepted; `architecture`: Debian's name, "" if
    unknown; `ssh`: client address, client port, server address and server port of the workstation's connection, [] if
    unknown; `source`: the address from which it connects to the peer, "" if unknown; `memory_mb`: MiB, 0
    if unknown; `formula_version`: the version of rpiomega whose formula it has as a master; `evicted`: the names that
    it blocks as a master; `secrets`: the result of `provided_secrets`; `is_renumbering`: as a master, whether
    `rpiomega up` has begun to change the nodes' addresses, and has not finished; `site_files`: name -> digest of
    the owner's salt/ and pillar/ on a master; `workload`: what the owner runs on a board that is not in the cluster
    yet; `empty_secrets`: the result of that function.
    """

    start: list[str]
    node: str = ""
    cluster: str = ""
    master: str = ""
    swarm: bool = False
    cached_master: str = ""
    master_finger: str = ""
    site: str = ""
    accepted: list[str] = field(default_factory=list)
    architecture: str = ""
    ssh: list[Annotated[str, Matches(r"[\w.:%-]{1,64}")]] = field(default_factory=list)
    source: str = ""
    memory_mb: int = 0
    formula_version: formula_tree.Version = ""
    evicted: list[str] = field(default_factory=list)
    secrets: list[str] = field(default_factory=list)
    is_renumbering: bool = False
    site_files: dict[str, str] = field(default_factory=dict)
    workload: Workload = field(default_factory=Workload)
    empty_secrets: list[str] = field(default_factory=list)


def provided_secrets(board: Board) -> list[str]:
    """Return the paths of the PROVIDED_SECRETS that have content, and that only their owner can access."""
    folder = Path(board.path(layout.SECRETS))
    usable = []
    for pattern in PROVIDED_SECRETS:
        for file in folder.glob(pattern):
            if file.is_file() and secret_file.read(file) and not file.stat().st_mode & 0o077:
                usable.append(str(file.relative_to(folder)))
    return sorted(usable)


def empty_secrets(board: Board) -> list[str]:
    """Return the paths of the GENERATED_SECRETS whose file has no secret."""
    folder = Path(board.path(layout.SECRETS))
    files = [file for pattern in GENERATED_SECRETS for file in folder.glob(pattern) if file.is_file()]
    return sorted(str(file.relative_to(folder)) for file in files if not secret_file.read(file))


def read_membership(board: Board, peer: str = "") -> Membership:
    """Return the cluster that a board belongs to, and the site that it serves as a master.

    :param peer: the address of another node, or ""
    """
    found = mark.of_board(board)
    serves = board.exists(layout.MASTER_CONFIG)
    folder = board.path(ACCEPTED)
    return Membership(
        start=_boot_marker(board),
        node=found.node,
        cluster=found.cluster,
        master=found.master,
        swarm=in_swarm(board),
        cached_master=saltkeys.fingerprint(board.read(saltkeys.CACHED_MASTER)),
        master_finger=saltkeys.fingerprint(board.read(saltkeys.MASTER_PUB)),
        site=formula_tree.served_site(board),
        site_files=site_files.read_digests(board),
        accepted=sorted(os.listdir(folder)) if serves and os.path.isdir(folder) else [],
        formula_version=formula_tree.version(board),
        evicted=[path.rpartition(layout.EVICTED.format(""))[2] for path in glob.glob(board.path(block_file("*")))],
        secrets=provided_secrets(board),
        empty_secrets=empty_secrets(board),
        is_renumbering=board.exists(renumbering.MARKER),
        architecture=board.architecture(),
        ssh=links.ssh_connection(),
        source=links.source_address(peer) if peer else "",
        memory_mb=usage.memory_mb(),
        workload=read_workload(board),
    )


def _boot_marker(board: Board) -> list[str]:
    """Return boot ID, start of process 1, addresses. A container has its host's boot ID; a board has its own."""
    process = (board.read("/proc/1/stat") or "").rpartition(")")[2].split()
    addresses = sorted(item["address"] for item in identity.addresses(board))
    boot = (board.read("/proc/sys/kernel/random/boot_id") or "").strip()
    return [boot, process[19] if len(process) > 19 else "", *addresses]
