"""`rpiomega up` after the site file has given nodes other addresses, as for a new router.

Neither Swarm nor Consul can change the address of a member, so both are rebuilt. The states bring all else that names
an address, except for the apps' own records.

The master's site file has the former addresses until the bootstrap replaces it, so all that needs them comes before
that phase. From the first change to the last, a mark on the master makes the next `up` resume.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from omega.apps.records.record_store import AppRecord, DeploymentRecord, only_apps
from omega.board.network import links
from omega.board.network.firewall import AdmitNodes
from omega.board.network.renumbering import MarkRenumbering, Uplink, probe_addresses, read_uplink
from omega.board.network.static_address import ConfigureNetwork
from omega.cluster.membership import Membership
from omega.plans import renumber as plan
from rpiomega import revision
from rpiomega.apps import records
from rpiomega.apps.cluster import SshCluster
from rpiomega.apps.project import address as app_address
from rpiomega.errors import BadInput, NodeError, Refused, about_node
from rpiomega.remote import known_hosts, reach
from rpiomega.remote.bulk import Row
from rpiomega.remote.locate import Locator
from rpiomega.remote.phases import AnyPhase, NodePhase, Phase, run_phases
from rpiomega.remote.run_lock import run_lock
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError
from rpiomega.repair.rebuild import Rebuild
from rpiomega.setup import apply, preflight, secrets, static_address, upload
from rpiomega.setup.scan import hosts
from rpiomega.setup.site_sync import SiteSync
from rpiomega.site import Site
from rpiomega.site.board import Network
from rpiomega.site.document import flatten, settings

# The parts of a service that may name an address which only the owner can correct.
OWNERS_KEYS = ("command", "dns", "entrypoint", "environment", "extra_hosts", "labels")
LOCK_TIMEOUT = 300  # seconds to wait for another command that changes an app


def parse_app_addresses(options: Sequence[str]) -> dict[str, str]:
    """Return app -> address for the values of --app-address. Raise BadInput."""
    chosen = {}
    for option in options:
        app, _, address = option.partition("=")
        try:
            chosen[app] = str(ipaddress.IPv4Address(address))
        except ValueError:
            raise BadInput(f"invalid --app-address {option!r}", "write APP=ADDRESS, such as dns=10.0.0.53") from None
    return chosen


def lan_of(site: Site) -> ipaddress.IPv4Interface:
    """Return the master's address with the prefix of the home network."""
    return ipaddress.IPv4Interface((site.master.address, site.network.prefix))


