"""A project of the old host, with all that the import finds out about it."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from omega.apps.migrate.survey import Original, Survey
from omega.apps.records.record_store import AppRecord
from omega.system import routes
from rpiomega.apps.deploy import listing
from rpiomega.apps.project.compose import Project
from rpiomega.migrate.data import DataPath
from rpiomega.migrate.fetch import ProjectFiles


@dataclass(frozen=True)
class OldHost:
    """
    The Docker host to import from.

    :param name: under which the cluster object reaches it; that of the node, if it `is_node`
    :param address: as it has reported it
    """

    name: str
    survey: Survey
    is_node: bool
    address: str = ""


@dataclass
class Candidate:
    """
    A project to import. With `problems`, it stays on its host.

    :param is_resumed: an interrupted import has handed it over, so its node's data counts
    :param override: the Compose file that makes the project's files describe what runs
    :param project: as last loaded: at first from its own files, and then with the `override`
    :param left: the labels of its data that is not in `data`
    :param record: that of a dry run on `node`
    :param notes: what will differ
    :param is_finished: this command has imported it
    """

    original: Original
    is_resumed: bool = False
    files: ProjectFiles | None = None
    override: dict[str, Any] = field(default_factory=dict, repr=False)
    project: Project | None = None
    data: list[DataPath] = field(default_factory=list)
    left: list[str] = field(default_factory=list)
    node: str = ""
    record: AppRecord | None = None
    names: list[str] = field(default_factory=list)
    permissions: dict[str, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    is_finished: bool = False

    @property
    def name(self) -> str:
        """The name of the project, and of its app."""
        return self.original.name

    @property
    def is_proxy(self) -> bool:
        """Whether it publishes port 80 or 443. A proxy may look its targets up only once, so it comes after them."""
        return any(routes.is_web_port(port) for container in self.original.containers for port in container.ports)

    def load(self, site_folder: Path) -> Project:
        """Read the project from a site folder that has its `files`, and keep it as `project`. Raise BadInput."""
        assert self.files
        self.project = listing.located(site_folder, self.files.load(site_folder, with_override=bool(self.override)))
        return self.project
