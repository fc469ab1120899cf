"""Snapshots of an invented cluster, and a reader of the page, for the tests of the dashboard."""

import html
import math
import re
from dataclasses import replace
from types import SimpleNamespace

from omega.apps.model.naming import folder_of, label_of
from omega.backup.status import BackupState
from omega.health.facts.model import NodeFacts
from omega.health.monitoring.history import History
from omega.system import schema
from rpiomega.health.dashboard.snapshot import DashboardSnapshot
from rpiomega.health.status import view
from rpiomega.remote.ssh import SshError
from rpiomega.site.schema import Site

NOW, DAY = 1_798_372_800, 86400
ROLES = {"pi-1": ["master", "manager"], "pi-2": ["manager"], "pi-3": ["manager"], "pi-4": ["worker"]}
ADDRESSES = {name: f"192.168.1.{number}" for number, name in enumerate(ROLES, 10)}
MANAGERS = ("pi-1", "pi-2", "pi-3")
DB_LABEL = "rpiomega.volume.shop_db"  # on pi-2
INGRESS = {"address": "192.168.1.9", "domain": "example.org"}
TWELVE_APPS = {
    "pi-1": ["homeassistant", "mosquitto", "pihole", "vaultwarden"],
    "pi-2": ["immich", "nextcloud", "paperless", "wiki"],
    "pi-3": ["gitea", "kuma", "syncthing"],
    "pi-4": ["jellyfin"],
}


def site(**sections):
    """Return the site, with backups unless `sections` says otherwise."""
    nodes = {name: {"name": name, "address": ADDRESSES[name], "roles": roles} for name, roles in ROLES.items()}
    return Site.model_validate({"cluster": "home", "nodes": nodes, "backup": {"bucket": "home-backups"}, **sections})


def services(down):
    """Return the services as a manager lists them while the nodes `down` are off."""

    def service(*nodes, **more):
        running = [f"id-{node}" for node in nodes if node not in down]
        return {"running": len(running), "desired": len(nodes), "nodes": running, "stack": "shop", **more}

    return {
        "shop_web": service("pi-1", "pi-2", urls=["https://shop.local"], image="example/shop:1.2"),
        "shop_db": service("pi-2", data=[{"kind": "volume", "source": "shop_db"}], pins=[DB_LABEL]),
        "shop_worker": service("pi-3"),
        "dns": service("pi-4", stack="", ports=[{"number": 53, "protocol": "udp", "on_all_nodes": False}]),
        "rpiomega-ingress_traefik": service(*[node for node in MANAGERS if node not in down], stack="rpiomega-ingress"),
        "notes": service("pi-2", stack="notes", app_services=["web"], urls=["https://notes.local"])
        | {"data": [{"kind": "bind", "source": folder_of("notes")}], "pins": [label_of("notes")]},
    }


def facts(down=()):
    """Return the facts of the reachable nodes as JSON data. pi-4 has no temperature sensor."""
    has_quorum = len({*MANAGERS} - {*down}) >= 2
    nodes = [
        {"id": f"id-{name}", "name": name, "state": "down" if name in down else "ready", "leader": name == "pi-3"}
        | {"manager": name in MANAGERS, "reachable": name in MANAGERS and name not in down}
        | {"data": {DB_LABEL: "here", label_of("notes"): "here"} if name == "pi-2" else {}}
        for name in ROLES
    ]
    members = {
        name: {"state": "failed" if name in down else "alive", "server": name in MANAGERS, "address": address}
        for name, address in ADDRESSES.items()
    }
    result = {}
    for number, name in enumerate(ROLES, 1):
        lists_swarm = name in MANAGERS and has_quorum
        result[name] = {
            "swarm": {"state": "active", "manager": name in MANAGERS, "node_id": f"id-{name}"}
            | {"address": ADDRESSES[name], "cluster_id": "swarm1" if lists_swarm else ""},
            "nodes": nodes if lists_swarm else [],
            "deployed": services(down) if lists_swarm else {},
            "consul": {"members": members, "leader": ADDRESSES["pi-3"] if has_quorum else ""},
            "services": {"salt-minion": True, "salt-master": name == "pi-1"},
            "file_systems": {"/": {"free_mb": 6000 * number, "total_mb": 30000, "inodes": 90, "read_only": False}},
            "usage": {
                "load": 0.3 * number,
                "cores": 4,
                "memory_total": 4 * 10**9,
                "memory_available": number * 10**9 // 2,
            }
            | {"celsius": None if name == "pi-4" else 45 + 3 * number, "uptime": 12 * DAY},
        }
        if name in MANAGERS and not has_quorum:
            result[name]["last_known"] = {"dns": [], "notes": ["https://notes.local"], "shop": ["https://shop.local"]}
    app = {"version": "1", "services": {"web": {"state": "running"}}, "release": "notes 3.1", "deployed": NOW - 3 * DAY}
    result["pi-2"] |= {"apps": {"notes": app}, "memory": {"notes": 42 * 10**6}}
    return {name: entry for name, entry in result.items() if name not in down}


