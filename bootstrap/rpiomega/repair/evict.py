"""`rpiomega remove --compromised`: evicts a node without its cooperation, and replaces the secrets that it had.

The node may be running and hostile. It is never contacted, and nothing that it has reported decides anything. Each new
secret is created only after the node has lost the channel that distributes it: Salt for Consul's secrets, and Consul
for the worker token. Every phase can be repeated, so the same command resumes an interrupted run.
"""

from __future__ import annotations

import fnmatch
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import replace

from omega.apps.model import built_images
from omega.board.network import wireguard
from omega.board.salt.eviction import BlockNode, EvictionRecord, Exposure, WriteEviction, read_eviction
from omega.board.salt.keys import DeleteKey, RotateSessionKey
from omega.cluster.swarm.calls import rotate_ca, rotate_worker_token
from omega.master.calls import revoke_node, rotate_consul
from omega.system import layout
from omega.system.service_data import within
from rpiomega.apps import replication
from rpiomega.backup import jobs as backups
from rpiomega.backup.account import AdminKey
from rpiomega.backup.backup_access import KeyRevocation
from rpiomega.errors import ChecksFailed, NodeError, Refused
from rpiomega.remote import states
from rpiomega.remote.boundary import decode
from rpiomega.remote.bulk import Row
from rpiomega.remote.cloud import inventory as inventories
from rpiomega.remote.cloud.driver import CloudError
from rpiomega.remote.managers import connect_manager
from rpiomega.remote.phases import Phase, run_phases
from rpiomega.remote.session import Session
from rpiomega.repair import cloud, pull_password
from rpiomega.repair.remove import entry_in_site_file, unreplicated_data
from rpiomega.setup import preflight
from rpiomega.setup.site_sync import SiteSync
from rpiomega.site import Site, SiteError, instances
from rpiomega.site.document import TOP, comment_out, with_values
from rpiomega.site.load import parse

GUIDE = "`rpiomega help access a-stolen-board`"
# The states that install the secrets which are replaced after the theft of a manager, besides Consul's.
MANAGER_SECRET_STATES = ("registry", "names.resolver", "names", "dashboard")
# The files in layout.SECRETS that need nothing from the owner after a theft of the master. All others are reported.
HANDLED_FILES = (
    # rpiomega replaces these.
    *("backup/*", "consul/*", f"{layout.LOCAL_CA}/*", "registry/*"),
    # These have no secret.
    *(".lock", "*/.lock", "certificates/*.json", f"{wireguard.RECORDS}/*", built_images.ENABLED),
    layout.EVICTED.format("*"),
    # This one opens nothing.
    "revision.key",
)
# What the entries of layout.SECRETS are to the owner.
DESCRIPTIONS = {
    "acme": "the token of your DNS provider",
    "b2": "the B2 keys",
    "certificates": "the key of your domain's certificate",
    "lego": "the ACME account",
    "monitoring": "the secrets of the alerts",
    "stacks": "the passwords of the apps and stacks",
    layout.DASHBOARD_PASSWORD: "the dashboard's password",
}


def evict(
    session: Session, name: str, force_dead: bool = False, admin_key: Callable[[], AdminKey | None] = lambda: None
) -> None:
    """Evict a node after a confirmation, and print what the user still has to do.

    :param force_dead: rotate the secrets even if the cluster no longer knows the node
    :param admin_key: see `KeyRevocation`
    :raises BadInput: the node's entry in the site file cannot be commented out
    :raises Refused: ``unknown``: the master has no trace of the node; ``key_not_revoked``: its B2 key is still valid
    :raises ChecksFailed: the eviction is incomplete; the output says why
    """
    eviction = Eviction(session, name, force_dead)
    eviction.keys.admin_key = admin_key
    if not run_phases(session, eviction.phases(), confirm=True):
        return
    session.say(*eviction.report())  # first, because a backup may take long
    is_backed_up = _back_up_master(session)
    session.say("Next steps:", *(f"  {step}" for step in eviction.next_steps(is_backed_up)))
    eviction.require_complete()
    eviction.keys.require_complete(f"{name} is evicted")


def _back_up_master(session: Session) -> bool:
    """Return whether the master has saved the new secrets. With those of an older backup, it could not rejoin."""
    if not session.site.backup.enabled:
        return False
    master = session.site.master.name
    session.say(f"backing up {master}, which has the new secrets")
    errors = backups.run(session, [master], "backup").bulk.errors
    session.warn(*(f"warning: the backup of {master} has failed: {error.message}" for error in errors.values()))
    return not errors


