"""Wrote first_archive.age as `backup master` of the first release, commit 49c39899. Run it in a checkout of that:

    PYTHONPATH=_utils:bootstrap python THIS_FILE FOLDER

The master has the records and the site file of FOLDER/first_release.tar. Its keys are samples, and no secrets.
"""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from omega.core import files, layout
from rpiomega.backup.archive import content, encrypted, live

folder = Path(sys.argv[1])
with tempfile.TemporaryDirectory() as stored, tempfile.TemporaryDirectory() as root:
    shutil.unpack_archive(folder / "first_release.tar", stored)
    shutil.copytree(f"{stored}/secrets", root + layout.SECRETS)
    files.write(root + content.SITE_FILE, Path(stored, "site.sls").read_text())
    for path in (content.PRIVATE_KEY, content.PUBLIC_KEY, content.CONSUL_MARKER, *live.CONSUL_SECRETS):
        files.write(root + path, "sample, no key", 0o600)
    tar = subprocess.check_output(["tar", "-C", root, "-cf", "-", "."])
archive = content.create(content.read_tar(tar, "master"), 1_800_000_000, "master")
(folder / "first_archive.age").write_bytes(encrypted.encrypt(archive, "a sample passphrase"))
