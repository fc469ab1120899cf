"""A node with a hostile agent, behind a real sshd: whatever it sends ends in a result or in an error that names it."""

import getpass
import json

import pytest
import yaml
from click.testing import CliRunner

from omega.board import mark
from omega.board.salt.keys import read_fingerprint
from rpiomega.commands import cli
from rpiomega.errors import NodeError
from rpiomega.remote import agent, boundary, known_hosts, ssh
from rpiomega.remote import node as nodes
from rpiomega.remote.node import Node
from rpiomega.setup import prepare

MASTER, WORKER = "127.0.0.1", "127.0.0.2"
ESCAPES = "\x1b]52;c;eA==\x07\x9b2J\u202e\r\nforged: line [/bold] [link=x]"


@pytest.fixture(scope="module")
def server(module_sshd):
    """An sshd that is both nodes."""
    with (module_sshd.folder / "sshd_config").open("a") as config:
        config.write(f"ListenAddress {WORKER}\n")
    module_sshd.start()
    return module_sshd


@pytest.fixture
def remote(server, pool):
    remote = pool(server.settings()).remote([WORKER])
    remote.connect(0)
    return remote


def done(data="", **more):
    fields = {"step": "fingerprint", "status": "ok", "seconds": 0.1, "diff": [], "notes": [], "reboot": ""}
    return json.dumps({"event": "done", **fields, "data": data, **more})


@pytest.fixture
def answers(tmp_path, monkeypatch):
    """Return a function that replaces the agent: `answers(ADDRESS, LINE...)`."""
    monkeypatch.setattr(agent, "LAUNCHER", f"\nset -- $SSH_CONNECTION; cat {tmp_path}/$3")
    return lambda address, *lines: (tmp_path / address).write_text("".join(f"{line}\n" for line in lines))


MALFORMED = {
    "a missing key": ['{"event": "failed"}'],
    "a wrong type": [done(notes="abc")],
    "a kind that is a list": ['{"event": []}', done()],
    "an event of the workstation": ['{"event": "key", "node": "master", "state": "accepted"}', done()],
    "deep nesting": ['{"event": "facts", "a": ' + "[" * 500 + "]" * 500 + "}", done()],
    "nesting beyond the parser": ['{"event": "facts", "a": ' + "[" * 100_000, done()],
    "not a number": ['{"event": "progress", "what": "", "percent": NaN}', done()],
    "a huge number": ['{"event": "progress", "what": "", "percent": 1' + "0" * 400 + "}", done()],
    "too many values": [done(diff=[""] * 300_000)],
    "too many notes": [done(notes=[str(number) for number in range(2000)])],
    "a second upload": ['{"event": "upload"}'] * 2 + [done()],
    "a surplus result": [done(), done()],
    "no result": [],
}


@pytest.mark.parametrize("lines", MALFORMED.values(), ids=MALFORMED)
def test_a_malformed_answer_is_an_error_of_the_node(remote, answers, lines):
    answers(WORKER, *lines)
    with pytest.raises(NodeError) as caught:
        Node(remote).query(read_fingerprint)
    assert (caught.value.kind, caught.value.subject) == ("invalid_answer", WORKER)


ENDLESS = {
    "line": ("cat /dev/zero", "invalid_answer"),
    "lines": ("yes $(printf %01000d 0)", "invalid_answer"),
    "standard error": ("cat /dev/zero >&2", "invalid_answer"),
    "silence": ("cat >/dev/null", "timeout"),
}


@pytest.mark.parametrize(("script", "kind"), ENDLESS.values(), ids=ENDLESS)
def test_an_endless_answer_is_cut_off(remote, monkeypatch, script, kind):
    monkeypatch.setattr(agent, "LAUNCHER", f"\n{script}")
    monkeypatch.setattr(boundary, "MAX_JOB_BYTES", 2 * boundary.MAX_EVENT_BYTES)
    if kind == "timeout":
        monkeypatch.setattr(nodes, "QUERY_TIMEOUT", 0.2)
    with pytest.raises(NodeError) as caught:
        Node(remote).query(read_fingerprint)
    assert caught.value.kind == kind


def test_endless_output_and_endless_files_are_cut_off(remote, monkeypatch, tmp_path):
    monkeypatch.setattr(ssh, "MAX_OUTPUT_BYTES", 1 << 20)
    monkeypatch.setattr(ssh, "MAX_DOWNLOAD_BYTES", 1 << 20)
    endless = tmp_path / "endless"
    endless.symlink_to("/dev/zero")
    for receive in (lambda: remote.run("cat /dev/zero"), lambda: remote.take(str(endless), tmp_path / "file")):
        with pytest.raises(NodeError) as caught:
            receive()
        assert caught.value.kind == "invalid_answer"
    assert (tmp_path / "file").stat().st_size <= 1 << 20