class Eviction:
    """One eviction. `problems`: what was skipped, so that it did not hold up the remaining phases."""

    record: EvictionRecord  # set by the first phase

    def __init__(self, session: Session, name: str, force_dead: bool = False):
        self.session = session
        self.name = name
        self.force_dead = force_dead
        self.keys = KeyRevocation(session, [name])
        self.problems: list[str] = []
        self._unreachable: set[str] = set()
        self._new_site_text = ""
        self._master_files: Collection[str] = ()

    @classmethod
    def of_master(cls, session: Session, files: Collection[str]) -> Eviction:
        """Return the eviction of the master's old board. Run its `rotation_phases` once the new board works.

        :param files: the paths of the files in its archive or backup
        """
        eviction = cls(session, session.site.master.name)
        eviction.record = first_record(session.site, eviction.name)
        eviction._master_files = files
        return eviction

    def phases(self) -> list[Phase]:
        """Return the phases, and remove the node from `session.site`, so that no phase can connect to it."""
        session = self.session
        phases = [Phase("Read the master's records", self._preflight, read_only=True)]
        may_be_in_cloud = self.name in session.site.cloud_nodes or self.name not in session.site.all_nodes
        if self.name in session.site.all_nodes:
            self._new_site_text, session.site = self._site_without_node()
            phases.append(Phase(f"Comment out its entry in {session.site_file}", self._edit_site_file))
        phases += [
            Phase("Revoke its Salt key, and rotate the master's session key", self._revoke_salt_key),
            *self.keys.phases(),
            Phase("Revoke its Consul token", self._revoke_consul_token, done=self._is_rotating),
        ]
        if may_be_in_cloud:
            title = "Delete its cloud instance with its disk, and free its name"
            phases.append(Phase(title, self._delete_instance, done=lambda: not self.record.provider))
        return phases + self.rotation_phases()

    def rotation_phases(self) -> list[Phase]:
        """Return the phases that follow the revocations. They need `record`."""
        site = self.session.site
        phases = []
        if site.swarm.enabled:
            # Before the firewall: the demotion of one of two managers needs that manager's vote.
            title = "Remove the compromised board from the swarm, and revoke the join tokens"
            phases.append(Phase(title, self._evict, done=self._is_rotating))
        if self.name not in site.nodes:
            phases.append(Phase("Remove it from the firewalls", lambda: self._apply(states.ADMISSION)))
        phases.append(Phase("Rotate Consul's secrets, and restart its agents", self._rotate_consul))
        if site.swarm.enabled:
            phases.append(Phase("Publish a new join token; for a manager, rotate the swarm's CA", self._rotate_swarm))
            phases.append(Phase("Replace the password for built images, if any", self._rotate_pull_password))
        if site.replication.size:  # last: until Consul has a new CA, the board can still keep its lease
            phases.append(Phase("Fail its replicated apps over", self._fail_over))
        return phases

    def report(self) -> list[str]:
        """Return the lines that list the credentials that only the user can change, and the data that is lost."""
        site = self.session.site
        exposure = self.record.exposure or Exposure()
        exposed = [f"Docker {item}" for item in exposure.seen]
        exposed += [f"possibly Docker {item}: the swarm keeps only recent tasks" for item in exposure.others]
        if exposure.services:
            exposed.append(f"passwords in the settings and data of these services: {', '.join(exposure.services)}")
        exposed += describe_secrets(self._secret_files())
        if site.network.wifi:
            exposed.append("the Wi-Fi password")
        if site.backup.ping:
            exposed.append("the URL in backup.ping")
        exposed += [
            "registry logins: any `docker login` on the board, and those of stacks with `with_registry_auth`",
            "the board's login password, and any keys or passwords that you stored on it",
        ]
        lines = [f"Change these yourself, because {self.name} had them ({GUIDE}):", *(f"  {item}" for item in exposed)]
        if exposure.data:
            lines.append(f"These services are down, because {self.name} had the only copy of their data:")
            lines += [f"  {service}: {data}" for service, data in exposure.data.items()]
        return lines

    def _secret_files(self) -> Iterator[str]:
        """Yield the files below layout.SECRETS whose content the node had, or may have had."""
        site = self.session.site
        for path in self._master_files:
            if within(path, layout.SECRETS):
                yield path.removeprefix(f"{layout.SECRETS}/")
        # From the site, also for the master: its archive may be older than a secret.
        for file in self.record.b2_files:
            yield f"b2/{file}"
        if self.record.manager or self.record.monitor:
            for file in site.monitoring.secret_files.values():
                yield f"monitoring/{file}"
        if self.record.manager and site.ingress.address:
            yield layout.DASHBOARD_PASSWORD
        if self.record.manager and site.ingress.acme.provider:
            yield f"certificates/{site.ingress.domain}.pem"
            if self.name == site.master.name:
                yield f"acme/{site.ingress.acme.provider}"

    def next_steps(self, is_backed_up: bool) -> list[str]:
        """Return the commands that the user must run after the eviction, one per line."""
        site = self.session.site
        steps = []
        has_backups = site.backup.enabled and not self.record.provider
        if not (self.record.exposure and self.record.exposure.data):
            steps.append("rpiomega up   # removes its name from the other nodes")
        elif has_backups:
            steps.append(f"rpiomega replace {self.name}   # restores the data on a new board; first see {GUIDE}")
        else:
            steps.append("rpiomega status   # shows how to start the services with empty volumes")
        if len(site.managers) == 2:
            steps.append("two managers tolerate no failure: give a third node that role")
        if site.backup.enabled and not is_backed_up:
            steps.append("rpiomega backup now   # a master from an older backup would have the revoked secrets")
        steps.append("rpiomega backup master FILE   # if you keep a master archive: it has the revoked secrets")
        if has_backups:
            steps.append(f"rpiomega backup delete {self.name}   # later, when you no longer need its retired backups")
        return steps

    def require_complete(self) -> None:
        """Print the `problems` and raise ChecksFailed, if there are any."""
        if self.problems:
            lines = (f"  {problem}" for problem in self.problems)
            self.session.warn("Incomplete; fix the following, then run the same command again:", *lines)
            raise ChecksFailed

    # -- the site file ------------------------------------------------------------------------------------

    def _site_without_node(self) -> tuple[str, Site]:
        """Return the site file's text with the node commented out, and its site. Raise BadInput."""
        path = self.session.site_file
        keys = [(TOP, "nodes", self.name), (TOP, "b2", "credentials", self.name)]
        text = path.read_text(encoding="utf-8")
        if self.session.site.backup_node == self.name:
            master = self.session.site.master.name
            text = with_values(text, {"backup.node": master})
            self.session.warn(f"warning: {self.name} had the backup disk: mount one on {master}, then `rpiomega apply`")
        try:
            text = comment_out(text, keys)
            return text, instances.located(parse(text, path, files=False))
        except ValueError, SiteError:
            raise entry_in_site_file(self.session, self.name) from None

    def _edit_site_file(self) -> None:
        self.session.site_file.write_text(self._new_site_text, encoding="utf-8")

    # -- the phases ---------------------------------------------------------------------------------------

    def _preflight(self) -> None:
        """Set `record`. Only the master's files are read, so that no outage of Consul or the swarm delays the start."""
        session = self.session
        name = self.name
        master = self.session.master()
        membership = preflight.check_master(session.site, master.remote, leaving=[name])
        SiteSync(session, membership, folders=False).require_seen(master)
        self._membership = membership
        served = parse(membership.site, session.site_file, files=False)
        if name in served.all_nodes:
            self.record = first_record(served, name)
        elif record := master.query(read_eviction, name):
            self.record = record
        elif name in membership.accepted or self.force_dead:
            self.record = EvictionRecord(manager=True)  # its role is unknown
        else:
            hint = "check the name; for a node that was removed earlier, add --force-dead to rotate the secrets anyway"
            raise Refused("unknown", f"{name} is not a node of this cluster", hint)
        if self.record.manager:
            session.say(f"{name} had a manager's secrets: Consul will be rebuilt, which revokes all ACL tokens")

    def _is_rotating(self) -> bool:
        return self.record.rotating

    def _save(self) -> None:
        self.session.master().step(WriteEviction(self.name, self.record))

    def _revoke_salt_key(self) -> None:
        with SiteSync(self.session, self._membership, folders=False).sending() as site_file:
            records = [WriteEviction(self.name, self.record), BlockNode(self.name), site_file]
            self.session.master().steps([*records, DeleteKey(self.name), RotateSessionKey(self.name)])

    def _revoke_consul_token(self) -> None:
        if self.session.master().invoke(revoke_node, self.name):
            self.record.manager = True
            self._save()

    def _delete_instance(self) -> None:
        session = self.session
        try:
            cloud.delete(session, inventories.instances_of(session, self.name, [self.record.provider]))
        except CloudError as error:
            self.problems.append(f"the instance of {self.name} may still be running: {error}")
            return
        session.master().step(BlockNode(self.name, blocked=False))

    def _evict(self) -> None:
        """Call Salt functions, because only the pillar says which remote nodes the master has admitted."""
        _, manager = connect_manager(self.session)
        if self.record.exposure is None:
            result = manager.call("swarm.exposure", manager=self.record.manager)
            self.record.exposure = exposure = decode(Exposure, result, "swarm.exposure")
            self.record.manager = self.record.manager or exposure.manager
            self._save()
        removed = decode(list[str], manager.call("swarm.evict", node=self.name, detach=True), "swarm.evict")
        for entry in removed:
            self.session.say(f"removed from the swarm: {entry}")

    def _rotate_consul(self) -> None:
        self.record.rotating = True
        self._save()
        self.session.master().invoke(rotate_consul, rebuild=self.record.manager)
        # In one run, because the others have no states for some nodes, and an empty run is a failure.
        applied = self._apply("consul", *MANAGER_SECRET_STATES) if self.record.manager else self._apply("consul")
        if self.record.manager and self.session.site.ingress.address:
            self.session.warn(
                "The CA for .local names was exposed, and has been replaced: delete it from all your devices, "
                f"then run `rpiomega ca{self.session.site_option}`"
            )
        if applied:
            self.record.rotating = False
            self._save()

    def _rotate_swarm(self) -> None:
        _, manager = connect_manager(self.session)
        try:
            manager.invoke(rotate_worker_token)
            if self.record.manager:
                manager.invoke(rotate_ca)
        except NodeError as error:
            self.problems.append(str(error))

    def _rotate_pull_password(self) -> None:
        problems = pull_password.rotate(self.session, lambda: self._apply("registry"))
        self.problems += problems

    def _fail_over(self) -> None:
        try:
            replication.evacuate(self.session, [self.name], are_lost=True)
        except NodeError as error:
            self.problems.append(str(error))
        if exposure := self.record.exposure:
            # Only a new query shows which apps run again, including those that an interrupted eviction failed over.
            running = [app for app, state in replication.gather(self.session).apps.items() if state.leased]
            self.record.exposure = replace(exposure, data=unreplicated_data(exposure.data, running))

    def _apply(self, *sls: str) -> bool:
        """Apply states on all reachable nodes at once; return whether they succeeded on all nodes."""

        def apply(row: Row) -> None:
            self._unreachable.add(row.name)
            node = self.session.node(row.name, row)
            self._unreachable.remove(row.name)
            states.apply_states(node, sls)
            if "consul" in sls and self.record.manager:
                node.call("saltutil.refresh_pillar")  # the minion's own jobs use the token in its memory

        names = [name for name in self.session.select() if name not in self._unreachable]
        errors = self.session.run(names, apply, all_at_once=True).errors
        self.problems += [f"{name}: {', '.join(sls)} not applied: {error.message}" for name, error in errors.items()]
        return not (errors or self._unreachable)


