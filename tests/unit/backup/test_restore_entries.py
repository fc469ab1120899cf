"""The names in a snapshot's directory. A fake stands for `restic cat tree`, because restic writes no invalid name."""

import os

import pytest

from omega.backup.restore import fetch
from omega.repository import restic
from omega.repository.errors import RestoreError

SNAPSHOT = {"id": "1" * 64, "short_id": "1" * 8, "time": "2026-01-02T12:00:00Z", "tags": []}


def entries(monkeypatch, stored):
    monkeypatch.setattr(restic, "run", lambda repository, arguments: [{"nodes": [{"name": stored}]}])
    return fetch.entries(None, SNAPSHOT, "/data")


@pytest.mark.parametrize(
    ("stored", "name"),
    [("für", "für".encode()), (r"f\xfcr", b"f\xfcr"), (r"a\nb\"\\x41", b'a\nb"\\x41'), (r"\u00a0", b"\xc2\xa0")],
)
def test_a_name_gets_its_bytes_back(monkeypatch, stored, name):
    assert list(map(os.fsencode, entries(monkeypatch, stored))) == [b"/data/" + name]


@pytest.mark.parametrize("stored", ["", ".", "..", "../etc", "/etc", r"\x2fetc", r"\u002e\u002e", r"a\x00", r"\xzz", 7])
def test_a_name_that_is_no_entry_of_the_directory_is_damage(monkeypatch, stored):
    with pytest.raises(RestoreError) as caught:
        entries(monkeypatch, stored)
    assert caught.value.kind == "damaged"
