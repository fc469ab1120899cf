"""
The cluster, as a plan sees it.

There are two implementations: `rpiomega.actions.deploy.cluster` on the workstation, and `omega.master.cluster` for
Salt.
"""

from __future__ import annotations

import abc
from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar

from omega.apps.node.placement import Placement
from omega.apps.records import history
from omega.apps.records.record_store import DeploymentRecord
from omega.core import rpc
from omega.core.errors import Refused

if TYPE_CHECKING:
    from pathlib import Path
    from typing import ParamSpec

    from omega.apps.node.replicas import Replicas
    from omega.apps.node.transfer.rsync import CopyPass
    from omega.apps.records.placement_history import AppBackup

    P = ParamSpec("P")
    Result = TypeVar("Result")


@dataclass(frozen=True)
class SiteFacts:
    """
    What the plans need of the site file.

    :param addresses: of all nodes, by name
    :param remote: the nodes outside the home network
    :param backed_up: the nodes that have backups
    :param ingress: its address; "" without an ingress
    :param has_pools: the managers are set up for replication
    :param master: the name of the Salt master
    """

    addresses: Mapping[str, str]
    managers: Collection[str]
    remote: Collection[str] = ()
    backed_up: Collection[str] = ()
    ingress: str = ""
    domain: str = ""
    has_pools: bool = False
    master: str = ""


