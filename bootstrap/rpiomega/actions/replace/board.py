"""The new board, before it is a node of the cluster: its host key is not known yet, so SSH does not check it."""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass
from pathlib import Path

from rpiomega.actions.replace import plan
from rpiomega.errors import NodeError, last_line
from rpiomega.node.steps.membership import Membership
from rpiomega.provision import preflight
from rpiomega.remote import known_hosts, reach, ssh_config
from rpiomega.remote.ssh import Pool, Remote, SshError, shell
from rpiomega.site import Node, Site


@dataclass(frozen=True)
class New:
    """The machine that answers in place of the dead node. `keys`: its host keys, "TYPE KEY"; `finger`: of the first.

    `record`: text of `plan.RECORD` on it, "" if it has none.
    """

    at: str
    keys: list[str]
    finger: str
    standing: Membership
    record: str


def with_host(site: Site, name: str, host: str) -> Site:
    """Return the site with another `host` for a node, where the new board answers today; "" leaves it as it is.

    :raises ValueError: it cannot be one
    """
    if not host:
        return site
    node = Node.model_validate(site.nodes[name].model_dump() | {"host": host})
    return site.model_copy(update={"nodes": site.nodes | {name: node}})


def look(pool: Pool, site: Site, name: str, wait: float) -> New:
    """Return the machine that answers in place of a node. Its host key is new, so it is neither checked nor stored.

    :param wait: seconds to wait for SSH
    :raises SshError: nothing answers, or the login is refused
    """
    file = Path(pool.folder, "new-board")
    with Pool(dataclasses.replace(pool.settings, known_hosts=file), pool.warn) as aside:
        remote = reach.board(aside, site, site.nodes[name], any_mark=True)
        try:
            remote.connect(wait)
        except SshError as error:
            hint = error.hint
            if error.kind in ("unreachable", "silent", "timeout", "refused"):
                hint = "switch the new board on; `rpiomega scan` lists where boards answer: give --host ADDRESS"
            raise SshError(error.kind, error.cause, hint) from None
        standing = preflight.membership(remote)
        record = remote.run(shell("cat", "--", plan.RECORD)).stdout.decode(errors="replace")
        alias = ssh_config.known_as(remote.effective())
        keys = sorted(" ".join(pair) for pair in known_hosts.keys(alias, [str(file)]))
    return New(remote.at, keys, known_hosts.fingerprint(file), standing, record)


def trust(remote: Remote, new: New) -> None:
    """Store the new board's host keys under every name of the node, in place of the dead board's."""
    if not new.keys:
        raise NodeError(f"the host key of {new.at} was not shown", "run the same command again")
    known_hosts.replace(remote, new.keys)


def begin(remote: Remote, text: str) -> None:
    """Write the record that this board is being made a node (plan.RECORD)."""
    folder, file = shell(str(Path(plan.RECORD).parent)), shell(plan.RECORD)
    _must(remote, f"(umask 022; mkdir -p {folder}) && cat > {file} && chmod 644 {file}", text)


def end(remote: Remote) -> None:
    """Remove the record: the replacement is finished."""
    _must(remote, shell("rm", "-f", "--", plan.RECORD), "")


def _must(remote: Remote, script: str, text: str) -> None:
    done = remote.run(remote.as_root(script), stdin=text.encode())
    if done.returncode:
        said = last_line(done.stderr)
        raise NodeError(f"{plan.RECORD} cannot be written ({said})", "look at the card: `df -h` and `dmesg` there")
