"""`dropin.in_force`: on this machine's own files, by its own systemd and apt; and which states ask it."""

import os
from pathlib import Path

import pytest

OURS = "/etc/apt/apt.conf.d/81rpiomega-test"
OTHER = "/etc/apt/apt.conf.d/82mine-test"


@pytest.fixture
def files():
    """Write a file of the machine, removed afterwards."""
    written = []

    def write(path, text):
        written.append(path)
        Path(path).write_text(text, encoding="utf-8")

    yield write
    for path in set(written):
        os.unlink(path)


def test_an_overridden_setting_fails_and_names_the_overriding_file(states, files):
    with states() as loaded:
        assert loaded["dropin.in_force"](OURS)["comment"] == f"{OURS} does not exist: nothing to check"
        files(OURS, 'RpiOmega::Test "ours";\n')
        assert loaded["dropin.in_force"](OURS)["result"] is True
        files(OTHER, 'RpiOmega { Test "theirs"; };\n')
        said = loaded["dropin.in_force"](OURS)
    assert said["result"] is False and said["changes"] == {}
    assert said["comment"] == (
        f"node: RpiOmega::Test of {OURS} is not in force: it is theirs instead of ours ({OTHER} sets it): "
        f"remove RpiOmega::Test from {OTHER}, or move that file away, then apply again"
    )
