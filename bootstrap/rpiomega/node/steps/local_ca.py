"""Reads the certificate of the CA for .local names on the master."""

from __future__ import annotations

from dataclasses import dataclass

from omega.core import layout
from rpiomega.node.step import Step


@dataclass
class ReadLocalCa(Step[str]):
    """Returns the CA's certificate as PEM, or "" if the master has not generated it yet."""

    step_name = "ca"
    locks = False

    def result(self) -> str:
        return self.board.read(f"{layout.SECRETS}/{layout.LOCAL_CA}/root.pem") or ""
