"""The phase runner. An action is a list of phases; the runner owns dry run, confirmation, progress, log and resume.

The design follows k0sctl's `phase.Manager`. No state is stored on the workstation: every phase is idempotent or has a
`done` condition, so running the same command again resumes an interrupted action.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass

from rpiomega.output.report import node_list
from rpiomega.remote.bulk import Row
from rpiomega.remote.session import Session

RESUME = "Run the same command again to resume."


@dataclass(frozen=True)
class Phase:
    """A phase that calls `run()` once.

    :param title: in the imperative, such as "Accept the Salt keys"
    :param done: returns whether the phase can be skipped. It is also called to print the plan, so it must only read
        facts that earlier phases have gathered, and must not contact a node
    :param needed: returns False if an earlier phase has left this one nothing to work on. The rules of `done` apply
    :param read_only: the phase changes nothing, so it also runs in a dry run and before the confirmation
    """

    title: str
    run: Callable[[], object]
    _: KW_ONLY
    done: Callable[[], bool] = lambda: False
    needed: Callable[[], bool] = lambda: True
    read_only: bool = False


@dataclass(frozen=True)
class NodePhase:
    """A phase that calls `run(row)` for all its `nodes` at the same time, and fails if any node fails.

    A phase without nodes is left out. `done(name)` skips a single node; otherwise the fields are those of `Phase`.
    """

    title: str
    nodes: Sequence[str]
    run: Callable[[Row], None]
    _: KW_ONLY
    done: Callable[[str], bool] = lambda name: False
    read_only: bool = False


AnyPhase = Phase | NodePhase


def run_phases(session: Session, phases: Sequence[AnyPhase], confirm: bool = False) -> bool:
    """Run phases in order, and stop at the first that fails.

    A dry run runs the `read_only` phases and lists the others.

    :param confirm: list the remaining phases and ask the user before the first phase that changes anything
    :return: False after a dry run or if the user declined, otherwise True
    :raises Failure, Stopped: the error of the phase; NodesFailed for a NodePhase
    """
    if confirm:
        session.require_confirmable()
    phases = [phase for phase in phases if isinstance(phase, Phase) or phase.nodes]
    must_ask = confirm and not session.yes
    for number, phase in enumerate(phases, 1):
        heading = f"[{number}/{len(phases)}] {_describe(phase)}"
        if _is_done(phase):
            session.say(f"{heading}: already done")
            continue
        if isinstance(phase, Phase) and not phase.needed():
            session.say(f"{heading}: skipped")
            continue
        if session.dry_run and not phase.read_only:
            session.say(f"{heading}: skipped (dry run)")
            continue
        if must_ask and not phase.read_only:
            remaining = [f"  {_describe(later)}" for later in phases[number - 1 :] if not _is_done(later)]
            session.say("Remaining phases:", *remaining)
            if not session.confirm():
                return False
            must_ask = False
        _run(session, phase, heading)
    return not session.dry_run


def _pending_nodes(phase: NodePhase) -> list[str]:
    return [name for name in phase.nodes if not phase.done(name)]


def _is_done(phase: AnyPhase) -> bool:
    return phase.done() if isinstance(phase, Phase) else not _pending_nodes(phase)


def _describe(phase: AnyPhase) -> str:
    if isinstance(phase, Phase):
        return phase.title
    return f"{phase.title} ({node_list(_pending_nodes(phase) or phase.nodes)})"


def _run(session: Session, phase: AnyPhase, heading: str) -> None:
    log = session.command_log
    started = time.monotonic()
    session.say(heading)
    log.write(heading)
    try:
        if isinstance(phase, Phase):
            phase.run()
        else:
            bulk = session.run(_pending_nodes(phase), phase.run, all_at_once=True)
            session.say(*bulk.notes())
            bulk.check()
    except (Exception, KeyboardInterrupt) as error:
        log.write(f"{heading}: failed ({time.monotonic() - started:.0f} s)\n{type(error).__name__}: {error}")
        if not phase.read_only:
            error.add_note(RESUME)
        raise
    log.write(f"{heading}: done ({time.monotonic() - started:.0f} s)")
