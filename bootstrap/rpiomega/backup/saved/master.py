"""The content of a saved master's file: read from the running master, checked, and turned into files for a new one."""

from __future__ import annotations

import base64
import gzip
import hashlib
import posixpath
import tarfile
import time
import zlib
from dataclasses import dataclass, field, replace
from typing import Any

from rpiomega.backup import master
from rpiomega.backup.saved import sealed
from rpiomega.errors import NodeError, last_line
from rpiomega.node.steps.formula import STACKS
from rpiomega.node.steps.master_restore import MasterFile
from rpiomega.remote.ssh import Remote, shell
from rpiomega.site import Site

PLACES = (master.SECRETS, *master.OF_SALT, master.PILLAR, STACKS)
CONSUL = f"{master.SECRETS}/consul"
KEYS = ("/etc/salt/pki/master/master.pem", "/etc/salt/pki/master/master.pub")
AUTHORITY = f"{CONSUL}/ca.pem"
FIRST_AUTHORITY = f"{CONSUL}/ca-first.pem"  # there once the certificate has been renewed
NEEDED = (*KEYS, AUTHORITY, f"{CONSUL}/ca-key.pem", f"{CONSUL}/gossip.key", master.SITE)
TRIES = 3
# GNU tar ends with 1 if a file changed or went while it was read (tar(1), RETURN VALUE).
CHANGED = 1


@dataclass
class Saved:
    """The content of a saved master's file. `at`: seconds since 1970; `site`: the text of its site file."""

    name: str
    cluster: str
    at: int
    authority: str
    site: str
    files: list[MasterFile] = field(default_factory=list, repr=False)

    @property
    def when(self) -> str:
        """When it was saved, in this machine's time zone."""
        return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(self.at))


def collect(remote: Remote, site: Site, now: float) -> tuple[Saved, bytes]:
    """Return what the running master has, and the same as compressed bytes for `seal`.

    :raises NodeError: it lacks something that a new master needs, or is not the site's master; SshError
    """
    content = _archive(remote, site.master.name)
    saved = _made(content, {"cluster": site.cluster, "master": site.master.name, "saved": int(now)}, "the master")
    return saved, gzip.compress(content, mtime=0)


def seal(saved: Saved, content: bytes, passphrase: str) -> bytes:
    """Return the bytes of a saved master's file."""
    head = {"cluster": saved.cluster, "master": saved.name, "saved": saved.at, "authority": saved.authority}
    return sealed.seal(content, head, passphrase)


def opened(data: bytes, passphrase: str, where: str) -> Saved:
    """Return what a file has, checked as if it were read from a master. Raise NodeError."""
    head, content = sealed.head(data, where), sealed.opened(data, passphrase, where)
    try:
        archive = gzip.decompress(content)
    except (OSError, EOFError, zlib.error):
        raise NodeError(f"{where} has another content than save-master writes", "give another copy of it") from None
    return _made(archive, head, where)


def refuse_other(site: Site, head: dict[str, Any], where: str) -> None:
    """Raise NodeError if a file is of another cluster than a site file, or of another master."""
    if head["cluster"] != site.cluster:
        cause = f"{where} is of cluster {head['cluster']}, the site file of cluster {site.cluster}"
        raise NodeError(cause, f"give the file of this cluster; or {master.AWAY} {where}")
    if head["master"] != site.master.name:
        cause = f"{where} is of the master {head['master']}, the site file gives that role to {site.master.name}"
        raise NodeError(cause, f"give the role master to {head['master']} again: the other nodes know it")


def refuse_loss(head: dict[str, Any], saved: Saved, where: str) -> None:
    """Raise NodeError if an existing file has other secrets than this master: it may be their only copy."""
    if (head["cluster"], head["authority"]) != (saved.cluster, saved.authority):
        cause = f"{where} has the secrets of another master of cluster {head['cluster']}, and may be their only copy"
        raise NodeError(cause, "name another file, or move that one away")


def _archive(remote: Remote, name: str) -> bytes:
    """Return the files below PLACES as a tar archive, without files in STACKS that are too large for a stack.

    They are written to no disk on the way.
    """
    there = f'set --; for one in {shell(*PLACES)}; do [ ! -e "$one" ] || set -- "$@" "$one"; done'
    large = f"find {STACKS} -type f -size +{master.LARGE}c 2>/dev/null"
    tar = 'tar --anchored --no-wildcards --exclude-from=- --hard-dereference -cf - "$@"'
    script = f"{there}; [ $# != 0 ] || set -- --files-from=/dev/null; {large} | {tar}"
    for _ in range(TRIES):
        done = remote.run(remote.as_root(script), timeout=300)
        if done.returncode != CHANGED:
            break
    if done.returncode:
        said = last_line(done.stderr)
        raise NodeError(f"the secrets of {name} cannot be read ({said})", "run it again; see `df -h` there")
    return done.stdout


def _plain(files: list[MasterFile]) -> list[MasterFile]:
    """Return the files with the master's key under the name that any master reads.

    Since 3008 master.pem is a link to a file that has the master's own name; a master of another name finds
    master.pem, and makes such a pair of it (salt.crypt.MasterKeys).
    """
    found = {item.path: item for item in files}
    for path in KEYS:
        target = posixpath.join(posixpath.dirname(path), found[path].target) if path in found else ""
        if path in found and found[path].kind == "link" and target in found:
            found[path] = replace(found.pop(target), path=path)
    return list(found.values())


def _made(archive: bytes, head: dict[str, Any], where: str) -> Saved:
    try:
        files = _plain([item for item in master.entries(archive) if master.brought(item.path)])
    except (tarfile.TarError, EOFError):
        raise NodeError(f"{where} has another content than save-master writes", "give another copy of it") from None
    contents = {item.path: base64.b64decode(item.content) for item in files if item.kind == "file"}
    missing = [path for path in NEEDED if not contents.get(path)]
    if missing:
        hint = "bootstrap it and apply the states first: that makes them; if it had them, restore them"
        raise NodeError(f"{where} has no {missing[0]}", hint)
    text = contents[master.SITE].decode(errors="replace")
    site = master.parsed(text, where)
    if (site.cluster, site.master.name) != (head["cluster"], head["master"]):
        cause = f"the site file in {where} is of cluster {site.cluster}, master {site.master.name}"
        raise NodeError(
            cause, "run `rpiomega bootstrap`, which brings the master yours, then run the same command again"
        )
    first = contents.get(FIRST_AUTHORITY) or contents[AUTHORITY]
    authority = hashlib.sha256(contents[KEYS[1]] + first).hexdigest()[:32]
    return Saved(head["master"], head["cluster"], head["saved"], authority, text, files)
