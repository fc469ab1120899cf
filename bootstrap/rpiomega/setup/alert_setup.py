"""Where the alerts of a new site go: the owner's answer to `rpiomega init`, on its way to the master."""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from omega.agent.step import Step
from omega.health.monitoring.alerts import ReceiverSecret
from rpiomega.errors import BadInput
from rpiomega.remote.session import Session
from rpiomega.setup.scan.run import SshLogin, run_script
from rpiomega.site import Site, SiteNode, pending
from rpiomega.site.monitoring import MONITORING_MASTER_MEMORY_MB

URL_FILE = "ntfy-url"
# Printable ASCII without quotes and backslashes: a subset of what omega.cluster.secrets.alerts accepts.
_TOPIC_URL = re.compile(r"https?://[\w.:@\[\]-]+(/[\w.~-]+)*/[\w-]{1,64}(\?[\w.~%=&+-]+)?", re.ASCII)


def parse_url(text: str) -> str:
    """Return the URL of an ntfy topic, as people copy it from the app. Raise BadInput, which never quotes it."""
    url = text.strip().strip("\"'").rstrip("/")
    scheme, _, rest = url.rpartition("://")
    url = f"{scheme.lower() or 'https'}://{rest}"
    if not _TOPIC_URL.fullmatch(url):
        hint = "give one line such as https://ntfy.sh/TOPIC; a topic has up to 64 letters, digits, - and _"
        raise BadInput("that is not the URL of an ntfy topic", hint)
    return url


def monitoring_section(site: Site, login: SshLogin) -> dict[str, object]:
    """Return the section `monitoring` for the boards' memory, with ntfy as its receiver."""
    with ThreadPoolExecutor(len(site.nodes)) as pool:
        memory = dict(zip(site.nodes, pool.map(lambda node: _memory_mb(login, node), site.nodes.values()), strict=True))
    section: dict[str, object] = {"alerts": {"ntfy": URL_FILE}}
    if memory.pop(site.master.name) >= MONITORING_MASTER_MEMORY_MB:
        return section
    if not memory:
        return section | {"history": False}
    return section | {"node": max(memory, key=lambda name: memory[name])}


def _memory_mb(login: SshLogin, node: SiteNode) -> int:
    """Return the memory of a board before its bootstrap; 0 if the owner's key does not admit to it."""
    result = run_script(node.host or node.address, login, "cat /proc/meminfo")
    total = re.search(r"^MemTotal: +(\d{1,12}) kB$", result.stdout if result else "", re.MULTILINE)
    return int(total[1]) // 1024 if total else 0


def pending_file(session: Session) -> str:
    """Return the name of the receiver's file whose URL still waits on the workstation, or ""."""
    return session.site.monitoring.alerts.ntfy if pending.read(session.site_file).alert_url else ""


def master_steps(session: Session) -> list[Step[Any]]:
    """Return the step that gives the master the URL from `rpiomega init`, if one waits."""
    file = pending_file(session)
    return [ReceiverSecret(file, pending.read(session.site_file).alert_url)] if file else []
