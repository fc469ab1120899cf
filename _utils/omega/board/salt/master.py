"""Configures and starts the Salt master."""

from __future__ import annotations

import json
import os
import pwd
import re
from dataclasses import dataclass, field
from typing import Any

from omega.agent.files import File, apply_all
from omega.agent.step import Diff, Step
from omega.board.formula import site_tree
from omega.board.salt import salt_config, saltkeys, service
from omega.system import layout, process
from omega.system.errors import Failure

UNIT = "salt-master.service"
# Settings that the formula requires; the user may override the others in our file.
ESSENTIAL = [
    "file_roots",
    "pillar_roots",
    "module_dirs",
    "pillar_dirs",
    "ext_pillar",
    "reactor",
    "peer",
    "publish_port",
    "ret_port",
    "allow_minion_key_revoke",
    "minimum_auth_version",
]
PEER_FUNCTIONS = "[swarm.find_data$]"  # omega.cluster.swarm.data_labels
# What the owner creates in layout.SECRETS with sudo, and the master reads. "." is the folder itself.
HAND_WRITTEN = (".", "b2", "b2/*", "monitoring", "monitoring/*", layout.DASHBOARD_PASSWORD)
KEY_TIMEOUT = 90.0
# In the master's cache, which its user can write to. See omega.board.formula.package.
MODULE_ARCHIVES = "/var/cache/salt/master/rpiomega"
CONFIG = """# Written by rpiomega's bootstrap.
file_roots:
  base:
    - /srv/rpiomega/formula/salt
    - /srv/rpiomega/served
    - {archives}
{site_roots}# The site's pillar comes first, so that the formula cannot override it.
pillar_roots:
  base:
    - /srv/rpiomega/pillar
    - /srv/rpiomega/formula/pillar
module_dirs:
  - /srv/rpiomega/formula
# module_dirs finds the folder pillar/ before _pillar/.
pillar_dirs:
  - /srv/rpiomega/formula/_pillar
ext_pillar:
  - rpiomega:
      secrets: {secrets}
      archives: {archives}
  - rpiomega_site:
      folder: {site}
reactor:
  - rpiomega/swarm/joined:
    - /srv/rpiomega/formula/salt/reactor/swarm_joined.sls
# /etc/salt/master may have other ports from an earlier setup.
publish_port: 4505
ret_port: 4506
# Keys are deleted by `rpiomega remove` or salt-key; a minion may not revoke its own.
allow_minion_key_revoke: False
# One line for each changed state, and details only for failures. `--state-output=full` shows the changes.
state_verbose: False
state_output: mixed_id
# Small boards reply late under load.
timeout: 30
gather_job_timeout: 30
# Search only the files that have a module's name in theirs; otherwise a miss imports all of Salt.
lazy_loader_strict_matching: True
# Four times the default: each chunk of an image archive is one request.
file_buffer_size: 1048576
# Without this, the master still takes the old, replayable handshake.
minimum_auth_version: 3
# A handful of minions: each worker costs about 35 MB.
# A worker that serves a peer call sends `publish` to this master and waits: in one pool, the workers deadlock.
worker_pools:
  default: {{worker_count: 2, commands: ['*']}}
  publish: {{worker_count: 1, commands: [publish]}}
"""