def backup():
    """Return the state of 20 nightly backups, of which the one five days ago has failed."""
    history = [{"ended": NOW - ago * DAY, "ok": ago != 5} for ago in reversed(range(20))]
    return BackupState(now=NOW, configured=True, state={"history": history, "success": NOW, "proven": NOW - 2 * DAY})


def history(down=()):
    """Return 24 hours of history, without the last two hours of the nodes `down`."""

    def series(name, mean, amplitude):
        values = [mean + amplitude * math.sin(index / 9 + int(name[-1])) * math.cos(index / 2) for index in range(96)]
        return values[:-8] + [None] * 8 if name in down else values

    shapes = {"Temperature": (50, 6), "Load": (0.8, 0.7), "Memory": (60, 5), "Disk": (50, 0)}
    by_metric = {metric: {name: series(name, *shape) for name in ROLES} for metric, shape in shapes.items()}
    del by_metric["Temperature"]["pi-4"]
    return History(DAY, by_metric)


def snapshot(down=(), reported=None, monitoring=True, **sections):
    """Return a snapshot in which the nodes `down` are off. `reported`: replaces the result of `facts`."""
    reported = facts(down) if reported is None else reported
    cluster = view.compose(
        site(monitoring={}, **sections) if monitoring else site(**sections),
        {name: replace(schema.decode(NodeFacts, entry, name), backup=backup()) for name, entry in reported.items()},
        {name: SshError("unreachable", f"no answer from {ADDRESSES[name]}", "switch it on") for name in down},
    )
    cluster.now = NOW
    return DashboardSnapshot(cluster, history(down) if monitoring else History())


def twelve_apps(down=()):
    """Return the snapshot of a household with TWELVE_APPS. Of these, vaultwarden has a standby on pi-2."""
    reported = facts(down)
    deployed = {name: entry for name, entry in services(down).items() if name == "rpiomega-ingress_traefik"}
    for node, names in TWELVE_APPS.items():
        running = [] if node in down else [f"id-{node}"]
        for name in names:
            deployed[name] = {"running": len(running), "desired": 1, "nodes": running, "app_services": ["web"]}
            deployed[name] |= {"data": [{"kind": "bind", "source": folder_of(name)}], "pins": [label_of(name)]}
            if name != "mosquitto":
                deployed[name]["urls"] = [f"https://{name}.example.org", f"https://{name}.local"]
        if running:
            reported[node]["apps"] = {name: _running_app(name) for name in names}
            reported[node]["memory"] = {name: len(name) * 23 * 10**6 for name in names}
    for entry in reported["pi-3"]["nodes"]:
        entry["data"] = {label_of(name): "here" for name in TWELVE_APPS[entry["name"]]}
    for node in reported.keys() & MANAGERS:
        replica = {"primary": "pi-1", "standby": "pi-2", "leased": node == "pi-1", "copy_age": 40}
        reported[node] |= {"deployed": deployed, "pool": {"apps": {"vaultwarden": replica}}}
    return snapshot(down, reported, ingress=INGRESS)


def _running_app(name):
    ports = {"mosquitto": ["1883/tcp"], "pihole": ["53/tcp", "53/udp", "127.0.0.1:4711/tcp"]}
    services = {"web": {"state": "running", "ports": ports.get(name, [])}}
    return {"version": "1", "services": services, "release": f"{name} latest", "deployed": NOW - 3 * DAY}


def live_page(html=lambda _host: "the page", icon=lambda _host: ""):
    """Return a stand-in for the server's LivePage."""
    return SimpleNamespace(html=html, icon=icon)


def without_script(page):
    """Return a live page in a form that a browser can show from a file."""
    return re.sub("<script>.*</script>", "", page, flags=re.DOTALL)


def shortcuts(page):
    """Return the target of each icon of the home screen by its label."""
    links = re.findall(r'<a class="shortcut [^>]*href="(.*?)".*?"label">(.*?)<', page, re.DOTALL)
    return {label: target for target, label in links}


def sections(page):
    """Return the text of each section of a page by its ID."""
    markup = re.findall(r'<section id="(\w+)"[^>]*>(.*?)</section>', page, re.DOTALL)
    return {name: " ".join(html.unescape(re.sub("<[^>]*>", "", content)).split()) for name, content in markup}


def tiles(page):
    """Return the text of each tile of a page, without its name, by that name."""
    texts = [" ".join(re.sub("<[^>]*>", " ", tile).split()) for tile in re.findall("<article.*?</article>", page, re.S)]
    return dict(text.split(" ", 1) for text in texts)
