"""An image with PostgreSQL, MariaDB and SQLite from Debian 13, built once and kept in the user's cache."""

import os
import pathlib
import subprocess

from rpiomega.backup.restic_program import debian_mirror

TAG = "rpiomega/databases:trixie"
PACKAGES = ("postgresql", "mariadb-server", "sqlite3")
TIMEOUT = 1200
PATH = "/usr/lib/postgresql/17/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def build(client):
    """Import the image on an engine; return its tag."""
    if not any(TAG in one.tags for one in client.images.list()):
        name, _, tag = TAG.partition(":")
        client.api.import_image_from_file(str(_archive()), repository=name, tag=tag, changes=[f"ENV PATH={PATH}"])
    return TAG


def _archive():
    base = pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache")
    kept = base / "rpiomega/databases-trixie.tar"
    if kept.exists():
        return kept
    kept.parent.mkdir(parents=True, exist_ok=True)
    part = kept.with_name(f"{kept.name}.{os.getpid()}")
    skip = [f"--dpkgopt=path-exclude=/usr/share/{name}/*" for name in ("doc", "man", "locale")]
    options = ["--quiet", "--variant=essential", "--aptopt=APT::Install-Recommends false", "--format=tar", *skip]
    command = ["mmdebstrap", *options, f"--include={','.join(PACKAGES)}", "trixie", str(part), debian_mirror()]
    try:
        subprocess.run(command, check=True, timeout=TIMEOUT, capture_output=True)
        part.replace(kept)
    finally:
        part.unlink(missing_ok=True)
    return kept
