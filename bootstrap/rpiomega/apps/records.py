"""Reads the records of the deployments on the master."""

from __future__ import annotations

import base64

from omega.apps.model import naming
from omega.apps.records import record_store
from omega.apps.records.record_store import AppRecord, DeploymentRecord
from omega.system import layout, routes
from rpiomega.errors import BadInput, NodeError, Refused
from rpiomega.remote.managers import connect_master
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote


def require_own(session: Session, name: str) -> None:
    """Raise BadInput unless `name` is valid, and Refused (``reserved_name``) if it is the cluster's own."""
    session.require_swarm()
    if not record_store.NAME.fullmatch(name):
        raise BadInput(f"invalid name {name!r}", "a name has lower-case letters, digits, - and _")
    if naming.is_sealed(f"{name}-"):
        raise Refused("reserved_name", f"the name {name} is reserved for sealed copies", "use another name")
    if name.startswith(naming.BESIDE_PREFIX):
        raise Refused("reserved_name", f"the name {name} is reserved for imported apps", "use another name")
    if name == routes.INGRESS_STACK:
        hint = f"use another name; the section `ingress` of {session.site_file} controls this stack"
        raise Refused("reserved_name", f"the name {name} is reserved for the ingress", hint)


def read(session: Session, name: str = "*") -> dict[str, DeploymentRecord]:
    """Return {name: record} of one deployment, or of all. Raise as `record_store.parse`."""
    return record_store.parse_all(read_texts(session, name))


def read_texts(session: Session, name: str = "*") -> dict[str, str]:
    """Like `read`, with the records as in `record_store.read_all`."""
    pattern = record_store.path(layout.SECRETS, name)
    print_record = 'basename "$file" .json && base64 -w0 "$file" && echo || exit'
    script = f'for file in {pattern}; do [ ! -e "$file" ] || {{ {print_record}; }}; done'
    lines = _output(connect_master(session).remote, script).splitlines()
    contents = dict(zip(lines[::2], map(base64.b64decode, lines[1::2]), strict=False))
    return {key: content.decode() if content.isascii() else "" for key, content in contents.items()}


def read_apps(session: Session) -> dict[str, AppRecord]:
    """Return the result of `read` without the records of stacks."""
    return record_store.only_apps(read(session))


def _output(remote: Remote, script: str) -> str:
    result = remote.run(remote.as_root(script))
    if result.returncode:
        raise NodeError(result.stderr.decode(errors="replace").strip(), "rpiomega doctor", subject=remote.name)
    return result.stdout.decode()
