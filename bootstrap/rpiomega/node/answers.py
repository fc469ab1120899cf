"""The data that the steps of a job return: the board makes it, `job_steps.answer` reads it on the workstation.

Annotations are evaluated at run time, so they use only what Python 3.9 has (`Optional`).
"""

from dataclasses import dataclass, field
from typing import Any, Optional

from omega.core.service_data import Data

ENDED = "its last task ended with exit code 0"  # `Service.error` of a service that Swarm takes for finished


@dataclass(frozen=True)
class Membership:
    """What a board belongs to: the data of step `standing`. The defaults are those of a blank board.

    `start`: tells this board, since its last boot, from all others; `node`, `cluster`, `master`: its mark
    (rpiomega.node.mark); `swarm`: whether it is a member of one; `cached_master`: fingerprint of the master's key that
    its minion has stored; `master_finger`: fingerprint of its own key as a master; `site`: text of the site file that
    it serves as a master; `accepted`: the minions whose keys it has accepted.

    While the master moves to another node: `takeover`: {} unless this board becomes the master (``from``: the former
    one; ``stage``: begun, copied, done); `held`: only `rpiomega move-master` can start a Salt master there; `kept`: the
    board still has the files of a former master, set aside.
    """

    start: list[str]
    node: str = ""
    cluster: str = ""
    master: str = ""
    swarm: bool = False
    cached_master: str = ""
    master_finger: str = ""
    site: str = ""
    accepted: list[str] = field(default_factory=list)
    takeover: dict[str, Any] = field(default_factory=dict)
    held: bool = False
    kept: bool = False


@dataclass(frozen=True)
class Identity:
    """`host_keys`: type -> fingerprint; `swarm`: whether the board is a member of one."""

    machine_id: str
    host_keys: dict[str, str]
    swarm: bool


@dataclass(frozen=True)
class SaltKind:
    """`kind`: onedir or pip; for pip the build's `key`, and whether that build is `installed`."""

    kind: str
    key: str
    installed: bool


@dataclass(frozen=True)
class Inventory:
    """`files`: names of the served files that the master lacks; `formula`: commit of the formula there, or empty;
    `master_finger`: fingerprint of the master's key, or empty.
    """

    salt: SaltKind
    files: list[str]
    formula: str
    master_finger: str


@dataclass(frozen=True)
class Packed:
    """A build of Salt that a node has packed for others."""

    path: str
    sha256: str
    size: int


@dataclass(frozen=True)
class Master:
    """`master_finger`: fingerprint of the master's key, empty before there is one."""

    master_finger: str


@dataclass(frozen=True)
class Minion:
    """`finger`: fingerprint of the minion's key, empty before there is one. Step `finger` returns it, too."""

    finger: str


@dataclass(frozen=True)
class Network:
    """`stack`: what configures the `interface`, such as networkmanager; `before`: its addresses before the change.

    Of a change that has to be confirmed: `pending`: its token; `go`: the shell command that starts it; `timeout`:
    seconds
    after which the board restores the old configuration; `left`: how many of them are left.
    """

    stack: str
    interface: str
    before: list[str]
    pending: str = ""
    go: str = ""
    timeout: int = 0
    left: float = 0.0


@dataclass(frozen=True)
class NetworkStatus:
    """`pending`: token of a change that is not confirmed yet, or empty; `outcome`: how the change of the given token
    was taken back (rpiomega.node.network.rollback.outcome), {} if it was not.
    """

    hostname: str
    addresses: list[str]
    pending: str
    outcome: dict[str, Any]


@dataclass(frozen=True)
class Reset:
    """`kept`, `deletes`: folder -> what it contains, for the owner's data that stays, or that `delete_data` deletes;
    `theirs`: files that their owner has edited since; `known`: whether it is known what was on the board before;
    `differs`: what else is not as before, kind -> names; `reboot`: why a reboot is needed, or empty.
    """

    kept: dict[str, str]
    deletes: dict[str, str]
    theirs: list[str]
    known: bool
    differs: dict[str, list[str]] = field(default_factory=dict)
    reboot: str = ""


@dataclass(frozen=True)
class MasterRestore:
    """Paths in a master's backup. `same`: the board has them with the same content; `new`: it does not have them;
    `other`: it has them with other content; `written`: this step wrote them; `old`: those of `written` whose former
    content was moved to the folder `kept` ("" if there are none).
    """

    same: list[str]
    new: list[str]
    other: list[str]
    written: list[str]
    old: list[str]
    kept: str


# -- status: the defaults are those of a node that does not answer ------------------------------------------------


@dataclass(frozen=True)
class Swarm:
    """What the engine reports. `error`: why it does not answer, or its own error; `running`: number of containers."""

    error: str = ""
    state: str = ""
    manager: bool = False
    node_id: str = ""
    address: str = ""
    cluster_id: str = ""
    version: str = ""
    running: int = 0


@dataclass(frozen=True)
class SwarmNode:
    """An entry of the swarm's node list; `name`: its hostname, or its `id` before it has reported one.

    `data`: its labels of services' data.
    """

    id: str = ""
    name: str = ""
    state: str = ""
    manager: bool = False
    reachable: bool = False
    leader: bool = False
    data: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Service:
    """A service of the swarm.

    `running`: its tasks that run on a node that answers; `desired`: how many should; `nodes`: NodeIDs of the running
    ones; `error`: of its last task that had one; `awaits`: NodeID of the node in maintenance that it waits for;
    `data`: its node-local data; `pins`: the labels of data that it is constrained to; `mobile`: Swarm may start it on
    more than one node; `everywhere`: it is global; `of_stack`: the name of its stack.
    """

    running: int
    desired: int
    nodes: list[str] = field(default_factory=list)
    error: str = ""
    awaits: str = ""
    data: list[Data] = field(default_factory=list)
    pins: list[str] = field(default_factory=list)
    mobile: bool = False
    everywhere: bool = False
    of_stack: str = ""