class Cluster(abc.ABC):
    """
    The nodes, the master's records, and the user. All methods may raise Failure.

    :ivar dry_run: nothing may be changed, not even by a pull
    """

    site: SiteFacts
    dry_run: bool

    # -- nodes ---------------------------------------------------------------------------------------------

    def call(self, node: str, function: Callable[P, Result], /, *args: P.args, **kwargs: P.kwargs) -> Result:
        """Run a function of `omega.apps` on a node, and return its validated result."""
        request = rpc.Request.of(function, *args, **kwargs)
        return decode_answer(node, function, self.send(node, request, read_only=False))

    def query(self, node: str, function: Callable[P, Result], /, *args: P.args, **kwargs: P.kwargs) -> Result:
        """Like `call`, for a short function that changes nothing."""
        request = rpc.Request.of(function, *args, **kwargs)
        return decode_answer(node, function, self.send(node, request, read_only=True))

    @abc.abstractmethod
    def send(self, node: str, request: rpc.Request, read_only: bool) -> Any:
        """Return the result of `rpc.execute` on a node."""

    @abc.abstractmethod
    def call_salt(
        self,
        node: str,
        function: str,
        arguments: Mapping[str, Any],
        *,
        read_only: bool = False,
        local: bool = False,
        detach: bool = False,
    ) -> Any:
        """Return the unvalidated result of a Salt function on a node. The arguments may be secret."""

    @abc.abstractmethod
    def copy(self, source: str, target: str, copy_pass: CopyPass) -> int:
        """Connect rsync on two nodes for one pass, and return the bytes that the source has sent."""

    @property
    @abc.abstractmethod
    def manager(self) -> str:
        """The name of a manager that has a leader."""

    @property
    @abc.abstractmethod
    def placement(self) -> Placement:
        """Where the apps were when the command first asked."""

    @abc.abstractmethod
    def read_replicas(self) -> Replicas:
        """Return the status of replication on the managers that respond."""

    # -- the master's records ------------------------------------------------------------------------------

    @abc.abstractmethod
    def read_records(self) -> dict[str, DeploymentRecord]:
        """Return the records of all apps and stacks, without damaged ones."""

    @abc.abstractmethod
    def read_record(self, name: str) -> DeploymentRecord | None:
        """Return the record of an app or stack; None if it is absent or damaged."""

    @abc.abstractmethod
    def save_earlier_record(self, app: str, record: DeploymentRecord) -> None:
        """Keep a record for `read_earlier_record`, without making it the current one."""

    @abc.abstractmethod
    def save_record(self, name: str, record: DeploymentRecord) -> None:
        """Replace a record whose Swarm services need no change."""

    @abc.abstractmethod
    def read_earlier_record(self, app: str, version_id: str) -> DeploymentRecord | None:
        """Return the record of an app's version; None if the master no longer has it. The ID is untrusted."""

    @abc.abstractmethod
    def read_history(self, app: str) -> list[history.HistoryEntry]:
        """Return `history.read`."""

    @abc.abstractmethod
    def add_to_history(self, app: str, entry: history.HistoryEntry, current: str) -> None:
        """Call `history.append`."""

    @abc.abstractmethod
    def lock(self, name: str, timeout: float) -> AbstractContextManager[None]:
        """
        Keep other commands from changing an app or stack. Gather facts inside the block: `placement` is read again.

        A dry run takes no lock. Raise Refused (``locked``) after `timeout` seconds.
        """

    # -- the user ------------------------------------------------------------------------------------------

    @abc.abstractmethod
    def say(self, *lines: str) -> None:
        """Report progress or a result."""

    @abc.abstractmethod
    def warn(self, *lines: str) -> None:
        """Report a problem that does not stop the command."""

    @abc.abstractmethod
    def show_logs(self, lines: list[str]) -> None:
        """Make the last log lines of a failed version available. They may contain secrets."""

    def ask(self, question: str, default: bool) -> bool:
        """Return the owner's answer to a yes-or-no question; `default` if nobody can be asked."""
        return default

    def agrees(self, statement: str) -> bool:
        """Ask the owner whether to go on; False if nobody can be asked."""
        return False

    def show_service_logs(self, logs: Mapping[str, list[str]]) -> None:
        """Call `show_logs` for {service: its last lines}."""
        shown = []
        for service, lines in logs.items():
            shown.append(f"last log lines of {service}:")
            shown += [f"  {line}" for line in lines]
        if shown:
            self.show_logs(shown)

    def describe_permissions(self, record: DeploymentRecord, node: str) -> list[str]:
        """Return a line for each permission that an app would have on a node."""
        return [f"  {permission}" for permission in record.permissions]

    # -- only on the workstation: an app's `update` and `move` need none of these --------------------------

    def upload(self, node: str, app: str, sources: Mapping[str, Path | bytes]) -> None:
        """Send {path on the node: its content} to the app's `naming.incoming_of`."""
        raise NotImplementedError

    def deploy_supervisor(self, app: str, record: DeploymentRecord, wait: bool) -> None:
        """Have a manager deploy an app's supervisor, and save the record. `wait`: until the supervisor runs."""
        raise NotImplementedError

    def deploy_stack(self, name: str, record: DeploymentRecord) -> None:
        """Have a manager deploy a stack or roll it back, and request its URLs."""
        raise NotImplementedError

    def remove_stack(self, name: str, timeout: int) -> None:
        """Have a manager remove the record and the Swarm services of an app or stack, within `timeout` seconds."""
        raise NotImplementedError

    def back_up(self, nodes: list[str]) -> dict[str, str]:
        """Back up nodes now, and return {node: error} of the backups that have failed."""
        raise NotImplementedError

    def describe_backup(self, node: str, volumes: list[str]) -> list[str]:
        """Return lines that say how a node's backups treat these volume names and bind mounts."""
        raise NotImplementedError

    def delete_earlier_records(self, name: str) -> None:
        """Delete the records of all earlier versions of an app or stack."""
        raise NotImplementedError

    def provide_backup(self, node: str, app: str, backup: AppBackup) -> list[str]:
        """Copy a backup to a node's repository unless it is there, and return the IDs of its snapshots there."""
        raise NotImplementedError

    def restore_data(self, node: str, record: DeploymentRecord, snapshots: list[str]) -> None:
        """Restore an app's data from the result of `provide_backup`."""
        raise NotImplementedError


def decode_answer(node: str, function: Callable[..., Result], answer: Any) -> Result:
    """Return `rpc.decode_result`. Raise Refused (``invalid_answer``)."""
    try:
        return rpc.decode_result(function, answer)
    except ValueError as error:
        hint = "run `rpiomega apply` in case its modules are outdated; if it persists, the node may be compromised"
        raise Refused("invalid_answer", f"the node sent an invalid answer: {error}", hint, node) from None
