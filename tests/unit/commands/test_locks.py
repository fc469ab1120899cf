"""The lock files match their inputs, and pip installs only what they list. No test needs a network."""

import os
import re
import sys

import pytest
from packaging.requirements import Requirement

from omega.agent.board import Board
from omega.board.salt import salt_pip
from omega.system.errors import Failure
from rpiomega.site import locks
from tests import greet_wheel

NAMES = sorted(path.stem for path in locks.FOLDER.glob("*.in"))
PYTHONS = ("3.9.2", "3.10.12", "3.11.2", "3.12.3", "3.13.5", "3.14.0")
MACHINES = ("x86_64", "aarch64", "armv7l")
ENTRY = re.compile(r"([\w.-]+==[\w.!+]+ ; [^\\\n]+)(?: \\\n    --hash=sha256:[0-9a-f]{64})+\n")


def without_comments(text):
    return re.sub(r"(?m)^#.*\n", "", text)


@pytest.mark.parametrize("name", NAMES)
def test_a_lock_file_has_only_exact_versions_with_hashes(name):
    """In particular no URL and no index: the site chooses the index."""
    assert ENTRY.sub("", without_comments(locks.read(name))) == ""


@pytest.mark.parametrize("name", NAMES)
def test_a_lock_file_satisfies_its_input_on_every_platform(name):
    pins = [Requirement(line) for line in ENTRY.findall(locks.read(name))]
    inputs = [Requirement(line) for line in without_comments((locks.FOLDER / f"{name}.in").read_text()).splitlines()]
    for python in PYTHONS:
        for machine in MACHINES:
            platform = {"sys_platform": "linux", "python_full_version": python, "platform_machine": machine}
            selected = [pin for pin in pins if pin.marker.evaluate(platform)]
            versions = {pin.name: str(pin.specifier).removeprefix("==") for pin in selected}
            assert len(versions) == len(selected), f"a package has two versions on {platform}"
            unmet = [
                str(need) for need in inputs if need.name not in versions or versions[need.name] not in need.specifier
            ]
            assert not unmet, f"run `make lock`: {platform}"


@pytest.fixture
def install(tmp_path):
    """
    Return a function that installs a lock file from the indexes `main` and `extra`, and returns the module's text.
    """

    def install(lock):
        indexes = {"PIP_INDEX_URL": f"file://{tmp_path}/main", "PIP_EXTRA_INDEX_URL": f"file://{tmp_path}/extra"}
        pip = [sys.executable, "-I", "-m", "pip"]
        options = [f"--target={tmp_path}/target", "--no-cache-dir"]
        salt_pip.install_locked(Board(), pip, lock, options, {"PIP_CONFIG_FILE": os.devnull, **indexes})
        return (tmp_path / "target/greet.py").read_text()

    return install


def publish(index, greeting):
    """Add a wheel to a simple index (PEP 503), and return its path."""
    wheel = greet_wheel.build(index / "greet", "1.0", greeting)
    (index / "greet/index.html").write_text(f'<a href="{wheel.name}#sha256={greet_wheel.sha256(wheel)}">greet</a>')
    return wheel


def test_a_tampered_package_is_refused(install, tmp_path):
    lock = greet_wheel.lock(publish(tmp_path / "main", "original"))
    publish(tmp_path / "main", "tampered")
    with pytest.raises(Failure, match="hash"):
        install(lock)
    assert not (tmp_path / "target").exists()


def test_a_preferred_wheel_of_an_extra_index_is_skipped(install, tmp_path):
    """Raspberry Pi OS adds piwheels, whose wheels have other hashes."""
    lock = greet_wheel.lock(publish(tmp_path / "main", "original"))
    rebuilt = publish(tmp_path / "extra", "rebuilt")
    preferred = rebuilt.rename(rebuilt.with_name("greet-1.0-1-py3-none-any.whl"))  # a build number wins
    page = rebuilt.with_name("index.html")
    page.write_text(page.read_text().replace(rebuilt.name, preferred.name))
    assert "original" in install(lock)
