"""The section ``report``: a board's lines in a bug report. It works on a blank board, and on a damaged one."""

from __future__ import annotations

import contextlib
import functools
import ipaddress
import os
import platform
import re
from collections.abc import Callable, Iterator

from omega.agent import api
from omega.agent.board import Board
from omega.board import boot_files, usage
from omega.board.formula import formula_tree
from omega.board.network import links, rollback
from omega.board.network.static_address import detect_stack
from omega.board.salt import salt_onedir, salt_pip
from omega.health.facts import consul, journal
from omega.health.facts.model import FactsRequest, ReportFacts
from omega.health.facts.swarm import Engine, swarm_status
from omega.system import apt, consul_agent, job, layout, process, systemctl, units
from omega.system.errors import Failure

MAX_ERRORS = 300  # the newest of each source
LOCAL_NETWORKS = ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "127.0.0.0/8", "169.254.0.0/16")
_INTERFACE = re.compile(r"(eth|end|eno|enp|ens|wlan)\w{1,4}")  # other names may have the MAC address
_BOOT_FLAG = re.compile(r"\b(?:systemd\.unified_)?(?:cgroup\w*|psi|swapaccount)=[\w,]+")


def read(board: Board, request: FactsRequest, engine: Engine) -> ReportFacts:
    """Return the section. A line that cannot be read fails no other."""
    readers: dict[str, Callable[[Board], str]] = {
        "board": _hardware,
        "system": _system,
        "load": _load,
        "storage": _storage,
        "boot flags": _boot_flags,
        "network": _network,
        "address change": _address_change,
        "packages": _packages,
        "Salt": _salt,
        "Docker": functools.partial(_docker, engine),
        "Consul": _consul,
        "formula": _formula,
        "failed units": _failed_units,
    }
    report = ReportFacts()
    # The output of the commands would otherwise go to the workstation's log, with the secrets still in it.
    with job.unlogged():
        for label, read_line in readers.items():
            with _noting_problem(report, label):
                report.safe_lines[label] = read_line(board)
        with _noting_problem(report, "journal"):
            report.journal_errors.extend(_errors(board))
    return report


@contextlib.contextmanager
def _noting_problem(report: ReportFacts, label: str) -> Iterator[None]:
    try:
        yield
    except (Failure, OSError, ValueError, LookupError) as error:
        report.unreadable[label] = str(getattr(error, "message", error))


def shown_address(text: str) -> str:
    """Return an address, with or without a prefix length, if it has a meaning only in a home network; else a remark."""
    with contextlib.suppress(ValueError):
        if any(ipaddress.IPv4Interface(text).ip in ipaddress.IPv4Network(network) for network in LOCAL_NETWORKS):
            return text
    return "(no private IPv4 address)"


def _hardware(board: Board) -> str:
    used = usage.read(board)
    model = "a container" if board.container() else board.model() or "unknown model"
    return f"{model}, {units.count(used.cores or 0, 'core')}, {units.size(used.memory_total or 0)} of memory"


def _system(board: Board) -> str:
    # Raspberry Pi OS calls itself Debian; this file has the date of its image.
    image = (board.read("/etc/rpi-issue") or "").partition("\n")[0]
    kernel = f"Linux {platform.release()} {platform.machine()}, {os.sysconf('SC_PAGE_SIZE') // 1024}K pages"
    parts = [board.release().get("PRETTY_NAME"), image, board.architecture(), kernel]
    return ", ".join([*filter(None, parts), f"Python {platform.python_version()}"])


def _load(board: Board) -> str:
    used = usage.read(board)
    parts = [
        f"booted {units.age(used.uptime or 0)} ago",
        f"load average {used.load}",
        f"{units.size(used.memory_available or 0)} of memory available",
    ]
    # The microseconds for which all tasks have waited (accounting/psi.rst in the kernel's documentation).
    if waited := re.search(r"full .*total=(\d+)", board.read("/proc/pressure/io") or ""):
        parts.append(f"stalled by I/O for {units.short_age(int(waited[1]) / 1e6)} since the boot")
    return ", ".join(parts)


def _storage(board: Board) -> str:
    root = process.logged(["findmnt", "--noheadings", "--nofsroot", "--output=SOURCE,FSTYPE", "/"]).stdout
    parts = [f"root on {' '.join(process.last_line(root).split())}"]
    for card in board.glob("/sys/block/mmcblk?/device"):
        name, maker, date = ((board.read(f"{card}/{file}") or "").strip() for file in ("name", "manfid", "date"))
        parts.append(f"card {name} of manufacturer {maker}, made {date}")
    return ", ".join(parts)


