"""`rpiomega bootstrap`: turn boards with SSH access into Salt minions with pending keys, in parallel."""

from __future__ import annotations

import threading
from concurrent.futures import Future
from concurrent.futures import TimeoutError as FutureTimeout
from dataclasses import dataclass, replace
from typing import Any

from omega.agent.call import Call
from omega.agent.step import Step
from omega.board.clock import Clock
from omega.board.cmdline import Cmdline
from omega.board.hostname import Hostname
from omega.board.machineid import Identity, read_identity
from omega.board.network.firewall import AdmitNodes
from omega.board.network.veth import UnmanageVeth
from omega.board.salt.installation import InstallSalt
from omega.board.salt.inventory import Inventory, SaltKind, read_inventory
from omega.board.salt.master import Master
from omega.board.salt.minion import Minion
from omega.board.sources import ConfigureSources
from omega.cluster.workload import start_containers
from rpiomega import revision
from rpiomega.errors import NodeError, Stopped
from rpiomega.remote import known_hosts
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.node import Node, Outcomes
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote
from rpiomega.setup import alert_setup, firewall, keys, packages, prepare, salt_builds, static_address, upload, workload
from rpiomega.setup.preflight import Preflight, warn_about_memory, warn_about_pool
from rpiomega.setup.reboot import reboot
from rpiomega.setup.salt_builds import Builders, SaltBuildCache
from rpiomega.setup.site_sync import SiteSync
from rpiomega.setup.tunnel import TunnelSetup
from rpiomega.site import SiteNode, locks, pending

SALT_INCOMING = "/opt/rpiomega/incoming"
# Seconds to wait for the master's key: the master may have to build Salt first.
MASTER_TIMEOUT = 5400.0
STAGES = 5  # of a node's progress: preflight, system settings, address and reboot, Salt, minion
RESTARTING = {"salt", "formula", "master"}  # steps that restart the master if they change something
KEYS_TIMEOUT = 60.0


@dataclass(frozen=True)
class Options:
    """The options of a bootstrap; `rpiomega bootstrap --help` describes the first three."""

    new_master: bool = False
    renew_identity: bool = False
    reboot: bool = False
    new_instances: bool = False  # blank cloud nodes are expected: `rpiomega cloud up` has authenticated them
    preinstall: bool = False  # the highstate follows, so a new board gets its packages together with Salt


