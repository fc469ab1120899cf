"""Checks before a run that the master has the secrets that it cannot generate, and that no secret is empty."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from omega.cluster.membership import Membership
from omega.repository import generations
from omega.system import layout
from rpiomega.errors import Refused
from rpiomega.remote.session import Session
from rpiomega.setup import alert_setup
from rpiomega.site import Site

BACKUP = "backup.bucket"


@dataclass(frozen=True)
class RequiredSecret:
    """A file below layout.SECRETS, the key of the site file that needs it, and the help topic for its content."""

    path: str
    key: str
    topic: str


def required(site: Site, names: Collection[str]) -> list[RequiredSecret]:
    """Return the secrets that the owner must provide before the highstate can succeed on the nodes `names`."""
    secrets = []
    for name in names:
        if site.backup.bucket and name in site.backed_up:
            secrets.append(RequiredSecret(f"backup/{generations.key_path(name)}", BACKUP, "backup"))
        account = site.b2.credentials.get(name, site.b2.credentials.get("*"))
        if site.b2.enabled and account:
            secrets.append(RequiredSecret(f"b2/{account}", "b2.credentials", "site b2"))
    if site.monitoring_node in names or site.monitoring_deputy in names:
        for key, file in site.monitoring.secret_files.items():
            secrets.append(RequiredSecret(f"monitoring/{file}", f"monitoring.{key}", "monitoring"))
    return list(dict.fromkeys(secrets))


def _empty_in_use(site: Site, master: Membership) -> list[str]:
    has_login = site.ingress.address and site.ingress.dashboard != "public"
    return [path for path in master.empty_secrets if has_login or path != layout.DASHBOARD_PASSWORD]


def require_present(session: Session, names: Collection[str], master: Membership) -> None:
    """Raise Refused (``missing_secrets``), naming all secrets that are `required` or empty. A dry run warns."""
    present = set(master.secrets)
    if file := alert_setup.pending_file(session):  # the bootstrap brings it
        present.add(f"monitoring/{file}")
    missing = [secret for secret in required(session.site, names) if secret.path not in present]
    causes = []
    steps = []
    for path in _empty_in_use(session.site, master):
        causes.append(f"{layout.SECRETS}/{path} on {session.site.master.name} is empty, or not UTF-8 text")
        if path == layout.DASHBOARD_PASSWORD:
            steps.append(f"write a password to {path}, or delete that file to have one generated")
        else:
            steps.append(f"restore {path} from a backup of the master (`rpiomega help restore disaster-recovery`)")
    if any(secret.key == BACKUP for secret in missing):
        causes.append(f"{BACKUP} is set, but not all nodes have a key for it yet")
        if not master.site:  # `backup init` stores the keys on a Salt master
            steps.append("rpiomega bootstrap --reboot" + session.site_option)
        steps.append(f"rpiomega backup init{session.site_option}")
    for secret in missing:
        if secret.key != BACKUP:
            file = f"{layout.SECRETS}/{secret.path} on {session.site.master.name}"
            causes.append(f"the file of {secret.key} is missing, empty or accessible to other users")
            steps.append(f"write {file}, with mode 0600 (`rpiomega help {secret.topic}`)")
    if not causes:
        return
    refusal = Refused("missing_secrets", "; ".join(causes), "; ".join([*steps, "then repeat this command"]))
    if not session.dry_run:
        raise refusal
    session.warn(f"warning: {refusal.message}; {refusal.hint}")
