"""`rpiomega apply` and `rpiomega up`: bring the cluster to the state that the site file describes."""

from __future__ import annotations

import fnmatch
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from omega.board.salt.master import Master
from omega.cluster.membership import Membership
from rpiomega import revision
from rpiomega.apps import records
from rpiomega.apps.project.names import restricted_ports, restriction_of
from rpiomega.errors import Refused, about_node
from rpiomega.output.finding import up_hint
from rpiomega.output.report import node_list
from rpiomega.remote import admins, states, sudo
from rpiomega.remote.bulk import Log, Row
from rpiomega.remote.node import Node
from rpiomega.remote.phases import Phase, run_phases
from rpiomega.remote.session import Session
from rpiomega.setup import keys, secrets, upload
from rpiomega.setup.accept import accept
from rpiomega.setup.bootstrap import Bootstrap, Options
from rpiomega.setup.preflight import Preflight, require_not_evicted, warn_about_pool
from rpiomega.setup.site_sync import SiteSync
from rpiomega.site import salt_folders
from rpiomega.site.document import TOP, flatten, settings, shared_settings

# The keys of the site file that only the bootstrap implements.
BOOTSTRAP_KEYS = (
    *("nodes.*.address", "nodes.*.interface", "wireguard.network"),
    *("network.*", "system.*", "salt.*", "sources.*"),
)
# The keys from which the master derives the nodes' secrets.
SECRET_KEYS = (
    "nodes.*.roles",
    "b2.*",
    "backup.bucket",
    "backup.disk",
    "backup.node",
    "ingress.address",
    "monitoring.*",
)


def apply(session: Session, names: Sequence[str], downgrade: bool = False) -> dict[str, states.StateRun]:
    """Send the site to the master and apply the highstate; return node -> result, which may contain failures.

    A dry run changes neither the master nor the nodes' configuration, and prints what its prediction omits.

    :param downgrade: send the formula even if the master has a newer one
    :raises Refused: ``needs_bootstrap``, see `require_bootstrapped`; ``downgrade``; ``missing_secrets``;
        ``unseen_changes``, see `SiteSync.require_seen`
    :raises NodeError: the preflight refused the site file, or the master is unreachable
    """
    run = Apply(session, names, downgrade)
    run_phases(session, run.phases())
    return run.results


@dataclass(frozen=True)
class ExtraPhases:
    """The phases that a caller adds to `up`: before the bootstrap, before the highstate, and after its success."""

    first: Sequence[Phase] = ()
    before_states: Sequence[Phase] = ()
    last: Sequence[Phase] = ()


def up(
    session: Session, names: Sequence[str], reboot: bool, extra: ExtraPhases | None = None
) -> dict[str, states.StateRun]:
    """Bootstrap nodes, accept their keys, apply the highstate and print its result; return node -> result.

    The master is always included, because it serves the site file. The managers and the node with the backup disk admit
    new nodes, so they get the highstate too.

    :param reboot: reboot the boards that need it
    :raises Refused: ``missing_secrets``, before any board is changed
    :raises ChecksFailed: a state has failed
    """
    started = time.monotonic()
    extra = extra or ExtraPhases()
    boards = session.select([session.site.master.name, *names])
    admitting = [node.name for node in session.site.managers]
    if session.site.backup_node:
        admitting.append(session.site.backup_node)
    run = Apply(session, session.select([*boards, *admitting]))
    sudo.offer_passwordless_on_nodes(session, boards)
    if secrets.required(session.site, run.names):
        session.say(f"looking for the site's secrets on {session.site.master.name}")
        secrets.require_present(session, run.names, probe_board(session, session.site.master.name))

    def apply_states() -> None:
        run.apply()
        # A new board has over a hundred changes, which would hide the warnings. The logs list them.
        states.print_result(session, run.results, started, changes=False)

    check, _send, highstate = run.phases()  # the bootstrap sends the site file and the formula
    phases = [
        *extra.first,
        bootstrap_phase(session, boards, reboot=reboot, preinstall=True),
        accept_phase(session, boards),
        check,
        *extra.before_states,
        Phase(highstate.title, apply_states),
        *extra.last,
    ]
    run_phases(session, phases)
    return run.results


def probe_board(session: Session, name: str) -> Membership:
    """Return the facts of a node's board, which may still be blank. Raise as `Preflight.passed` does."""
    preflight = Preflight(session.site, session.pool, session.wait)
    preflight.open({node: Log(session.log_folder / f"{node}.log").write for node in (session.site.master.name, name)})
    with about_node(name):
        preflight.passed(name)
    return preflight.memberships[name]


