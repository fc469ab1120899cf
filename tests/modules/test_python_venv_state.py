"""`python_venv.installed`: real environments with a small package that is built here, so no network is needed."""

import json
import os
import pathlib
import subprocess
import textwrap
import zipfile

import pytest

pytestmark = pytest.mark.long


@pytest.fixture
def wheels(tmp_path, monkeypatch):
    """Two versions of a tool named `greet`; pip looks nowhere else."""
    folder = tmp_path / "wheels"
    folder.mkdir()
    for version in ("1.0", "2.0"):
        info = f"greet-{version}.dist-info"
        with zipfile.ZipFile(folder / f"greet-{version}-py3-none-any.whl", "w") as wheel:
            wheel.writestr("greet.py", f"def main():\n    print('greet {version}')\n")
            wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: greet\nVersion: {version}\n")
            wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
            wheel.writestr(f"{info}/entry_points.txt", "[console_scripts]\ngreet = greet:main\n")
            wheel.writestr(f"{info}/RECORD", "")
    config = tmp_path / "pip.conf"
    config.write_text(textwrap.dedent(f"[global]\nno-index = true\nfind-links = {folder}\n"))
    monkeypatch.setenv("PIP_CONFIG_FILE", str(config))
    monkeypatch.delenv("PIP_FIND_LINKS", raising=False)
    return folder


@pytest.fixture
def install(states, tmp_path, wheels):
    def install(requirement="greet>=1", test=False, python="/usr/bin/python3"):
        with states(test=test) as loaded:
            return loaded["python_venv.installed"](
                str(tmp_path / "venv"), requirement, {str(tmp_path / "greet"): "bin/greet"}, python
            )

    return install


def greeting(tmp_path):
    return subprocess.run([tmp_path / "greet"], capture_output=True, text=True, check=True).stdout.strip()


def test_a_tool_is_installed_and_linked_idempotently(install, tmp_path, monkeypatch):
    stamp, synced = tmp_path / "venv/a/rpiomega.json", []
    monkeypatch.setattr(os, "sync", lambda: synced.append(stamp.exists()))
    assert install()["changes"]
    assert (synced, stamp.exists()) == ([False], True), "the stamp comes after what it stands for"
    assert greeting(tmp_path) == "greet 2.0"
    assert install()["changes"] == {}


def test_a_pinned_version_replaces_another_once_installed(install, tmp_path):
    install()
    assert install("greet==1.0", python="/no/python")["result"] is False
    assert greeting(tmp_path) == "greet 2.0"
    assert install("greet==1.0", test=True)["changes"] == {"greet": {"old": "2.0", "new": "1.0"}}
    assert install("greet==1.0")["changes"] == {"greet": {"old": "2.0", "new": "1.0"}}
    assert greeting(tmp_path) == "greet 1.0"
    assert {entry.name for entry in (tmp_path / "venv").iterdir()} == {"b", "current"}


def test_test_mode_predicts_and_writes_nothing(install, tmp_path):
    assert install(test=True)["result"] is None
    assert not (tmp_path / "venv").exists()
    install()
    assert install(test=True)["result"] is True


def test_an_interrupted_installation_is_recreated(install, tmp_path):
    install()
    (tmp_path / "venv/current/rpiomega.json").unlink()
    assert install()["changes"]
    assert greeting(tmp_path) == "greet 2.0"


def test_leftovers_of_an_interrupted_installation_are_removed(install, tmp_path):
    install()
    (tmp_path / "venv/b/bin").mkdir(parents=True)
    predicted = install(test=True)
    assert predicted["changes"] == {str(tmp_path / "venv/b"): "removed"}
    assert install()["changes"] == predicted["changes"]
    assert not (tmp_path / "venv/b").exists()


def test_an_environment_of_a_vanished_python_is_recreated(install, tmp_path):
    install()
    stamp = tmp_path / "venv/current/rpiomega.json"
    stamp.write_text(json.dumps({**json.loads(stamp.read_text()), "python": "/usr/bin/python3.1"}))
    assert install()["changes"]


def test_a_package_that_does_not_exist_is_reported(install):
    answer = install("nosuchtool==3")
    assert answer["result"] is False
    assert "nosuchtool" in answer["comment"]
    # For a release that requires another Python, pip only reports that no release exists.
    python = pathlib.Path("/usr/bin/python3").resolve().name
    assert f"for {python}" in answer["comment"]
    assert answer["changes"] == {}


def test_without_venv_the_packages_are_reported(install):
    assert "install the packages python3 and python3-venv" in install(python="/bin/false")["comment"]
