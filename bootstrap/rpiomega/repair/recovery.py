"""The phases that `rpiomega replace` and `rpiomega restore cluster` share.

Both must restore the folders and volumes of a node before the node joins the swarm. Otherwise a service could start on
an empty volume.
"""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from omega.agent.call import Call
from omega.apps.model import built_images
from omega.backup import backup_kit
from omega.backup.backup_secrets import BackupKit
from omega.backup.master_restore import MasterFile
from omega.backup.restore.calls import RestoreRequest
from omega.board.formula import site_tree
from omega.cluster.services.service_states import wait_for_services
from omega.system import consul_agent, layout
from omega.system.errors import Failure
from rpiomega.apps.deploy import build
from rpiomega.backup import master_archive, restore_call
from rpiomega.backup.backup_access import lend_access
from rpiomega.backup.discovery import list_disk
from rpiomega.backup.jobs import read_state
from rpiomega.backup.restore_app import allowed_paths, data_of_other_nodes, restore_moved_apps
from rpiomega.errors import CallError, NodeError
from rpiomega.remote.bulk import Row
from rpiomega.remote.phases import NodePhase, Phase
from rpiomega.remote.session import Session
from rpiomega.remote.states import StateRun, apply_highstate, apply_on_node, apply_states, failed_nodes, lines
from rpiomega.site import salt_folders

# The states that a node needs before its data can be restored. They neither join the swarm nor schedule backups.
RESTORE_STATES = ["docker", "firewall", "backup.config"]
# The restore of a node's data lists these as skipped; other phases or other nodes restore them.
RESTORED_ELSEWHERE = ("swarm", "consul", "salt", f"volume {consul_agent.VOLUME}")
# No service needs these states, which take minutes on a board. The highstate excludes them; see `install_tools`.
TOOLS = [{"id": "packages.development"}, {"sls": "b2.cli"}, {"sls": "b2"}]
SERVICES_TIMEOUT = 240.0


