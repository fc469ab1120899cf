"""
The tables of `rpiomega top`. Pure functions of the nodes' answers.

A worker may send any number and any path. So no number is a divisor, and no command that
deletes something contains a name from a node.
"""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from omega.health.facts import owners
from omega.health.facts.owners import Owner
from omega.health.top import model
from omega.health.top.model import Consumer, Disk, DiskItem, NodeResources
from omega.system import layout
from omega.system.limits import is_nearly_full
from rpiomega.health.doctor import system
from rpiomega.output.report import aligned, count, size

Answers = Mapping[str, NodeResources]

UNKNOWN = "?"
SMALL = 10 * 10**6  # bytes: a smaller item of a disk counts as the rest
WORTH_FREEING = 50 * 10**6  # bytes: a smaller item gets no hint
# Above these, a node is slow.
BUSY_CPU_PERCENT = 85
BUSY_IO_WAIT_PERCENT = 20
FULL_MEMORY_RATIO = 0.9

COLUMNS = ("CPU", "MEMORY", "I/O", "DATA", "IMAGES", "LOGS", "LAYERS")
DEPLOYMENTS = (owners.APP, owners.STACK, owners.CONTAINER)
GROUPS = {owners.CLUSTER: "(rpiomega, Docker, Salt)", owners.SYSTEM: "(other programs)"}
# Kind -> (what it is, what frees it).
ITEMS = {
    model.DATA: ("data of {name}", ""),
    model.SHARED: ("shared or read-only folder {path}", ""),
    model.LOGS: ("containers' logs", ""),
    model.LAYERS: ("containers' writable layers", "`rpiomega top APP` names the service; give it a volume"),
    model.KEPT: ("checkpoints and kept data", "rpiomega kept ls, then rpiomega kept rm APP NAME"),
    model.ORPHANED: ("data without an app: {path}", "if `rpiomega ps` lacks the app: rpiomega rm APP --volumes"),
    model.IMAGES: ("images", ""),
    model.UNUSED_IMAGES: ("unused images", "{ssh} salt-call docker_engine.prune_images days=0"),
    model.UNUSED_VOLUMES: ("volumes without a container", "look first: {ssh} docker volume ls -f dangling=true"),
    model.BUILD_CACHE: ("build cache", "{ssh} docker builder prune --all --force"),
    model.JOURNAL: ("journal", "{ssh} journalctl --rotate --vacuum-size=20M"),
    model.PACKAGES: ("apt's cache", "{ssh} apt-get clean"),
    model.BACKUPS: ("backups", "lower `backup.keep` in the site file"),
    model.POOL: ("pool for replicated apps", ""),
    model.REGISTRY: ("registry and image cache", ""),
    model.STATE: ("the cluster's state and metrics", ""),
    model.SWAP: ("swap file", ""),
    model.HOME: ("/home", ""),
}
INCOMPLETE = "`>` and `?` mark what was not measured completely. `rpiomega top --timeout 120` counts files for longer."


@dataclass
class _Row:
    """The resources of one owner, or of several."""

    consumers: list[Consumer] = field(default_factory=list)
    items: list[DiskItem] = field(default_factory=list)

    @property
    def cpu(self) -> float:
        return sum(consumer.cpu or 0 for consumer in self.consumers)

    @property
    def memory(self) -> float:
        return sum(consumer.memory or 0 for consumer in self.consumers)

    @property
    def io(self) -> float:
        return sum(consumer.io or 0 for consumer in self.consumers)

    def cells(self, has_docker: bool) -> list[str]:
        """Return the COLUMNS. Without Docker, nothing says whose an image, a log or a layer is."""
        images = {image: value for consumer in self.consumers for image, value in consumer.images.items()}
        of_docker = [
            _total(list(images.values()), size),
            _space(item for item in self.items if item.kind == model.LOGS),
            _space(item for item in self.items if item.kind == model.LAYERS),
        ]
        return [
            _total([consumer.cpu for consumer in self.consumers], _percent),
            _total([consumer.memory for consumer in self.consumers], size),
            _total([consumer.io for consumer in self.consumers], lambda rate: f"{size(rate)}/s"),
            _space(item for item in self.items if item.kind == model.DATA),
            *(cell if has_docker else UNKNOWN for cell in of_docker),
        ]


