"""Ends an old board's access to the backups, and lends a new board access to the backups of its predecessors."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

from omega.backup.backup_secrets import BackupLoan, BackupSecrets, BackupSecretsResult
from omega.backup.disk import replace_disk_logins
from omega.repository import backup_disk, generations
from omega.repository.backup_targets import DISK
from omega.repository.generations import DELETED, EXPOSED, key_path
from omega.system.errors import Failure
from rpiomega.backup import jobs
from rpiomega.backup import kit as kits
from rpiomega.backup.account import Account, AdminKey
from rpiomega.backup.discovery import MAX_GENERATION, list_disk
from rpiomega.backup.init import BackupSetup
from rpiomega.backup.targets import BucketAccess
from rpiomega.errors import NodeError, Refused, Stopped
from rpiomega.remote.bulk import Row
from rpiomega.remote.phases import Phase
from rpiomega.remote.session import Session
from rpiomega.site import Site

OLD_MASTER_NOTE = (
    "the old master's card contains all backup keys and the recovery phrase; unless you have erased or destroyed it, "
    "run `rpiomega backup init --rotate-all`"
)


@dataclass
class KeyRevocation:
    """Revokes the B2 keys and disk logins of boards that leave. Run `phases`, and `require_complete` at the end.

    A node that is in the site file gets a new key, and keeps its repository. The repository of any other node, or of a
    stolen master, is retired. Without the admin key, the master records the old key as exposed, until
    `rpiomega backup init` runs.

    :param names: the nodes
    :param admin_key: returns the admin key, or None if the user does not have it at hand
    :param stolen_master: all keys and the recovery phrase are exposed; call `rotate_all` once the new master works
    """

    session: Session
    names: Sequence[str]
    admin_key: Callable[[], AdminKey | None] = lambda: None
    stolen_master: bool = False
    problem: str = field(default="", init=False)  # what `rpiomega backup init` still has to fix; empty if nothing

    def phases(self, resumed: Callable[[str], bool] = lambda name: False, restored_master: bool = False) -> list[Phase]:
        """Return the phase; none for a site without backups. It needs no Salt, and does not fail if B2 does.

        :param resumed: returns whether an earlier run has already set up a node's new board
        :param restored_master: the master's secrets come from a backup, so any node may have a newer key or repository
        """
        if not self.session.site.backup.enabled:
            return []
        title = "Revoke the old B2 key" if self.session.site.backup.bucket else "Revoke the old login to the disk"
        if any(map(self._retires, self.names)):
            title += ", and retire its backup repository"
        return [Phase(title, lambda: self._run(resumed, restored_master))]

    def rotate_all(self) -> None:
        """Replace all backup secrets of a stolen master, unless a bucket's admin key is not at hand."""
        session = self.session
        if not self.problem:
            return
        admin_key = None
        if session.site.backup.bucket and (admin_key := self.admin_key()) is None:
            return
        try:
            commands = jobs.init(session, admin_key) or []
        except Failure as error:
            self.problem += f" ({error.message})"
            return
        self.problem = ""
        session.say(f"the old recovery kit is void; next: {'; '.join(line + session.site_option for line in commands)}")

    def require_complete(self, outcome: str) -> None:
        """Raise Refused (``key_not_revoked``) if an old key is still valid. `outcome`: what the command has done."""
        if self.problem:
            hint = f"rpiomega backup init{self.session.site_option}"
            raise Refused("key_not_revoked", f"{outcome}, but {self.problem}", hint)

    def _retires(self, name: str) -> bool:
        return self.stolen_master or name not in self.session.site.nodes

    def _has_access(self, name: str, stored: BackupSecretsResult) -> bool:
        if name not in self.session.site.nodes and stored.keys.get(key_path(name)) == DELETED:
            return False
        return key_path(name) in stored.present or name in stored.generations

    def _run(self, resumed: Callable[[str], bool], restored_master: bool) -> None:
        session = self.session
        master = self.session.master()
        stored = master.step(BackupSecrets(), dry_run=True)
        names = [name for name in self.names if self._has_access(name, stored)]
        if not names:
            return
        old_boards = [name for name in names if not resumed(name)]
        if session.site.backup.disk:
            master.invoke(replace_disk_logins, old_boards)
        retired = list(filter(self._retires, old_boards))
        known = self._discover(stored, session.site.backed_up if restored_master else retired)
        changed = {name: number for name, number in known.items() if number > stored.generations.get(name, 1)}
        changed |= {name: known[name] + 1 for name in retired}
        # A node with a newer repository than recorded also has a newer key, which the restored master does not know.
        exposed = {path: EXPOSED for path in map(key_path, [*old_boards, *changed]) if path in stored.present}
        if self.stolen_master:
            # The keys stay valid for now: the kit's key is needed to resume the replacement.
            master.step(BackupSecrets(generations=changed, keys={**exposed, "recovery": EXPOSED}))
            self.problem = "the stolen master's backup keys and recovery phrase would open the next backups"
            return
        stored = master.step(BackupSecrets(generations=changed, keys=exposed))
        pending = [name for name in names if stored.keys.get(key_path(name)) == EXPOSED]
        if pending and session.site.backup.bucket and (cause := self._revoke(pending, restored_master)):
            self.problem = f"the old B2 key of {', '.join(pending)} is not revoked: {cause}"
            session.say(f"{self.problem}; continuing")

    def _discover(self, stored: BackupSecretsResult, names: list[str]) -> dict[str, int]:
        """Return node -> its newest generation, according to the master or a target."""
        site = self.session.site
        known = {name: [stored.generations.get(name, 1)] for name in names}
        if names and site.backup.disk:
            with self._optional("on the disk"):
                repositories = list_disk(self.session)
                for name in names:
                    found = backup_disk.generations_of(name, repositories)
                    known[name] += [number for number in found if number < MAX_GENERATION]
        if names and site.backup.bucket and stored.bucket:
            with self._optional("in the bucket"):
                bucket = BucketAccess(kits.read_from_master(self.session.master().remote, site.master.name))
                for name in names:
                    known[name] += bucket.generations(name)
        return {name: max(numbers) for name, numbers in known.items()}

    @contextlib.contextmanager
    def _optional(self, place: str) -> Iterator[None]:
        try:
            yield
        except Failure as error:
            self.session.warn(f"warning: cannot check for newer repositories {place}: {error.message}")

    def _revoke(self, names: list[str], restored_master: bool) -> str:
        """Replace or delete the keys of nodes at B2. Return the cause of a failure; empty on success."""
        session = self.session
        admin_key = self.admin_key()
        if admin_key is None:
            return "that needs the admin key"
        account = Account(*admin_key, endpoint=session.site.b2.endpoint)
        setup = BackupSetup(session.site, account, session.master(), session.say)
        try:
            setup.revoke(names)
            outdated = setup.nodes_with_deleted_keys() if restored_master else []
        except Failure as error:
            return error.message
        if outdated:  # they were replaced after the master was saved
            session.master().step(BackupSecrets(keys=dict.fromkeys(map(key_path, outdated), EXPOSED)))
            self.problem = f"the restored master has an outdated B2 key of {', '.join(outdated)}"
        return ""


