"""Asks Samba and the NFS server what they share. Only they know their includes, synonyms and registries."""

from __future__ import annotations

import os
import re
import shutil

from omega.system import mounts, process
from omega.system.errors import Failure

TIMEOUT = 30  # seconds
SYSTEM_PROGRAMS = "/usr/sbin"  # has the servers, and is not in the PATH of a cron job


def shares() -> dict[str, str]:
    """Return {shared directory: its server}. Raise Failure if an installed server does not say."""
    found: dict[str, str] = {}
    path = os.pathsep.join([os.environ.get("PATH", os.defpath), SYSTEM_PROGRAMS])
    if shutil.which("smbd", path=path):
        found |= dict.fromkeys(_samba_shares(), "Samba")
    if exportfs := shutil.which("exportfs", path=path):
        found |= dict.fromkeys(_nfs_exports(exportfs), "NFS")
    return found


def _samba_shares() -> list[str]:
    configuration = _ask("testparm", "--suppress-prompt", "--verbose", "--skip-logic-checks")  # smbd ignores those
    paths = _values("path", configuration)
    # A desktop's file manager shares folders this way: net(8), "USERSHARE".
    if any(os.path.isdir(folder) and os.listdir(folder) for folder in _values("usershare path", configuration)):
        paths += _values("path", _ask("net", "usershare", "info", "--long"))
    return [_without_variables(path) for path in paths]


def _values(key: str, text: str) -> list[str]:
    return re.findall(rf'(?m)^\s*{key} ?= ?"?(/[^"\n]*)', text)


def _without_variables(path: str) -> str:
    """Return the directory that has all values of a path such as /srv/scans/%U."""
    fixed, variable, _ = path.partition("%")
    return os.path.dirname(fixed) if variable else os.path.normpath(path)


def _nfs_exports(exportfs: str) -> list[str]:
    return [mounts.plain(path) for path in re.findall(r"(?m)^/\S*", _ask(exportfs, "-s"))]


def _ask(*command: str) -> str:
    result = process.run(command, TIMEOUT)
    if result.returncode:
        cause = f"cannot tell which folders this node shares: {command[0]}: {result.error}"
        raise Failure(cause, f"correct the file server's configuration, until `sudo {' '.join(command)}` succeeds")
    return result.stdout