def bootstrap_phase(session: Session, names: Sequence[str], **options: bool) -> Phase:
    """Return the phase that bootstraps nodes. `options`: see `rpiomega.setup.bootstrap.Options`."""

    def run() -> None:
        bulk = session.bulk(names)
        Bootstrap(session, Options(**options)).run(bulk)
        session.say(*bulk.notes())
        bulk.check()

    return Phase("Bootstrap: hostname, address, boot flags, Salt", run)


def accept_phase(session: Session, names: Sequence[str]) -> Phase:
    """Return the phase that verifies and accepts the nodes' Salt keys."""

    def run() -> None:
        bulk = session.bulk(names, quiet=True)
        accept(session, bulk)
        bulk.check()

    return Phase("Accept the Salt keys", run)


def changed_keys(old: dict[str, Any], new: dict[str, Any], patterns: Sequence[str]) -> list[str]:
    """Return the dotted keys that match a pattern and were added, changed or removed; not those of removed nodes."""
    remaining = {name: node for name, node in (old.get("nodes") or {}).items() if name in new["nodes"]}
    return [key for key in _edited_keys({**old, "nodes": remaining}, new) if _matches(key, patterns)]


def _edited_keys(old: dict[str, Any], new: dict[str, Any]) -> list[str]:
    before = shared_settings(old)
    after = shared_settings(new)
    return [key for key in after | before if before.get(key) != after.get(key)]


def _matches(key: str, patterns: Sequence[str]) -> bool:
    return any(fnmatch.fnmatchcase(key, pattern) for pattern in patterns)


def require_bootstrapped(session: Session, names: Sequence[str], master: Membership) -> None:
    """Raise Refused if a node is new or evicted, or if the site file has an edit that no state implements.

    :param master: the facts of the master, with the site file that it currently serves
    """
    require_not_evicted(session.site, names, master)
    new_nodes = [name for name in names if name not in master.accepted]
    if new_nodes:
        cause = f"not in the cluster yet: {node_list(new_nodes)}"
        raise Refused("needs_bootstrap", cause, up_hint(session.site, new_nodes) + session.site_option)
    served = settings(master.site)
    # An unreadable site file on the master must not block its own replacement.
    edits = changed_keys(served, _local_settings(session), BOOTSTRAP_KEYS) if served else []
    if edits:
        cause = f"these changes need a bootstrap: {', '.join(edits)}"
        raise Refused("needs_bootstrap", cause, f"rpiomega up{session.site_option}")


def _local_settings(session: Session) -> dict[str, Any]:
    return settings(session.site_file.read_text(encoding="utf-8"))