def test_a_mark_that_the_parser_cannot_read_is_no_mark():
    assert mark.parse('{"a":' + "[" * 100_000) == mark.Mark()


def test_a_host_key_cannot_add_a_line_to_known_hosts(remote, server):
    before = (server.folder / "known_hosts").read_text()
    with pytest.raises(NodeError):
        known_hosts.replace(remote, ["ssh-ed25519 AAAA\n@cert-authority * ssh-ed25519 AAAA"])
    assert (server.folder / "known_hosts").read_text() == before


def test_a_reported_address_is_an_ssh_destination_only_if_it_is_an_address(remote, monkeypatch):
    destinations, run = [], remote.run
    monkeypatch.setattr(remote, "run", lambda script: run("echo 1 2 '`touch${IFS}x`' 22"))
    monkeypatch.setattr(remote, "moved", lambda *names: destinations.extend(names) or remote.pool.remote([WORKER]))
    monkeypatch.setattr(remote, "argv", lambda *command, argv=remote.argv, **_: argv(*command, at=WORKER))
    monkeypatch.setattr(remote, "at", "raspberrypi.local")
    prepare.renamed(remote, "pi1")
    assert destinations == ["pi1.local"]


def test_a_node_cannot_claim_the_host_key_of_another_node(remote, server):
    own = known_hosts.fingerprint(server.folder / "host.pub")
    claimed = prepare.Identity("id", {"ssh-ed25519": own, "ssh-rsa": "SHA256:of-the-master"}, swarm=True)
    assert prepare.proven(remote, claimed).host_keys == {"ssh-ed25519": own}


@pytest.fixture
def command(server, tmp_path):
    """Return a function that runs a command on a site with backups; its output has no escapes and no forged line."""
    users = {"admin": getpass.getuser(), "port": server.port, "identity": str(server.folder / "key")}
    site = {
        "cluster": "omega",
        "nodes": {"m": {"address": MASTER, "roles": ["master", "manager"]}, "w": {"address": WORKER}},
        "users": {**users, "known_hosts": str(tmp_path / "known_hosts")},
        "backup": {"bucket": "omega-backups"},
    }
    (tmp_path / "site.sls").write_text(yaml.safe_dump({"rpiomega": site}))

    def run(*words):
        options = ["--site", tmp_path / "site.sls", "--log-dir", tmp_path / "logs", "--ssh-config", "/dev/null"]
        result = CliRunner().invoke(cli.main, [*words, *map(str, options)], catch_exceptions=False)
        for text in (result.output, (tmp_path / "logs/w.log").read_bytes().decode()):
            assert text.replace("\n", "").isprintable()
            assert "\nforged" not in text
        return result

    return run


def with_backup(facts, **state):
    return [done({**facts, "backup": {"now": 1e9, "configured": True, "state": state}})]


FAILED = json.dumps({"event": "failed", "step": "start", "message": ESCAPES, "hint": ESCAPES})
LIES = {
    "escapes in a result": with_backup({"b2": ESCAPES, "swarm": {"state": ESCAPES}}),
    "escapes in events": [json.dumps({"event": "log", "text": ESCAPES}), FAILED],
    "an impossible date": with_backup({"b2": "5", "consul": {"error": "9999-99-99T99:99:99Z"}}),
    "a time out of range": with_backup({"b2": "5"}, success=10**18),
    "a group without a name": with_backup({"b2": "5"}, last={"groups": [{}]}),
    "a record of another type": with_backup({"consul": {"record": {"cluster_id": [1]}}}),
}


@pytest.mark.parametrize("lines", LIES.values(), ids=LIES)
def test_status_reports_the_master_whatever_a_worker_sends(command, answers, lines):
    answers(MASTER, *with_backup({"b2": "5.0.7"}))
    answers(WORKER, *lines)
    result = command("status")
    assert (result.exit_code, "5.0.7" in result.output, "error w: " in result.output) == (1, True, True)


@pytest.mark.parametrize("words", [["doctor"], ["accept"], ["backup", "status"], ["backup", "now"]], ids=" ".join)
def test_an_error_of_a_worker_is_printed_as_text(command, answers, words):
    answers(WORKER, FAILED)
    assert "[/bold]" in command(*words, "w").output


@pytest.mark.parametrize("value", [None, [{"time": "now"}], {"stopped": ["$(reboot)"]}], ids=str)
@pytest.mark.parametrize("words", [["backup", "list", "w"], ["restore", "node", "w", "--yes"]], ids=" ".join)
def test_a_return_value_of_another_type_is_an_error_of_the_node(command, answers, words, value):
    answers(WORKER, json.dumps({"event": "result", "result": {"value": value}}))
    result = command(*words)
    assert (result.exit_code, "invalid answer" in result.output) == (1, True)
