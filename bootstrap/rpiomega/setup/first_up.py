"""The first `rpiomega up` sets up the backup disk, the certificate and the alerts that `rpiomega init` has asked for.

All are prepared before the highstate, so one apply is enough. If one fails, the cluster is set up without it, and
the command fails at its end: the owner may have walked away.
"""

from __future__ import annotations

import contextlib
import shlex
from collections.abc import Iterator
from pathlib import Path

from omega.backup import backup_kit
from omega.backup.disk import list_disk_repositories
from omega.cluster.membership import read_membership
from omega.health.monitoring.alerts import deliver_test_alert
from omega.repository import backup_disk as disk_layout
from omega.system.errors import Failure
from rpiomega.backup import jobs, kit_commands, render, site_files
from rpiomega.backup import kit as kits
from rpiomega.errors import NodeError, Refused, about_node
from rpiomega.remote.phases import Phase
from rpiomega.remote.session import Session
from rpiomega.setup import apply, backup_disk
from rpiomega.setup.certificate import CHECK_TITLE, CertificateSetup
from rpiomega.site import document, pending, selection
from rpiomega.site.pending import DiskChoice, DnsToken
from rpiomega.site.selection import KIT_PREFIX


class FirstUp:
    """`up` on all nodes, with the site's pending setup. Without one, this is a plain `up`."""

    def __init__(self, session: Session):
        self._session = session
        self._first: list[Phase] = []
        self._before_states: list[Phase] = []
        self._last: list[Phase] = []
        self._certificate: CertificateSetup | None = None  # once it is issued
        self._kit: Path | None = None  # once it is written
        self._problems: list[Failure] = []  # to report at the end

    def run(self, reboot: bool) -> None:
        """Set up the cluster, and print what is left to the owner. After an interruption, run it again.

        :param reboot: reboot the boards that need it
        :raises Failure: the certificate or the backups are missing; see also `apply.up`
        """
        setup = pending.read(self._session.site_file)
        if setup.token:
            self._plan_certificate(setup.token)
        if setup.disk:
            self._plan_backups(setup.disk)
        if setup != pending.PendingSetup() and self._session.site.monitoring.receivers:
            self._last.append(Phase("Send a test alert", self._test_alerts))
        extra = apply.ExtraPhases(self._first, self._before_states, self._last)
        try:
            apply.up(self._session, self._session.select(), reboot, extra)
            self._print_result()
            if self._problems:
                raise self._problems.pop(0)
        except (Exception, KeyboardInterrupt) as error:
            for problem in self._problems:
                error.add_note(problem.message)
                error.add_note(f"  next: {problem.hint}")
            raise

    @contextlib.contextmanager
    def _continuing(self, missing: str, command: str, owner_is_present: bool = False) -> Iterator[None]:
        """Keep the NodeError of a block for the end.

        :param missing: the consequence of the error
        :param command: what makes up for it
        :param owner_is_present: name the cause at once too, so that the owner can interrupt the run
        """
        try:
            yield
        except NodeError as error:
            cause = ": ".join(filter(None, [error.subject, error.message]))
            hint = "; then run ".join(filter(None, [error.hint, f"`{command}{self._session.site_option}`"]))
            self._problems.append(Failure(f"{missing}: {cause}", hint))
            if owner_is_present:
                self._session.warn(f"warning: {cause}", "To correct that first, press Ctrl-C.")
            self._session.warn(f"{missing}. The setup continues, and names the next step at its end.")

    # -- the certificate -----------------------------------------------------------------------------------

    def _plan_certificate(self, token: DnsToken) -> None:
        ingress = self._session.site.ingress
        if ingress.acme.provider != token.provider:  # the owner has edited the site file since
            pending.forget_token(self._session.site_file)
            return
        setup = CertificateSetup(self._session, ingress.domain, token.provider, ingress.acme.email)
        self._before_states.append(Phase(setup.request_title, lambda: self._request_certificate(setup, token)))
        self._last.append(Phase(CHECK_TITLE, self._check_certificate, needed=lambda: bool(self._certificate)))

    def _request_certificate(self, setup: CertificateSetup, token: DnsToken) -> None:
        with self._continuing("The cluster has no certificate", "rpiomega certificate"):
            setup.request(token.credentials)
            self._certificate = setup

    def _check_certificate(self) -> None:
        setup = self._certificate
        assert setup
        self._certificate = None
        with self._continuing("The certificate is not in use", "rpiomega certificate"):
            setup.check_served()
            pending.forget_token(self._session.site_file)
            self._certificate = setup

    # -- the backups ---------------------------------------------------------------------------------------

    def _plan_backups(self, disk: DiskChoice) -> None:
        def has_disk() -> bool:
            return bool(self._session.site.backup.disk)

        self._first.append(Phase("Prepare the backup disk", lambda: self._prepare_disk(disk), done=has_disk))
        self._last.append(Phase("Make the first backup", self._back_up, needed=has_disk))
        self._last.append(Phase("Write the recovery kit, and test it", self._write_kit, needed=has_disk))

    def _prepare_disk(self, disk: DiskChoice) -> None:
        """Mount the disk, and write it to the site file, which the bootstrap then sends to the master."""
        session = self._session
        if disk.node in session.site.nodes:
            apply.probe_board(session, disk.node)  # a board that the bootstrap would refuse must not be changed
        option = f"--disk {disk.node}:{disk.path}" if disk.path else "--usb"
        with self._continuing("The cluster has no backups", f"rpiomega backup init {option}", owner_is_present=True):
            if disk.node not in session.site.nodes:
                raise Refused("no_disk", f"the disk was on {disk.node}, which is no longer in the site file")
            path = disk.path or backup_disk.mount_chosen_disk(session, disk).path
            self._require_no_earlier_backups(disk.node, path)
            settings = backup_disk.settings_with_disk(session, disk.node, path)
            site_files.set_disk(session.site_file, disk.node, path)
            session.site = session.site.model_copy(update={"backup": settings})

    def _require_no_earlier_backups(self, node: str, path: str) -> None:
        cluster = self._session.site.cluster
        with about_node(node):
            repositories = self._session.node(node).query(list_disk_repositories, path, cluster)
        if repositories and not self._master_has_backups():
            folder = disk_layout.folder(path, cluster)
            cause = f"{folder} on {node} has the backups of an earlier cluster called {cluster}"
            hint = (
                "to get that cluster back, see `rpiomega help restore disaster-recovery`; otherwise rename that folder"
            )
            raise Refused("earlier_backups", cause, hint)

    def _master_has_backups(self) -> bool:
        """Return whether the cluster already backs up to a disk, as after `init --force` for a running cluster."""
        served = document.settings(self._session.master().query(read_membership).site)
        return bool(document.flatten(served).get("backup.disk"))

    def _back_up(self) -> None:
        outcome = jobs.run(self._session, self._session.select_backed_up(), "backup")
        for name, result in outcome.results.items():
            self._session.say(f"{name}: {render.summary('backup', result)}")
        outcome.bulk.check()

    def _write_kit(self) -> None:
        session = self._session
        current = kits.read_from_master(session.master().remote, session.site.master.name)
        selection.ignore_in_git(session.site_file.parent)
        self._kit, _qr_code = kit_commands.write(session, self._kit_path(current), overwrite=True)
        try:
            kit_commands.check(session, kits.parse(self._kit.read_text(encoding="utf-8")))
        except Failure as error:
            error.add_note(f"The recovery kit is in {self._kit}, but it has not passed its test.")
            raise
        pending.forget_disk(session.site_file)

    def _kit_path(self, current: kits.Kit) -> Path:
        """Return a path in the site's folder that has no other kit, which may be the only key to earlier backups."""
        name = f"{KIT_PREFIX}{self._session.site.cluster}"
        path = self._session.site_file.with_name(f"{name}.txt")
        number = 1
        while path.exists() and not _has_kit(path, current):
            number += 1
            path = path.with_name(f"{name}-{number}.txt")
        return path

    # -- the alerts ----------------------------------------------------------------------------------------

    def _test_alerts(self) -> None:
        site = self._session.site
        with self._continuing("Alerts do not reach you", "rpiomega alerts test"), about_node(site.monitoring_node):
            receivers = self._session.node(site.monitoring_node).invoke(deliver_test_alert, site.cluster)
            self._session.say(f"The test alert was accepted by: {', '.join(receivers)}. Check that it has arrived.")

    def _print_result(self) -> None:
        if self._certificate:
            self._certificate.print_result()
        if self._kit:
            self._session.say(
                "",
                f"The recovery kit is {shlex.quote(str(self._kit))}, and its QR code {self._kit.name}.svg.",
                "Print them, keep the paper away from the boards, and delete both files.",
                "If the master's card fails, only the kit opens the backups.",
                "",
            )


def _has_kit(path: Path, expected: kits.Kit) -> bool:
    try:
        return backup_kit.digest(kits.parse(path.read_text(errors="replace"))) == backup_kit.digest(expected)
    except Failure:
        return False