def describe_secrets(files: Iterable[str]) -> list[str]:
    """Return a line for each entry of layout.SECRETS that has one of these files, unless it is in HANDLED_FILES.

    :param files: relative to layout.SECRETS
    """
    entries: dict[str, list[str]] = {}
    for file in sorted(set(files)):
        if not any(fnmatch.fnmatchcase(file, pattern) for pattern in HANDLED_FILES):
            entries.setdefault(file.partition("/")[0], []).append(file)
    lines = []
    for entry, found in entries.items():
        description = DESCRIPTIONS.get(entry, "the secrets")
        shown = [entry] if entry in ("lego", "stacks") else found  # their files mean nothing to the owner
        paths = ", ".join(f"{layout.SECRETS}/{file}" for file in shown)
        lines.append(f"{description}, on the master in {paths}")
    return lines


def first_record(site: Site, name: str) -> EvictionRecord:
    """Return the record with which the eviction of a node of `site` begins."""
    credentials = site.b2.credentials
    files = credentials.values() if name == site.master.name else [credentials.get(name, credentials.get("*", ""))]
    manager = "manager" in site.all_nodes[name].roles or name in site.consul_servers
    provider = site.cloud_nodes[name].provider if name in site.cloud_nodes else ""
    b2_files = sorted(set(filter(None, files)))
    return EvictionRecord(manager, b2_files, provider=provider, monitor=name == site.monitoring_node)
