"""Renders a snapshot as one HTML document that needs no other file."""

from __future__ import annotations

import base64
import datetime
import hashlib
import time
from collections import Counter
from dataclasses import dataclass, field
from importlib import resources

import jinja2
from markupsafe import Markup

from omega.backup.status import BackupState
from omega.health.facts.model import NodeFacts
from rpiomega.backup import target_findings
from rpiomega.backup.findings import backup_cells
from rpiomega.health.dashboard import apps, gauges, shortcuts, timeline
from rpiomega.health.dashboard.snapshot import DashboardSnapshot
from rpiomega.health.status import new_data
from rpiomega.health.status.app_state import State
from rpiomega.health.status.evaluate import evaluate
from rpiomega.health.status.view import ClusterView
from rpiomega.output import report
from rpiomega.output.finding import Finding, grouped

BACKUP_DAYS = 30
REFRESH_INTERVAL = 15  # seconds
RELOAD_INTERVAL = 10  # seconds, for the page of an unavailable app
LOGO_SIZES = (192, 512)  # pixels, of templates/logo-SIZE.png; Chromium installs a page that has these two


def _asset(name: str) -> Markup:
    return Markup((resources.files(__package__) / "templates" / name).read_text(encoding="utf-8"))


def _csp_hash(text: str) -> str:
    return f"'sha256-{base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()}'"


STYLE = _asset("page.css") + _asset("home.css")
SCRIPT = _asset("icons.js") + _asset("refresh.js")
CONTENT_SECURITY_POLICY = (
    f"default-src 'none'; style-src {_csp_hash(STYLE)}; script-src {_csp_hash(SCRIPT)}; connect-src 'self'; "
    "img-src 'self' data:; manifest-src 'self'; base-uri 'none'; form-action 'self'"
)


def _printable(value: object) -> object:
    """Escape control characters, bidi overrides and invalid UTF-8, which HTML escaping leaves alone."""
    return report.printable(value) if isinstance(value, str) and not isinstance(value, Markup) else value


_TEMPLATES = jinja2.Environment(
    loader=jinja2.PackageLoader(str(__package__)),
    autoescape=True,
    finalize=_printable,
    undefined=jinja2.StrictUndefined,
    trim_blocks=True,
    lstrip_blocks=True,
)
_TEMPLATES.filters.update(age=report.age, local=report.local)
_TEMPLATES.filters["clock"] = lambda seconds, pattern: time.strftime(pattern, time.localtime(seconds))
_TEMPLATES.globals.update(style=STYLE, policy=CONTENT_SECURITY_POLICY)


@dataclass(frozen=True)
class Summary:
    """The cluster in short. `severity`: ``ok``, ``warning`` or ``error``; `state` and `margin` are sentences."""

    severity: str
    state: str
    margin: str


@dataclass(frozen=True)
class NodeRow:
    """A node of the site file.

    :param severity: ``ok``, ``warning``, ``error``, or ``off`` if the node is not expected to work
    :param state: its role in the swarm, or why it is not in service
    :param current: by the keys of `gauges.METRICS`, like `plots`
    """

    name: str
    severity: str
    state: str
    address: str
    uptime: float | None = None
    current: dict[str, gauges.Gauge] = field(default_factory=dict)
    plots: dict[str, gauges.Plot | None] = field(default_factory=dict)


@dataclass(frozen=True)
class BackupDay:
    """A day in a node's strip. `result`: ``ok``, ``failed`` or ``none``; `proven`: the day of the last passed drill."""

    date: datetime.date
    result: str
    proven: bool


def render(snapshot: DashboardSnapshot, live: bool, host: str = "") -> str:
    """Return the page.

    :param live: include the script that refreshes the page and loads the apps' own icons from its server
    :param host: the name under which the page was requested
    """
    cluster = snapshot.cluster
    findings = evaluate(cluster)
    groups = grouped(findings)
    causes = [cause for cause, _ in groups]
    offline = [finding.node for finding in findings if finding.check == "unreachable"]
    tiles = apps.tiles(cluster)
    by_app = {tile.name: shortcuts.of_tile(tile, cluster.site.ingress.domain, host) for tile in tiles}
    nodes = [_node_row(snapshot, name) for name in cluster.site.all_nodes]
    measured = {name for node in nodes for name, gauge in node.current.items() if gauge.value is not None}
    backed_up = cluster.site.backed_up if cluster.site.backup.enabled else []
    return _TEMPLATES.get_template("page.html").render(
        script=SCRIPT if live else "",
        refresh_interval=REFRESH_INTERVAL,
        snapshot=snapshot,
        cluster=cluster,
        summary=summarize(cluster, causes, offline, tiles),
        tiles=tiles,
        shortcuts=by_app,
        home_icons=shortcuts.home_screen(cluster, tiles, by_app),
        unused_settings=shortcuts.unused_settings(cluster, by_app),
        findings=groups,
        events=timeline.entries(snapshot),
        event_days=timeline.DAYS,
        metrics={name: metric for name, metric in gauges.METRICS.items() if name in measured},
        nodes=nodes,
        folded=_folded_nodes(cluster, nodes, findings),
        backup_targets=target_findings.summary(cluster.site, cluster.backups),
        backup_days=BACKUP_DAYS,
        backups={
            name: (backup_days(cluster.backups.get(name), cluster.now), *backup_cells(cluster.backups.get(name)))
            for name in backed_up
        },
    )


def manifest(name: str) -> dict[str, object]:
    """Return the web app manifest, with which a phone installs the page under a name."""
    icons = [
        {"src": f"/logo-{size}.png", "sizes": f"{size}x{size}", "type": "image/png", "purpose": "any maskable"}
        for size in LOGO_SIZES
    ]
    return {"name": name, "start_url": "/", "display": "standalone", "background_color": "#0f1217", "icons": icons}


