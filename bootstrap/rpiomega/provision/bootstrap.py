"""`rpiomega bootstrap`: turns boards with SSH into Salt minions whose keys wait to be accepted, all nodes at once."""

from __future__ import annotations

import hashlib
import tempfile
import threading
from concurrent.futures import Future
from concurrent.futures import TimeoutError as FutureTimeout
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from rpiomega.errors import NodeError, Stopped
from rpiomega.node.salt_onedir import Repository
from rpiomega.node.step import Step
from rpiomega.node.steps.clock import Clock
from rpiomega.node.steps.cmdline import Cmdline
from rpiomega.node.steps.formula import CA_BUNDLE, WIFI_SECRET, Formula
from rpiomega.node.steps.hostname import Hostname
from rpiomega.node.steps.inventory import Inventory, ReadInventory, SaltKind, SaltSpec, ServedFile
from rpiomega.node.steps.machineid import Identity, ReadIdentity
from rpiomega.node.steps.master import Master
from rpiomega.node.steps.minion import Minion
from rpiomega.node.steps.salt import Salt
from rpiomega.node.steps.sources import Sources
from rpiomega.provision import formula, prepare, static_address
from rpiomega.provision.keys import SILENT, UNSYNCED, Key, blame, compare, silent, unsynced
from rpiomega.provision.preflight import Preflight
from rpiomega.provision.reboot import reboot
from rpiomega.provision.salt_builds import Cache, default_folder
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.node import Node, Outcomes
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote, shell
from rpiomega.site import Node as SiteNode
from rpiomega.site import Site

INCOMING = "/srv/rpiomega/incoming"
SALT_INCOMING = "/opt/rpiomega/incoming"
# Seconds to wait for the master's key: the master may have to build Salt first.
MASTER_TIMEOUT = 5400.0
RESTARTING = {"salt", "formula", "master"}  # steps that restart the master if they change something
KEYS_TIMEOUT = 60.0


@dataclass(frozen=True)
class Options:
    """What the user asked for besides the site file."""

    new_master: bool = False
    renew_identity: bool = False
    reboot: bool = False
    standby: bool = False  # install the master, the only node of the run, and do not start it


