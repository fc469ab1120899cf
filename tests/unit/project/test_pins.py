"""The report of pins that are behind, against a local repository."""

import re
import subprocess

import pytest

from tests import pins


@pytest.fixture(scope="module")
def upstream(tmp_path_factory):
    folder = tmp_path_factory.mktemp("upstream")
    git = ["git", "-C", folder, "-c", "user.name=T", "-c", "user.email=t@example.com"]
    subprocess.run([*git, "init", "-q"], check=True)
    subprocess.run([*git, "commit", "-q", "--allow-empty", "-m", "x"], check=True)
    for tag in ("v3.7.9", "v3.7.11", "3.8.0", "v3.9.0-rc.1", "api/v4.0.0"):
        subprocess.run([*git, "tag", tag], check=True)
    return str(folder)


@pytest.mark.parametrize(("version", "newer"), [("3.7.9", ["3.7.11", "3.8.0"]), ("3.7.11", ["3.8.0"]), ("3.8.0", [])])
def test_the_newest_patch_and_the_newest_release_are_reported(upstream, capsys, version, newer):
    assert pins.report([pins.Pin("Traefik", version, upstream, "")]) == bool(newer)
    assert re.findall(r"\d[\d.]+", capsys.readouterr().out) == [version, *newer]


def test_an_unreachable_repository_or_an_unreleased_pin_fails(upstream):
    assert pins.report([pins.Pin("Traefik", "3.8.0", f"{upstream}/gone", "")]) == 1
    assert pins.report([pins.Pin("Traefik", "3.8.1", upstream, "")]) == 1


def test_every_pinned_default_of_the_site_is_reported():
    defaults = re.findall(r"(?:image: \S+:v?|version: )(\d+\.[\d.]+)", (pins.SETTINGS / "site.yaml").read_text())
    assert defaults and set(defaults) <= {pin.version for pin in pins.current_pins()}