def notice(kind: str, host: str, **values: object) -> str:
    """Return a small page in place of `host`.

    :param kind: ``login`` with `failed` and `wait` (seconds), or ``unavailable`` with `dashboard` and `forecast`
    """
    return _TEMPLATES.get_template(f"{kind}.html").render(host=host, reload_interval=RELOAD_INTERVAL, **values)


def summarize(cluster: ClusterView, causes: list[Finding], offline: list[str], tiles: list[apps.Tile]) -> Summary:
    """Return the state of the cluster in one sentence, and its failure tolerance in another.

    :param causes: the first finding of each group that the page lists
    :param offline: the names of the nodes that are unreachable and should not be
    """
    if not cluster.facts and not cluster.busy:
        return Summary("error", "No node is reachable.", "")
    severity, state = _state(causes, offline, tiles)
    return Summary(severity, state, _margin(cluster))


def _state(causes: list[Finding], offline: list[str], tiles: list[apps.Tile]) -> tuple[str, str]:
    """Return the severity and the state of a `Summary`."""
    down = [tile.name for tile in tiles if tile.severity == "error"]
    if outages := _sentence(_clause(offline, "node", "offline"), _clause(down, "app", "down")):
        return "error", outages
    degraded = [tile.name for tile in tiles if tile.state is State.DEGRADED]
    stopped = [tile.name for tile in tiles if tile.state is State.STOPPED]
    remark = _sentence(_clause(degraded, "app", "degraded"), _clause(stopped, "app", "stopped"))
    totals = Counter(finding.severity for finding in causes)
    if totals["error"]:
        return "error", f"{report.count(totals['error'], 'error')}. {remark}".rstrip()
    if totals["warning"]:
        return "warning", f"Running, with {report.count(totals['warning'], 'warning')}. {remark}".rstrip()
    if remark:
        return "warning" if degraded else "ok", remark
    is_backing_up = any(finding.check == new_data.PENDING for finding in causes)
    return "ok", "Backing up new apps." if is_backing_up else "All well."


def _clause(names: list[str], noun: str, state: str) -> str:
    if len(names) > 1:
        return f"{report.count(len(names), noun)} are {state}"
    return f"{names[0]} is {state}" if names else ""


def _sentence(*clauses: str) -> str:
    return f"{', and '.join(filter(None, clauses))}." if any(clauses) else ""


def _margin(cluster: ClusterView) -> str:
    quorums = [quorum for quorum in (cluster.swarm, cluster.consul) if quorum.total]
    if not quorums:
        return ""
    if not all(quorum.is_met for quorum in quorums):
        return "The quorum is lost."
    if all(quorum.total == 1 for quorum in quorums):
        return "The cluster depends on its only manager."
    tolerance = min(quorum.failure_tolerance for quorum in quorums)
    if not tolerance:
        return f"The cluster does not survive the loss of {'another' if cluster.offline_manager else 'a'} manager."
    return f"The cluster itself survives the loss of {'one node' if tolerance == 1 else f'{tolerance} nodes'}."


def _folded_nodes(cluster: ClusterView, nodes: list[NodeRow], findings: list[Finding]) -> set[str]:
    """Return the nodes whose rows show only on request: in a large cluster, the workers without a problem."""
    if len(nodes) <= report.MAX_LISTED_NODES:
        return set()
    exceptions = {finding.node for finding in findings} | {node.name for node in cluster.site.managers}
    for node in nodes:
        if node.severity != "ok" or any(gauge.is_high for gauge in node.current.values()):
            exceptions.add(node.name)
    return {node.name for node in nodes} - exceptions


def _node_row(snapshot: DashboardSnapshot, name: str) -> NodeRow:
    cluster = snapshot.cluster
    address = cluster.site.all_nodes[name].address
    if name not in cluster.site.nodes:
        return NodeRow(name, "off", "no instance", address)
    facts = cluster.facts.get(name, NodeFacts())
    if name in cluster.maintenance:
        severity = "off"
        state = "in maintenance"
    elif name in cluster.unreachable:
        severity = "error"
        state = "busy" if name in cluster.busy else "offline"
    else:
        in_service = facts.swarm.state == "active" or not cluster.site.swarm.enabled
        severity = "ok" if in_service else "warning"
        state = cluster.swarm_role(name)
    current = gauges.current(facts)
    plots = {
        metric: gauges.plot(snapshot.history.series.get(metric, {}).get(name, []), gauge.limit)
        for metric, gauge in current.items()
    }
    is_known = name in cluster.facts or any(plots.values())
    return NodeRow(name, severity, state, address, facts.usage.uptime, current if is_known else {}, plots)


def backup_days(backup: BackupState | None, now: float) -> list[BackupDay]:
    """Return the last BACKUP_DAYS days in local time, the oldest first; [] if the state is unknown.

    A day with a successful backup is ``ok``, even if another run of that day failed.
    """
    if not backup:
        return []

    def day(timestamp: float) -> tuple[int, ...]:
        return time.localtime(timestamp)[:3]  # a node can report a year that `datetime` refuses

    runs = backup.state.get("history") or []
    results = {day(run["ended"]): "failed" for run in runs if not run["ok"]}
    results |= {day(run["ended"]): "ok" for run in runs if run["ok"]}
    results[day(backup.state.get("success") or 0)] = "ok"  # on a restored node, this run is not in the history
    proven = day(backup.state.get("proven") or 0)
    dates = [datetime.date.fromtimestamp(now) - datetime.timedelta(ago) for ago in reversed(range(BACKUP_DAYS))]
    return [
        BackupDay(date, results.get(date.timetuple()[:3], "none"), date.timetuple()[:3] == proven) for date in dates
    ]
