"""The files of a lost master, for a new one: read from its backup with the recovery kit, and verified."""

from __future__ import annotations

import base64
import hashlib
import io
import json
import posixpath
import tarfile
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from omega.core.rfc3339 import seconds
from rpiomega.backup.reading import Reader
from rpiomega.errors import NodeError
from rpiomega.node.steps.formula import STACKS
from rpiomega.node.steps.master_restore import MasterFile, MasterRestore
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Remote, SshError, shell
from rpiomega.site import Site, SiteError, load

SECRETS, SALT, PILLAR = "/etc/rpiomega/secrets", "/etc/salt", "/srv/rpiomega/pillar"
SITE = f"{PILLAR}/site.sls"
MASTER_KEY = f"{SALT}/pki/master/master.pem"
CONSUL_MARK = f"{SECRETS}/consul/bootstrapped"
MANIFEST = "/rpiomega-manifest.json"
# `restic dump` of a folder lacks the folder itself. The folder of the secrets is needed for its mode and owner, so the
# one above it is read.
READ = (posixpath.dirname(SECRETS), SALT, PILLAR)
LARGE = 1 << 20  # bytes; larger files in STACKS are left out: configs of a swarm are smaller (omega.swarm.stack.check)
# Below /etc/salt: the keys, and what the owner added. The rest comes with Salt, from the bootstrap and the states.
OF_SALT = ("/etc/salt/pki", "/etc/salt/master.d", "/etc/salt/minion.d")
MOST = 32 << 20  # bytes of all files
MOST_SINGLE = 100  # files that are read one by one, each with a run of restic
NEEDED = (f"{SECRETS}/backup/bucket.json", "/etc/salt/pki/master/master.pem", "/etc/salt/pki/master/master.pub", SITE)
ELSEWHERE = (
    ("the formula", "the bootstrap brings it"),
    (
        f"files over {LARGE >> 20} MiB in {STACKS}; if it has over {MOST >> 20} MiB, all but {MOST_SINGLE}",
        "rpiomega restore file {name}:FILE",
    ),
    ("/etc/salt/master, /etc/salt/minion", "Salt's packages bring them"),
    ("folders and volumes", "rpiomega restore node {name}"),
    ("Consul and the swarm", "the other servers and managers have them; with none, docs/backup.md has the commands"),
)


@dataclass
class Found:
    """A verified snapshot of a master's group `salt`. `checked`: how many files match the checksums in its manifest."""

    name: str
    row: dict[str, Any]
    cluster: str
    site: str  # the site file's text
    files: list[MasterFile] = field(default_factory=list, repr=False)
    checked: int = 0

    @property
    def at(self) -> str:
        """When it was saved, in this machine's time zone."""
        return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds(self.row["time"])))


def find(reader: Reader, name: str, at: float) -> Found:
    """Return the newest snapshot of a master, verified to be of the kit's cluster and of that master.

    :param name: the master; "": that of the kit's nodes which saved the group `salt` last
    :param at: seconds since 1970, of that time or older; 0: the newest
    :raises NodeError: there is none, or it is not what it should be; nothing was written
    """
    kit = reader.kit
    if name and name not in kit["nodes"]:
        raise NodeError(
            f"the kit has no node {name}: its nodes are {', '.join(kit['nodes'])}", "give --site, or its kit"
        )
    candidates = []
    for node in [name] if name else kit["nodes"]:
        rows = [row for row in reader.snapshots(node, "salt") if not at or seconds(row["time"]) <= at]
        candidates += [(seconds(row["time"]), node, row) for row in rows[-1:]]
    if not candidates:
        where = f"hosts/{name}" if name else "no repository of the kit"
        cause = f"{where} has {'no' if name else 'a'} snapshot of a master{' from that time or earlier' * bool(at)}"
        raise NodeError(cause, "give another --at, or the site file of the cluster's master with --site")
    _, node, row = max(candidates, key=lambda item: item[0])
    return _verified(reader, node, row)