@dataclass
class Recovery:
    """Builds the shared phases, and collects what they could not bring back.

    :param failure_hint: the next step if a folder or volume cannot be restored
    :param at: restore the newest backups up to this time, in seconds since 1970; 0: the newest
    :param skip_failed: continue even if a folder or volume cannot be restored
    :param has_survivors: other nodes have kept running, and may have taken apps over
    """

    session: Session
    failure_hint: str
    at: float = 0.0
    skip_failed: bool = False
    has_survivors: bool = False
    lost: list[str] = field(default_factory=list)  # one line for each item that was not restored
    down: list[str] = field(default_factory=list)  # one line for each service that is not running
    outdated: list[str] = field(default_factory=list)  # one line for each app that lacks its newest backup
    unbuilt: set[str] = field(default_factory=set)  # the stacks whose built images were not restored
    _restored: dict[str, dict[str, Any]] = field(default_factory=dict)

    def serve_disk(self) -> list[Phase]:
        """Return the phase in which the backup disk's server learns the new boards' logins; none without a disk."""
        if not self.session.site.backup.disk:
            return []
        return [Phase("Serve the backup disk", self._serve_disk)]

    def _serve_disk(self) -> None:
        """Raise NodeError if the only backups are unavailable: the nodes would start without their data."""
        session = self.session
        site = session.site
        try:
            apply_on_node(session, site.backup_node, ["packages.proxy", "firewall", "backup.server"])
            if not list_disk(session):
                hint = "mount the disk with the backups; if it is lost, remove backup.disk from the site file for now"
                raise NodeError(f"{site.backup.disk} has no backups of this cluster", hint, subject=site.backup_node)
        except NodeError as error:
            if not site.backup.bucket:
                raise
            session.warn(f"warning: restoring from the bucket, without the disk: {error}; later run `rpiomega apply`")

    def install(self, names: Sequence[str], with_consul: Collection[str] = ()) -> NodePhase:
        """Return the phase that installs what a restore needs; on the nodes `with_consul`, Consul too."""

        def run(row: Row) -> None:
            self.apply(row, [*RESTORE_STATES, "consul"] if row.name in with_consul else RESTORE_STATES)

        title = "Install Docker, restic and Consul" if with_consul else "Install Docker and restic"
        return NodePhase(title, names, run, done=lambda name: name not in with_consul and self._has_data(name))

    def restore_data(self, names: Sequence[str]) -> NodePhase:
        """Return the phase that restores the nodes' folders and volumes."""
        return NodePhase("Restore folders and volumes", names, self._restore_data, done=self._has_data)

    def restore_moved_apps(self, names: Sequence[str]) -> Phase:
        """Return the phase for the apps whose newest backup is from their former node. It needs the swarm."""
        at = self.at or time.time()  # now: the new boards may soon back up outdated data

        def run() -> None:
            try:
                self.outdated = restore_moved_apps(self.session, names, at)
            except Failure as error:
                hint = "for each app that has moved lately: rpiomega backup list --app APP"
                self.outdated = [f"cannot check for newer backups of the apps: {error}; next: {hint}"]

        return Phase("Restore the apps that have moved since their last backup", run)

    def start_registry(self, files: Sequence[MasterFile]) -> list[NodePhase]:
        """Return the phase that starts the registry for built images, if the lost master's `files` enable it.

        It precedes the highstate, in which each manager asks the registry whether a stack's images exist.
        """
        if not any(item.path == f"{layout.SECRETS}/{built_images.ENABLED}" for item in files):
            return []
        master = self.session.site.master.name
        states = ["docker", *build.STATES]
        return [NodePhase("Start the registry for built images", [master], lambda row: self.apply(row, states))]

    def wait_for_services(self, manager: Callable[[], str]) -> Phase:
        """Return the phase that waits for the services and lists them. `manager()` returns the node to query."""
        return Phase("Wait for the services", lambda: self.session.run([manager()], self._wait_for_services).check())

    def install_tools(self, names: Sequence[str]) -> NodePhase:
        """Return the phase that completes the highstate with TOOLS."""
        return NodePhase("Install the development packages", names, lambda row: self.apply(row, ["packages", "b2"]))

    def apply_owners_states(self, names: Sequence[str]) -> list[Phase]:
        """Return the phase for the owner's top file, if any. It comes last, so that an error in it blocks nothing."""

        def run() -> None:
            runs = apply_highstate(self.session, names)
            self.session.say(*lines(runs, changes=False))
            self.lost += [f"{name}: your states have failed; next: rpiomega apply" for name in failed_nodes(runs)]

        has_top = site_tree.TOP in salt_folders.read(self.session.site_file.parent)
        return [Phase("Apply your own states", run)] if has_top else []

    def record_kit(self, source: master_archive.Source | None) -> None:
        """Record on the restored master that its recovery kit works, if `source` is a kit and is current."""
        if isinstance(source, dict):
            with contextlib.suppress(NodeError):  # it must not hide the report; `status` then asks for a check
                self.session.master().step(BackupKit(backup_kit.digest(source), int(time.time())))

    def apply(self, row: Row, states: Sequence[str] = ()) -> None:
        """Apply states on a row's node; by default the highstate without TOOLS."""
        options = {} if states else {"exclude": TOOLS}
        self.record_unbuilt(apply_states(self.session.node(row.name, row), states, **options))

    def record_unbuilt(self, run: StateRun) -> None:
        """Add the stacks that a state run has skipped for lack of their built images to `unbuilt`."""
        for entry in run.warnings:
            self.unbuilt.update(re.findall(built_images.MISSING.format(name=r"(\S+)"), entry.message))

    def unbuilt_lines(self) -> list[str]:
        """Return a line with the next step for each stack of `unbuilt`."""
        cause = "its built images were not restored; next: run `rpiomega deploy` again"
        return [f"stack {name}: {cause}" for name in sorted(self.unbuilt)]

    def read_restored(self, row: Row) -> dict[str, Any]:
        """Return the node's record of an earlier restore on this card; empty if there was none."""
        self._restored[row.name] = read_state(self.session, row).state.get("restored") or {}
        return self._restored[row.name]

    def restore_state(self, row: Row, component: str) -> None:
        """Restore ``consul`` or ``swarm`` from the node's backup; ``new_swarm`` discards the old swarm's records.

        :raises BackupNotFound: no backup contains the component
        """
        others = {node.name: node.address for node in self.session.site.managers if node.name != row.name}
        result = self._restore(row, RestoreRequest(component, at=self.at, managers=others))
        self.lost += [f"{item['name']}: {item['why']}; next: {item['hint']}" for item in result["left"]]

    def _has_data(self, name: str) -> bool:
        return restore_call.remaining(self._restored.get(name, {})) is None

    def _restore_data(self, row: Row) -> None:
        # Data that an earlier run restored may have been in use since, so it is newer than its backup.
        request = restore_call.remaining(self.read_restored(row), self.at)
        if request is None:
            self.session.say(f"{row.name}: folders and volumes: already restored")
            return
        request = replace(request, allowed=allowed_paths(self.session, row.name))
        if self.has_survivors:
            request = replace(request, skip=data_of_other_nodes(self.session, row.name))
        try:
            result = self._restore(row, request)
        except restore_call.BackupNotFound as error:
            if request.only:
                raise
            self.lost.append(f"{row.name}: starts without data: {error.message}")
            return
        failed = [item for item in result.get("left") or () if item["failed"]]
        if failed and not self.skip_failed:
            raise NodeError(f"not restored: {', '.join(item['name'] for item in failed)}", self.failure_hint)
        self.lost += [f"{row.name}: {item['name']}: {item['why']}; next: {item['hint']}" for item in failed]

    def _restore(self, row: Row, request: RestoreRequest) -> dict[str, Any]:
        session = self.session
        try:
            result = restore_call.run(session, row, request)
        except (restore_call.BackupNotFound, CallError) as error:
            # The data may be in a repository that the node's own key and passwords no longer open.
            kind = error.kind if isinstance(error, CallError) else "not_found"
            if kind not in ("not_found", "no_repository", "denied"):
                raise
            with lend_access(session, row, denied=kind == "denied") as lent:
                if not lent:
                    raise
                result = restore_call.run(session, row, request)
        if result["snapshot"]:
            skipped = [item for item in result.get("left") or () if item["name"] not in RESTORED_ELSEWHERE]
            session.say(*restore_call.describe(row.name, {**result, "left": skipped}))
        else:  # there was nothing to restore
            for action in result["actions"]:
                session.say(f"{row.name}: {action}")
        return result

    def _wait_for_services(self, row: Row) -> None:
        result = self.session.node(row.name, row).step(Call.of(wait_for_services, SERVICES_TIMEOUT))
        if not result.services:
            return
        table = [("SERVICE", "NODE", "STATE")]
        for name, service in sorted(result.services.items()):
            state = f"{service.running} of {service.desired} running"
            if service.running < service.desired:
                state = f"down ({state}): {service.error or 'no error reported'}"
                self.down.append(f"service {name}: {state}; next: rpiomega status")
            elif service.app_services:  # the numbers are those of its supervisor, and the owner may have stopped it
                state = "deployed"
            table.append((name, ", ".join(sorted(result.hostnames[node] for node in service.nodes)) or "-", state))
        widths = [max(len(line[column]) for line in table) for column in (0, 1)]
        for name, nodes, state in table:
            self.session.say(f"{name:{widths[0]}}  {nodes:{widths[1]}}  {state}")