class Bootstrap:
    """One bootstrap run. Afterwards `keys` has the minions' keys."""

    def __init__(self, session: Session, options: Options | None = None, cache: SaltBuildCache | None = None):
        self.session = session
        self.site = session.site
        self.site_file = session.site_file
        self.pool = session.pool
        self.builders = Builders(self.site, cache or SaltBuildCache(salt_builds.folder(self.site.cluster)))
        self.options = options or Options()
        self.master_fingerprint: Future[str] = Future()
        self.fingerprints: dict[str, str] = {}
        self.keys: list[keys.Key] = []
        self.identities = prepare.Identities()
        self.preflight = Preflight(
            self.site, self.pool, session.wait, self.options.new_master, self.options.renew_identity
        )
        self._remote_minions: dict[str, Minion] = {}  # they start once the tunnel is up
        self._other_firewalls = firewall.OtherNodes(session)

    def run(self, bulk: Bulk) -> bool:
        """Bootstrap the nodes of `bulk`; return False if interrupted. Each row has its node's result."""
        master = self.site.master.name
        upload.check_workstation(self.session)
        if master not in bulk.rows:
            threading.Thread(target=self._read_master_fingerprint, daemon=True).start()
        self.identities.ask(
            self.pool, self.site, [node for name, node in self.site.nodes.items() if name not in bulk.rows]
        )
        self._other_firewalls.pending = [name for name in self.site.nodes if name not in bulk.rows]
        self.preflight.open({name: row.log for name, row in bulk.rows.items()})
        finished = bulk.run(self._node, self._stop)
        has_minions = self.fingerprints or self._remote_minions
        if finished and not self.session.dry_run and has_minions and not self.master_fingerprint.exception():
            if self.site.home_nodes != self.site.nodes:
                TunnelSetup(self.session, bulk).run(self._start_remote_minion)
            self._compare_keys(bulk)
        return finished

    def _start_remote_minion(self, name: str, node: Node) -> None:
        self.fingerprints[name] = node.step(self._remote_minions[name])

    def _stop(self) -> None:
        if not self.master_fingerprint.done():
            self.master_fingerprint.set_exception(Stopped())
        self.pool.cancel()

    def _node(self, row: Row) -> None:
        node = self.site.nodes[row.name]
        self.builders.started(row.name)
        try:
            self._steps(row, node)
        except BaseException as error:
            if node is self.site.master and not self.master_fingerprint.done():
                self.master_fingerprint.set_exception(error)
            raise
        finally:
            self.builders.finished(row.name)

    def _steps(self, row: Row, node: SiteNode) -> None:
        row.advance(1, STAGES)
        row.start("ssh")
        remote = self.preflight.passed(row.name)
        self._check_board(node, remote)
        is_master = node is self.site.master
        static = self.site.network.manage and not node.is_remote
        row.advance(2, STAGES)
        outcomes = self._run_steps(remote, row, self._first_steps(node))
        row.notes += self._other_firewalls.admit_nodes()
        if outcomes[Hostname].status == "changed":
            remote = prepare.renamed(remote, node.name)
        renewal_reboot = self._prepare(Node(remote, row.event), row.name, outcomes[read_identity].result)
        reasons = " and ".join(filter(None, [*(outcome.reboot for outcome in outcomes), renewal_reboot]))
        if reasons:
            row.notes.append(f"reboot needed {reasons}")
        row.advance(3, STAGES)
        if static:
            remote = self._address(remote, row, node)
        if reasons and self.options.reboot and not self.session.dry_run:
            row.start("reboot")
            remote = reboot(remote, node, static)
            self._start_containers(remote, row)
            row.notes.remove(f"reboot needed {reasons}")
            row.notes.append(f"rebooted {reasons}")
            Node(remote, row.event).step(Cmdline(), dry_run=True)  # adds a note if the flags have had no effect
        if not self.session.dry_run and not node.is_remote:
            known_hosts.add_name(remote, known_hosts.node_name(self.site.cluster, node.name))
        row.advance(4, STAGES)
        inventory = outcomes[read_inventory].result
        if is_master:
            fingerprint = self._install_master(remote, row, inventory)
            self.master_fingerprint.set_result(fingerprint)
        else:
            self._run_steps(remote, row, self._salt(remote, row, inventory.salt, is_master=False))
            fingerprint = self._wait_for_master(row)
        row.advance(5, STAGES)
        minion = Minion(node.name, self.site.master.address, inventory.salt.kind, fingerprint, self.options.new_master)
        if node.is_remote and not self.session.dry_run:
            self._remote_minions[row.name] = minion
        else:
            self.fingerprints[row.name] = self._run_steps(remote, row, [minion])[Minion].result

    def _check_board(self, node: SiteNode, remote: Remote) -> None:
        """Raise if the preflight's facts forbid the bootstrap of a node, and warn about scarce resources."""
        membership = self.preflight.memberships.get(node.name)
        if membership and membership.architecture and not membership.swarm:  # a member has its image already
            upload.check_consul_archive(self.session, membership.architecture)
        if (master := self.preflight.memberships.get(self.site.master.name)) and not self.site.formula.remote:
            revision.refuse_downgrade(master.formula_version)
        if master:
            shown_by = Node(remote) if node is self.site.master else None
            SiteSync(self.session, master).require_seen(shown_by)
        if node.cloud and not (self.options.new_instances or (membership and membership.node)):
            raise NodeError("the set-up of this instance was interrupted", f"rpiomega cloud up {node.name}")
        if membership:
            warn_about_memory(self.session, node.name, membership)
            self.session.warn(*workload.describe(self.site, node, membership.workload))
        if node is self.site.master and membership:
            warn_about_pool(self.session, membership)

    def _start_containers(self, remote: Remote, row: Row) -> None:
        """Start the owner's containers that ran before the reboot: not all have a restart policy."""
        membership = self.preflight.memberships.get(row.name)
        if membership and membership.workload.containers:
            row.notes += Node(remote, row.event).invoke(start_containers, membership.workload.containers)

    def _install_master(self, remote: Remote, row: Row, inventory: Inventory) -> str:
        """Install Salt, the formula and the site file, and start the master; return its fingerprint."""
        # Salt comes first: other nodes wait for its build, and the user of its packages must read the site file.
        steps = self._salt(remote, row, inventory.salt, is_master=True)
        steps.append(upload.formula_step(self.session, remote, row, inventory))
        steps += alert_setup.master_steps(self.session)  # before Master, which gives the file to its user
        with SiteSync(self.session, self.preflight.memberships[row.name]).sending() as site_files:
            outcomes = self._run_steps(remote, row, [*steps, site_files, *upload.master_steps(self.site, inventory)])
        if not self.session.dry_run:
            pending.forget_alert_url(self.site_file)
        return outcomes[Master].result

    def _prepare(self, node: Node, name: str, identity: Identity) -> str:
        """Renew the identity of a cloned card, and disable SSH password authentication if the site requires it.

        Return why the board needs a reboot, or "".
        """
        reason = ""
        duplicates = self.identities.claim(name, prepare.proven(node.remote, identity))
        if duplicates or not identity.machine_id or not identity.host_keys:
            reason = prepare.renew(node, duplicates, self.options.renew_identity, self.session.dry_run).reboot
        if self.site.system.ssh_passwords == "off":
            prepare.harden(node, self.session.dry_run)
        return reason

    def _address(self, remote: Remote, row: Row, node: SiteNode) -> Remote:
        """Configure the static address, before Salt uses an address; return the new connection."""
        job = static_address.step(self.site, node, self.site_file.parent)
        remote, note = static_address.configure(remote, row.event, job, self.session.dry_run)
        if note:
            row.notes.append(note)
        return remote

    def _first_steps(self, node: SiteNode) -> list[Step[Any]]:
        site = self.site
        # The site's mirrors are usually in the LAN, of which a remote node reaches only the cluster's ports.
        proxy, index = ("", "") if node.is_remote else (site.sources.apt_proxy, site.sources.pip_index)
        inventory = (
            upload.inventory_call(self.session)
            if node is site.master
            else Call.of(read_inventory, upload.salt_spec(site), [])
        )
        return [
            Hostname(node.name, site.cluster, {name: other.address for name, other in site.home_nodes.items()}),
            AdmitNodes([other.address for other in site.nodes.values()]),
            Cmdline(),
            UnmanageVeth(),
            Call.of(read_identity),
            # Both must precede any step that may install a package.
            Clock(),
            ConfigureSources(proxy, index, upload.ca_bundle(self.session)),
            *prepare.steps(site),
            inventory,
        ]

    def _run_steps(self, remote: Remote, row: Row, steps: list[Step[Any]]) -> Outcomes:
        return Node(remote, row.event).steps(steps, self.session.dry_run)

    def _salt(self, remote: Remote, row: Row, present: SaltKind, is_master: bool) -> list[Step[Any]]:
        """Return the steps that install Salt."""
        if present.kind == "onedir":
            spec = upload.salt_spec(self.site)
            step = InstallSalt("onedir", spec.version, is_master, spec.repository, lock=locks.read("onedir"))
            if self.options.preinstall:
                step.preinstall = packages.preinstall(self.site, self.site.nodes[row.name])
        else:
            step = self._salt_with_pip(remote, row, present, is_master)
        self.builders.finished(row.name)
        return [step]

    def _salt_with_pip(self, remote: Remote, row: Row, present: SaltKind, is_master: bool) -> InstallSalt:
        """Return the step that installs Salt with pip, after uploading a trusted build or building for other nodes."""
        building = salt_builds.build_step(self.site, present, is_master)
        step = replace(building, lock="", build_lock="")  # large, and needed only for a build
        if present.installed == step.key or self.session.dry_run:
            return step
        row.start("salt")
        build = self.builders.find(row.name, step.key, lambda builder: row.start(f"salt (waiting for {builder})"))
        if self.pool.stop.is_set():
            raise Stopped
        if build:
            row.start("salt (sending)")
            target = f"{SALT_INCOMING}/{step.key}.tar.gz"
            remote.upload(build.path, target)
            return replace(step, archive=target, sha256=build.sha256)
        if row.name not in self.builders.names:
            return building
        row.start("salt (building)")
        if packed := self._run_steps(remote, row, [replace(building, pack=True)])[InstallSalt].result:
            self.builders.cache.put(row.name, step.key, packed.sha256, lambda path: remote.take(packed.path, path))
        return step

    def _wait_for_master(self, row: Row) -> str:
        if not self.master_fingerprint.done():
            row.start("waiting for the master's key")
        name = self.site.master.name
        try:
            fingerprint = self.master_fingerprint.result(timeout=MASTER_TIMEOUT)
        except FutureTimeout:
            cause = f"waited {MASTER_TIMEOUT:.0f} s for the key of the master {name}"
            raise NodeError(cause, f"see the log of {name}") from None
        except NodeError as error:
            cause = f"the master {name} failed ({error.message})"
            raise NodeError(cause, "repair the master, then run the bootstrap again", "minion") from None
        if not fingerprint and not self.session.dry_run:
            raise NodeError(f"the master {name} has no key yet", f"run `rpiomega bootstrap {name}` first", "minion")
        return fingerprint

    def _read_master_fingerprint(self) -> None:
        """Read the master's fingerprint, for a run that does not include the master."""
        try:
            inventory = self.session.master().query(read_inventory, upload.salt_spec(self.site), [])
            self.master_fingerprint.set_result(inventory.master_finger)
        except BaseException as error:  # noqa: BLE001 - raised in the workers that wait for the result
            if not self.master_fingerprint.done():  # already set after Ctrl-C
                self.master_fingerprint.set_exception(error)

    def _compare_keys(self, bulk: Bulk) -> None:
        """Compare the minions' keys with the master's copies; fail the nodes whose keys are unusable."""
        self.keys = keys.compare(self.pool, self.site, self.fingerprints, KEYS_TIMEOUT)
        keys.fail_unusable(bulk, self.keys, self.site.master, KEYS_TIMEOUT)
        self._wait_for_reconnect(bulk)

    def _wait_for_reconnect(self, bulk: Bulk) -> None:
        """If the master was restarted, wait until the minions are connected again, so that the next command works."""
        master = bulk.rows.get(self.site.master.name)
        if master and RESTARTING.intersection(master.changed):
            accepted = [key.name for key in self.keys if key.state == "accepted"]
            for name in keys.unresponsive_minions(self.pool, self.site, accepted):
                bulk.rows[name].notes.append(f"{keys.NO_RESPONSE}; {keys.NO_RESPONSE_HINT}")
