"""The section ``damage``: the files that Docker, Consul or rpiomega can no longer read."""

from __future__ import annotations

from omega.agent import api
from omega.agent.board import Board
from omega.cluster import damage
from omega.health.facts import consul, stored_files
from omega.health.facts.model import DamageFacts, FactsRequest
from omega.health.facts.swarm import Engine
from omega.system import consul_agent, layout, local_api, process

LOG_LINES = "2000"  # a crash may be followed by the stacks of all goroutines


def read(board: Board, request: FactsRequest, engine: Engine) -> DamageFacts:
    """Return the section."""
    return DamageFacts(of_daemons(board, engine), stored_files.find(board))


def of_daemons(board: Board, engine: Engine) -> dict[str, str]:
    """Return `DamageFacts.damage`, which only `rpiomega rebuild` repairs."""
    info = engine.info
    found = {}
    if info:
        found["Swarm"] = damage.of_swarm((info.get("Swarm") or {}).get("Error") or "")
    elif board.has("docker") and board.has("journalctl"):
        last_start = read_log("docker").rpartition('msg="Starting up"')[2]
        if store := damage.of_docker(last_start):
            found["Docker"] = f"{store.path} is damaged ({store.message})"
        else:
            found["Swarm"] = damage.of_swarm(last_start)
    if not (info or {}).get("ContainersRunning") and (message := of_containerd(board)):
        found["Docker"] = f"containerd's database is damaged ({message})"
    if _has_lost_consul_data(board):
        found["Consul"] = "its Raft log is gone"
    elif info and consul.read_leader(board)[1]:
        found["Consul"] = _of_consul(board, info.get("DockerRootDir", ""))
    return {component: message for component, message in found.items() if message}


def of_containerd(board: Board) -> str:
    """Return the line with which containerd has rejected its database, or ""."""
    return damage.of_containerd(read_log("containerd")) if board.has("journalctl") else ""


def read_log(service: str, since: float = 0.0) -> str:
    """Return the end of a service's log of this boot, from a Unix time on."""
    command = ["journalctl", "--boot", f"--unit={service}.service", "--output=cat", f"--since=@{since:.6f}"]
    return process.logged([*command, "--lines", LOG_LINES]).stdout


def _has_lost_consul_data(board: Board) -> bool:
    """Return whether this master has created a cluster, and its server knows of none. It never creates a second one."""
    if not board.exists(layout.CONSUL_MARKER):
        return False
    try:
        response = local_api.request(board.path(consul_agent.SOCKET), "GET", "/v1/status/peers?stale", api.TIMEOUT)
    except ConnectionError:
        return False
    return response.status == 200 and not response.data


def _of_consul(board: Board, data_root: str) -> str:
    has_data = board.exists(f"{data_root}/volumes/{consul_agent.VOLUME}")
    if not has_data and board.exists(layout.KEPT_STATE):
        return "a rebuild has set it aside, and has not finished"
    if not board.has("docker"):
        return ""
    command = ["docker", "logs", "--since=5m", "--tail", LOG_LINES, consul_agent.CONTAINER]
    return damage.of_consul(process.logged(command).stdout)
