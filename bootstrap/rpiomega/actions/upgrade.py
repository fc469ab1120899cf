"""`rpiomega upgrade`: run the upgrade on the Salt master, show its steps, and reboot the master when its turn comes.

The run itself is `upgrade.run` of the formula, which needs no workstation. If this command is interrupted, the run ends
before its next step; the same command resumes it.
"""

from __future__ import annotations

import json
import queue
import re
import threading
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from rpiomega.errors import NodeError, Stopped
from rpiomega.node.steps.formula import SiteFile
from rpiomega.provision import preflight
from rpiomega.provision.reboot import reboot
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote, classify, shell
from rpiomega.site import Site

LOG = "/var/log/rpiomega/upgrade.log"  # on the master
# Sections that a dry run takes from this site file if the master has an older one.
SECTIONS = {"docker", "consul", "b2"}


@dataclass(frozen=True)
class Options:
    """What the user asked for; `what`: docker, consul, b2, os, or all."""

    what: str = "all"
    canary: str = ""
    skip: tuple[str, ...] = ()
    reboot: bool = True
    backup: bool = True
    by: str = ""


class Upgrade:
    """One run. `remote` is the connected master."""

    def __init__(self, session: Session, options: Options):
        self.site, self.site_file, self.options = session.site, session.site_file, options
        self.remote: Remote = session.master().remote
        self.error: BaseException | None = None
        self._events: dict[str, queue.Queue[dict[str, Any] | BaseException | None]] = {}
        self._last: dict[str, str] = {}

    # -- before --------------------------------------------------------------------------------------------

    def bring_site(self, dry_run: bool) -> bool:
        """Copy the site file to the master; return whether the master's differed. Raise NodeError if it is refused."""
        name = self.site.master.name
        for error, _ in preflight.refusals(self.site, {name: preflight.membership(self.remote)}).values():
            raise error
        step = SiteFile(self.site_file.read_text(encoding="utf-8"))
        return bool(Node(self.remote).steps([step], dry_run)[SiteFile].diff)

    def plan(self) -> dict[str, Any]:
        """Return what a run would do: `steps`, and `problems` that hinder it."""
        site = self.site.model_dump(mode="json", include=SECTIONS) if self.bring_site(dry_run=True) else None
        found: dict[str, Any] = {}
        for event in self._stream(test=True, **({"site": site} if site else {})):
            if event["event"] == "failed":
                raise NodeError(event["cause"], event["hint"], "upgrade")
            found = event if event["event"] == "end" else found
        return found

    # -- the run -------------------------------------------------------------------------------------------

    def run(self, bulk: Bulk) -> bool:
        """Upgrade all nodes, of which `bulk` has a row each; return False if interrupted."""
        self._events = {name: queue.Queue() for name in bulk.rows}
        driver = threading.Thread(target=self._drive, daemon=True)
        driver.start()
        finished = bulk.run(self._row, self.remote.pool.cancel)
        driver.join()
        return finished

    def _row(self, row: Row) -> None:
        """Show the events of one node until its turn has ended."""
        while True:
            event = self._events[row.name].get()
            if not row.step:
                row.began = time.monotonic()  # until now it has waited for its turn
            if event is None:
                return
            if isinstance(event, BaseException):
                raise event
            row.event(event)

    def _drive(self) -> None:
        """Run the upgrade, again after each reboot of the master, and give each event to its node's row."""
        at = master = self.site.master.name
        error: BaseException | None = None
        try:
            again = True
            while again:
                again = False
                for event in self._stream():
                    at = event.get("node") or master
                    at = at if at in self._events else master
                    again |= self._one(event, at)
                if again:
                    self._reboot(master)
        except BaseException as raised:  # noqa: BLE001 - `_row` raises it for the node where it happened
            error = self.error = raised
        for name, events in self._events.items():
            rest = Stopped() if error and name in self._last else None
            events.put(error if name == at else rest)

    def _one(self, event: dict[str, Any], name: str) -> bool:
        """Pass one event to a node's row; return whether the master has to be rebooted before the run can continue."""
        kind = event["event"]
        if kind == "plan":
            self._last = {step["node"] or self.site.master.name: step["action"] for step in event["steps"]}
            for idle in set(self._events) - set(self._last):
                self._events[idle].put(None)
        elif kind == "start":
            self._events[name].put(event)
        elif kind == "done":
            self._events[name].put({**event, "status": "done", "diff": [], "notes": []})
            if name != self.site.master.name and event["step"] == self._last.get(name):
                self._events[name].put(None)
        elif kind == "note":
            self._events[name].put({"event": "log", "text": event["text"]})
        elif kind == "failed":
            raise NodeError(event["cause"], event["hint"])
        elif kind == "end":
            if event.get("stopped"):
                raise Stopped
            return bool(event.get("reboot"))
        return False

    def _reboot(self, name: str) -> None:
        """Reboot the master. The run has ended for that, and is started again afterwards."""
        events, began = self._events[name], time.monotonic()
        self.remote = reboot(self.remote, self.site.nodes[name], self.site.network.manage)
        seconds = round(time.monotonic() - began, 1)
        events.put({"event": "done", "step": "reboot", "status": "done", "seconds": seconds, "diff": [], "notes": []})

    def _stream(self, **more: Any) -> Iterator[dict[str, Any]]:
        """Start `upgrade.run` on the master; yield its events. Raise SshError, Stopped; NodeError if it breaks off."""
        options = self.options
        arguments = {
            "canary": options.canary,
            "skip": ",".join(options.skip),
            "reboot": options.reboot,
            "backup": options.backup,
            "by": options.by,
            "follow": True,
            **more,
        }
        words = [f"{key}={json.dumps(value)}" for key, value in arguments.items() if value != ""]
        command = shell("salt-call", "--out=json", "--log-level=error", "upgrade.run", options.what, *words)
        process = self.remote.start(self.remote.as_root(command), looks=bool(more.get("test")))
        errors: list[bytes] = []
        reader = threading.Thread(target=lambda: errors.append(process.stderr.read()), daemon=True)  # type: ignore[union-attr]
        reader.start()
        ended = False
        try:
            for line in process.stdout or ():
                try:
                    event = json.loads(line)
                    ended |= event["event"] in ("end", "failed")
                except (ValueError, KeyError, TypeError):
                    continue  # output of a login script
                yield event
        except KeyboardInterrupt:
            self.remote.pool.cancel()
            raise
        finally:
            process.wait()
            self.remote.ended(process)
        reader.join(timeout=5)
        said = b"".join(errors).decode(errors="replace").strip()
        if ended:
            return
        if self.remote.pool.stop.is_set():
            raise Stopped
        if process.returncode == 255:
            raise classify(said, self.remote.at, self.remote.pool.settings)
        last = (said.splitlines() or ["it said nothing"])[-1]
        if "is not available" in said:
            raise NodeError("the master does not know upgrade.run yet", "rpiomega bootstrap, then apply the states")
        raise NodeError(f"the run on the master ended with exit code {process.returncode}: {last}", f"see {LOG} there")