def _verified(reader: Reader, name: str, row: dict[str, Any]) -> Found:
    kit, where = reader.kit, f"the snapshot {row['id'][:8]} of hosts/{name}"
    at = next((path for path in row["paths"] if path.endswith(MANIFEST)), "")
    manifest = _mapping(reader.read(name, "dump", row["id"], at), at, where) if at else {}
    for what, wanted in (("cluster", kit["cluster"]), ("node", name), ("group", "salt")):
        if manifest.get(what) != wanted:
            cause = f"{where} is of the {what} {manifest.get(what) or '(unknown)'}, not {wanted}"
            raise NodeError(cause, "nothing was written: look whether kit and site file are of one cluster")
    files = [item for place in READ for item in entries(reader.tar(name, row["id"], place))]
    files += _stack_files(reader, name, row["id"])
    contents = {item.path: base64.b64decode(item.content) for item in files if item.kind == "file"}
    # Since 3008 Salt's master.pem is a link to a key named after the master.
    links = {item.path: posixpath.join(posixpath.dirname(item.path), item.target) for item in files if item.target}
    missing = [path for path in NEEDED if not contents.get(links.get(path, path))]
    if missing:
        raise NodeError(f"{where} has no {missing[0]}", "nothing was written: give another --at")
    bucket = _mapping(contents[NEEDED[0]], NEEDED[0], where)
    if (bucket.get("cluster"), bucket.get("bucket")) != (kit["cluster"], kit["bucket"]):
        cause = f"the secrets in {where} are of cluster {bucket.get('cluster')}, bucket {bucket.get('bucket')}"
        raise NodeError(cause, "nothing was written: give another --at")
    checked = _sampled(manifest, contents, where)
    text = contents[SITE].decode(errors="replace")
    site = parsed(text, where)
    if (site.cluster, site.master.name) != (kit["cluster"], name):
        cause = f"the site file in {where} is of cluster {site.cluster}, master {site.master.name}"
        raise NodeError(cause, "nothing was written: give another --at")
    return Found(name, row, site.cluster, text, [item for item in files if brought(item.path)], checked)


def _stack_files(reader: Reader, name: str, snapshot: str) -> list[MasterFile]:
    """Return the owner's files in STACKS. Large ones are left out, and must not keep the compose files away."""
    listed = reader.listing(name, snapshot, STACKS)
    if sum(one.get("size") or 0 for one in listed) <= MOST:
        return entries(reader.tar(name, snapshot, STACKS)) if listed else []
    found = [MasterFile(one["path"], "folder", one["mode"] & 0o777) for one in listed if one["type"] == "dir"]
    small = [one for one in listed if one["type"] == "file" and one.get("size", 0) <= LARGE]
    small.sort(key=lambda one: (not one["path"].endswith((".yml", ".yaml")), one.get("size", 0)))
    for one in small[:MOST_SINGLE]:
        content = base64.b64encode(reader.read(name, "dump", snapshot, one["path"])).decode()
        found.append(MasterFile(one["path"], "file", one["mode"] & 0o777, content=content))
    return found


def _mapping(text: bytes, path: str, where: str) -> dict[str, Any]:
    try:
        found = json.loads(text)
    except ValueError:
        found = None
    if not isinstance(found, dict):
        raise NodeError(f"{path} in {where} is damaged", "nothing was written: give another --at")
    return found


def _sampled(manifest: dict[str, Any], contents: dict[str, bytes], where: str) -> int:
    """Return how many files match their checksums in the manifest; raise NodeError if one does not."""
    count = 0
    for entry in manifest.get("sample") or ():
        if entry["path"] not in contents:
            continue
        if hashlib.sha256(contents[entry["path"]]).hexdigest() == entry["sha256"]:
            count += 1
        elif len(contents[entry["path"]]) == entry["size"] and not entry["path"].startswith((PILLAR, STACKS)):
            # Files are saved while they are in use: one that was written meanwhile has another size, or is one that the
            # owner edits.
            cause = f"{entry['path']} in {where} is not what its manifest says"
            raise NodeError(cause, "nothing was written: give another --at")
    if not count and any(path in contents for path in (entry["path"] for entry in manifest.get("sample") or ())):
        raise NodeError(f"no file of {where} is what its manifest says", "nothing was written: give another --at")
    return count


def entries(archive: bytes) -> list[MasterFile]:
    """Return the files, folders and links of a tar archive from restic. Raise NodeError if they are too large."""
    found, left = [], MOST
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        for member in tar:
            path = posixpath.normpath("/" + member.name)
            if path.startswith(f"{STACKS}/") and member.size > min(LARGE, left):
                continue  # nothing of the recovery depends on it, and `elsewhere` says how to get it
            owner = {"user": member.uname or "root", "group": member.gname or "root"}
            if member.isdir():
                found.append(MasterFile(path, "folder", member.mode & 0o7777, **owner))
            elif member.issym():
                found.append(MasterFile(path, "link", target=member.linkname))
            stream = tar.extractfile(member) if member.isreg() else None
            if stream:
                left -= member.size
                if left < 0:
                    raise NodeError(
                        f"the master's files are larger than {MOST >> 20} MiB", "take large files out of it"
                    )
                content = base64.b64encode(stream.read()).decode()
                found.append(MasterFile(path, "file", member.mode & 0o7777, **owner, content=content))
    return found


