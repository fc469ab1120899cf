"""Apply the site's `swarm.spec` to the swarm. The site schema and the engine validate the values."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Any

from omega.board.site import nodes as site_nodes
from omega.cluster.swarm import network_mtu
from omega.cluster.swarm.api import Engine, LocalNode, SwarmError, describe
from omega.cluster.swarm.manager import ManagerRun
from omega.cluster.swarm.record import SwarmStore
from omega.system.errors import line

# {setting: (section, key) in the engine's spec}
PATHS = {
    "task_history": ("Orchestration", "TaskHistoryRetentionLimit"),
    "dispatcher_heartbeat": ("Dispatcher", "HeartbeatPeriod"),
    "cert_expiry": ("CAConfig", "NodeCertExpiry"),
}
DURATIONS = ("dispatcher_heartbeat", "cert_expiry")  # the engine counts them in nanoseconds
NANO = 10**9
UNITS = {"d": 86400, "h": 3600, "m": 60, "s": 1}
_DURATION = re.compile(r"(\d+d)?(\d+h)?(\d+m)?(\d+s)?")


def seconds(name: str, value: str) -> int:
    """
    Return the seconds of a duration such as "90d", "2160h" or "1h30m".

    :raises SwarmError: "refused", naming the setting
    """
    match = _DURATION.fullmatch(str(value))
    if not value or not match:
        raise SwarmError("refused", f'{name} {value!r}: not a duration; write "90d", "2160h", "1h30m" or "5s"')
    return sum(int(part[:-1]) * UNITS[part[-1]] for part in match.groups() if part)


def merged(spec: dict[str, Any], desired: Mapping[str, Any]) -> dict[str, Any]:
    """
    Return the swarm's complete spec with the desired settings applied.

    An update resets omitted fields to their defaults (moby daemon/cluster/swarm.go, Update).

    :param desired: {setting in PATHS: value}; None leaves a setting unchanged
    """
    result = dict(spec)
    for name, value in desired.items():
        if value is not None:
            section, key = PATHS[name]
            converted = seconds(name, value) * NANO if name in DURATIONS else value
            result[section] = {**(result.get(section) or {}), key: converted}
    return result


def differences(before: dict[str, Any], after: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """Return {setting: {"old": .., "new": ..}} of two specs, by the names of the site file."""
    values = {name: {"old": _value(before, name), "new": _value(after, name)} for name in PATHS}
    return {name: change for name, change in values.items() if change["old"] != change["new"]}


def _value(spec: dict[str, Any], name: str) -> int | str:
    section, key = PATHS[name]
    value = (spec.get(section) or {}).get(key) or 0
    return f"{value // NANO}s" if name in DURATIONS else value


class SettingsRun(ManagerRun):
    """
    One run of the state `swarm.cluster`.

    :param desired: as for `merged`
    :param address_pool: the site's subnets for overlay networks, which only `swarm init` can set
    """

    def __init__(
        self,
        engine: Engine,
        store: SwarmStore,
        site: dict[str, Any],
        desired: Mapping[str, Any],
        address_pool: Collection[str] = (),
    ) -> None:
        super().__init__(engine, store, site)
        self.desired = desired
        self.address_pool = address_pool

    def _check_worker(self, local: LocalNode) -> None:
        """Do not mistake a locked, broken or starting manager for a worker."""
        if local.state not in ("active", "inactive"):
            raise SwarmError(local.state, describe(local))

    def _attempt(self, test: bool) -> tuple[bool | None, str]:
        cluster_id, _ = self._preflight()
        swarm = self.engine.cluster()
        if test:
            before = swarm["Spec"]
            after = merged(swarm["Spec"], self.desired)
        else:
            before, after = self.engine.update_swarm(lambda spec: merged(spec, self.desired))
        self.changes = differences(before, after)
        self._adjust_network_mtus(site_nodes.remote(self.site), test)
        pool = swarm.get("DefaultAddrPool") or []
        if self.address_pool and set(self.address_pool) != set(pool):
            self.warnings.append(
                f"default_addr_pool is {', '.join(pool)} in this swarm, and can be set only when a swarm is "
                "initialised: write that value into the site file"
            )
        if not self.changes:
            return True, f"swarm {cluster_id} has the settings of the site file"
        if test:
            return None, f"{self.store.node} would change: {', '.join(self.changes)}"
        return True, f"{self.store.node} changed: {', '.join(self.changes)}"

    def _adjust_network_mtus(self, remote: Collection[str], test: bool) -> None:
        """Fit the ingress network to the tunnel while it is unused, and warn about the networks that do not fit."""
        mtu = site_nodes.tunnel_mtu(self.site)
        if change := network_mtu.adjust_ingress_mtu(self.engine, self.store, mtu, test):
            self.changes["ingress MTU"] = change
        oversized = network_mtu.oversized_networks(self.engine, remote, mtu) if remote else []
        self.warnings += [line(network.message, network.hint) for network in oversized if network.services]
