"""The workstation's cache of Salt builds: builds in use are kept, and others evicted."""

import hashlib
import os
import time

from rpiomega.provision import salt_builds
from rpiomega.provision.salt_builds import Cache


def keep(found, name):
    found.put(name, hashlib.sha256(name.encode()).hexdigest(), lambda path: path.write_text(name))


def test_cache_evicts_old_builds_and_partial_files(tmp_path, monkeypatch):
    monkeypatch.setattr(salt_builds, "MAX_BUILDS", 2)
    found, long_ago = Cache(tmp_path), time.time() - 10 * 86400
    for number, name in enumerate(("used", "old", "older")):
        keep(found, name)
        os.utime(tmp_path / f"{name}.tar.gz", (long_ago - number, long_ago - number))
        assert found.get("used")
    for name, age in (("left.part", long_ago), ("arriving.part", time.time())):
        (tmp_path / name).write_text("")
        os.utime(tmp_path / name, (age, age))
    keep(found, "new")
    kept = {f"{name}.{kind}" for name in ("used", "new") for kind in ("tar.gz", "json")}
    assert {path.name for path in tmp_path.iterdir()} == {*kept, "arriving.part"}
    assert found.get("used") and not found.get("old")
