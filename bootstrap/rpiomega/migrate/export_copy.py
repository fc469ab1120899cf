"""Copies the files of an app into the folder of an export, with the passes and the verification of a move."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass

from omega.apps.migrate import export, rsync
from omega.apps.migrate.export_folder import MAX_NAMED, ExportLayout
from omega.apps.migrate.pipe import SEND_IMAGE
from omega.apps.migrate.rsync import CopyPass
from omega.apps.migrate.tree import Changes, Checksum
from omega.apps.model import naming
from omega.apps.model.trees import Tree
from omega.apps.run import runtime
from omega.plans.cluster import Cluster
from omega.plans.copier import Copier, stop_when_little_is_left
from omega.system.service_data import within
from rpiomega.apps import locations
from rpiomega.migrate.export_transfer import Writer
from rpiomega.migrate.plain_project import UNUSED, PlainProject
from rpiomega.remote.relay import Peer
from rpiomega.remote.session import Session

FOLDER_COPY = "folder"  # the name of the copy of the app's folder


@dataclass(frozen=True)
class Route:
    """The two ends of an export. `start_sender` gets the role and the pass of a `Peer` on the app's `node`."""

    session: Session
    node: str
    start_sender: Callable[[str, CopyPass], Peer]
    writer: Writer

    def copy(self, copy_pass: CopyPass, role: str = rsync.SEND) -> int:
        """Run a pass, and return the bytes that the node has sent."""
        sender = self.start_sender(role, copy_pass)
        with self.session.waiting(f"copying from {self.node}", sender.amounts):
            self.writer.receive(sender, copy_pass)
        return sender.sent


@dataclass(kw_only=True)
class _ExportCopier(Copier):
    """Its `staging` is the name of a copy."""

    route: Route

    def send(self, cluster: Cluster, copy_pass: CopyPass) -> int:
        return self.route.copy(copy_pass)

    def checksum_copy(self, cluster: Cluster, changes: Changes) -> Checksum:
        return self.route.writer.checksum(self.staging, changes)


class ExportCopy:
    """The copies of one export: the app's whole folder, each tree outside it, and the images. Raises Failure."""

    def __init__(self, cluster: Cluster, app: str, project: PlainProject, route: Route) -> None:
        self._cluster = cluster
        self._app = app
        self._project = project
        self._route = route
        self._copiers: list[Copier] = []
        self._single_files: list[CopyPass] = []
        self._places: dict[str, str] = {}
        self._devices: list[str] = []

    def prepare(self) -> None:
        """Find the app's files on its node, and copy the images."""
        cluster, node = self._cluster, self._route.node
        cluster.call(node, rsync.install_packages)
        folder = naming.folder_of(self._app)
        real = cluster.query(node, export.locate, self._app, [folder, *(t.path for t in self._project.trees.values())])
        own_files = [runtime.STATE_FILE, os.path.basename(naming.incoming_of(self._app))]
        self._add(FOLDER_COPY, Tree(real.get(folder, folder), own_files), "the app's folder")
        for number, (place, tree) in enumerate(self._project.trees.items()):
            inner = tree.path.removeprefix(folder)
            # The owner may have replaced a directory of the folder with a link to another disk.
            if within(tree.path, folder) and real.get(tree.path) == real.get(folder, folder) + inner:
                self._places[place] = FOLDER_COPY + inner
                continue
            label = locations.as_written(self._app, tree.path)
            self._places[place] = self._add(f"tree-{number}", Tree(real.get(tree.path, ""), tree.excluded), label)
        for number, (place, image) in enumerate(self._project.images.items()):
            cluster.say(f"copying the image for ./{place}")
            self._places[place] = f"image-{number}"
            self._route.copy(CopyPass(image, self._places[place], final=True), SEND_IMAGE)

    def copy_live(self) -> None:
        """Copy what can be copied while the app runs."""
        for copier in self._copiers:
            copier.copy_live(self._cluster)

    def stop_app(self, stop: Callable[[], object], resume: Callable[[], object]) -> None:
        """After `copy_live`, call `stop_when_little_is_left`."""
        stop_when_little_is_left(self._cluster, self._copiers, stop, resume)

    def finish(self) -> list[str]:
        """Copy the last changes of the stopped app, and complete the project. Return what the owner should know."""
        for copier in self._copiers:
            copier.copy_final(self._cluster)
        for copy_pass in self._single_files:
            self._route.copy(copy_pass)
        layout = ExportLayout(self._places, {UNUSED: FOLDER_COPY}, self._project.mounted, self._project.texts())
        notes = self._route.writer.finish(layout)
        return [
            *(f"./{path} has data that no running service mounts" for path in notes.unused),
            *(f"./{path} has lost its setuid or setgid bit, or its capabilities" for path in notes.unprivileged),
            *(f"NOT COPIED: the device file {self._route.node}:{path}" for path in self._devices[:MAX_NAMED]),
        ]

    def _add(self, name: str, tree: Tree, label: str) -> str:
        """Plan the copy of a tree under a name, and return its path among the copies."""
        node = self._route.node
        source = self._cluster.query(node, export.survey, tree.path, tree.excluded)
        if source.is_file:
            self._single_files.append(CopyPass(tree.path, name, verify=True, final=True))
            return f"{name}/{rsync.SINGLE_FILE}"
        self._devices += [os.path.join(tree.path, path) for path in source.devices]
        excluded = [*tree.excluded, *source.devices, *source.foreign]
        copier = _ExportCopier(tree.path, node, "the destination", name, label, excluded, route=self._route)
        self._copiers.append(copier)
        return name
