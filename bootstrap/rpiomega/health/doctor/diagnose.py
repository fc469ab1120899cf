"""`rpiomega doctor`: examine the nodes; with --fix, repair them and examine them again."""

from __future__ import annotations

from dataclasses import dataclass, field

from rpiomega.health.doctor.fix import Fixer
from rpiomega.health.doctor.run import Doctor
from rpiomega.health.finding import Finding
from rpiomega.remote.session import Session


@dataclass
class Diagnosis:
    """`doctor` has the facts; `finished` is False after an interrupt; `fixed`: node -> steps that changed something."""

    doctor: Doctor
    findings: list[Finding]
    finished: bool
    fixed: dict[str, list[str]] = field(default_factory=dict)


def diagnose(session: Session, names: list[str], fix: bool) -> Diagnosis:
    """Return the findings on nodes, after the repairs if `fix` is set. An interrupted run returns what it has found."""
    result = _examine(session, names)
    fixer = Fixer(session.site, session.pool, result.findings)
    if not (fix and result.finished and fixer.planned):
        return result
    repairs = session.bulk(fixer.planned)
    result.finished = fixer.run(repairs)
    if result.finished:
        result = _examine(session, names)
        result.findings += [
            Finding(name, f"fix-{error.step}", "error", f"cannot fix: {error.message}", error.hint)
            for name, error in repairs.errors.items()
        ]
    result.fixed = fixer.changed
    return result


def _examine(session: Session, names: list[str]) -> Diagnosis:
    doctor = Doctor(session.site, session.pool, session.wait)
    bulk = session.bulk(names, quiet=True, all_at_once=True)  # the nodes test each other's ports
    finished = doctor.run(bulk)
    return Diagnosis(doctor, doctor.findings(bulk), finished)
