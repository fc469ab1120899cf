"""The content of a master archive, its validation, and its form as a tar file."""

from __future__ import annotations

import base64
import hashlib
import io
import posixpath
import tarfile
import tempfile
from dataclasses import dataclass, field, replace
from pathlib import Path, PurePosixPath

from omega.backup.master_restore import MasterFile
from omega.board.formula import site_tree
from omega.system import formats, layout, rfc3339
from omega.system.service_data import within
from rpiomega.errors import Refused
from rpiomega.output.report import count
from rpiomega.site import Site, SiteError, load

SALT = "/etc/salt"
PKI = f"{SALT}/pki"
# The rest of /etc/salt comes from Salt's packages.
FOLDERS = (layout.SECRETS, PKI, f"{SALT}/master.d", f"{SALT}/minion.d", layout.PILLAR, layout.SITE_FOLDER)

SITE_FILE = f"{layout.PILLAR}/site.sls"
PRIVATE_KEY = f"{SALT}/pki/master/master.pem"
PUBLIC_KEY = f"{SALT}/pki/master/master.pub"
MINION_KEYS = f"{SALT}/pki/master/minions"
BUCKET_FILE = f"{layout.SECRETS}/backup/bucket.json"
CONSUL_CA = f"{layout.SECRETS}/consul/ca.pem"
CONSUL_FIRST_CA = f"{layout.SECRETS}/consul/ca-first.pem"  # exists once the certificate has been renewed

MANIFEST = "/rpiomega-master.json"
MAX_SIZE = 32 << 20  # bytes, of all files
DAMAGED_HINT = "use another copy of the archive, or another backup"


@dataclass(frozen=True)
class MasterArchive:
    """The validated files of a master; see `create`.

    :param site: parsed from the archive's site file
    :param created: when the files were read from the master, in seconds since 1970
    """

    site: Site
    created: float
    files: list[MasterFile] = field(repr=False)

    def read(self, path: str) -> bytes:
        """Return the content of a file; empty if the archive does not contain it."""
        return _read(self.files, path)

    def site_files(self) -> dict[str, bytes]:
        """Return name -> content for the owner's salt/ and pillar/; see `omega.board.formula.site_tree`."""
        by_name = {item.path.removeprefix(f"{layout.SITE_FOLDER}/"): item for item in self.files if item.kind == "file"}
        return {name: base64.b64decode(item.content) for name, item in by_name.items() if site_tree.is_name(name)}

    @property
    def identity(self) -> str:
        """A digest of the master's key and Consul's CA, which stays the same for the lifetime of a cluster."""
        certificate = self.read(CONSUL_FIRST_CA) or self.read(CONSUL_CA)
        return hashlib.sha256(self.read(PUBLIC_KEY) + certificate).hexdigest()

    def describe(self) -> str:
        """Return the master, the cluster, the number of files and the local time of creation, in one line."""
        created = rfc3339.local(self.created)
        files = count(sum(item.kind == "file" for item in self.files), "file")
        return f"master {self.site.master.name} of cluster {self.site.cluster}, {files}, saved {created}"


def create(files: list[MasterFile], created: float, origin: str) -> MasterArchive:
    """Validate untrusted files, and return the archive of those that belong in it.

    :param origin: names the source in errors
    :raises Refused: ``unsafe``: a path leads through a link; ``incomplete``: the master's key or the site file is
        missing; ``invalid_site``
    """
    by_path = {item.path: item for item in files if _is_included(item.path)}
    for path in by_path:
        for parent in map(str, PurePosixPath(path).parents):
            # Restoring such a file would write to wherever the link points.
            if parent in by_path and by_path[parent].kind != "folder":
                raise Refused("unsafe", f"{path} is below {parent}, which is no folder", DAMAGED_HINT, origin)
    _resolve_key_links(by_path)
    included = list(by_path.values())
    require(included, (PRIVATE_KEY, PUBLIC_KEY, SITE_FILE), origin, DAMAGED_HINT)
    return MasterArchive(parse_site(_read(included, SITE_FILE).decode(errors="replace"), origin), created, included)


def require(files: list[MasterFile], paths: tuple[str, ...], origin: str, hint: str) -> None:
    """Raise Refused (``incomplete``) if one of `paths` is missing from `files`, or empty."""
    for path in paths:
        if not _read(files, path):
            raise Refused("incomplete", f"{path} is missing", hint, origin)


