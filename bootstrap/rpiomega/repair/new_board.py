"""The new board before it is a node: its host key, its membership, and the marker of an unfinished replacement."""

from __future__ import annotations

import dataclasses
import json
from dataclasses import dataclass
from pathlib import Path

from omega.board.mark import Mark
from omega.cluster.membership import Membership
from omega.system.process import last_line
from rpiomega.errors import BadInput, NodeError, Refused
from rpiomega.remote import known_hosts, reach, ssh_config, sudo
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Pool, Remote, SshError, shell
from rpiomega.setup import preflight
from rpiomega.site import Site, SiteNode

# Exists on the new board until the replacement is complete, so that the next run can tell it from a working node.
MARKER = "/etc/rpiomega/replacing.json"
# Seconds. With a forgotten marker, an old backup could overwrite the newer data of a working node.
MARKER_LIFETIME = 86400


@dataclass(frozen=True)
class NewBoard:
    """The machine that responds in place of the dead node.

    :param host_keys: each as "TYPE KEY"; `fingerprint` is that of the first
    :param marker: the content of MARKER; empty if there is none
    """

    address: str
    host_keys: list[str]
    fingerprint: str
    membership: Membership
    marker: str


def with_host(site: Site, name: str, host: str) -> Site:
    """Return the site with `host` as the current address of a node; unchanged if `host` is empty. Raise BadInput."""
    if not host:
        return site
    try:
        node = SiteNode.model_validate(site.nodes[name].model_dump() | {"host": host})
    except ValueError:
        raise BadInput(f"--host: {host!r} is neither an address nor a hostname") from None
    return site.model_copy(update={"nodes": site.nodes | {name: node}})


def probe(session: Session, name: str) -> NewBoard:
    """Return the machine that responds in place of a node. Its host key is new, so it is neither checked nor stored.

    :raises SshError: nothing responds, or the login is refused
    """
    site = session.site
    pool = session.pool
    file = Path(pool.folder, "new-board")
    with Pool(dataclasses.replace(pool.settings, known_hosts=file)) as untrusted:
        remote = reach.board(untrusted, site, site.nodes[name], any_mark=True)
        try:
            remote.connect(session.wait)
        except SshError as error:
            if error.kind in ("unreachable", "silent", "timeout", "refused"):
                error.hint = "switch the new board on; find its address with `rpiomega scan`, and add --host ADDRESS"
            raise
        fingerprint = known_hosts.fingerprint(file)
        sudo.offer_passwordless(session, {f"{remote.at} (host key {fingerprint})": remote})
        membership = preflight.membership(remote)
        marker = remote.run(shell("cat", "--", MARKER)).stdout.decode(errors="replace")
        alias = ssh_config.known_as(remote.effective())
        keys = sorted(" ".join(pair) for pair in known_hosts.keys(alias, [str(file)]))
    return NewBoard(remote.at, keys, fingerprint, membership, marker)


def marker_text(site: Site, name: str, now: float) -> str:
    """Return the content of MARKER. `now`: seconds since 1970."""
    return json.dumps({"cluster": site.cluster, "node": name, "started": int(now)}) + "\n"


def is_resumed(site: Site, name: str, marker: str, now: float) -> bool:
    """Return whether a marker shows that a recent run started to turn its board into this node."""
    try:
        fields = json.loads(marker)
        same_node = (fields["cluster"], fields["node"]) == (site.cluster, name)
        return same_node and abs(now - fields["started"]) < MARKER_LIFETIME
    except ValueError, KeyError, TypeError:
        return False


def require_blank(site: Site, name: str, membership: Membership) -> None:
    """
    Raise Refused unless a board is blank: ``alive`` if it is the node itself, ``not_blank`` if it has another use.
    """
    use = _current_use(membership)
    if not use:
        return
    if Mark(membership.node, membership.cluster, membership.master).of(site, name):
        hint = f"switch it off and connect the new board, or add --host ADDRESS; to repair it: rpiomega doctor {name}"
        if name == site.master.name:
            unsaved = "" if site.backup.enabled else "the site has no backups, so move its data to other nodes, then "
            hint = f"{unsaved}retire it with these commands, and take its card out: {' && '.join(_retirement(site))}"
        raise Refused("alive", f"{name} is still running", hint)
    hint = "write a new system to its card, or give the address of the blank board with --host"
    raise Refused("not_blank", f"the new board is not blank: it is {use}", hint)


def _retirement(site: Site) -> list[str]:
    """Return the commands that stop a running master's services, save its data and secrets, and switch it off."""
    name = site.master.name
    commands = [f"rpiomega maintenance {name} --stop"] if site.swarm.enabled else []
    if site.backup.enabled:
        commands.append(f"rpiomega backup now {name}")
    return [*commands, "rpiomega backup master FILE", f"rpiomega reset {name} --force", f"rpiomega shutdown {name}"]


def _current_use(membership: Membership) -> str:
    if membership.node:
        return f"{membership.node} of cluster {membership.cluster}" if membership.cluster else membership.node
    if membership.site or membership.master_finger:
        return "a Salt master"
    if membership.swarm:
        return "a member of a swarm"
    return "a minion of another master" if membership.cached_master else ""


def trust(remote: Remote, board: NewBoard) -> None:
    """Store the new board's host keys under every name of the node, in place of the dead board's keys."""
    if not board.host_keys:
        raise NodeError(f"{board.address} presented no host key", "run the same command again")
    known_hosts.replace(remote, board.host_keys)


def write_marker(remote: Remote, text: str) -> None:
    """Write MARKER on the board."""
    folder = shell(str(Path(MARKER).parent))
    file = shell(MARKER)
    _run_as_root(remote, f"(umask 022; mkdir -p {folder}) && cat > {file} && chmod 644 {file}", text)


def remove_marker(remote: Remote) -> None:
    """Remove MARKER from the board."""
    _run_as_root(remote, shell("rm", "-f", "--", MARKER), "")


def _run_as_root(remote: Remote, script: str, stdin: str) -> None:
    done = remote.run(remote.as_root(script), stdin=stdin.encode())
    if done.returncode:
        raise NodeError(f"cannot write {MARKER}: {last_line(done.stderr)}", "check the card with `df -h` and `dmesg`")
