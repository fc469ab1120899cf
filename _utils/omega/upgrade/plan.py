"""
Which steps an upgrade takes, in which order: a pure function of what the nodes say and of the journal.

One node after the other: first what an interrupted run has begun, then the canary, the managers that do not lead, the
leader, the workers. A node that has nothing to do is left alone. The leader comes last among the managers, so that one
election is all the cluster sees; the Salt master after its equals, because its reboot interrupts the run.
"""

from __future__ import annotations

from dataclasses import dataclass, field

# What can be upgraded, and the state that does it; the system's packages have none.
STATES = {"docker": "docker", "consul": "consul", "b2": "b2"}
SYSTEM = "os"
PARTS = (*STATES, SYSTEM)

SAVE, DRAIN, INSTALL, REBOOT, WAIT, UNDRAIN, REBALANCE = (
    "save",
    "drain",
    "install",
    "reboot",
    "wait",
    "undrain",
    "rebalance",
)


@dataclass(frozen=True)
class Node:
    """
    What one node says, and what the journal says of it.

    changes: what would change, {"docker-ce": "28.5.1 -> 28.5.2"}; stops: its engine would stop for that; reboot: why
    it has to reboot, or ""; swarm: it has services of the swarm, and there are other nodes; begun: an interrupted
    run has begun with it; drained: that run has drained it
    """

    name: str
    changes: dict[str, str] = field(default_factory=dict, hash=False)
    stops: bool = False
    reboot: str = ""
    swarm: bool = True
    manager: bool = False
    leads_swarm: bool = False
    leads_consul: bool = False
    master: bool = False
    begun: bool = False
    drained: bool = False

    @property
    def busy(self) -> bool:
        """Return whether there is anything to do on it."""
        return bool(self.changes or self.reboot or self.begun or self.drained)

    @property
    def restarts(self) -> bool:
        """Return whether its engine restarts, or may have in the interrupted run: its published ports are tried."""
        return self.stops or bool(self.reboot) or self.begun


@dataclass(frozen=True)
class Step:
    """
    One step of a run; `node` is empty for those about the whole cluster, `why` is for the reader.

    pauses: {service: why it stops meanwhile}, of a drain
    """

    action: str
    node: str = ""
    why: str = ""
    pauses: dict[str, str] = field(default_factory=dict, hash=False)

    @property
    def key(self) -> str:
        """Return what a dry run and a run are compared by."""
        return f"{self.action} {self.node}".strip()


def order(nodes: list[Node], canary: str = "") -> list[Node]:
    """Return the nodes that have something to do, in the order of their turns.

    :param nodes: all of the site, in its order
    :param canary: name of the node that goes first
    """

    def place(node: Node) -> tuple[bool, ...]:
        return (
            not (node.begun or node.drained),
            node.name != canary,
            not node.manager,
            node.leads_swarm,
            node.leads_consul,
            node.master,
        )

    return sorted((node for node in nodes if node.busy), key=place)


def steps(nodes: list[Node], canary: str = "", saved: bool = False, moved: bool = False) -> list[Step]:
    """Return all steps of a run, none if nothing is to be done.

    :param nodes: all of the site but those to skip
    :param saved: the interrupted run that this one resumes has saved the state of swarm and Consul
    :param moved: it has moved services
    """
    turns = order(nodes, canary)
    made = [] if saved or not turns else [Step(SAVE, why="the state of swarm and Consul, before the first change")]
    for node in turns:
        made += turn(node)
    if moved or any(step.action in (DRAIN, UNDRAIN) for step in made):
        made.append(Step(REBALANCE, why="services go back to the nodes that were emptied"))
    return made


def turn(node: Node) -> list[Step]:
    """Return the steps of one node."""
    moves = node.swarm and (node.stops or bool(node.reboot))
    made = [Step(DRAIN, node.name, "its engine stops")] if moves else []
    if node.changes:
        made.append(Step(INSTALL, node.name, ", ".join(f"{what} {how}" for what, how in node.changes.items())))
    if node.reboot:
        made.append(Step(REBOOT, node.name, node.reboot))
    made.append(Step(WAIT, node.name, "clock, engine, swarm, Consul" + ", published ports" * node.restarts))
    if moves or node.drained:
        made.append(Step(UNDRAIN, node.name))
    return made
