"""Gathers the sections of a bug report, and writes its file. A part that fails is replaced by its error."""

from __future__ import annotations

import contextlib
import importlib.metadata
import platform
import re
import socket
import time
import traceback
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import psutil

from omega.health.facts.model import NodeFacts
from omega.health.facts.report import shown_address
from omega.system import files, input_limits, process
from rpiomega import paths, revision, version
from rpiomega.errors import BadInput, Stopped
from rpiomega.health.bug_report import history, nodes, phrases, site_settings
from rpiomega.health.doctor.run import Diagnosis, diagnose
from rpiomega.output.finding import grouped
from rpiomega.output.report import escaped, size
from rpiomega.remote.session import COMMAND_LOG, Session
from rpiomega.site import SiteError

MAX_LINE = 400  # characters in the file
MAX_FINDINGS = 60
PROGRAM_TIMEOUT = 10  # seconds
INTRODUCTION = (
    "This file has only known fields, such as versions, the names of your nodes and the addresses in your home",
    f"network. Of each error message it has only known phrases; {phrases.GAP} stands for the rest.",
)


class BugReport:
    """One report: call `write`, and then `diagnosis`."""

    def __init__(self, session: Session):
        self.session = session
        self._diagnosis: Diagnosis | None = None
        self._error: Exception | None = None
        self._site_text = ""
        if not session.no_site:
            with contextlib.suppress(OSError):  # loading the site reports it
                self._site_text = input_limits.read(session.site_file).decode(errors="replace")
        self._nodes: dict[str, nodes.NodeReport] = {}

    def write(self, patterns: Sequence[str], folder: Path) -> Path:
        """Examine the nodes that match `patterns`, and write the report into `folder` with mode 0600; return its path.

        :raises Stopped: the user interrupted the command
        :raises OSError: the file cannot be written
        """
        # The logs come first: the examination adds to them.
        logs = self._read_logs()
        runs = history.command_runs(logs.pop(Path(COMMAND_LOG).stem, []))
        self._examine(patterns)
        lines = [
            f"# rpiomega report of {time.strftime('%Y-%m-%d %H:%M:%S')}",
            "",
            *INTRODUCTION,
            *_section("Workstation", _table(_workstation())),
            *_section("Site", self._site()),
            *_section("Set-up times", history.describe_set_up(runs, logs)),
            *_section("Last errors of commands", history.describe_errors(runs)),
            *_section("Findings", self._findings()),
        ]
        for name in self._nodes or logs:
            lines += self._node_section(name, logs.get(name, []))
        file = folder / time.strftime("rpiomega-report-%Y%m%d-%H%M%S.txt")
        files.write(str(file), "".join(f"{_shortened(escaped(line))}\n" for line in lines), mode=0o600)
        return file

    def diagnosis(self) -> Diagnosis:
        """Return the doctor's result, or raise the error that has prevented it, such as a SiteError."""
        if self._error:
            raise self._error
        assert self._diagnosis
        return self._diagnosis

    def _read_logs(self) -> dict[str, list[history.Entry]]:
        """Return the entries of each log by its name. The site file may be invalid, so it is only searched."""
        cluster = re.search(r"""(?m)^[^#\n]*\bcluster: *["']?([\w-]+)""", self._site_text)
        folder = self.session.log_dir or (paths.logs(cluster[1]) if cluster else None)
        return {log.stem: history.read(log) for log in sorted(folder.glob("*.log"))} if folder else {}

    def _examine(self, patterns: Sequence[str]) -> None:
        session = self.session
        try:
            names = session.select(patterns)
            self._nodes = nodes.gather(session, names)
            self._diagnosis = diagnose(session, names)
        except Stopped:
            raise
        except Exception as error:  # noqa: BLE001 - it may be the very bug to report; `diagnosis` raises it
            self._error = error

    def _site(self) -> Iterator[str]:
        if isinstance(self._error, SiteError):
            for problem in self._error.problems[:MAX_FINDINGS]:
                yield site_settings.describe_problem(problem)
        elif self._nodes:
            yield from _table(site_settings.describe(self._site_text))

    def _findings(self) -> Iterator[str]:
        if self._diagnosis:
            for finding, _ in grouped(self._diagnosis.findings)[:MAX_FINDINGS]:
                yield f"{finding.severity}: {finding.node}: {finding.check}: {phrases.known(finding.message)}"
        elif isinstance(self._error, SiteError):
            yield "The nodes were not examined, because the site file is invalid."
        elif isinstance(self._error, BadInput):
            yield f"The nodes were not examined: {phrases.known(self._error.message)}"
        elif self._error:
            yield "The doctor has crashed:"
            yield from history.traceback_lines("".join(traceback.format_exception(self._error)))

    def _node_section(self, name: str, log: list[history.Entry]) -> list[str]:
        report = self._nodes.get(name, nodes.NodeReport())
        facts = report.facts
        if not report.has_agent:
            facts = history.known_facts(log) | {label: text for label, text in facts.items() if text}
        if self._diagnosis and name in self._diagnosis.facts:
            facts = facts | _measurements(self._diagnosis.facts[name])
        failures = list(history.describe_failures(log))
        lines = _table(facts)
        for title, errors in (("Last failures of steps and states:", failures), ("Journal:", report.errors)):
            if errors:
                lines += ["", title, *(f"  {line}" for line in errors)]
        return _section(f"Node {name}", lines)


