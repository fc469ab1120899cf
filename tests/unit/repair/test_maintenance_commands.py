"""`rpiomega maintenance` and `rebalance`: which node runs which Salt function, and what the user sees."""

import json
import time
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from omega.cluster.services.service_states import is_swarm_manager
from omega.cluster.swarm import calls as swarm
from rpiomega.commands import cli
from rpiomega.errors import CallError
from rpiomega.remote import reach
from rpiomega.remote.ssh import SshError

SITE = """\
rpiomega:
  cluster: omega
  nodes:
    m: {address: 192.168.1.10, roles: [master, manager]}
    a: {address: 192.168.1.11, roles: [manager]}
    w: {address: 192.168.1.12}
"""
DRAINED = {"comment": "w is in maintenance", "moves": ["web"], "waits": {"db": "its data"}, "pauses": {}, "late": {}}


REBALANCED = {"moves": {}, "skipped": {}, "comment": ""}


@pytest.fixture
def call(tmp_path, monkeypatch):
    """call(*arguments, off=[node], **answers) returns the command's result and its calls."""
    (tmp_path / "site.sls").write_text(SITE)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))

    def run(*arguments, off=(), is_manager=True, **answers):
        calls = []

        def connected(pool, site, name, *_):
            if name in off:
                raise SshError("unreachable", "no route", "")
            return SimpleNamespace(name=name)

        def answer(node, arguments):
            function = fake.sent[-1][0]
            calls.append(
                SimpleNamespace(node=node.remote.name, function=function, arguments=arguments, **fake.options[-1])
            )
            if function == swarm.drain:
                node.on_event({"event": "progress", "what": "w: moving web"})
            return answers[function.__name__]

        monkeypatch.setattr(reach, "connected", connected)
        functions = {getattr(swarm, name): answer for name in answers}
        fake = FakeNode({is_swarm_manager: is_manager, **functions}).install(monkeypatch)
        return CliRunner().invoke(cli.main, [*arguments, "--site", str(tmp_path / "site.sls")]), calls

    return run


def test_a_manager_drains_the_node_in_a_detached_job_and_reports_progress(call):
    done, (drain,) = call("maintenance", "w", "--for", "1d12h", "--reason", "a #fan", drain=DRAINED)
    assert done.exit_code == 0, done.output
    assert (drain.node, drain.detach) == ("m", True)
    assert drain.arguments.pop("by")
    assert drain.arguments == {
        "node": "w",
        "until": "1d12h",
        "reason": "a #fan",
        "test": False,
        "stop": False,
        "timeout": 600,
    }
    for text in ("w: moving web", "db: its data", "rpiomega maintenance w --end"):
        assert text in done.output


def test_a_node_that_is_off_can_be_drained(call):
    done, _ = call("maintenance", "w", "--json", off=["w"], drain=DRAINED)
    assert (done.exit_code, json.loads(done.stdout)) == (0, DRAINED)


@pytest.mark.parametrize(("options", "undo_hint"), [((), True), (("--dry-run",), False)])
def test_an_interrupted_drain_prints_the_command_that_reverts_it(call, options, undo_hint):
    done, _ = call("maintenance", "w", *options, drain=KeyboardInterrupt())
    assert (done.exit_code, "rpiomega maintenance w --end" in done.output) == (130, undo_hint)


@pytest.mark.parametrize(
    ("node", "off", "manager"), [("a", [], "m"), ("m", [], "a"), ("m", ["a"], "m"), ("w", ["m"], "a")]
)
def test_a_node_is_its_own_manager_only_if_no_other_is_available(call, node, off, manager):
    _, calls = call("maintenance", node, "--end", off=off, undrain={"comment": "back"})
    assert [(each.node, each.arguments["node"]) for each in calls] == [(manager, node)]


def test_without_a_manager_nothing_is_called(call):
    done, calls = call("rebalance", off=["m"], is_manager=False)
    assert (done.exit_code, done.exception.__cause__.kind, calls) == (1, "no_manager", [])


@pytest.mark.parametrize(("off", "is_offered"), [(["m", "a"], True), (["m"], False), (["m", "a", "b"], False)])
def test_the_override_is_offered_only_to_a_survivor_without_a_quorum(call, tmp_path, off, is_offered):
    third_manager = "    b: {address: 192.168.1.13, roles: [manager]}\n"
    (tmp_path / "site.sls").write_text(SITE + third_manager + "  replication: {size: 1G}\n")
    done, _ = call("rebalance", off=off, is_manager=False)
    assert (done.exit_code, "--without-quorum" in done.output) == (1, is_offered)


def test_json_is_the_only_output(call):
    done, (rebalance,) = call("rebalance", "--dry-run", "--json", rebalance=REBALANCED)
    assert (json.loads(done.stdout), done.stderr) == (REBALANCED, "")
    assert rebalance.arguments == {"all_services": False, "test": True, "timeout": 600}


def test_a_refusal_is_printed_with_its_hint_and_names_the_node_once(call):
    done, _ = call("maintenance", "a", drain=CallError("refused", "a is needed", "start m"))
    assert (done.exit_code, done.stderr.splitlines()) == (1, ["a is needed", "  next: start m"])


def test_times_are_local_in_text_and_utc_in_json(call, monkeypatch):
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    time.tzset()
    answer = DRAINED | {"comment": "w is in maintenance since 2026-01-02T10:00:00Z, until 2026-01-02T18:00:00Z"}
    try:
        done, _ = call("maintenance", "w", drain=answer)
        assert "since 2026-01-02 19:00:00, until 2026-01-03 03:00:00" in done.stdout
        done, _ = call("maintenance", "w", "--json", drain=answer)
        assert json.loads(done.stdout)["comment"] == answer["comment"]
    finally:
        monkeypatch.undo()
        time.tzset()


@pytest.mark.parametrize(
    "arguments", [("x",), ("*",), ("w", "--for", "2 hours"), ("w", "--for", "-1h"), ("w", "--end", "--for", "2h"), ()]
)
def test_bad_input_contacts_no_node(call, arguments):
    done, calls = call("maintenance", *arguments)
    assert (done.exit_code, calls) == (2, [])
