"""Installs the formula and the served archives on the master."""

from __future__ import annotations

import json
import os
from dataclasses import dataclass, field

from omega.agent.step import Diff, Step
from omega.board.formula import releases, served
from omega.board.formula.formula_tree import BARE, commit
from omega.board.salt import service
from omega.board.salt.inventory import SERVED, SUMS, ServedFile, known_sums, missing_files, sum_entry
from omega.system import apt, files, layout, process
from omega.system.errors import Failure
from omega.system.git import PGP, FormulaError, GitFailed, check_signature

# The master's copies of the small files that the site file names, by their key in the site file.
SITE_FILES = f"{layout.PILLAR}/site-files"
CA_BUNDLE, WIFI_SECRET = "sources.ca_bundle", "network.wifi.secret_file"
MASTER_CACHE = "/var/cache/salt/master"
LOG = "see this node's log"


@dataclass
class InstallFormula(Step[None]):
    """Installs the formula's checkout and the files for all nodes.

    :param signers: the keys allowed to sign the first commit of a `remote`; see `omega.system.git`
    :param commit: the commit to check out if there is no `remote`
    :param bundle: path of a git bundle with that commit; empty if the board has the commit
    """

    step_name = "formula"

    branch: str
    remote: str = ""
    signers: list[str] = field(default_factory=list)
    commit: str = ""
    bundle: str = ""
    files: list[ServedFile] = field(default_factory=list)
    named: dict[str, str] = field(default_factory=dict, repr=False)  # CA_BUNDLE, WIFI_SECRET -> text, for SITE_FILES

    def check(self) -> Diff:
        diff = Diff()
        for path in self._stale_copies():
            diff.add(f"update {path}")
        for name in missing_files(self.board, self.files):
            diff.add(f"place {SERVED}/{name}")
        if not self.remote and commit(self.board, self.branch) != self.commit:
            diff.add(f"{BARE}: {self.branch} -> {self.commit[:12]}")
        head = self._head()
        if not head:
            diff.add(f"check {self._origin()} out to {layout.FORMULA}")
        elif head != self._desired_commit(head):
            diff.add(f"{layout.FORMULA}: {head[:12]} -> {self._desired_commit(head)[:12]}")
        return diff

    def apply(self) -> None:
        apt.install(["git", "gnupg"] if any(PGP in key for key in self.signers) else ["git"])
        os.makedirs(os.path.dirname(BARE), exist_ok=True)
        if not self.remote:
            self._fetch_bundle()
        head = self._head()
        if not head or head != self._desired_commit(head):
            self._check_no_local_work(head)
            self._switch()
            served.clear_cache(MASTER_CACHE)
        os.makedirs(os.path.dirname(layout.SITE_FILE), exist_ok=True)
        for path, text in self._stale_copies().items():
            if text is None:
                files.remove(self.board.path(path))
            else:
                files.write(self.board.path(path), text, 0o600)
        for item in self.files:
            if item.incoming:
                self._place(item)

    def _stale_copies(self) -> dict[str, str | None]:
        """Return {path: its new text, None to remove it} of the copies of files that the site file names."""
        keys = (CA_BUNDLE, WIFI_SECRET)
        copies = {f"{SITE_FILES}/{key}": self.named.get(key) for key in keys}
        return {path: text for path, text in copies.items() if files.read(self.board.path(path)) != text}

    def _origin(self) -> str:
        return self.remote or BARE

    def _desired_commit(self, head: str) -> str:
        """Return the desired commit. With a remote that is `head`, because a Salt state follows the remote."""
        return head if self.remote else self.commit

    def _head(self) -> str:
        """Return the checked-out commit, or "" if the tree is missing or not a checkout."""
        return releases.Releases(layout.FORMULA).head()

    def _fetch_bundle(self) -> None:
        if commit(self.board, self.branch) == self.commit:
            return
        if not self.bundle:
            raise Failure("the formula did not arrive", "run the bootstrap again")
        releases.repair(BARE)
        process.must(["git", "init", "--quiet", "--bare", BARE], LOG)
        branch = f"refs/heads/{self.branch}"
        fetch = ["git", "--git-dir", BARE, "fetch", "--quiet", self.bundle, f"+{branch}:{branch}"]
        process.must(fetch, "run the bootstrap again", timeout=300)
        process.must(["git", "--git-dir", BARE, "symbolic-ref", "HEAD", branch], LOG)
        os.unlink(self.bundle)

    def _check_no_local_work(self, head: str) -> None:
        """Raise Failure if a checkout would discard local changes, unpushed commits or an unversioned directory."""
        if not head:
            if os.path.isdir(layout.FORMULA) and not os.path.islink(layout.FORMULA) and os.listdir(layout.FORMULA):
                raise Failure(f"{layout.FORMULA} exists but is not a git checkout", f"move {layout.FORMULA} away")
            return
        git = ["git", "-C", layout.FORMULA]
        if process.logged([*git, "status", "--porcelain", "--untracked-files=no"]).stdout.strip():
            raise Failure(
                f"{layout.FORMULA} has uncommitted changes",
                f"commit or discard them (`git -C {layout.FORMULA} status`)",
            )
        if releases.Releases(layout.FORMULA).has_local_commits():
            raise Failure(f"{layout.FORMULA} has unpushed commits", "push them, then reset the checkout")
        # A running master keeps using the modules that it has imported from _pillar and _utils.
        service.restart_later(self.board, "salt-master.service")

    def _switch(self) -> None:
        """Replace the tree by a link to a new worktree, as the state `formula.followed` does later."""
        formula = releases.Releases(layout.FORMULA)
        if not formula.head():
            files.discard_tree(formula.store)  # incomplete or damaged, and no active revision needs it
        try:
            _, ref = releases.tip(self._origin(), self.branch)
            desired = formula.fetch(self._origin(), ref)
            if self.signers:
                check_signature(formula.store, desired, self.signers)
            moved = formula.switch(formula.check_out(desired), desired, self.branch)
        except FormulaError as error:
            raise Failure(error.message, error.hint) from None
        except GitFailed as error:
            raise Failure(f"{layout.FORMULA} cannot be updated: {error}", "check `df` on this node") from None
        if moved:
            self.notes.append(f"the formula's first checkout is kept as {moved}")

    def _place(self, item: ServedFile) -> None:
        os.makedirs(SERVED, exist_ok=True)
        if files.sha256(item.incoming) != item.sha256:
            raise Failure(f"{item.name} arrived damaged", "run the bootstrap again")
        path = f"{SERVED}/{item.name}"
        os.chmod(item.incoming, 0o644)
        os.replace(item.incoming, path)
        known = known_sums(self.board)
        known[item.name] = sum_entry(path, item.sha256)
        files.rewrite(SUMS, json.dumps(known) + "\n", 0o644)
