"""Reads the archive from a running master, and writes an archive's files to a new master."""

from __future__ import annotations

import time

from omega.backup.master_restore import MasterFile, MasterRestore
from omega.system import layout
from omega.system.process import last_line
from omega.system.service_data import within
from rpiomega.backup.archive import content
from rpiomega.backup.archive.content import CONSUL_CA, FOLDERS, MasterArchive
from rpiomega.errors import NodeError, Refused
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Remote, SshError, shell
from rpiomega.site import Site

CONSUL_SECRETS = (CONSUL_CA, f"{layout.SECRETS}/consul/ca-key.pem", f"{layout.SECRETS}/consul/gossip.key")
READ_TIMEOUT = 300  # seconds
READ_ATTEMPTS = 3
TAR_FILE_CHANGED = 1  # exit code of GNU tar if a file changed while it was read (tar(1), RETURN VALUE)


def read(remote: Remote, site: Site) -> MasterArchive:
    """Return the archive of a site's running master. Nothing is written to a disk.

    :raises Refused: ``incomplete``: the states were never applied; ``other_master``; see also `content.create`
    :raises NodeError: the files cannot be read
    """
    name = site.master.name
    created = time.time()
    existing = f'set --; for path in {shell(*FOLDERS)}; do [ ! -e "$path" ] || set -- "$@" "$path"; done'
    or_nothing = "[ $# != 0 ] || set -- --files-from=/dev/null"  # tar refuses an empty list
    script = f'{existing}; {or_nothing}; tar --hard-dereference -cf - "$@"'
    for _ in range(READ_ATTEMPTS):
        process = remote.run(remote.as_root(script), timeout=READ_TIMEOUT)
        if process.returncode != TAR_FILE_CHANGED:
            break
    if process.returncode:
        raise NodeError(f"cannot read the secrets: {last_line(process.stderr)}", "run the command again", subject=name)
    files = content.read_tar(process.stdout, name)
    hint = "bootstrap the master and apply the states first; if it had this file, restore it"
    content.require(files, CONSUL_SECRETS, name, hint)
    archive = content.create(files, created, name)
    if (archive.site.cluster, archive.site.master.name) != (site.cluster, name):
        cause = f"its site file is for cluster {archive.site.cluster} with master {archive.site.master.name}"
        raise Refused("other_master", cause, "send your site file with `rpiomega bootstrap`", name)
    return archive


def write(node: Node, files: list[MasterFile], force: bool = False, resume: bool = False) -> int:
    """Write a lost master's files to its replacement; return the number of files written.

    If no file is missing, none is written: the states or the owner may have changed them since an earlier run.

    :param force: also replace files that differ
    :param resume: if the board already has the master's key, write only the missing files
    :raises NodeError: a file differs
    """
    # The bootstrap sends these from the workstation, to which `master_archive.load` has restored them.
    files = [item for item in files if not within(item.path, layout.SITE_FOLDER)]
    try:
        preview = node.step(MasterRestore(files, force=True), dry_run=True)
    except SshError as error:
        if error.kind != "python":  # a dry run does not install Python on a blank board
            raise
    else:
        if not preview.missing:
            return 0
        if resume and content.PRIVATE_KEY in preview.unchanged:
            files = [item for item in files if item.path in preview.missing]
    return len(node.step(MasterRestore(files, force)).written)