class Bootstrap:
    """One run over some nodes of a site."""

    def __init__(self, session: Session, options: Options | None = None, cache: Cache | None = None):
        self.session = session
        self.site = session.site
        self.site_file = session.site_file
        self.pool = session.pool
        self.cache = cache or Cache(default_folder())
        self.options = options or Options()
        self.master_finger: Future[str] = Future()
        self.fingers: dict[str, str] = {}
        self.keys: list[Key] = []
        self.reboots: dict[str, str] = {}
        self.identities = prepare.Identities()
        self.preflight = Preflight(
            self.site, self.pool, session.wait, self.options.new_master, self.options.renew_identity
        )
        self._failed_builds: dict[str, list[str]] = {}

    def run(self, bulk: Bulk) -> bool:
        """Bootstrap the nodes of `bulk`; return False if interrupted. Each row says how it went."""
        master = self.site.master.name
        if master not in bulk.rows:
            threading.Thread(target=self._ask_master, daemon=True).start()
        self.identities.ask(
            self.pool, self.site, [node for name, node in self.site.nodes.items() if name not in bulk.rows]
        )
        self.preflight.open({name: row.log for name, row in bulk.rows.items()})
        finished = bulk.run(self._node, self._stop)
        if finished and not self.session.dry_run and self.fingers and not self.master_finger.exception():
            self._compare(bulk)
        return finished

    def _stop(self) -> None:
        if not self.master_finger.done():
            self.master_finger.set_exception(Stopped())
        self.pool.cancel()

    def _node(self, row: Row) -> None:
        node = self.site.nodes[row.name]
        try:
            self._steps(row, node)
        except BaseException as error:
            if node is self.site.master and not self.master_finger.done():
                self.master_finger.set_exception(error)
            raise

    def _steps(self, row: Row, node: SiteNode) -> None:
        row.start("ssh")
        remote = self.preflight.passed(row.name)
        is_master = node is self.site.master
        done = self._job(remote, row, self._first_steps(node))
        if done[Hostname].status == "changed":
            remote = prepare.renamed(remote, node.name)
        renewal_reboot = self._prepare(Node(remote, row.event), row.name, done[ReadIdentity].result)
        reasons = [reason for reason in (*(outcome.reboot for outcome in done), renewal_reboot) if reason]
        if reasons:
            self.reboots[row.name] = "; ".join(reasons)
        if self.site.network.manage:
            remote = self._address(remote, row, node)
        if reasons and self.options.reboot and not self.session.dry_run:
            row.start("reboot")
            row.notes.append(f"rebooted: {self.reboots.pop(row.name)}")
            remote = reboot(remote, node, self.site.network.manage)
        found = done[ReadInventory].result
        steps = self._salt(remote, row, found.salt, is_master)
        if is_master:
            steps.append(self._formula(remote, row, found))
            if self.options.standby:
                self._job(remote, row, steps)
                return
            steps.append(Master(found.salt.kind, [one.name for one in self.site.managers]))
        elif not self.master_finger.done() and steps:
            self._job(remote, row, steps)  # nothing in it needs the master
            steps = []
        finger = "" if is_master else self._wait_for_master(row)
        steps.append(
            Minion(
                id=node.name,
                master=self.site.master.address,
                master_finger=finger,
                kind=found.salt.kind,
                new_master=self.options.new_master,
            )
        )
        done = self._job(remote, row, steps)
        self.fingers[row.name] = done[Minion].result
        if is_master:
            self.master_finger.set_result(done[Master].result)

    def _prepare(self, node: Node, name: str, own: Identity) -> str:
        """Give a copied card its own identity, and switch password logins off if the site says so.

        Return why the board needs a reboot, or "".
        """
        reason, same = "", self.identities.claim(name, own)
        if same or not own.machine_id or not own.host_keys:
            reason = prepare.renew(node, same, self.options.renew_identity, self.session.dry_run).reboot
        if self.site.system.ssh_passwords == "off":
            prepare.harden(node, self.site.users.admin, self.session.dry_run)
        return reason

    def _address(self, remote: Remote, row: Row, node: SiteNode) -> Remote:
        """Bring the node to its static address, before Salt gets an address; return the connection there."""
        job = static_address.step(self.site, node, self.site_file.parent)
        remote, said = static_address.configure(remote, row.event, job, self.session.dry_run)
        if said:
            row.notes.append(said)
        return remote

    def _first_steps(self, node: SiteNode) -> list[Step[Any]]:
        site, ca = self.site, self._ca_bundle()
        nodes = {name: other.address for name, other in site.nodes.items()}
        files = [file for _, file in self._files()] if node is site.master else []
        return [
            Hostname(node.name, site.cluster, nodes, self.options.renew_identity),
            Cmdline(),
            ReadIdentity(),
            # Both before any step that may install a package.
            Clock(),
            Sources(site.sources.apt_proxy, site.sources.pip_index, ca),
            *prepare.steps(site),
            ReadInventory(_salt_spec(site), files, site.formula.branch),
        ]

    def _ca_bundle(self) -> str:
        name = self.site.sources.ca_bundle
        path = self.site_file.parent / Path(name).expanduser()
        return path.read_text(encoding="utf-8", errors="replace") if name else ""  # its comments may not be UTF-8

    def _named(self) -> dict[str, str]:
        """Return the small files that the site file names, for the master's backup; of Wi-Fi the derived key only."""
        wifi = static_address.wifi_settings(self.site, self.site_file.parent) if self.site.network.manage else None
        texts = {CA_BUNDLE: self._ca_bundle(), WIFI_SECRET: wifi.psk if wifi else ""}
        return {key: text for key, text in texts.items() if text}

    def _job(self, remote: Remote, row: Row, steps: list[Step[Any]]) -> Outcomes:
        return Node(remote, row.event).steps(steps, self.session.dry_run)

    def _salt(self, remote: Remote, row: Row, found: SaltKind, is_master: bool) -> list[Step[Any]]:
        """Return the steps that install Salt; first upload the build of another board of this kind, if there is one."""
        wanted, name = _salt_spec(self.site), found.key
        step = Salt(found.kind, wanted.version, is_master, wanted.repository, name)
        if step.kind == "onedir" or found.installed or self.session.dry_run:
            return [step]
        row.start("salt (waiting for another node's build)" if self.cache.lock(name).locked() else "salt")
        with self.cache.lock(name):
            if self.pool.stop.is_set():
                raise Stopped
            build = self.cache.get(name)
            if build is None:
                self._build(remote, row, step)
                return [step]
        row.start("salt (sending)")
        target = f"{SALT_INCOMING}/{name}.tar.gz"
        remote.upload(build.path, target)
        return [replace(step, archive=target, sha256=build.sha256)]

    def _build(self, remote: Remote, row: Row, step: Salt) -> None:
        """Build Salt on this node and keep the build. After two nodes have failed, no other of their kind tries."""
        failures = self._failed_builds.setdefault(step.key, [])
        if len(failures) >= 2:
            raise NodeError(f"Salt could be built neither on {' nor on '.join(failures)}", "see their errors", "salt")
        row.start("salt (building)")
        try:
            done = self._job(remote, row, [replace(step, pack=True)])
        except NodeError:
            failures.append(row.name)
            raise
        if packed := done[Salt].result:
            self.cache.put(step.key, packed.sha256, lambda path: remote.download(packed.path, path))
            remote.run(remote.as_root(shell("rm", "-f", "--", packed.path)))

    def _files(self) -> list[tuple[Path, ServedFile]]:
        """Return the files that the master serves to all nodes besides the formula, each with its path here."""
        if not self.site.consul.archive:
            return []
        path = self.site_file.parent / Path(self.site.consul.archive).expanduser()
        with path.open("rb") as stream:
            digest = hashlib.file_digest(stream, "sha256").hexdigest()
        return [(path, ServedFile(path.name, digest, path.stat().st_size))]

    def _formula(self, remote: Remote, row: Row, found: Inventory) -> Step[Any]:
        """Return the step that installs the formula; first upload the files that the master lacks."""
        site = self.site
        files = []
        for path, file in self._files():
            if file.name in found.files and not self.session.dry_run:
                row.start(f"sending {file.name}")
                file = replace(file, incoming=f"{INCOMING}/{file.name}")
                remote.upload(path, file.incoming)
            files.append(file)
        text = self.site_file.read_text(encoding="utf-8")
        signers = list(site.formula.signers) if site.formula.remote else []
        step = Formula(site.formula.branch, text, site.formula.remote, signers, files=files, named=self._named())
        if site.formula.remote:
            return step
        here = formula.find(Path(__file__).parent)
        if here.dirty:
            row.notes.append("the formula has changes that are not committed: the master gets the last commit")
        step = replace(step, commit=here.commit)
        if found.formula != here.commit and not self.session.dry_run:
            step = replace(step, bundle=f"{INCOMING}/formula.bundle")
            with tempfile.TemporaryDirectory(prefix="rpiomega-") as folder:
                remote.upload(here.bundle(Path(folder), site.formula.branch), step.bundle)
        return step

    def _wait_for_master(self, row: Row) -> str:
        if not self.master_finger.done():
            row.start("waiting for the master's key")
        name = self.site.master.name
        try:
            finger = self.master_finger.result(timeout=MASTER_TIMEOUT)
        except FutureTimeout:
            cause = f"waited {MASTER_TIMEOUT:.0f} s for the key of the master {name}"
            raise NodeError(cause, f"see the log of {name}") from None
        except NodeError as error:
            cause = f"the master {name} failed ({error.cause})"
            raise NodeError(cause, "repair the master, then run the bootstrap again", "minion") from None
        if not finger and not self.session.dry_run:
            raise NodeError(f"the master {name} has no key yet", f"run `rpiomega bootstrap {name}` first", "minion")
        return finger

    def _ask_master(self) -> None:
        """Learn the master's fingerprint when the master itself is not among the nodes of this run."""
        try:
            inventory = self.session.master().step(ReadInventory(_salt_spec(self.site)), dry_run=True)
            self.master_finger.set_result(inventory.master_finger)
        except BaseException as error:  # noqa: BLE001 - raised in the workers that wait for the result
            if not self.master_finger.done():  # Ctrl-C has ended the wait for it
                self.master_finger.set_exception(error)

    def _compare(self, bulk: Bulk) -> None:
        """Fill `keys` with each key as minion and master have it; mark nodes as failed where these differ."""
        self.keys = compare(self.pool, self.site, self.fingers, KEYS_TIMEOUT)
        blame(bulk, self.keys, self.site.master, KEYS_TIMEOUT)
        self._reconnected(bulk)

    def _reconnected(self, bulk: Bulk) -> None:
        """If the master was restarted, wait until the minions are connected again, so that the next command works."""
        master = bulk.rows.get(self.site.master.name)
        if master and RESTARTING.intersection(master.changed):
            for name in silent(self.pool, self.site, [key.name for key in self.keys if key.state == "accepted"]):
                bulk.rows[name].notes.append(": ".join(SILENT))
        if master and "formula" in master.changed:
            for name in unsynced(self.pool, self.site, self.site.nodes):
                bulk.rows.get(name, master).notes.append(UNSYNCED.format(name))


def _salt_spec(site: Site) -> SaltSpec:
    salt = site.salt
    return SaltSpec(salt.version, salt.source, Repository(**salt.repository.model_dump()))