def _workstation() -> dict[str, str]:
    system = platform.platform()
    with contextlib.suppress(OSError):
        system = f"{platform.freedesktop_os_release()['PRETTY_NAME']}, {system}"
    libraries = []
    for name in ("click", "pydantic", "rich", "cryptography", "salt"):
        with contextlib.suppress(importlib.metadata.PackageNotFoundError):
            libraries.append(f"{name} {importlib.metadata.version(name)}")
    return {
        "rpiomega": f"{version.text()}, {'a checkout' if paths.checkout() else 'an installed package'}",
        "formula": f"digest {revision.digest()[:12]}",
        "system": system,
        "addresses": ", ".join(_own_addresses()),
        "Python": f"{platform.python_version()} with {', '.join(libraries)}",
        "SSH": _program_version("ssh", "-V"),
        "git": _program_version("git", "--version"),
        "Docker": _program_version("docker", "--version"),
        "Compose": _program_version("docker", "compose", "version"),
    }


def _own_addresses() -> Iterator[str]:
    """Yield this machine's IPv4 addresses, which show if it is in another network than the nodes."""
    for name, addresses in psutil.net_if_addrs().items():
        for address in addresses:
            if address.family == socket.AF_INET and not name.startswith(("lo", "br-", "docker")):
                yield shown_address(address.address)


def _program_version(*command: str) -> str:
    result = process.run(list(command), PROGRAM_TIMEOUT)
    return "not installed" if result.returncode else process.last_line(result.stdout + result.stderr)


def _measurements(facts: NodeFacts) -> dict[str, str]:
    """Return the doctor's measurements. They matter also when they are within its limits."""
    latency = facts.latency
    disks = [
        f"{'/' if path == '/' else 'another disk'} {size(disk.free_mb * 1e6)} of {size(disk.total_mb * 1e6)}"
        for path, disk in facts.file_systems.items()
        if disk.is_system
    ]
    speed = f"median {latency.median_ms} ms, slowest {latency.slowest_ms} ms"
    heat = "no sensor" if facts.power.celsius is None else f"{facts.power.celsius:.0f} degrees Celsius"
    synchronized = "synchronized" if facts.clock.synchronised else "not synchronized"
    return {
        "free space": ", ".join(disks),
        "4 KiB write": phrases.known(latency.error) or speed,
        "power": f"throttled={facts.power.throttled:#x}, {heat}",
        "clock": f"{synchronized}, {facts.clock.offset:+.1f} s from the workstation's",
    }


def _section(title: str, lines: Iterable[str]) -> list[str]:
    return ["", f"## {title}", "", *(list(lines) or ["none"])]


def _table(facts: dict[str, str]) -> list[str]:
    return [f"{label:<15} {text}" for label, text in facts.items() if text]


def _shortened(line: str) -> str:
    """Return at most about MAX_LINE characters. The cause of an error may be at either end."""
    return line if len(line) <= MAX_LINE else f"{line[: MAX_LINE // 2]} ... {line[-MAX_LINE // 2 :]}"
