"""Installs Salt, from its onedir packages or in a virtual environment."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from typing import Optional

from omega.agent.step import Diff, Step
from omega.board.salt import salt_onedir, salt_pip, service
from omega.board.salt.master import UNIT as MASTER
from omega.board.salt.minion import UNIT as MINION
from omega.board.salt.preinstall import Preinstall
from omega.board.salt.salt_onedir import AptRepository
from omega.board.salt.salt_pip import Packed


@dataclass
class InstallSalt(Step[Optional[Packed]]):
    """Installs Salt; returns the packed build if `pack` is set and Salt was built.

    :param kind: ``onedir`` or ``pip``
    :param repository: for onedir
    :param key: for pip, the name of the build
    :param lock: the text of a lock file: for onedir, of the libraries to add; for pip, of the environment to build
    :param build_lock: for pip, the text of the lock file with the build requirements
    :param archive: for pip, another node's build to unpack, with its `sha256`
    :param pack: for pip, pack the build for other nodes
    :param preinstall: for onedir, other packages that a board without Salt gets in the same run of apt
    """

    step_name = "salt"

    kind: str
    version: str
    master: bool = False
    repository: Optional[AptRepository] = None
    key: str = ""
    lock: str = ""
    build_lock: str = ""
    archive: str = ""
    sha256: str = ""
    pack: bool = False
    preinstall: Optional[Preinstall] = None

    @cached_property
    def _installer(self) -> salt_onedir.Onedir | salt_pip.Pip:
        if self.kind == "onedir":
            assert self.repository  # comes with onedir
            return salt_onedir.Onedir(
                self.board, self.version, self.master, self.repository, self.lock, self.preinstall
            )
        return salt_pip.Pip(
            self.board, self.version, self.key, self.lock, self.build_lock, self.archive, self.sha256, self.pack
        )

    def check(self) -> Diff:
        return self._installer.check()

    def apply(self) -> None:
        # Running services use the old code.
        service.restart_later(self.board, MINION)
        if self.master:
            service.restart_later(self.board, MASTER)
        self._installer.apply()
        if isinstance(self._installer, salt_onedir.Onedir):
            self.notes += self._installer.notes

    def result(self) -> Packed | None:
        return self._installer.packed if isinstance(self._installer, salt_pip.Pip) else None