@contextlib.contextmanager
def lend_access(session: Session, row: Row, denied: bool) -> Iterator[bool]:
    """Lend a new board the kit's read-only key, and the credentials of all earlier repositories of its node.

    Only for a board that has not yet joined the swarm, and so has run no containers. The files are kept in memory.

    :param denied: B2 refused the node's own key, as it does if the key was replaced after the master was saved
    :return: yields False if the node can already read all its repositories, so that nothing was lent
    """
    name = row.name
    master = session.master()
    stored = master.step(BackupSecrets(), dry_run=True)
    key_is_outdated = denied and key_path(name) in stored.keys  # the board's report alone is not trusted
    if not key_is_outdated and stored.oldest.get(name, 1) == 1:
        yield False
        return
    kit = kits.read_from_master(master.remote, session.site.master.name)
    passwords = kits.read_passwords(master.remote, name)
    files: dict[str, str] = {}
    if session.site.backup.bucket:
        files |= _bucket_loan(kit, name, passwords[:-1])
    if session.site.backup.disk:  # the node has logins of its own for the later generations
        files |= _disk_loan(session.site, kit, name, passwords[: stored.oldest.get(name, 1) - 1])
    node = session.node(name, row)
    try:
        node.step(BackupLoan(files))
        yield True
    finally:
        with contextlib.suppress(NodeError, Stopped):  # the state `backup` also ends the loan
            node.step(BackupLoan())


def _bucket_loan(kit: kits.Kit, node: str, passwords: list[str]) -> dict[str, str]:
    files = {"aws": kits.aws_credentials(kit)}
    for number, password in enumerate(passwords, 1):
        files[f"earlier/{number}/repository"] = generations.url(kit, node, number)
        files[f"earlier/{number}/password"] = password
    return files


def _disk_loan(site: Site, kit: kits.Kit, node: str, passwords: list[str]) -> dict[str, str]:
    address = site.nodes[site.backup_node].address
    files = {}
    for number, password in enumerate(passwords, 1):
        files[f"{DISK}/earlier/{number}/repository"] = backup_disk.url(address, backup_disk.PORT, node, number)
        files[f"{DISK}/earlier/{number}/password"] = password
        files[f"{DISK}/earlier/{number}/login"] = backup_disk.loan_login(kit["recovery"], node, number)
    return files