@dataclass(frozen=True)
class Member:
    """An agent of Consul; `state` by serf: alive, leaving, left, failed."""

    state: str = "absent"
    server: bool = False
    address: str = ""


@dataclass(frozen=True)
class Published:
    """What a node publishes in Consul: its NodeID in the swarm, and those it had before."""

    node_id: str = ""
    previous: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Consul:
    """`leader`, `peers`: addresses; `record`: that of the swarm; `maintenance`: node -> record of its maintenance."""

    error: str = ""
    members: dict[str, Member] = field(default_factory=dict)
    leader: str = ""
    peers: list[str] = field(default_factory=list)
    record: dict[str, Any] = field(default_factory=dict)
    published: dict[str, Published] = field(default_factory=dict)
    maintenance: dict[str, dict[str, str]] = field(default_factory=dict)


@dataclass(frozen=True)
class ClusterStatus:
    """`nodes`, `deployed` (the services by name): as a manager sees them; `services`: of systemd; `b2`: its version;
    `saved`: see rpiomega.node.saved; `file_systems`: see rpiomega.node.doctor.storage; `blank`: it was never
    bootstrapped; `site`: text of the site file that it serves as a master; `volumes`: names of its volumes that are not
    empty; `anonymous`: {service: paths in its container} of such volumes that the image declares.
    """

    swarm: Swarm = field(default_factory=Swarm)
    nodes: list[SwarmNode] = field(default_factory=list)
    deployed: dict[str, Service] = field(default_factory=dict)
    consul: Consul = field(default_factory=Consul)
    services: dict[str, bool] = field(default_factory=dict)
    b2: str = ""
    saved: dict[str, Any] = field(default_factory=dict)
    file_systems: dict[str, Any] = field(default_factory=dict)
    blank: bool = False
    site: str = ""
    volumes: list[str] = field(default_factory=list)
    anonymous: dict[str, list[str]] = field(default_factory=dict)


@dataclass(frozen=True)
class Volume:
    """A Docker volume on a node. `free`: free bytes of the disk with the volumes; `data`: whether the volume has any;
    `copy`: the node whose volume was copied to it, "" for none; `used`: whether that copy was written to since;
    `staged`: bytes of an unfinished copy; `plain`: names of running containers that use it and belong to no service;
    `mounted`: whether any running container uses it.
    """

    free: int
    exists: bool = False
    driver: str = ""
    options: dict[str, str] = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    plain: list[str] = field(default_factory=list)
    data: bool = False
    bytes: int = 0
    staged: int = 0
    copy: str = ""
    used: bool = False
    mounted: bool = False


# -- doctor -------------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Listen:
    """`busy`: [protocol, port, who has it]; `problems`: [protocol, port, why it could not be opened]; `addresses`: see
    rpiomega.node.doctor.identity.
    """

    busy: list[list[Any]]
    problems: list[list[Any]]
    addresses: list[dict[str, Any]]


@dataclass(frozen=True)
class Hold:
    """UDP packets as [source address, source port, port]. `seen`: they reached the board; `passed`: also its firewall
    (None without connection tracking).
    """

    seen: list[list[Any]]
    passed: Optional[list[list[Any]]]


# -- backups ------------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Kit:
    """The recovery kit on the master. `checked`: when it was last checked, seconds since 1970 (0: never); `stale`:
    whether its content has changed since; `problem`: why the secrets in it cannot be read, else empty.
    """

    checked: int
    stale: bool
    problem: str = ""


@dataclass(frozen=True)
class BackupState:
    """`now`: the node's clock; `state`, `progress`: content of these files or {}; `problem`: why one cannot be read;
    `units`: name -> see rpiomega.node.backup.unit; `running`: see `running` there; `upkeep`: the master's record of it;
    `kit`: None on a node that is not the master.
    """

    now: float = 0.0
    configured: bool = False
    problem: str = ""
    state: dict[str, Any] = field(default_factory=dict)
    progress: dict[str, Any] = field(default_factory=dict)
    units: dict[str, dict[str, Any]] = field(default_factory=dict)
    running: str = ""
    upkeep: dict[str, Any] = field(default_factory=dict)
    kit: Optional[Kit] = None


@dataclass(frozen=True)
class BackupStart:
    """`attached`: whether it ran already; `before`: the marker of the last result, for step `backup_follow`."""

    attached: bool
    before: str


@dataclass(frozen=True)
class Followed:
    """A run or a restore that has ended. `result`: what it wrote, None if nothing; then `journal` is the last line of
    its journal; `unit`: state of a run's unit, see rpiomega.node.backup.unit.
    """

    result: Optional[dict[str, Any]]
    journal: str
    unit: dict[str, Any] = field(default_factory=dict)


@dataclass(frozen=True)
class BackupSecrets:
    """`bucket`: content of bucket.json, {} without it; `present`: file -> ID of its key ("" if it has none)."""

    bucket: dict[str, Any]
    present: dict[str, str]
