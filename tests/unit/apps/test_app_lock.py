"""Each command that changes or starts an app takes its lock. The master is m, and the app runs on a."""

import contextlib
from types import SimpleNamespace

import pytest
import yaml
from click.testing import CliRunner
from fake_node import FakeNode
from simulated_apps import ADDRESSES, APP, PHOTOS, record_of, version_of

from omega.apps.model import naming
from omega.apps.records import in_progress
from omega.apps.run import control
from omega.apps.run.placement import NodeDetails
from omega.cluster.services.service_list import ServiceDetails, ServiceList, list_swarm_services
from omega.cluster.services.service_states import Service
from omega.system.service_data import HERE
from rpiomega.apps import app_files, lock, records
from rpiomega.commands import cli
from rpiomega.remote import reach
from rpiomega.remote.ssh import SshError

CONTROLS = ["start shop", "stop shop", "restart shop_web"]
OTHER_CHANGES = [
    "start shop --without-quorum --yes",
    "run shop web",
    f"cp site.sls shop:{PHOTOS}",
    f"edit shop:{PHOTOS}/a",
    f"restore file shop:{PHOTOS}/a --yes",
    f"restore file a:{PHOTOS}/a --yes",
    f"restore volume {PHOTOS} --node a --yes",
    "restore app shop --yes",
    "rollback shop --yes",
    "move shop --to b --yes",
    "rm shop --yes",
    "kept restore shop name --yes",
    "kept rm shop name --yes",
]


@pytest.fixture
def home(tmp_path, monkeypatch):
    """`holder`: the app's node; `down`: nodes; `controlled`: the nodes that were told to start or stop the app."""
    home = SimpleNamespace(holder="a", down=[], controlled=[])
    nodes = {name: {"address": address, "roles": ["manager"]} for name, address in ADDRESSES.items()}
    nodes["m"]["roles"].append("master")
    site = {"cluster": "omega", "nodes": nodes, "backup": {"bucket": "stand-in"}}
    (tmp_path / "site.sls").write_text(yaml.safe_dump({"rpiomega": site}))

    def connected(pool, site, name, *_):
        if name in home.down:
            raise SshError("unreachable", "no route", "")
        return SimpleNamespace(name=name, is_worker=False)

    def list_services(*_):
        supervisor = ServiceDetails(Service(running=1, desired=1, stack=APP, app_services=["web"]), [], False)
        holder = NodeDetails(ADDRESSES[home.holder], down=False, data={naming.label_of(APP): HERE})
        return ServiceList({APP: supervisor}, {"id": holder})

    def record_control(node, _):
        home.controlled.append(node.remote.name)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("VISUAL", "echo edited >")
    monkeypatch.setattr(reach, "connected", connected)
    monkeypatch.setattr(records, "read", lambda *_: {APP: record_of(version_of())})
    monkeypatch.setattr(app_files, "_read_file", lambda *_: b"")
    answers = {list_swarm_services: list_services, control.start: record_control, control.stop: record_control}
    FakeNode(answers).install(monkeypatch)
    return home


def run(command):
    return CliRunner().invoke(cli.main, [*command.split(), "--site", "site.sls"], catch_exceptions=False)


@pytest.mark.parametrize("command", CONTROLS + OTHER_CHANGES)
def test_nothing_is_changed_while_another_command_has_the_lock(home, monkeypatch, command):
    def hold(session, name, *_):
        assert name == APP
        raise in_progress.refusal(name)

    monkeypatch.setattr(lock, "hold", hold)
    assert run(command).exception.__cause__.kind == "locked"
    assert not home.controlled


@pytest.mark.parametrize("command", CONTROLS)
def test_a_command_that_has_waited_for_a_move_goes_to_the_new_node(home, monkeypatch, command):
    def hold(*_):
        home.holder = "b"
        return contextlib.nullcontext()

    monkeypatch.setattr(lock, "hold", hold)
    assert (run(command).exit_code, home.controlled) == (0, ["b"])


@pytest.mark.parametrize("command", CONTROLS)
def test_an_app_starts_and_stops_without_the_master(home, command):
    home.down = ["m"]
    assert (run(command).exit_code, home.controlled) == (0, ["a"])
