"""The subsets of a site's nodes. Standard library only, because the cluster's page has no pydantic."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from rpiomega.site.board import Node
    from rpiomega.site.remote import Cloud


class Roles:
    """A mixin for a site with the attributes `nodes` and `all_nodes`."""

    if TYPE_CHECKING:
        nodes: dict[str, Node]

        @property
        def all_nodes(self) -> dict[str, Node]: ...

    @property
    def cloud_nodes(self) -> dict[str, Cloud]:
        """Return node -> its cloud settings, for the cloud nodes with or without an instance."""
        return {name: node.cloud for name, node in self.all_nodes.items() if node.cloud}

    @property
    def home_nodes(self) -> dict[str, Node]:
        """Return the nodes that are not remote."""
        return {name: node for name, node in self.nodes.items() if not node.is_remote}

    @property
    def backed_up(self) -> list[str]:
        """Return the names of the nodes that have backups if the site has a bucket: all but the cloud nodes."""
        return [name for name, node in self.nodes.items() if not node.cloud]

    @property
    def master(self) -> Node:
        """Return the node that runs the Salt master."""
        return next(node for node in self.nodes.values() if "master" in node.roles)

    @property
    def managers(self) -> list[Node]:
        """Return the swarm managers in file order."""
        return [node for node in self.nodes.values() if "manager" in node.roles]

    def replace_command(self, name: str) -> str:
        """Return the command that replaces a node's board, for hints."""
        return f"rpiomega replace {name}{' --from FILE' if name == self.master.name else ''}"