def select(answers: Answers, name: str) -> dict[str, NodeResources]:
    """Return only the resources of one app, stack or container, from the nodes that have any."""

    def matches(owner: Owner) -> bool:
        return owner.name == name and owner.kind in DEPLOYMENTS

    found = {}
    for node, resources in answers.items():
        consumers = [consumer for consumer in resources.consumers if matches(consumer.owner)]
        disks = [replace(disk, items=[item for item in disk.items if matches(item.owner)]) for disk in resources.disks]
        disks = [disk for disk in disks if disk.items]
        if consumers or disks:
            found[node] = replace(resources, consumers=consumers, disks=disks)
    return found


def overview(answers: Answers, with_units: bool) -> list[str]:
    """Return the `nodes`, then each node's apps and disks. `with_units`: each daemon gets its own row."""
    lines = nodes(answers)
    for node, resources in answers.items():
        rows = _rows(resources, _unit_title if with_units else _title)
        table = [
            (node, *COLUMNS),
            *((f"  {title}", *row.cells(not resources.docker_error)) for title, row in rows.items()),
        ]
        lines += ["", *aligned(table)]
        for disk in resources.disks:
            lines += _disk(node, disk)
    return lines + _footer(answers)


def nodes(answers: Answers) -> list[str]:
    """Return a row for each node, and a warning for each reason why a node is slow or full."""
    table = [("NODE", "CPU", "I/O WAIT", "LOAD", "MEMORY", "SWAP", "TEMPERATURE", "FREE ON /")]
    warnings = []
    for node, resources in answers.items():
        usage = resources.usage
        table.append(
            (
                node,
                f"{_known(resources.cpu, _percent)} of {count(usage.cores or 1, 'core')}",
                _known(resources.io_wait, _percent),
                _known(usage.load, "{:.1f}".format),
                _used(usage.memory_total, usage.memory_available),
                _used(usage.swap_total, usage.swap_free),
                "-" if usage.celsius is None else f"{usage.celsius:.0f} °C",
                _known(next((disk.free for disk in resources.disks if disk.path == "/"), None), size),
            )
        )
        warnings += [f"warning: {node}: {text}" for text in _warnings(node, resources)]
    return aligned(table) + warnings


def services(answers: Answers) -> list[str]:
    """Return a row for each service and for each folder in the result of `select`."""
    table: list[tuple[str, ...]] = [("SERVICE", "NODE", *COLUMNS)]
    folders = [("SIZE", "NODE", "FOLDER")]
    for node, resources in answers.items():
        for title, row in _rows(resources, lambda owner: owner.service or "(whole app)").items():
            table.append((title, node, *row.cells(not resources.docker_error)))
        for disk in resources.disks:
            for item in disk.items:
                if item.kind in (model.DATA, model.KEPT):
                    remark = disk.problem or ("checkpoints and kept data" if item.kind == model.KEPT else "")
                    folders.append((_space([item]), node, f"{item.path} ({remark})" if remark else item.path))
    lines = aligned(table)
    if len(folders) > 1:
        lines += ["", *aligned(folders)]
    lines += [f"warning: {node}: {found.docker_error}" for node, found in answers.items() if found.docker_error]
    return lines + _footer(answers)


def _warnings(node: str, resources: NodeResources) -> Iterator[str]:
    rows = _rows(resources, lambda owner: owner.name)
    usage = resources.usage

    def largest(measure: Callable[[_Row], float]) -> str:
        name = max(rows, key=lambda title: measure(rows[title]), default="")
        return f"; {name} uses the most" if name and measure(rows[name]) else ""

    if (resources.cpu or 0) > BUSY_CPU_PERCENT:
        yield f"the CPU is busy{largest(lambda row: row.cpu)}"
    if (resources.io_wait or 0) > BUSY_IO_WAIT_PERCENT:
        yield f"programs wait for a disk{largest(lambda row: row.io)}"
    if usage.memory_available is not None and usage.memory_available < (1 - FULL_MEMORY_RATIO) * (
        usage.memory_total or 0
    ):
        yield f"memory is short{largest(lambda row: row.memory)}"
    for finding in system.power(node, resources.power):
        yield f"{finding.message}; {finding.hint}"
    for disk in resources.disks:
        if disk.used is not None and disk.free is not None and is_nearly_full(disk.free, disk.used + disk.free):
            yield f"{disk.path} is nearly full"
    if resources.docker_error:
        yield f"{resources.docker_error}, so containers have no names and sizes; see `rpiomega doctor {node}`"


