"""Board steps with unusual names, files lost in a power cut, and nodes that have not reported yet."""

import os

import pytest
import yaml

from omega.agent import api
from omega.agent.board import Board
from omega.board.salt import salt_pip, saltkeys, service
from omega.board.salt.inventory import SUMS, ServedFile, known_sums, missing_files
from omega.board.salt.minion import Minion
from omega.health.facts.model import FactsRequest
from omega.health.facts.node import read_facts
from omega.health.facts.swarm import swarm_node
from omega.system import layout, process, systemctl
from omega.system.errors import Failure


@pytest.fixture
def board(tmp_path):
    return Board(str(tmp_path))


@pytest.mark.parametrize("name", ["no", "null", "010", "rpiomega-2"])
def test_minion_id_is_the_node_name(board, name):
    file, _drop_in = Minion(id=name, master="192.0.2.1", kind="onedir").on(board)._files()
    assert yaml.safe_load(file.text)["id"] == name


@pytest.mark.parametrize(
    "lost, removed",
    [
        (saltkeys.CACHED_MASTER, [saltkeys.CACHED_MASTER]),
        (saltkeys.MINION_KEY, [saltkeys.MINION_KEY, saltkeys.MINION_PUB]),
        (saltkeys.MINION_PUB, [saltkeys.MINION_KEY, saltkeys.MINION_PUB]),
        ("", []),
    ],
)
def test_a_minion_whose_keys_a_power_cut_has_emptied_connects_again(board, monkeypatch, lost, removed):
    pem, paths = "-----BEGIN KEY-----\nQUJD\n-----END KEY-----\n", list(saltkeys.OF_MINION)
    os.makedirs(board.path("/etc/salt/pki/minion"))
    for path in paths:
        with open(board.path(path), "w", encoding="ascii") as file:
            file.write("" if path == lost else pem)
    monkeypatch.setattr(service, "ensure", lambda *_: None)
    monkeypatch.setattr(board, "wait", lambda *_: None)
    finger = saltkeys.fingerprint(pem)
    step = Minion(id="pi1", master="192.0.2.1", kind="onedir", master_finger=finger).on(board)
    assert [path for path in paths if any(f"remove {path}:" in line for line in step.check().lines)] == removed
    step.apply()
    assert [path for path in paths if not board.exists(path)] == removed
    assert board.exists(service.PENDING.format("salt-minion.service"))


@pytest.mark.parametrize(
    "cause",
    [
        "salt-minion.service: Failed at step EXEC spawning /usr/bin/salt-minion: No such file or directory",
        "salt-minion.service: start operation timed out. Terminating.",
        "ImportError: libzmq.so.5: cannot open shared object file",
    ],
)
def test_a_unit_that_does_not_start_is_reported_with_the_cause_from_its_journal(board, monkeypatch, cause):
    journal = [
        "Starting salt-minion.service - Salt minion...",
        cause,
        "salt-minion.service: Main process exited, code=exited, status=1/FAILURE",
        "salt-minion.service: Failed with result 'exit-code'.",
        "Failed to start salt-minion.service - Salt minion.",
        "salt-minion.service: Consumed 9.1s CPU time, 70M memory peak.",
    ]
    monkeypatch.setattr(systemctl, "show", lambda name: systemctl.Unit(name, False, True, False, []))
    monkeypatch.setattr(process, "logged", lambda *_, **__: process.Result(1, "Job failed"))
    monkeypatch.setattr(process, "run", lambda *_, **__: process.Result(0, "\n".join(journal)))
    with pytest.raises(Failure) as error:
        service.ensure(board, "salt-minion.service")
    assert cause in error.value.message


def test_a_node_that_has_not_reported_to_its_swarm_is_shown_by_its_id():
    silent = {"ID": "x1", "Description": {}, "Status": {"State": "unknown"}}
    assert swarm_node(silent).name == "x1"
    assert swarm_node({**silent, "Description": {"Hostname": "pi4"}}).name == "pi4"


def test_node_list_error_comes_from_the_engine(board, monkeypatch):
    said = {"/info": ({"Swarm": {"LocalNodeState": "active", "ControlAvailable": True}}, "")}
    said["/version"] = ({"Version": "29.0"}, "")
    monkeypatch.setattr(api, "docker", lambda board, path, *_: said.get(path, (None, "500: no leader")))
    status = read_facts(board, FactsRequest(["swarm"]))
    assert (status.nodes, status.swarm.error) == ([], "500: no leader")


def test_salt_build_is_synced_before_it_is_marked_complete(board, tmp_path, monkeypatch):
    monkeypatch.setattr(salt_pip, "HOME", str(tmp_path))
    python, mark, synced = tmp_path / "build/bin/python", tmp_path / "build" / salt_pip.MARK, []
    python.parent.mkdir(parents=True)
    python.write_text("#!/bin/sh\necho salt 3008.1\n")
    python.chmod(0o755)
    monkeypatch.setattr(os, "sync", lambda: synced.append(mark.exists()))
    salt_pip.Pip(board, "3008", key="build")._verify_build()
    assert (synced, mark.exists()) == ([False], True)


def test_only_the_current_and_previous_environments_are_kept(board, tmp_path, monkeypatch):
    home, link = tmp_path / "salt.d", tmp_path / "salt"
    for name, value in {"HOME": home, "PACKED": tmp_path / "{}.tar.gz"}.items():
        monkeypatch.setattr(salt_pip, name, str(value))
    monkeypatch.setattr(layout, "SALT_VENV", str(link))
    monkeypatch.setattr(salt_pip, "COMMANDS", ())
    for name in ("older", "former", "new"):
        (home / name).mkdir(parents=True)
        (home / name / salt_pip.MARK).touch()
    link.symlink_to(home / "former")
    (tmp_path / "former.tar.gz").touch()
    for _ in range(2):  # the second time nothing is switched: the services may still run the former one
        salt_pip.Pip(Board(), "3008", key="new").apply()
        assert sorted(path.name for path in home.iterdir()) == ["former", "new"]
    assert (link.resolve(), (tmp_path / "former.tar.gz").exists()) == (home / "new", False)


def test_diff_shows_the_installed_and_desired_salt_versions(board, tmp_path):
    mark = tmp_path / layout.SALT_VENV[1:] / salt_pip.MARK
    mark.parent.mkdir(parents=True)
    mark.write_text('{"key": "salt3008-py3.13-old", "salt": "3008.1"}')
    assert salt_pip.Pip(board, "3008.4", key="salt3008-py3.13").check().lines[0] == "salt 3008.1 -> 3008.4"
    newer_python = salt_pip.Pip(board, "3008.1", key="salt3008-py3.14").check().lines
    assert newer_python[0].startswith("install Salt 3008.1 ")


def test_archives_without_a_cached_checksum_are_sent_again(board, tmp_path):
    path = tmp_path / SUMS[1:]
    path.parent.mkdir(parents=True)
    path.write_bytes(b'{"consul.tar": [\xff')
    assert known_sums(board) == {}
    assert missing_files(board, [ServedFile("consul.tar", "0", 1)]) == ["consul.tar"]
