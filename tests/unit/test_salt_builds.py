"""The workstation's cache of Salt builds never returns a damaged build."""

import hashlib

import pytest

from rpiomega.errors import NodeError
from rpiomega.provision.salt_builds import Cache

CHECKSUM = hashlib.sha256(b"build").hexdigest()


def test_a_build_is_returned_until_it_is_damaged(tmp_path):
    cache = Cache(tmp_path)
    build = cache.put("arm64", CHECKSUM, lambda path: path.write_text("build"))
    assert cache.get("arm64") == build
    build.path.write_text("bui")
    assert cache.get("arm64") is None


def test_a_build_that_arrives_damaged_is_not_stored(tmp_path):
    with pytest.raises(NodeError):
        Cache(tmp_path).put("arm64", CHECKSUM, lambda path: path.write_text("bui"))
    assert not list(tmp_path.iterdir())