def salt_turns(site: Site, canary: str, skip: Iterable[str]) -> list[tuple[str, ...]]:
    """Return the groups of nodes that get a new Salt one after the other: master and canary, then the others.

    The master is first because no minion may be newer than the master.
    """
    first = dict.fromkeys(filter(None, [site.master.name, canary]))
    rest = [name for name in site.nodes if name not in first and name not in skip]
    return [tuple(names) for names in (first, rest) if names]


def salt_line(row: Row) -> str:
    """Return in one line what a dry run of the bootstrap has found of a node's Salt."""
    found = row.diffs.get("salt", [])
    if found:
        return next((line for line in found if re.fullmatch(r"salt \S+ -> \S+", line)), found[0])
    others = ", ".join(row.diffs)
    return f"Salt stays, other steps of the bootstrap have changes: {others}" if others else "nothing to do"


def lines(steps: list[dict[str, Any]], names: Iterable[str] = ()) -> list[str]:
    """Return the steps for people: what, on which node, why, and below it each service that stops meanwhile.

    :param names: nodes that were looked at: those without a step have nothing to do
    """
    if not steps:
        return ["nothing to do"]
    busy = {step["node"] for step in steps}
    idle = [name for name in names if name not in busy]
    width = max(map(len, [*busy, *idle]))
    found = []
    for step in steps:
        found.append(f"{step['action']:<9} {step['node']:<{width}}  {step['why']}".rstrip())
        found += [f"{'':<11}{'':<{width}}service {name} pauses: {why}" for name, why in step["pauses"].items()]
    return found + [f"{'':<9} {name:<{width}}  nothing to do" for name in idle]