class Apply:
    """The phases of one apply. `results`: node -> result, after the last phase."""

    def __init__(self, session: Session, names: Sequence[str], downgrade: bool = False):
        self.session = session
        self.site = session.site
        self.names = list(names)
        self._downgrade = downgrade
        self.results: dict[str, states.StateRun] = {}
        self._preflight = Preflight(self.site, session.pool, session.wait)
        self._served: dict[str, Any] = {}  # the master's site file before this run
        self._revocations: list[str] = []  # the labels of the keys that this run revokes
        self._has_new_formula = False
        self._has_new_states = False  # in the owner's salt/ or pillar/

    def phases(self) -> list[Phase]:
        """Return the phases. All of them also run in a dry run, where they only compare."""
        if self.session.dry_run:
            send = Phase("Compare with the master's files", self._send, read_only=True)
            run = Phase("Predict the changes", self._predict, read_only=True)
        else:
            send = Phase("Send the site file and the formula to the master", self._send)
            run = Phase("Apply the states", self.apply)
        return [Phase("Check the site file against the cluster", self.check, read_only=True), send, run]

    def check(self) -> None:
        """Check the site file against the cluster. Raise as `apply` does."""
        master = self.site.master.name
        salt_folders.read_checked(self.session.site_file.parent)
        self._preflight.open(
            {name: Log(self.session.log_folder / f"{name}.log").write for name in [master, *self.names]}
        )
        with about_node(master), self.session.waiting("waiting for SSH on the nodes"):
            remote = self._preflight.passed(master)
        membership = self._preflight.memberships[master]
        SiteSync(self.session, membership).require_seen(Node(remote))
        require_bootstrapped(self.session, self.names, membership)
        if self._downgrade:
            records.read(self.session)  # raises NewerFormat: this formula could then render no pillar
        elif not self.site.formula.remote:
            revision.refuse_downgrade(membership.formula_version)
        secrets.require_present(self.session, self.names, membership)
        warn_about_pool(self.session, membership)
        self._served = settings(membership.site)
        self._revocations = admins.new_revocations(self.site, membership.site)
        self._warn_about_names()
        for name in self.site.cloud_nodes:
            if name in membership.accepted and name not in self.site.nodes:
                self.session.say(f"{name}: skipped, because it has no instance; clear it: rpiomega cloud down {name}")

    def _warn_about_names(self) -> None:
        """After an edit of `firewall.allow`, name the apps that the ingress serves in spite of it."""
        if not (self._served and self.site.ingress.address and self.site.firewall.allow):
            return
        if not changed_keys(self._served, _local_settings(self.session), ["firewall.*"]):
            return
        is_restricted = restriction_of(self.site)
        for name, record in records.read(self.session).items():
            if ports := restricted_ports(record, is_restricted):
                cause = f"firewall.allow restricts port {ports[0]}, but the ingress serves it under the name of {name}"
                self.session.warn(f"warning: {cause}; to end that, deploy {name} with `--ingress none`")

    def _connect(self, row: Row) -> Node:
        row.start("ssh")
        return Node(self._preflight.passed(row.name), row.event, self.session.wait)

    def _send(self) -> None:
        bulk = self.session.run([self.site.master.name], self._update_master, quiet=True)
        self.session.say(*bulk.notes())
        bulk.check()

    def _update_master(self, row: Row) -> None:
        session = self.session
        master = self._connect(row)
        inventory = master.step(upload.inventory_call(session), dry_run=True)
        formula = upload.formula_step(session, master.remote, row, inventory)
        sync = SiteSync(session, self._preflight.memberships[row.name])
        with sync.sending() as site_files:
            outcomes = master.steps([formula, site_files, *upload.master_steps(self.site, inventory)], session.dry_run)
        session.say(*sync.describe())
        self._has_new_states = bool(sync.changed())
        self._has_new_formula = formula.commit not in ("", inventory.formula)
        if not session.dry_run and outcomes[Master].status == "changed":
            # The master has restarted. The managers' peer calls need the minions' connections.
            row.start("waiting for the minions to reconnect")
            reachable = [name for name in self.names if name in self._preflight.memberships]
            for name in keys.unresponsive_minions(session.pool, self.site, reachable):
                row.notes.append(f"{name}: {keys.NO_RESPONSE}; {keys.NO_RESPONSE_HINT}")

    def apply(self) -> None:
        """Apply the highstate, and set `results`. Call `check` first."""
        self.results = states.apply_highstate(self.session, self.names, self._connect)
        self._warn_about_revocations()

    def apply_edit(self, keys: Sequence[str], sls: Sequence[str]) -> None:
        """Like `apply`; but if the master has received nothing new besides `keys`, apply only their states `sls`.

        :param keys: patterns for the dotted keys of the site file
        """
        edits = _edited_keys(self._served, _local_settings(self.session))
        if self._has_new_formula or self._has_new_states or not all(_matches(key, keys) for key in edits):
            self.apply()
            return
        self.results = states.apply_highstate(self.session, self.names, self._connect, mods=states.mods(sls))

    def _warn_about_revocations(self) -> None:
        """Name the nodes that this run leaves out. After a lost key, only Salt reaches them."""
        others = node_list(name for name in self.site.nodes if name not in self.names)
        if not others:
            return
        hint = f"on {self.site.master.name}: sudo salt '*' state.apply admins"
        for key in self._revocations:
            self.session.warn(f"warning: the revoked key {key} can still log in to {others}; {hint}")

    def _predict(self) -> None:
        """Run the highstate in test mode, with the edited site file merged over the master's pillar."""
        edited = _local_settings(self.session)
        self.results = states.apply_highstate(self.session, self.names, self._connect, test=True, pillar={TOP: edited})
        edited_keys = flatten(edited)
        omitted = {
            # Salt's pillar override can add and change keys, but cannot remove them.
            "removed keys": [key for key in shared_settings(self._served) if key not in edited_keys],
            "new secrets for": changed_keys(self._served, edited, SECRET_KEYS),
            "the new revision of": ["the formula"] if self._has_new_formula else [],
            "the changes in": ["salt/ and pillar/"] if self._has_new_states else [],
        }
        for what, items in omitted.items():
            if items:
                self.session.say(f"not predicted: {what} {', '.join(items)}")
