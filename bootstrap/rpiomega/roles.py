"""The subsets of a site's nodes. Standard library only, because the cluster's page has no pydantic."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Generic, Protocol, TypeVar


class NodeWithRoles(Protocol):
    """What `Roles` reads of a node."""

    @property
    def name(self) -> str: ...

    @property
    def roles(self) -> Sequence[str]: ...

    @property
    def is_remote(self) -> bool: ...

    @property
    def cloud(self) -> object: ...


NodeT = TypeVar("NodeT", bound=NodeWithRoles)


class Roles(Generic[NodeT]):
    """A mixin for a site with the attribute `nodes`: `Site` on the workstation, and `SiteOutline` on a node."""

    if TYPE_CHECKING:

        @property
        def nodes(self) -> dict[str, NodeT]: ...

    @property
    def home_nodes(self) -> dict[str, NodeT]:
        """Return the nodes that are not remote."""
        return {name: node for name, node in self.nodes.items() if not node.is_remote}

    @property
    def backed_up(self) -> list[str]:
        """Return the names of the nodes that have backups if the site has any: all but the cloud nodes."""
        return [name for name, node in self.nodes.items() if not node.cloud]

    @property
    def master(self) -> NodeT:
        """Return the node that runs the Salt master."""
        return next(node for node in self.nodes.values() if "master" in node.roles)

    @property
    def managers(self) -> list[NodeT]:
        """Return the swarm managers in file order."""
        return [node for node in self.nodes.values() if "manager" in node.roles]

    def replace_command(self, name: str) -> str:
        """Return the command that replaces a node's board, for hints."""
        return f"rpiomega replace {name}{' --from FILE' if name == self.master.name else ''}"