def _title(owner: Owner) -> str:
    return GROUPS.get(owner.kind) or _unit_title(owner)


def _unit_title(owner: Owner) -> str:
    return owner.name if owner.kind == owners.APP else f"{owner.name} ({owner.kind})"


def _rows(resources: NodeResources, title: Callable[[Owner], str]) -> dict[str, _Row]:
    """Return a row for each title: the owner's deployments first, and among those the largest in memory."""
    rows: dict[str, _Row] = defaultdict(_Row)
    deployments = set()
    for consumer in resources.consumers:
        rows[title(consumer.owner)].consumers.append(consumer)
        if consumer.owner.kind in DEPLOYMENTS:
            deployments.add(title(consumer.owner))
    for disk in resources.disks:
        for item in disk.items:
            if item.kind in (model.DATA, model.LOGS, model.LAYERS):
                rows[title(item.owner)].items.append(item)
    return {name: rows[name] for name in sorted(rows, key=lambda name: (name not in deployments, -rows[name].memory))}


def _disk(node: str, disk: Disk) -> list[str]:
    """Return what fills a disk, the largest first."""
    if disk.used is None or disk.free is None:
        return [f"  {disk.path} was not measured: {disk.problem}"]
    ssh = f"rpiomega ssh {node} -- sudo"
    groups: dict[tuple[str, str], list[DiskItem]] = defaultdict(list)
    for item in disk.items:
        is_of_cluster = item.kind == model.DATA and item.owner.kind == owners.CLUSTER
        text, hint = ITEMS[model.STATE if is_of_cluster else item.kind]
        groups[text.format(name=_unit_title(item.owner), path=item.path), hint.format(ssh=ssh)].append(item)

    table = []
    rest = disk.used
    for (text, hint), items in sorted(groups.items(), key=lambda group: -_counted(group[1])):
        if _counted(items) >= SMALL or not _is_complete(items):
            table.append((_space(items), text, hint if _counted(items) >= WORTH_FREEING else ""))
            rest -= _counted(items)
    text = "snapshots, and copies of other nodes' apps" if disk.path == layout.POOL else "the rest"
    if not _is_complete(disk.items):
        text += ", with what was not counted"
    if table and rest >= SMALL:
        is_full = is_nearly_full(disk.free, disk.used + disk.free)
        table.append(
            (size(rest), text, f"on {node}: sudo du -xhd2 {shlex.quote(disk.path)} | sort -h" if is_full else "")
        )
    lines = [f"  {disk.path}: {size(disk.used)} used, {size(disk.free)} free"]
    width = max((len(text) for _, text, hint in table if hint), default=0)
    return lines + [f"  {amount:>9}  {text:<{width}}  {hint}".rstrip() for amount, text, hint in table]


def _footer(answers: Answers) -> list[str]:
    disks = [disk for resources in answers.values() for disk in resources.disks if not disk.problem]
    return [] if all(_is_complete(disk.items) for disk in disks) else ["", INCOMPLETE]


def _counted(items: Iterable[DiskItem]) -> int:
    return sum(item.size for item in items)


def _is_complete(items: Iterable[DiskItem]) -> bool:
    return all(item.is_complete for item in items)


def _space(items: Iterable[DiskItem]) -> str:
    values: list[float | None] = []
    for item in items:
        values.append(item.size)
        if not item.is_complete:
            values.append(None)
    return _total(values, size)


def _total(values: Sequence[float | None], unit: Callable[[float], str]) -> str:
    """Format a sum. If one of the values is unknown, the sum of the others is a lower bound."""
    known = sum(value or 0 for value in values)
    if None in values:
        return f">{unit(known)}" if known else UNKNOWN
    return unit(known) if known else "-"


def _known(value: float | None, unit: Callable[[float], str]) -> str:
    return UNKNOWN if value is None else unit(value)


def _used(total: int | None, free: int | None) -> str:
    if total is None or free is None:
        return UNKNOWN
    return f"{size(total - free)} of {size(total)}" if total else "none"


def _percent(value: float) -> str:
    return f"{value:.0f}%"
