"""The types of the facts. The workstation imports this module, but not those that read the sections.

The types that the resident collector needs are beside their readers, so that it imports none of the others.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated, Any, Optional

from omega.apps.migrate.original_data import OriginalState
from omega.apps.model.state import AppState
from omega.apps.records.update_notices import Notice
from omega.apps.run.crashes import Crashes
from omega.apps.run.oom_kills import OomKill
from omega.apps.run.replicas import PoolState
from omega.apps.run.requirements import Fault
from omega.backup.status import BackupState
from omega.board.formula import formula_tree, revisions
from omega.board.usage import Usage
from omega.cluster.swarm.overlay_mtu import OversizedNetwork
from omega.health.facts.consul import ConsulFacts
from omega.health.facts.journal import JournalError
from omega.health.facts.power import PowerFacts
from omega.health.facts.swarm import SwarmFacts
from omega.health.monitoring.alerts import MonitoringHealth
from omega.system import events
from omega.system.schema import Ipv4Address, Keys, Matches, Name, Timestamp

Section = Annotated[str, Matches("swarm|consul|apps|system|storage|damage|master|examination|report")]
# The kinds of damaged files.
RECORD, LIST, KEPT, JOURNAL, STATE = "record", "list", "kept", "journal", "state"
SafePath = Annotated[str, Matches("(/[.]?[A-Za-z0-9_][A-Za-z0-9_.-]*)*")]  # in a command that the owner copies
AssignedAddress = Annotated[dict[str, Any], Keys({"address": Ipv4Address, "dynamic": bool})]  # other nodes probe it
Label = Annotated[str, Matches("[A-Za-z ]{1,15}")]  # begins a line, so it must not pass for another node's heading


@dataclass(frozen=True)
class FactsRequest:
    """The sections to read, and what they need to know of the site.

    :param ingress: its address
    :param domain: that of the ingress
    :param has_backups: like `has_prometheus` and `has_alertmanager`, this node should have them
    :param remote_nodes: for a manager, the names of the site's remote nodes
    :param tunnel_mtu: the MTU of the tunnel to them, in bytes
    """

    sections: list[Section]
    ingress: str = ""
    domain: str = ""
    has_backups: bool = False
    has_prometheus: bool = False
    has_alertmanager: bool = False
    apt_proxy: str = ""
    remote_nodes: list[str] = field(default_factory=list)
    tunnel_mtu: int = 0


@dataclass(frozen=True)
class AppFacts:
    """The section ``apps``: what runs on this node.

    :param originals: the Compose projects that an import has stopped on this node
    :param lacks_supervisor_image: so no app can start on this node
    :param absent_disks: the mount points of /etc/fstab that are not mounted
    :param volumes: the names of the non-empty volumes
    :param anonymous: service -> container paths of its non-empty anonymous volumes
    :param memory: app, stack or single service -> the bytes that its containers use on this node
    """

    apps: dict[Name, AppState] = field(default_factory=dict)
    originals: dict[Name, OriginalState] = field(default_factory=dict)
    lacks_supervisor_image: bool = False
    crashes: Crashes = field(default_factory=Crashes)
    oom_kills: list[OomKill] = field(default_factory=list)
    absent_disks: list[str] = field(default_factory=list)
    volumes: list[str] = field(default_factory=list)
    anonymous: dict[str, list[str]] = field(default_factory=dict)
    memory: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class SystemFacts:
    """The section ``system``.

    :param blank: whether the board was never bootstrapped
    :param services: for Docker's and Salt's units that are installed, whether each runs or is starting
    :param b2: the version of the b2 command
    """

    blank: bool = False
    usage: Usage = field(default_factory=Usage)
    services: dict[str, bool] = field(default_factory=dict)
    b2: str = ""
    log: list[events.Event] = field(default_factory=list)
    has_failed_security_updates: bool = False
    applied: revisions.Applied = field(default_factory=revisions.Applied)
    monitoring: MonitoringHealth = field(default_factory=MonitoringHealth)


@dataclass(frozen=True)
class FileSystem:
    """
    A file system's space.

    :param inodes: the free inodes in percent; None for FAT and btrfs, which do not count them
    :param is_system: the system or Docker is on it; otherwise it has only the owner's data
    :param kept: as from `omega.apps.data.kept.names_on`
    """

    free_mb: int
    total_mb: int
    inodes: Optional[int]
    read_only: bool
    is_system: bool = True
    kept: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class StorageFacts:
    """The section ``storage``: the file systems by path, the pool of replication, and the backups."""

    file_systems: dict[str, FileSystem] = field(default_factory=dict)
    pool: Optional[PoolState] = None
    backup: Optional[BackupState] = None


@dataclass(frozen=True)
class DamagedFile:
    """A file that cannot be read. `copy`: for the RECORD of an app, an intact one of the version that it runs."""

    path: SafePath
    kind: Annotated[str, Matches(f"{RECORD}|{LIST}|{KEPT}|{JOURNAL}|{STATE}")]
    copy: SafePath = ""


@dataclass(frozen=True)
class DamageFacts:
    """The section ``damage``. `damage`: the message of each of Docker, Swarm and Consul that rejects its own files."""

    damage: dict[Name, str] = field(default_factory=dict)
    damaged_files: list[DamagedFile] = field(default_factory=list)


@dataclass(frozen=True)
class Deployment:
    """What the master's record says of an app or stack; the defaults if it is unreadable.

    :param release: of an app, like `AppState.release`
    :param deployed: the Unix time of the last deployment or update
    """

    release: str = ""
    deployed: Timestamp = 0.0


@dataclass(frozen=True)
class DomainCertificate:
    """The certificate of the site's domain. `expires`: a Unix time; 0 if there is none yet."""

    expires: Timestamp = 0.0
    renewal_error: str = ""


