"""Checks of the state `journal`."""

import re

import pytest

UNITS = {"": 1, "K": 1 << 10, "M": 1 << 20, "G": 1 << 30}


def size(text):
    number, unit = re.fullmatch(r"([\d.]+)([KMG]?)", text).groups()
    return float(number) * UNITS[unit]


def test_the_journal_uses_the_configured_storage(host, site):
    storage = site["journal"]["storage"]
    if storage == "keep":
        pytest.skip("not managed by the site file")
    # Use journald's open files, because the other folder may be left over from an earlier setting.
    actual = host.run("readlink /proc/$(systemctl show --property=MainPID --value systemd-journald)/fd/*").stdout
    files = [path for path in actual.splitlines() if path.endswith(".journal")]
    assert files, "journald has no file open"
    for path in files:
        mount = host.check_output("findmnt --noheadings --output FSTYPE,SOURCE --target %s", path)
        is_in_memory = bool(re.search("tmpfs|zram", mount))
        assert is_in_memory == (storage == "volatile"), f"journald writes to {path} ({mount})"


def test_the_journal_has_the_configured_size_limit(host, site):
    if not site["journal"]["max_use"]:
        pytest.skip("the site file sets no limit")
    limit = size(site["journal"]["max_use"])
    settings = host.check_output("systemd-analyze cat-config systemd/journald.conf").splitlines()
    for key in ("SystemMaxUse", "RuntimeMaxUse"):
        given = [line.partition("=")[2] for line in settings if line.startswith(f"{key}=")]
        assert given, f"{key} is not set"
        assert size(given[-1]) == limit, f"{key} is {given[-1]}"