def _boot_flags(board: Board) -> str:
    """Return our flags in the running kernel and in the boot files. Other flags may have addresses and names."""
    places = []
    for path in ("/proc/cmdline", *(file.path for file in boot_files.find(board))):
        flags = _BOOT_FLAG.findall(board.read(path) or "")
        places.append(f"{path}: {' '.join(flags) or 'none'}")
    controllers = (board.read("/sys/fs/cgroup/cgroup.controllers") or "none of cgroup v2").strip()
    return f"{'; '.join(places)}; controllers: {controllers}"


def _network(board: Board) -> str:
    parts = []
    for name in filter(links.is_physical, links.all_interfaces()):
        addresses = [shown_address(str(found)) for found in links.addresses(board, name)]
        if addresses:
            parts.append(f"{_interface(name)} {' '.join(addresses)} by {_stack(board, name)}")
        else:
            parts.append(f"{_interface(name)} without an address")
    gateways = [f"{shown_address(str(gateway))} on {_interface(name)}" for gateway, name in links.default_routes(board)]
    servers = map(shown_address, re.findall(r"(?m)^nameserver\s+(\S+)", board.read("/etc/resolv.conf") or ""))
    return "; ".join([*parts, f"gateway {', '.join(gateways) or 'none'}", f"DNS {', '.join(servers) or 'none'}"])


def _interface(name: str) -> str:
    return name if _INTERFACE.fullmatch(name) else "another interface"


def _stack(board: Board, interface: str) -> str:
    try:
        return detect_stack(board, interface).name
    except Failure:
        return "an unsupported stack"


def _address_change(board: Board) -> str:
    if change := rollback.pending(board):
        return f"to {shown_address(str(change['target']))}, not confirmed yet"
    if outcome := rollback.outcome(board):
        raise Failure(f"the change was rolled back: {outcome['why']}; {outcome['failure']}")
    return ""


def _packages(board: Board) -> str:
    if not board.has("dpkg-query"):
        return "no dpkg"
    settled = ("installed", "config-files")
    return ", ".join(f"{name} {status}" for name, status in apt.statuses().items() if status not in settled)


def _salt(board: Board) -> str:
    if version := salt_onedir.installed(board):
        return f"{version} from packages"
    if build := salt_pip.installed(board):
        return f"{build.get('salt')} from pip"
    return "not installed"


def _docker(engine: Engine, board: Board) -> str:
    if not engine.info and board.has("dockerd"):
        raise Failure(engine.error)
    if not engine.info:
        return "not installed"
    status = swarm_status(engine)
    return f"{status.version}, storage driver {engine.info['Driver']}, swarm {status.state}"


def _consul(board: Board) -> str:
    container, _ = api.docker(board, f"/containers/{consul_agent.CONTAINER}/json")
    if not container:
        return "no container"
    restarts = units.count(container["RestartCount"], "restart")
    version = re.search(r":(\d+\.\d+\.\d+)(@|$)", container["Config"]["Image"])
    state = f"{version[1] if version else 'another image'}, {container['State']['Status']}, {restarts}"
    leader, error = consul.read_leader(board)
    if error:
        return f"{state}, no answer"
    return f"{state}, leader {shown_address(leader)}" if leader else f"{state}, no leader"


def _formula(board: Board) -> str:
    parts = []
    if version := formula_tree.version(board):
        parts.append(f"serves {version}, digest {formula_tree.committed_digest(board.path(layout.FORMULA))[:12]}")
    current = f"{layout.LIBRARY}/current"  # a link to versions/DIGEST-SUFFIX: see omega.board.formula.library
    if applied := formula_tree.version_in(board.read(f"{current}/rpiomega/__init__.py") or ""):
        digest = os.path.basename(os.readlink(board.path(current))).partition("-")[0]
        parts.append(f"runs {applied}, library {digest}")
    return "; ".join(parts) or "not installed"


def _failed_units(board: Board) -> str:
    if not board.has("systemctl"):
        return ""
    patterns = [f"{unit}.*" for unit in (*journal.UNITS, *journal.WATCHED_UNITS)]
    listing = systemctl.query("list-units", "--failed", "--plain", "--no-legend", *patterns)
    if listing.returncode:
        raise Failure(listing.error)
    return ", ".join(line.split()[0] for line in listing.stdout.splitlines())


def _errors(board: Board) -> list[journal.JournalError]:
    """Return the last errors of each source, so that Docker's many displace neither an under-voltage nor Salt's."""
    by_source: dict[str, list[journal.JournalError]] = {}
    for error in (*journal.kernel_errors(board), *journal.unit_errors(board)):
        by_source.setdefault(error.source, []).append(error)
    return [error for errors in by_source.values() for error in errors[-MAX_ERRORS:]]