class Renumbering:
    """One change of the nodes' addresses. Call `is_needed`, then `run`.

    :param app_addresses: app -> its new address, in place of `omega.plans.renumber.default_address`
    """

    def __init__(self, session: Session, app_addresses: Mapping[str, str]):
        self.session = session
        self.site = session.site
        self._lan = lan_of(self.site)
        self._chosen = app_addresses
        devices = sorted({device for device, _ in hosts.interfaces([str(self._lan.network)])})
        self._locator = Locator(session.pool, self.site, devices)
        self._master = Membership([])
        self._former: dict[str, str] = {}  # node -> its address in the master's site file
        self._memberships: dict[str, Membership] = {}
        self._uplinks: dict[str, Uplink] = {}
        self._records: dict[str, DeploymentRecord] = {}

    def is_needed(self) -> bool:
        """Return whether a node's address differs from that in the master's site file, or a change is unfinished.

        It is False for a master that is blank or cannot be found: the plain `up` waits for it, and reports errors.
        """
        try:
            self._master = self._read_master()
        except NodeError:
            self._master = Membership([])
        self._former = preflight.former_addresses(self.site, self._master)
        if self._master.is_renumbering or any(former != new for former, new in self._changes.items()):
            return True
        self.session.pool.located.clear()
        return False

    def _read_master(self) -> Membership:
        board = reach.board(self.session.pool, self.site, self.site.master)
        try:
            board.connect(0)
        except SshError:
            self._locator.locate(self.site.master)
            board = reach.connected(self.session.pool, self.site, self.site.master.name, 0)
        if not (board.machine and board.machine.mark.node):
            return Membership([])
        return preflight.membership(board)

    @property
    def _changes(self) -> dict[str, str]:
        """Former address -> new address, of all nodes at home."""
        return {former: self.site.nodes[name].address for name, former in self._former.items()}

    def run(self, choices: Mapping[str, str], reboot: bool, allow: Collection[str] = ()) -> Rebuild | None:
        """Check, ask, and move the cluster. `choices`, `allow`: as for `Rebuild`; `reboot`: as for `apply.up`.

        :return: the finished rebuild, whose states may have failed; None if the user declined
        :raises Refused: ``cannot_follow``, before any change; or as `apply.up` and `Rebuild.check`
        :raises NodesFailed: a board cannot be found, or cannot take its address; or a later phase has failed
        """
        session = self.session
        session.print_steps = False
        session.say("The site file gives nodes other addresses, so the whole cluster has to follow.")
        names = session.select()
        rebuild = Rebuild(session, choices, (), allow)
        save_consul_keys, *teardown = rebuild.teardown_phases(start_apps=False)
        phases: list[AnyPhase] = [
            NodePhase("Find the boards, and check their new addresses", names, self._examine, read_only=True),
            Phase("Check that the cluster can follow", self._check, read_only=True),
            # A board that was switched off has a stale clock, and no way to a time server yet.
            Phase("Find the apps' data", lambda: rebuild.check(with_clocks=False), read_only=True),
            Phase("Record the change on the master", lambda: self._mark(is_unfinished=True)),
            save_consul_keys,  # Consul cannot start again once the address is gone
            NodePhase("Set the new addresses", list(self.site.home_nodes), self._set_address),
            Phase("Give the apps their new addresses", self._renumber_apps),
            apply.bootstrap_phase(session, names, reboot=reboot),
            apply.accept_phase(session, names),
            rebuild.salt_phase(),
            *teardown,
            *rebuild.build_phases(),
            Phase("Record that the change is complete", self._finish),
        ]
        with run_lock(session, "rebuild"):
            return rebuild if run_phases(session, phases, confirm=True) else None

    # -- before any change ---------------------------------------------------------------------------------

    def _examine(self, row: Row) -> None:
        node = self.site.nodes[row.name]
        if not node.is_remote:
            if row.name not in self._former:
                raise NodeError("this node is not in the cluster yet", "add it to the site file after this change")
            row.start("searching")
            self._locator.locate(node, row.log)
        board = self.session.node(row.name, row)
        self._memberships[row.name] = preflight.membership(board.remote)
        if node.is_remote:
            return

        uplink = board.query(read_uplink, self._former[row.name], f"{node.address}/{self.site.network.prefix}")
        self._uplinks[row.name] = uplink
        if uplink.hiding:
            cause = f"the new network {self._lan.network} overlaps {', '.join(uplink.hiding)}"
            raise NodeError(cause, "give the router another subnet, such as 192.168.1.0/24")
        if self.site.network.manage:
            board.step(self._address_step(row.name), dry_run=True)  # the address is free, and the gateway replies
        elif node.address not in uplink.addresses:
            cause = f"the board does not have {node.address}, and network.manage is false"
            raise NodeError(cause, "reserve that address in the router, and restart the board")

    def _address_step(self, name: str) -> ConfigureNetwork:
        step = static_address.step(self.site, self.site.nodes[name], self.session.site_file.parent)
        # The step would choose an interface in the new network, where only the Wi-Fi may have a lease.
        return replace(step, interface=step.interface or self._uplinks[name].interface)

    def _check(self) -> None:
        session = self.session
        self._master = self._memberships[self.site.master.name]  # now from a machine whose key was checked
        self._former = preflight.former_addresses(self.site, self._master)
        upload.check_workstation(session)
        if not self.site.formula.remote:
            revision.refuse_downgrade(self._master.formula_version)
        secrets.require_present(session, session.select(), self._master)
        self._check_site_file()
        SiteSync(session, self._master).require_seen(session.master())

        self._records = records.read(session)
        problems = [*self._name_server_problems(), *self._app_problems(), *self._addresses_in_use()]
        if problems:
            refusal = Refused("cannot_follow", "the cluster cannot follow, so nothing was changed")
            for problem in problems:
                refusal.add_note(problem)
            raise refusal
        session.say(*self._describe())
        session.warn(*self._warnings())

    def _check_site_file(self) -> None:
        """Raise the NodeError that the bootstrap's preflight would raise once the boards have their addresses."""
        expected = {}
        for name, membership in self._memberships.items():
            expected[name] = replace(membership, is_renumbering=True)
            if self._own_address and not self.site.nodes[name].is_remote:
                expected[name] = replace(expected[name], ssh=[self._own_address, *membership.ssh[1:]])
        for name, conflict in preflight.refusals(self.site, expected).items():
            with about_node(name):
                raise conflict.error

    @property
    def _own_address(self) -> str:
        """This machine's address in the new network; "" if it is elsewhere."""
        source = links.source_address(self.site.master.address)
        return source if source and ipaddress.IPv4Address(source) in self._lan.network else ""

    def _former_addresses_in(self, value: object) -> list[str]:
        prefix = flatten(settings(self._master.site)).get("network.prefix", Network().prefix)
        former = ipaddress.IPv4Interface((self._former[self.site.master.name], prefix))
        return plan.former_addresses_in(value, former.network, self._lan.network)

    def _name_server_problems(self) -> Iterator[str]:
        for server in self._former_addresses_in(self.site.network.dns):
            yield f"network.dns: {server} is in the former network; name another server, or remove the key"

    @property
    def _apps(self) -> dict[str, AppRecord]:
        return only_apps(self._records)

    def _address_of(self, app: str) -> str:
        return self._chosen.get(app) or plan.default_address(self._apps[app].version.address, self._lan)

    def _app_problems(self) -> Iterator[str]:
        with_address = [app for app, record in self._apps.items() if record.version.address]
        for app in sorted(self._chosen.keys() - with_address):
            yield f"--app-address: {app} is not an app with an address of its own"
        holders: dict[str, str] = {}  # {new address: the first app that gets it}
        for app in with_address:
            address = self._address_of(app)
            problems = list(app_address.problems(self.site, address))
            holder = holders.setdefault(address, app)
            if self._apps[holder].version.address != self._apps[app].version.address:
                problems.append(f"the address {address} belongs to the app {holder}; {app_address.HINT}")
            for problem in problems:
                yield f"{app}: {problem}, and add --app-address {app}=ADDRESS"

    def _addresses_in_use(self) -> Iterator[str]:
        hints = {self.site.ingress.address: "choose another ingress.address"}
        hints |= {self._address_of(app): f"add --app-address {app}=ADDRESS" for app in self._apps}
        ours = {address for uplink in self._uplinks.values() for address in uplink.addresses}
        unknown = sorted(hints.keys() - ours - {""})
        interface = self._uplinks[self.site.master.name].interface
        if not (unknown and interface):
            return
        holders = self.session.master().query(probe_addresses, interface, unknown)
        for address in unknown:
            if address in holders:
                yield f"{address} is in use by {holders[address]}; {hints[address]}"

    def _describe(self) -> Iterator[str]:
        moves = {f"node {name}": (former, self.site.nodes[name].address) for name, former in self._former.items()}
        moves["ingress"] = (flatten(settings(self._master.site)).get("ingress.address", ""), self.site.ingress.address)
        for app, record in self._apps.items():
            moves[f"app {app}"] = (record.version.address, self._address_of(app))
        for subject, (former, new) in moves.items():
            if former != new:
                yield f"  {subject}: {former or 'none'} -> {new or 'none'}"

    def _warnings(self) -> Iterator[str]:
        """Name the settings that keep an address of the former network."""
        for key, value in flatten(settings(self.session.site_file.read_text(encoding="utf-8"))).items():
            if not key.endswith(".host") and (addresses := self._former_addresses_in(value)):
                yield f"warning: {key} in the site file still has {', '.join(addresses)}"
        for name, record in self._records.items():
            values = [service.get(key) for service in record.services.values() for key in OWNERS_KEYS]
            if isinstance(record, AppRecord):
                values.append(record.version.compose.get("volumes"))  # such as the share of a NAS
            if addresses := self._former_addresses_in(values):
                yield f"warning: the settings of {name} have {', '.join(addresses)}: correct them later, and deploy it"

    # -- the change ----------------------------------------------------------------------------------------

    def _mark(self, is_unfinished: bool) -> None:
        self.session.master().step(MarkRenumbering(is_unfinished))

    def _set_address(self, row: Row) -> None:
        board = self.session.node(row.name, row)
        if self._own_address and settings(self._master.site).get("firewall", {}).get("allow"):
            # The board's rules are those for the former network, until the state `firewall` replaces them.
            board.step(AdmitNodes([self._own_address]))
        if self.site.network.manage:
            _, note = static_address.configure(board.remote, row.event, self._address_step(row.name))
            if note:
                row.notes.append(note)
        else:
            known_hosts.add_address(board.remote, self.site.nodes[row.name].address)
        del self.session.pool.located[row.name]

    def _renumber_apps(self) -> None:
        cluster = SshCluster(self.session)
        for app in self._apps:
            with cluster.lock(app, LOCK_TIMEOUT):
                record = cluster.read_record(app)
                if isinstance(record, AppRecord):
                    plan.store(cluster, record, self._address_of(app), self._changes)

    def _finish(self) -> None:
        cluster = SshCluster(self.session)
        for app, record in self._apps.items():
            if record.version.replicate:
                plan.update_standby(cluster, app)
        self._mark(is_unfinished=False)

    def next_steps(self) -> Iterator[str]:
        """Yield what the owner has left to do after `run`, outside the cluster."""
        site = self.site
        yield "The cluster has its new addresses."
        if site.ingress.domain:
            yield f"next: point *.{site.ingress.domain} and your router's forwarded ports to {site.ingress.address}"
        for app, record in self._apps.items():
            if record.version.address:
                yield f"next: give the clients of {app} its address {self._address_of(app)}"
        if site.backup.disk:
            yield f"next: rpiomega backup kit{self.session.site_option}, because the kit has the disk's address"
        if site.backup.enabled:
            yield f"next: rpiomega backup now{self.session.site_option}"