@dataclass(frozen=True)
class MasterFacts:
    """The section ``master``.

    :param recorded: the apps and stacks by name
    :param site: the site file that the node serves
    :param formula_version: with `formula_digest`, of the formula that it serves
    :param saved: see `omega.backup.saved`
    :param update_problems: of the unattended updates
    :param certificate: None if the site has no domain
    """

    recorded: dict[Name, Deployment] = field(default_factory=dict)
    site: str = ""
    formula_version: formula_tree.Version = ""
    formula_digest: str = ""
    saved: dict[str, Any] = field(default_factory=dict)
    update_problems: list[Notice] = field(default_factory=list)
    certificate: Optional[DomainCertificate] = None


@dataclass(frozen=True)
class BootFacts:
    """The running kernel and the system's architecture.

    :param memory_cgroup: whether the running kernel has the memory controller
    :param machine: the kernel's architecture, as `uname -m` prints it
    :param userland: the architecture of the packages, such as arm64 or armhf
    """

    memory_cgroup: bool = False
    machine: str = ""
    userland: str = ""


@dataclass(frozen=True)
class ClockFacts:
    """Whether the clock is synchronised, and by how many seconds it is ahead of the workstation's."""

    synchronised: bool = False
    offset: float = 0.0


@dataclass(frozen=True)
class WriteLatency:
    """The duration of small synchronous writes, or the `error` that prevented them."""

    median_ms: float = 0.0
    slowest_ms: float = 0.0
    error: str = ""


@dataclass(frozen=True)
class FirewallFacts:
    """The state of the packet filter.

    :param configured: whether the state `firewall` has written its ruleset
    :param loaded: whether the kernel has the table, with its rules
    :param nodes: the addresses that the table admits as nodes
    :param docker_rules_missing: whether Docker is running without the rules that it creates when it starts
    """

    configured: bool = False
    loaded: bool = False
    nodes: list[str] = field(default_factory=list)
    docker_rules_missing: bool = False


@dataclass(frozen=True)
class ExaminationFacts:
    """The section ``examination``: what takes seconds to find out, or hardly changes. Its readers describe the values.

    :param container: whether the board is a container, which has its host's kernel and clock
    :param certificates: {kind: its earliest expiry}
    """

    container: bool = False
    machine_id: str = ""
    host_keys: dict[str, str] = field(default_factory=dict)
    addresses: list[AssignedAddress] = field(default_factory=list)
    boot: BootFacts = field(default_factory=BootFacts)
    power: PowerFacts = field(default_factory=PowerFacts)
    clock: ClockFacts = field(default_factory=ClockFacts)
    latency: WriteLatency = field(default_factory=WriteLatency)
    dns_error: str = ""
    vxlan_error: str = ""
    has_ipvs: bool = False
    firewall: FirewallFacts = field(default_factory=FirewallFacts)
    conflicting_software: list[str] = field(default_factory=list)
    unsafe_master_settings: list[str] = field(default_factory=list)
    oversized_networks: list[OversizedNetwork] = field(default_factory=list)
    app_faults: dict[Name, Fault] = field(default_factory=dict)
    certificates: dict[str, Timestamp] = field(default_factory=dict)


@dataclass(frozen=True)
class ReportFacts:
    """The section ``report``, for a bug report. Of all facts, only `safe_lines` can be published as they are.

    :param safe_lines: a label such as ``Docker`` -> a line that is composed of known fields
    :param unreadable: a label -> the error that has prevented its line
    :param journal_errors: the last errors in the journal
    """

    safe_lines: dict[Label, str] = field(default_factory=dict)
    unreadable: dict[Label, str] = field(default_factory=dict)
    journal_errors: list[JournalError] = field(default_factory=list)


@dataclass(frozen=True)
class NodeFacts(
    SwarmFacts,
    ConsulFacts,
    AppFacts,
    SystemFacts,
    StorageFacts,
    DamageFacts,
    MasterFacts,
    ExaminationFacts,
    ReportFacts,
):
    """All facts of a node. Those of a section that was not requested have their defaults.

    :param busy: "Docker" or "Consul" if it has not responded because the node is overloaded; the rest is then
        incomplete
    """

    busy: str = ""
