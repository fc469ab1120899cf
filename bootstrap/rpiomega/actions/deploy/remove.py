"""`rpiomega rm`: removes an app or a stack, and with --volumes its data."""

from __future__ import annotations

from omega.apps import naming
from omega.core.service_data import VOLUME, Data
from rpiomega.actions.build import collect_images
from rpiomega.actions.deploy import records
from rpiomega.actions.services import read_swarm
from rpiomega.errors import CallError, NodeError, on_interrupt
from rpiomega.node.steps.apps import DeleteData, FindData, RemoveApp
from rpiomega.node.steps.services import LabelData
from rpiomega.remote import report
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session


def remove(session: Session, name: str, timeout: int, with_data: bool) -> None:
    """Remove a deployment after a confirmation, and print where its data stays.

    :param timeout: seconds to wait for the services to stop
    :param with_data: delete the app's folder or the stack's volumes, also if it was removed earlier
    :raises Refused: ``reserved_name``
    :raises CallError: ``not_found``: there is no such deployment
    :raises NodesFailed: a node that may have data to delete does not respond
    """
    records.require_own(session, name)
    session.require_confirmable()
    swarm = read_swarm(session)
    manager = records.transaction(session, name, None)
    mounts = [data for service in swarm.services.values() if service.state.stack == name for data in service.state.data]
    record = records.read(session, name).get(name)
    defined = record.compose.get("volumes", {}).values() if record else ()
    own = {data.source for data in mounts if data.kind == VOLUME and data.source.startswith(f"{name}_")}
    volumes = sorted(own - {entry["name"] for entry in defined if entry.get("external")})
    holder = swarm.holder(name)[0]
    found = dict[str, dict[str, int]]()
    arguments = {"name": name, "timeout": timeout}

    def find(row: Row) -> None:
        found[row.name] = session.node(row.name, row).step(FindData(name, volumes), dry_run=True)

    if with_data:
        # The former nodes of an app have copies too.
        nodes = [node for node in session.site.nodes if holder in ("", node) or swarm.node_id(node)]
        session.run(nodes, find, quiet=True).check()
    try:
        plan = manager.call("swarm.remove_stack", arguments, test=True, read_only=True)
    except CallError as error:
        if error.kind != "not_found" or not (with_data and (holder or any(found.values()))):
            raise
        plan = {"removed": [], "kept": {}}
    doomed = [(node, item, size) for node, items in sorted(found.items()) for item, size in items.items()]
    kept = {
        data: nodes
        for data, nodes in plan["kept"].items()
        if not any(data.endswith(f" {item}") for _, item, _ in doomed)
    }
    if session.dry_run or not session.yes:
        session.say(*(f"would remove {item}" for item in ([f"app {name}"] if name in swarm.apps else plan["removed"])))
        session.say(
            *(f"would DELETE {item} on {node}" + f" ({report.size(size)})" * (size >= 0) for node, item, size in doomed)
        )
        session.say(*_kept_lines("would keep", kept))
        if not session.confirm():
            return

    with on_interrupt("Run the same command again to finish the removal."):
        if plan["removed"] or not with_data:
            manager.call("swarm.remove_stack", arguments)
        if holder and not with_data:
            try:
                session.node(holder).step(RemoveApp(name))
            except NodeError as error:
                session.warn(f"warning: {holder} keeps the stopped containers of {name}: {error.message}")
        for node in [node for node, items in found.items() if items or node == holder]:
            session.node(node).step(DeleteData(name, volumes))
        labels = [Data(VOLUME, item).label for _, item, _ in doomed if not item.startswith("/")]
        for label in [naming.label_of(name), *labels] if with_data else ():
            Node(swarm.manager).step(LabelData(label, ""))
    session.say(
        f"{name} was removed", *(f"deleted {item} on {node}" for node, item, _ in doomed), *_kept_lines("kept", kept)
    )
    if kept and not with_data:
        backed_up = "the backups still include this data; " * bool(session.site.backup.bucket)
        session.say(f"{backed_up}to delete it: rpiomega rm {name} --volumes")
    collect_images(session, name, {})


def _kept_lines(verb: str, kept: dict[str, list[str]]) -> list[str]:
    return [f"{verb} {data} on {', '.join(nodes) or 'each node that ran its service'}" for data, nodes in kept.items()]