def parse_site(text: str, origin: str) -> Site:
    """Return the site of a site file's text. Raise Refused (``invalid_site``)."""
    with tempfile.TemporaryDirectory(prefix="rpiomega-") as folder:
        path = Path(folder, "site.sls")
        path.write_text(text, encoding="utf-8")
        try:
            return load(path, files=False)
        except SiteError as error:
            cause = f"its site file is invalid: {str(error).splitlines()[0]}"
            hint = "send a valid site file to the master, or use an older archive or backup"
            raise Refused("invalid_site", cause, hint, origin) from None


def to_tar(archive: MasterArchive) -> bytes:
    """Return the archive as a tar file that begins with the manifest.

    The file is not compressed: tar does not detect compression in a pipe, as in ``age -d FILE | tar t``.
    """
    site = archive.site
    fields = {"cluster": site.cluster, "master": site.master.name, "created": int(archive.created)}
    encoded = base64.b64encode(formats.MASTER_ARCHIVE.dumps(fields).encode()).decode()
    manifest = MasterFile(MANIFEST, "file", 0o600, content=encoded)
    types = {"file": tarfile.REGTYPE, "folder": tarfile.DIRTYPE, "link": tarfile.SYMTYPE}
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as tar:
        for item in (manifest, *sorted(archive.files, key=lambda item: item.path)):
            data = base64.b64decode(item.content)
            member = tarfile.TarInfo(item.path.lstrip("/"))
            member.type = types[item.kind]
            member.linkname = item.target
            member.size = len(data)
            member.mode = item.mode
            member.uname = item.user
            member.gname = item.group
            member.mtime = int(archive.created)
            tar.addfile(member, io.BytesIO(data))
    return output.getvalue()


def from_tar(data: bytes, origin: str) -> MasterArchive:
    """Return the archive that `to_tar` wrote. Raise Refused: ``not_an_archive``, ``newer_format``; see `create`."""
    files = read_tar(data, origin)
    try:
        manifest = formats.MASTER_ARCHIVE.loads(_read(files, MANIFEST), origin)
        created = int(manifest["created"])
    except ValueError, KeyError, TypeError:
        hint = "use a file from `rpiomega backup master`"
        raise Refused("not_an_archive", "not a master archive: it has no valid manifest", hint, origin) from None
    return create(files, created, origin)


def read_tar(data: bytes, origin: str) -> list[MasterFile]:
    """Return the files, folders and symbolic links of an untrusted tar file, with absolute, normalized paths.

    Devices and hard links are skipped, and files lose their setuid and setgid bits. Owners are kept by name.

    :raises Refused: ``damaged``; ``too_large``: the files exceed MAX_SIZE
    """
    files = []
    remaining = MAX_SIZE
    try:
        with tarfile.open(fileobj=io.BytesIO(data), mode="r:") as tar:
            for member in tar:
                path = posixpath.normpath("/" + member.name.lstrip("/"))
                owner = member.uname or "root", member.gname or "root"
                if member.isdir():
                    files.append(MasterFile(path, "folder", member.mode & 0o7777, *owner))
                elif member.issym():
                    files.append(MasterFile(path, "link", target=member.linkname))
                elif member.isreg() and (stream := tar.extractfile(member)):
                    remaining -= member.size
                    if remaining < 0:
                        cause = f"the master's files exceed {MAX_SIZE >> 20} MiB"
                        raise Refused("too_large", cause, f"move large files out of {', '.join(FOLDERS)}", origin)
                    encoded = base64.b64encode(stream.read()).decode()
                    files.append(MasterFile(path, "file", member.mode & 0o777, *owner, content=encoded))
    except (tarfile.TarError, EOFError) as error:
        raise Refused("damaged", f"not a valid tar file: {error}", DAMAGED_HINT, origin) from None
    return files


def _read(files: list[MasterFile], path: str) -> bytes:
    return next((base64.b64decode(item.content) for item in files if item.path == path), b"")


def _is_included(path: str) -> bool:
    name = posixpath.basename(path)
    if within(path, SALT) and (name == "rpiomega.conf" or name.startswith("_")):
        return False  # the bootstrap and Salt generate these
    return any(within(path, folder) for folder in FOLDERS)


def _resolve_key_links(by_path: dict[str, MasterFile]) -> None:
    """Store the master's key pair as master.pem and master.pub, which a master of any name reads.

    Since Salt 3008 these are links to files that are named after the master (salt.crypt.MasterKeys).
    """
    for path in (PRIVATE_KEY, PUBLIC_KEY):
        if path in by_path and by_path[path].kind == "link":
            target = posixpath.join(posixpath.dirname(path), by_path[path].target)
            if target in by_path:
                by_path[path] = replace(by_path.pop(target), path=path)
