"""A new board gets the packages of its states together with Salt, and Salt alone if anything is in the way."""

from dataclasses import replace
from pathlib import Path

import fake_programs
import pytest

from omega.agent.board import Board
from omega.board.docker import packages as docker_packages
from omega.board.salt import preinstall, salt_onedir
from omega.board.salt.preinstall import DropIn, Preinstall, VendorDocker
from omega.board.salt.salt_onedir import AptRepository, Onedir
from omega.system import layout, process

KEY_URL = (Path(__file__).parents[1] / "data/signing-key.asc").as_uri()
FINGERPRINT = "8C0A2905CB4B81EFD65769070A5492EAC361C6AB"
DOCKER = VendorDocker({"trixie": "http://docker.test"}, KEY_URL, FINGERPRINT, [], ["docker-ce"], ["docker.io"], "")
DROP_IN = "/etc/systemd/system/haproxy.service.d/rpiomega.conf"
DESIRED = Preinstall({"git": "", "haproxy": "", "restic": "0.17.0"}, {"haproxy": DropIn(DROP_IN, "off\n")}, DOCKER)


class System:
    """A board whose apt and dpkg are simulated. `runs`: the words of each apt-get, without its options."""

    def __init__(self, root):
        self.board = Board(str(root))
        self.board.free_mb = lambda path: 10_000
        (root / "etc").mkdir()
        (root / "etc/os-release").write_text("VERSION_CODENAME=trixie\n")
        self.installed = {"ca-certificates"}
        self.offered = {"docker-ce": ["5:29.1.0-1", "5:28.5.1-1"], "git": ["1:2.47.3"], "haproxy": ["3.0.11-1"]}
        self.offered["restic"] = ["0.18.0-1"]
        self.error = lambda words: ""
        self.runs = []
        self.variables = {}

    def run(self, argv, env=None, **_options):
        if argv[0] == "dpkg-query":
            return process.Result(0, "".join(f"{name} installed\n" for name in argv[4:] if name in self.installed))
        if argv[0] != "apt-get":
            return process.Result(0, "")
        words = [word for word in argv[1:] if not word.startswith("-") and "::" not in word]
        if "--simulate" in argv:
            return process.Result(0, "".join(f"Inst {word.partition('=')[0]} (1 Debian)\n" for word in words[1:]))
        self.runs.append(words)
        if error := self.error(words):
            return process.Result(100, error)
        self.variables = env
        self.installed.update(word.partition("=")[0] for word in words[1:])
        return process.Result(0, "")

    def install_salt(self, desired=DESIRED):
        repository = AptRepository("http://salt.test", KEY_URL, FINGERPRINT)
        Onedir(self.board, "3008", False, repository, preinstall=desired).apply()


@pytest.fixture
def system(tmp_path, monkeypatch):
    system = System(tmp_path)
    state = {"installed": {}, "offered": system.offered, "newer": {}, "held": []}
    monkeypatch.setattr(docker_packages, "query", lambda names: state)
    monkeypatch.setattr(salt_onedir.apt, "_lists_are_stale", lambda: False)
    fake_programs.replace(monkeypatch, system.run)
    monkeypatch.setenv("DPKG_ADMINDIR", str(tmp_path / "dpkg"))
    return system


def test_one_update_and_one_installation_whose_scripts_start_nothing(system):
    system.install_salt()
    assert system.runs == [["update"], ["install", "salt-minion", "docker-ce", "git", "haproxy", "restic"]]
    assert system.variables["SYSTEMD_OFFLINE"] == "1"
    assert system.board.read(DROP_IN) == "off\n"
    assert system.board.exists(layout.DOCKER_HELD)
    assert "URIs: http://docker.test\nSuites: trixie\n" in system.board.read(preinstall.DOCKER_SOURCES)


@pytest.mark.parametrize(("version", "expected"), [("28", ["docker-ce=5:28.5.1-1"]), ("27", [])])
def test_docker_has_the_sites_version_or_is_left_to_its_state(system, version, expected):
    system.install_salt(replace(DESIRED, docker=replace(DOCKER, version=version)))
    assert [word for word in system.runs[-1] if word.startswith("docker")] == expected


@pytest.mark.parametrize("engine", ["docker-ce", "docker.io"])
def test_what_the_owner_has_installed_is_not_touched(system, engine):
    system.installed |= {engine, "haproxy"}
    system.install_salt()
    assert system.runs[-1] == ["install", "salt-minion", "git", "restic"]
    assert not system.board.exists(DROP_IN)
    assert not system.board.exists(layout.DOCKER_HELD)
    assert not system.board.exists(preinstall.DOCKER_SOURCES)


def test_a_package_that_is_too_old_or_not_offered_is_left_out(system):
    system.offered["restic"] = ["0.14.0-1"]
    del system.offered["haproxy"]
    system.install_salt()
    assert system.runs[-1] == ["install", "salt-minion", "docker-ce", "git"]


def test_a_rejected_source_of_docker_is_removed_again(system):
    system.error = lambda words: "E: Failed to fetch" if system.board.exists(preinstall.DOCKER_SOURCES) else ""
    system.install_salt()
    assert system.runs[-1] == ["install", "salt-minion", "git", "haproxy", "restic"]
    assert not system.board.exists(preinstall.DOCKER_KEY)
    assert system.board.exists(salt_onedir.SOURCES)


def test_a_key_of_docker_with_another_fingerprint_is_not_trusted(system):
    system.install_salt(replace(DESIRED, docker=replace(DOCKER, fingerprint="0" * 40)))
    assert "docker-ce" not in system.installed
    assert not system.board.exists(preinstall.DOCKER_KEY)


def test_salt_is_installed_even_if_another_package_cannot_be(system):
    system.error = lambda words: "E: Unable to correct problems" if "git" in words else ""
    system.install_salt()
    assert system.runs[-1] == ["install", "salt-minion"]


def test_the_dependencies_that_a_power_cut_left_missing_are_installed_first(system):
    unmet = "E: Unmet dependencies. Try 'apt --fix-broken install' with no packages (or specify a solution)."
    system.error = lambda words: "" if ["install"] in system.runs or words == ["update"] else unmet
    system.install_salt()
    assert {"salt-minion", "docker-ce"} <= system.installed


def test_after_a_power_cut_salts_python_is_not_asked(system, tmp_path, monkeypatch):
    (tmp_path / "dpkg").mkdir()
    (tmp_path / "dpkg" / salt_onedir.apt.JOURNAL).write_text("salt-minion\n")
    monkeypatch.delattr(salt_onedir, "missing_libraries")
    assert Onedir(system.board, "3008", False, AptRepository("http://salt.test", KEY_URL, FINGERPRINT)).check()
