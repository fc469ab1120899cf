"""The doctor's part on the board: read facts, listen, connect. None of these steps changes anything."""

from __future__ import annotations

import dataclasses
import os
import time
from dataclasses import dataclass
from typing import Any, Optional

from rpiomega.node.doctor import collect, ports
from rpiomega.node.doctor.identity import addresses
from rpiomega.node.step import Step

HOLD_TIMEOUT = 40.0


@dataclass(frozen=True)
class Target:
    """A port of another node to try; `busy`: its own program listens there."""

    to: str
    address: str
    protocol: str
    port: int
    busy: bool


@dataclass(frozen=True)
class ListenResult:
    """`busy`: [protocol, port, who has it]; `problems`: [protocol, port, why it could not be opened]; `addresses`: see
    rpiomega.node.doctor.identity.
    """

    busy: list[list[Any]]
    problems: list[list[Any]]
    addresses: list[dict[str, Any]]


@dataclass(frozen=True)
class HoldResult:
    """UDP packets as [source address, source port, port]. `seen`: they reached the board; `passed`: also its firewall
    (None without connection tracking).
    """

    seen: list[list[Any]]
    passed: Optional[list[list[Any]]]


@dataclass
class Examine(Step[dict[str, Any]]):
    """Returns the doctor's facts, see `rpiomega.node.doctor.collect`.

    :param apt_proxy: of the site, or empty
    """

    step_name = "examine"

    apt_proxy: str = ""

    def result(self) -> dict[str, Any]:
        # If the name server is off, each look-up would take 10 s by default (resolv.conf(5)).
        os.environ["RES_OPTIONS"] = "timeout:2 attempts:1"
        return collect.facts(self.board, dataclasses.asdict(self))


@dataclass
class Listen(Step[ListenResult]):
    """Opens the ports that are free.

    :param ports: [protocol, port] each
    """

    step_name = "listen"

    ports: list[list[Any]]

    def result(self) -> ListenResult:
        listeners = ports.Listeners([(protocol, port) for protocol, port in self.ports])
        self.board.shared["listeners"] = listeners
        return ListenResult(
            busy=[[*key, who] for key, who in listeners.busy.items()],
            problems=[[*key, why] for key, why in listeners.problems.items()],
            addresses=addresses(self.board),
        )


@dataclass
class Hold(Step[HoldResult]):
    """Keeps the ports of `Listen` open until the workstation closes standard input, at most HOLD_TIMEOUT seconds."""

    step_name = "hold"

    def result(self) -> HoldResult:
        listeners = self.board.shared["listeners"]
        self.board.cancelled.wait(HOLD_TIMEOUT)
        own = addresses(self.board)
        # Replies to the last packets are still under way.
        time.sleep(0.1)
        found = HoldResult(**listeners.report(own[0]["address"] if own else ""))
        listeners.close()
        return found


@dataclass
class Connect(Step[list[dict[str, Any]]]):
    """Tries ports of other nodes; returns the results of `rpiomega.node.doctor.ports.connect`."""

    step_name = "connect"

    targets: list[Target]

    def result(self) -> list[dict[str, Any]]:
        return ports.connect([dataclasses.asdict(target) for target in self.targets])
