"""The read-only steps of `rpiomega doctor`: gather facts, listen on ports, and probe other nodes."""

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
    """A port of another node to probe; `busy`: a service already listens on it."""

    to: str
    address: str
    protocol: str
    port: int
    busy: bool


@dataclass(frozen=True)
class ListenResult:
    """The result of `Listen`.

    :param busy: [protocol, port, program] for each port in use
    :param problems: [protocol, port, error] for each port that could not be opened
    :param addresses: see `rpiomega.node.doctor.identity.addresses`
    """

    busy: list[list[Any]]
    problems: list[list[Any]]
    addresses: list[dict[str, Any]]


@dataclass(frozen=True)
class HoldResult:
    """The UDP probes received, each as [source address, source port, port].

    :param seen: the probes that reached the interface
    :param passed: the probes that also passed the firewall; None without connection tracking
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
        # If the name server is down, each lookup takes 10 s by default (resolv.conf(5)).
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