@dataclass
class Master(Step[str]):
    """Configures and starts the Salt master; returns the fingerprint of its key, empty before there is one.

    :param kind: of Salt, ``onedir`` or ``pip``
    :param managers: names of the swarm's managers
    """

    step_name = "master"
    _settings = None  # see `_effective_settings`

    kind: str
    managers: list[str] = field(default_factory=list)

    def check(self) -> Diff:
        diff = Diff()
        for file in self._files():
            diff += file.diff(self.board)
        path = self.board.path(layout.SECRETS)
        if not os.path.isdir(path):
            diff.add(f"create {layout.SECRETS}, readable only by the master")
        if not diff:
            user = self._effective_settings().get("user", "root")
            for secret in self._foreign_secrets(user):
                diff.add(f"give {secret} to the master's user {user}")
        diff += service.check(self.board, UNIT)
        if not diff:
            service.check_program(self.board, UNIT, service.PROGRAMS[self.kind].format("salt-master"))
        return diff

    def apply(self) -> None:
        if any(file.diff(self.board) for file in self._files()):
            service.restart_later(self.board, UNIT)
            apply_all(self.board, self._files())
        self._create_secrets_folder(self._effective_settings().get("user", "root"))
        service.ensure(self.board, UNIT)

        def key() -> tuple[str, str]:
            return self.result(), "no key yet"

        self.board.wait("the master to generate its key", key, KEY_TIMEOUT, f"see `journalctl -u {UNIT}` on the master")
        os.sync()  # Salt does not sync, and the master cannot start with a key that a power loss left empty

    def _files(self) -> list[File]:
        roots = "".join(f"    - {json.dumps(root)}\n" for root in self._site_roots())
        text = CONFIG.format(
            secrets=layout.SECRETS, archives=MODULE_ARCHIVES, site=layout.SITE_FOLDER, site_roots=roots
        )
        if self.managers:
            # Salt matches these patterns with re.match, which is not anchored at the end.
            text += "# Managers ask a node whether it has the data of an app or a stack.\npeer:\n"
            text += "".join(f"  '{re.escape(name)}$': {PEER_FUNCTIONS}\n" for name in self.managers)
        desired = [File(layout.MASTER_CONFIG, text)]
        return desired + service.unit_files(self.board, self.kind, UNIT, "Salt master", "salt-master")

    def _site_roots(self) -> list[str]:
        """Return the owner's salt/, and each formula in it. Salt would expand a pattern only when it starts."""
        formulas = self.board.glob(f"{layout.SITE_FOLDER}/{site_tree.FORMULAS}/*")
        return [f"{layout.SITE_FOLDER}/salt", *(path for path in formulas if os.path.isdir(self.board.path(path)))]

    def _effective_settings(self) -> dict[str, Any]:
        """Return the master's essential settings and `user`. Raise Failure if another file is unsafe or conflicts.

        Our file must be up to date. Salt is asked only once, because that takes seconds.
        """
        if self._settings is not None:
            return self._settings
        settings = salt_config.check_effective(
            self.board, self.kind, "master", [*ESSENTIAL, *salt_config.UNSAFE, "fileserver_backend", "user"]
        )
        if settings and "roots" not in settings["fileserver_backend"]:
            cause = "the master cannot serve the formula: fileserver_backend lacks roots"
            raise Failure(cause, salt_config.remove_hint("master", "fileserver_backend"))
        self._settings = settings
        return settings

    def _foreign_secrets(self, user: str) -> list[str]:
        """Return the paths of HAND_WRITTEN that a master which runs as `user` does not own, and so cannot read."""
        if user == "root":
            return []
        uids = [account.pw_uid for account in pwd.getpwall() if account.pw_name == user]
        paths = [path for pattern in HAND_WRITTEN for path in self.board.glob(f"{layout.SECRETS}/{pattern}")]
        return [path for path in paths if os.lstat(self.board.path(path)).st_uid not in uids]

    def _create_secrets_folder(self, user: str) -> None:
        folder = self.board.path(layout.SECRETS)
        os.makedirs(folder, mode=0o700, exist_ok=True)
        os.chmod(folder, 0o700)
        if user != "root":
            # Salt's packages run the master as an unprivileged user, who has to write the secrets.
            hint = f"check that the user {user} (Salt's `user` option) exists"
            # With -R: files from a backup were written before Salt's package created that user.
            process.must(["chown", "-R", f"{user}:", folder], hint)

    def verify(self) -> None:
        super().verify()
        if not self.result():
            raise Failure("the master has no key", f"see `journalctl -u {UNIT}` on the master")

    def result(self) -> str:
        return saltkeys.fingerprint(self.board.read(saltkeys.MASTER_PUB))