def parsed(text: str, where: str) -> Site:
    """Return the site of a site file's text. Raise NodeError."""
    with tempfile.TemporaryDirectory(prefix="rpiomega-") as folder:
        path = Path(folder, "site.sls")
        path.write_text(text, encoding="utf-8")
        try:
            return load(path, files=False)
        except SiteError as error:
            cause = f"the site file in {where} is not sound: {str(error).splitlines()[0]}"
            raise NodeError(cause, "correct your own site file and give it with --site") from None


def alone(site: Site) -> bool:
    """Return whether the master is Consul's only server: a new one has to start Consul again, no other has its data."""
    return site.consul_servers == [site.master.name]


def for_site(site: Site, files: list[MasterFile]) -> list[MasterFile]:
    """Return the files without the mark that Consul has a cluster, if no other server is left: the new master would
    wait for one.
    """
    return [item for item in files if item.path != CONSUL_MARK or not alone(site)]


def for_new_boards(found: Found) -> list[MasterFile]:
    """Return the files for a cluster of which no board is left: without the accepted keys of the other minions, which
    get new ones, and without the mark that Consul has a cluster, so that the master starts one again.
    """
    keys, own = "/etc/salt/pki/master/minions", f"/etc/salt/pki/master/minions/{found.name}"
    others = [item.path for item in found.files if item.path.startswith(keys) and item.kind != "folder"]
    left = {*others, CONSUL_MARK} - {own}
    return [item for item in found.files if item.path not in left]


# A new checkout has an example in the place of the site file.
AWAY = "move the site file away, if it is the example of a new checkout: yours is then written from"


def bring(remote: Remote, files: list[MasterFile], force: bool = False, again: bool = False) -> int:
    """
    Write a lost master's files to the board that takes its place; return how many were written. If no file is missing,
    none is written: states and people may have changed them since an earlier run.

    :param force: also over files with other content
    :param again: write only the missing files, if the board has the master's key already
    """
    try:
        found = Node(remote).step(MasterRestore(files, True), dry_run=True)
        if not found.new:
            return 0
        if again and MASTER_KEY in found.same:
            files = [item for item in files if item.path in found.new]
    except SshError as error:
        if error.kind != "python":  # a blank board may have none yet
            raise
    data = Node(remote).step(MasterRestore(files, force))
    return len(data.written)


def refuse_other(site: Site, kit: dict[str, Any]) -> None:
    """Raise NodeError if a site file and a kit are not of one cluster."""
    if site.cluster != kit["cluster"]:
        cause = f"the kit is of cluster {kit['cluster']}, the site file of cluster {site.cluster}"
        raise NodeError(cause, f"give the kit of this cluster; or {AWAY} the backup")
    if site.backup.bucket != kit["bucket"]:
        cause = f"the site file has backup.bucket {site.backup.bucket or '(none)'}, the kit {kit['bucket']}"
        raise NodeError(cause, "correct the site file, or move it away: then it is written from the backup")


def elsewhere(site: Site) -> list[str]:
    """Return what is not restored with a lost master's files, each with where it comes from instead."""
    found = {what: where.format(name=site.master.name) for what, where in ELSEWHERE}
    if not site.backup.bucket:
        found["folders and volumes"] = "no backup has them, the site has no backup.bucket"
    return [f"{what}: {where}" for what, where in found.items()]


def after(site: Site, option: str) -> list[str]:
    """Return the commands that come after a restore of the master. `option`: `` --site FILE`` or empty."""
    login = f"{site.users.admin}@{site.master.address}"
    port = f" -p {site.users.port}" if site.users.port != 22 else ""
    reach = f"ssh{port} {login}"
    return [
        f"rpiomega bootstrap{option}   # brings Salt and the formula; no key changes, so nothing is to be accepted",
        f"{reach} {shell('sudo salt-key -L')}",
        f"{reach} {shell(_ALL.format('test.ping'))}",
        f"{reach} {shell(_ALL.format('state.apply'))}",
        *[f"rpiomega restore node {site.master.name}{option}"] * bool(site.backup.bucket),
    ]


_ALL = "sudo salt '*' {}"


def brought(path: str) -> bool:
    """Return whether a path of a lost master's backup is restored to the new one."""
    if path.startswith(f"{READ[0]}/"):
        return path == SECRETS or path.startswith(f"{SECRETS}/")
    if not path.startswith(f"{SALT}/"):
        return path != SALT
    inside = any(path == one or path.startswith(f"{one}/") for one in OF_SALT)
    name = posixpath.basename(path)
    return inside and name != "rpiomega.conf" and not name.startswith("_")
