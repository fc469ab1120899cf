"""Facts about the packet filter: rpiomega's table, and Docker's own rules."""

from __future__ import annotations

import re
from dataclasses import dataclass

from omega.agent.board import Board
from omega.system import layout


@dataclass(frozen=True)
class FirewallFacts:
    """The state of the packet filter.

    :param configured: whether the state `firewall` has written its ruleset
    :param loaded: whether the kernel has the table, with its rules
    :param nodes: the addresses that the table admits as nodes
    :param docker_rules_missing: whether Docker is running without the rules that it creates when it starts
    """

    configured: bool
    loaded: bool
    nodes: list[str]
    docker_rules_missing: bool


def facts(board: Board) -> FirewallFacts:
    """Return the state of the packet filter."""
    table = _output(board, "nft", "list", "table", "inet", "rpiomega")
    elements = re.search(r"set nodes \{[^}]*elements = \{([^}]*)", table)
    return FirewallFacts(
        configured=board.exists(layout.FIREWALL_RULESET),
        loaded="jump accept_cluster" in table,
        nodes=re.findall(r"[\d.]+", elements[1]) if elements else [],
        docker_rules_missing=_docker_rules_missing(board),
    )


def _docker_rules_missing(board: Board) -> bool:
    """See docs.docker.com/engine/network/firewall-iptables and firewall-nftables for the rules of each backend."""
    if _output(board, "systemctl", "is-active", "docker").strip() != "active":
        return False
    if "docker-bridges" in _output(board, "nft", "list", "tables"):
        return False
    has_filter = "-j DOCKER" in _output(board, "iptables", "--wait", "--list-rules", "FORWARD")
    has_nat = "-j DOCKER" in _output(board, "iptables", "--wait", "--table", "nat", "--list-rules", "PREROUTING")
    return not (has_filter and has_nat)


def _output(board: Board, *argv: str) -> str:
    return board.shell.run(list(argv)).output if board.has(argv[0]) else ""
