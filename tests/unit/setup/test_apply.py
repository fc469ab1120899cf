"""`rpiomega apply` and `rpiomega up` against nodes that answer from a table."""

import json
import re
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import yaml
from click.testing import CliRunner
from fake_node import FakeNode, has_sent
from public_keys import public_key

from omega.apps.model.version import WebPort
from omega.apps.records.record_store import StackRecord
from omega.board.formula.installation import InstallFormula
from omega.board.hostname import Hostname
from omega.board.mark import Mark
from omega.board.salt.inventory import Inventory, SaltKind, read_inventory
from omega.board.salt.keys import wait_for_minions
from omega.board.salt.master import Master
from omega.cluster.membership import Membership, empty_secrets, provided_secrets, read_membership
from omega.ingress.acme import CertificateRecord
from omega.ingress.certificate import read_certificate
from omega.system.formats import NewerFormat
from rpiomega.apps import records
from rpiomega.commands import cli
from rpiomega.errors import CallError, NodeError, NodesFailed, Refused
from rpiomega.remote import admins, reach, states
from rpiomega.remote.node import Outcome, key_of
from rpiomega.remote.phases import Phase
from rpiomega.remote.session import Session
from rpiomega.setup import apply, formula

NODES = {
    "pi1": {"address": "10.0.0.1", "roles": ["master", "manager"]},
    "pi2": {"address": "10.0.0.2"},
    "pi3": {"address": "10.0.0.3"},
}
COMMIT = "c" * 40


def site_text(**sections):
    return yaml.safe_dump({"rpiomega": {"cluster": "home", "nodes": NODES, **sections}})


def state(name, result=True, comment="", **fields):
    return {name: {"__id__": name, "result": result, "comment": comment, "changes": {}, **fields}}


class Cluster:
    """Three bootstrapped nodes. `served`: the master's site file; `is_seen`: this workstation has sent it."""

    def __init__(self, folder, monkeypatch):
        self.folder, self.site_file, self.served = folder, folder / "site.sls", site_text()
        self.has_swarm, self.version = False, ""
        self.secrets, self.empty_secrets = [], []
        self.is_seen = True
        self.edit()
        answers = {
            read_membership: self._membership,
            read_inventory: Inventory(SaltKind("onedir", "", ""), [], COMMIT, "aa"),
            Master: "aa",
            read_certificate: CertificateRecord(),
            wait_for_minions: [],
            "state.apply": state("docker"),
        }
        self.node = FakeNode(answers).install(monkeypatch)
        monkeypatch.setattr(formula, "find", lambda: SimpleNamespace(commit=COMMIT, dirty=False))
        monkeypatch.setattr(reach, "board", self._board)

    def _board(self, _pool, _site, node, *_, **__):
        machine = reach.Machine("", Mark(node.name, "home"))
        return SimpleNamespace(name=node.name, connect=lambda wait: "", machine=machine)

    def _membership(self, node, _step):
        name = node.remote.name
        if name == "pi1" and self.is_seen:
            has_sent(self.site_file, self.served)
        served = self.served if name == "pi1" else ""
        facts = {"swarm": self.has_swarm, "site": served, "accepted": list(NODES), "formula_version": self.version}
        return Membership([name], name, "home", secrets=self.secrets, empty_secrets=self.empty_secrets, **facts)

    def edit(self, **sections):
        self.site_file.write_text(site_text(**sections))

    def session(self, **options):
        return Session(self.site_file, log_dir=self.folder, **options)

    def apply(self, *names, **options):
        with self.session(**options) as session:
            return apply.apply(session, session.select(names))

    def steps(self, kind):
        return [step for step in self.node.sent if key_of(step) is kind]

    def calls(self):
        return [call[1] for call in self.steps(tuple)]


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    return Cluster(tmp_path, monkeypatch)


def test_the_master_gets_the_edit_before_the_named_nodes_apply_it(cluster):
    cluster.edit(swarm={"spec": {"task_history": 3}})
    assert list(cluster.apply("pi2")) == ["pi2"]
    site, master, (function, _) = cluster.node.sent[-3:]
    assert (site.site, master.managers, function) == (cluster.site_file.read_text(), ["pi1"], "state.apply")


@pytest.mark.parametrize("command", ["apply", "up", "bootstrap", "rebuild --yes", "upgrade"])
def test_no_command_erases_an_edit_on_the_master(cluster, monkeypatch, command):
    monkeypatch.setattr("rpiomega.repair.rebuild.Rebuild.check", lambda _: None)
    monkeypatch.setattr("rpiomega.remote.sudo.offer_passwordless_on_nodes", lambda *_: None)
    cluster.is_seen = False
    cluster.served = site_text(packages={"extra": ["cowsay"]})
    result = CliRunner().invoke(
        cli.main, [*command.split(), f"--site={cluster.site_file}", f"--log-dir={cluster.folder}"]
    )
    assert result.exit_code == 1
    assert "cowsay" in result.stderr, result.output
    assert all(cluster.node.dry_runs)
    assert not cluster.calls()


@pytest.mark.parametrize("has_swarm", [False, True])
def test_an_overlapping_address_pool_is_reported_until_the_swarm_exists(cluster, capsys, has_swarm):
    cluster.has_swarm = has_swarm
    cluster.edit(swarm={"default_addr_pool": ["10.0.0.0/8"]})
    cluster.apply()
    assert ("swarm.default_addr_pool" in capsys.readouterr().err) is not has_swarm


@pytest.mark.parametrize(
    ("names", "is_new", "expected"),
    [(["pi1"], True, {"pi2", "pi3"}), ([], True, set()), (["pi1"], False, set())],
)
def test_the_nodes_that_miss_a_new_revocation_are_named(cluster, capsys, monkeypatch, names, is_new, expected):
    monkeypatch.setattr(admins, "require_login_not_revoked", lambda site, master: None)
    cluster.edit(users={"authorized_keys": [public_key("new")], "revoked_keys": [public_key("lost-laptop")]})
    if not is_new:
        cluster.served = cluster.site_file.read_text()
    cluster.apply(*names)
    warnings = [line for line in capsys.readouterr().err.splitlines() if "lost-laptop" in line]
    assert set(re.findall(r"pi[23]", " ".join(warnings))) == expected


@pytest.mark.parametrize(("port", "is_new", "warns"), [(8080, True, True), (8080, False, False), (3000, True, False)])
def test_a_name_that_gets_around_a_new_restriction_is_reported(cluster, capsys, monkeypatch, port, is_new, warns):
    compose = {"services": {"web": {"ports": [{"published": 8080, "target": 3000}]}}}
    record = StackRecord(0, 0, compose=compose, web_port=WebPort("web", 3000))
    monkeypatch.setattr(records, "read", lambda session: {"shop": record})
    cluster.edit(ingress={"address": "10.0.0.99"}, firewall={"allow": {f"{port}/tcp": []}})
    if not is_new:
        cluster.served = cluster.site_file.read_text()
    cluster.apply()
    assert ("shop" in capsys.readouterr().err) == warns


def test_a_second_apply_does_not_reattach_to_the_first(cluster):
    cluster.apply("pi2")
    cluster.apply("pi2")
    first, second = cluster.calls()
    assert first != second


def test_the_minions_are_awaited_after_a_restart_of_the_master(cluster):
    cluster.node.answers[Master] = Outcome("changed", [], "", "aa")
    cluster.apply()
    assert [step.request.arguments["names"] for step in cluster.steps(wait_for_minions)] == [list(NODES)]


@pytest.mark.parametrize(
    "edit",
    [
        {"nodes": {**NODES, "pi4": {"address": "10.0.0.4"}}},
        {"nodes": {**NODES, "pi3": {"address": "10.0.0.33"}}},
        {"system": {"timezone": "Europe/Berlin"}},
    ],
)
@pytest.mark.parametrize("names", [[], ["pi2"]])
def test_an_edit_that_needs_a_bootstrap_is_not_sent(cluster, edit, names):
    cluster.edit(**edit)
    with pytest.raises(Refused) as caught:
        cluster.apply(*names)
    assert (caught.value.kind, cluster.steps(InstallFormula)) == ("needs_bootstrap", [])
    assert caught.value.hint.startswith("rpiomega up")


def test_a_site_file_that_drops_a_member_is_not_sent(cluster):
    cluster.edit(nodes={name: NODES[name] for name in ("pi1", "pi2")})
    with pytest.raises(NodeError) as caught:
        cluster.apply()
    assert "rpiomega remove pi3" in caught.value.hint
    assert cluster.steps(InstallFormula) == []


def test_a_dry_run_predicts_the_edited_site_and_names_what_it_omits(cluster, capsys):
    cluster.served = site_text(packages={"extra": ["sl"]})
    cluster.edit(swarm={"spec": {"task_history": 3}})
    cluster.apply("pi1", dry_run=True)
    (call,) = cluster.calls()
    assert all(cluster.node.dry_runs)
    assert call["test"] is True
    assert call["pillar"] == yaml.safe_load(cluster.site_file.read_text())
    assert "packages.extra" in capsys.readouterr().out


def test_up_includes_the_master(cluster, monkeypatch):
    boards = []
    for phase in ("bootstrap_phase", "accept_phase"):
        monkeypatch.setattr(apply, phase, lambda session, names, **_: Phase("", lambda: boards.append(names)))
    with cluster.session() as session:
        assert list(apply.up(session, ["pi3"], reboot=False)) == ["pi1", "pi3"]
    assert boards == [["pi1", "pi3"]] * 2


@pytest.mark.parametrize(("domain", "command"), [("", "deploy"), ("example.org", "certificate")])
def test_up_ends_with_its_warnings_and_the_next_command(cluster, monkeypatch, domain, command):
    for phase in ("bootstrap_phase", "accept_phase"):
        monkeypatch.setattr(apply, phase, lambda *_, **__: Phase("", lambda: None))
    cluster.edit(ingress={"address": "10.0.0.9", "domain": domain})
    cluster.node.answers["state.apply"] = state("routine", changes={"new": 1}) | state("clock", warnings=["is late"])
    done = CliRunner().invoke(cli.main, ["up", "--site", str(cluster.site_file), "--log-dir", str(cluster.folder)])
    assert "is late" in done.stdout
    assert "routine" not in done.stdout
    assert f"rpiomega {command}" in done.stdout.splitlines()[-1]


def test_the_same_failure_on_several_nodes_is_one_entry_without_its_dependents(cluster):
    def fail(node, _arguments):
        if node.remote.name == "pi3":
            return CallError("killed", "out of memory")
        dependent = state("swarm", False, f"{states.REQUISITE_FAILED}: docker")
        return state("time") | state("docker", False, f"{node.remote.name}: no space") | dependent

    cluster.node.answers["state.apply"] = fail
    runs = cluster.apply()
    failures = states.group(runs, lambda run: run.failures)
    assert {entry.message: names for entry, names in failures.items()} == {
        "no space": ["pi1", "pi2"],
        "out of memory": ["pi3"],
    }
    assert runs["pi1"].skipped == 1
    assert "2 failed" in states.summary(runs)


def test_the_row_of_a_node_with_a_failed_state_ends_as_failed(cluster):
    rows = {}

    def connect(row):
        rows[row.name] = row
        return session.node(row.name, row)

    cluster.node.answers["state.apply"] = lambda node, _: state("docker", node.remote.name != "pi2")
    with Session(cluster.site_file, log_dir=cluster.folder) as session:
        states.apply_highstate(session, ["pi1", "pi2"], connect)
    assert {name: row.state for name, row in rows.items()} == {"pi1": "done", "pi2": "failed"}


@pytest.mark.parametrize(("result", "exit_code"), [(True, 0), (False, 1)])
def test_unchanged_states_are_only_in_the_log_and_passwords_are_nowhere(cluster, result, exit_code):
    leaky = state("leaky", result, "--password=hunter2", changes={"url": "https://me:hunter2@example.org"})
    cluster.node.answers["state.apply"] = state("unchanged") | leaky
    done = CliRunner().invoke(cli.main, ["apply", "--site", str(cluster.site_file), "--log-dir", str(cluster.folder)])
    log = (cluster.folder / "pi2.log").read_text()
    assert (done.exit_code, done.output.count("leaky")) == (exit_code, 1)
    assert json.dumps("unchanged") in log and "unchanged " not in done.output
    assert "hunter2" not in done.output + log


def test_a_failed_command_is_reported_with_its_error_output():
    failed = {"__id__": "acme", "result": False, "comment": 'Command "renew" run', "changes": {"stderr": "no token"}}
    assert states.parse({"cmd_|-acme": failed}).failures == [states.StateEntry("acme", "no token")]


def test_a_newer_formula_is_replaced_only_on_request(cluster, monkeypatch):
    cluster.version = "99.0"
    with pytest.raises(Refused) as refused:
        cluster.apply()
    with cluster.session() as session, pytest.raises(NodesFailed) as failed:
        apply.up(session, list(NODES), reboot=True)
    assert {error.kind for error in (refused.value, *failed.value.errors.values())} == {"downgrade"}
    assert not cluster.steps((Hostname, InstallFormula))
    monkeypatch.setattr(records, "read", Mock(side_effect=[NewerFormat("blog.json"), {}]))
    with cluster.session() as session, pytest.raises(NewerFormat):
        apply.apply(session, list(NODES), downgrade=True)
    assert not cluster.steps(InstallFormula)
    with cluster.session() as session:
        apply.apply(session, list(NODES), downgrade=True)
    assert cluster.steps(InstallFormula)


def test_up_contacts_no_board_if_the_formula_cannot_be_packed(cluster, monkeypatch):
    monkeypatch.setattr(formula, "find", Mock(side_effect=NodeError("no git")))
    with cluster.session() as session, pytest.raises(NodeError, match="no git"):
        apply.up(session, list(NODES), reboot=True)
    assert not cluster.node.sent


ACME = {"email": "me@example.org", "provider": "duckdns"}
EMAIL = {"to": "me@example.org", "server": "example.org", "user": "me", "password": "smtp"}


@pytest.mark.parametrize(
    ("sections", "files"),
    [
        ({"backup": {"bucket": "my-backups"}}, [f"backup/nodes/{name}/key" for name in NODES]),
        ({"b2": {"credentials": {"*": "all", "pi2": "own"}}}, ["b2/all", "b2/own"]),
        ({"monitoring": {"heartbeat": "url"}}, ["monitoring/url"]),
        ({"monitoring": {"alerts": {"ntfy": "url"}}}, ["monitoring/url"]),
        ({"monitoring": {"alerts": {"email": EMAIL}}}, ["monitoring/smtp"]),
        ({"monitoring": {"alerts": {"telegram": {"token": "bot", "chat": 1}}}}, ["monitoring/bot"]),
    ],
)
def test_up_and_apply_change_nothing_while_the_master_lacks_a_secret(cluster, sections, files):
    cluster.edit(**sections)
    cluster.secrets = files[:-1]
    with cluster.session() as session, pytest.raises(Refused) as by_up:
        apply.up(session, list(NODES), reboot=True)
    with pytest.raises(Refused) as by_apply:
        cluster.apply()
    assert by_up.value.kind == by_apply.value.kind == "missing_secrets"
    assert cluster.node.sent == cluster.steps(read_membership)

    cluster.secrets = files
    assert list(cluster.apply()) == list(NODES)


@pytest.mark.parametrize("name", ["dashboard.password", "consul/gossip.key", "local-ca/key.pem", "backup/recovery"])
@pytest.mark.parametrize("content", [b"", b"\xef\xbb\xbf \r\n", "x".encode("utf-16")])
def test_an_empty_secret_is_refused_before_anything_is_sent(cluster, tmp_path, name, content):
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).write_bytes(content)
    (tmp_path / "revision.key").write_text("intact")
    cluster.empty_secrets = empty_secrets(SimpleNamespace(path=lambda _: tmp_path))
    cluster.edit(ingress={"address": "10.0.0.9"})
    with pytest.raises(Refused) as refusal:
        cluster.apply("pi2")
    assert refusal.value.message == f"/etc/rpiomega/secrets/{name} on pi1 is empty, or not UTF-8 text"
    assert refusal.value.hint.endswith("then repeat this command")
    assert cluster.node.sent == cluster.steps(read_membership)


@pytest.mark.parametrize("ingress", [{}, {"address": "10.0.0.9", "dashboard": "public"}])
def test_an_empty_password_that_nothing_uses_is_no_obstacle(cluster, ingress):
    cluster.empty_secrets = ["dashboard.password"]
    cluster.edit(ingress=ingress)
    assert list(cluster.apply()) == list(NODES)


def test_a_domain_needs_no_token_yet(cluster):
    cluster.edit(ingress={"address": "10.0.0.9", "domain": "example.org", "acme": ACME})
    assert list(cluster.apply()) == list(NODES)


def test_a_blank_master_needs_the_bootstrap_before_backup_init(cluster):
    cluster.edit(backup={"bucket": "my-backups"})
    cluster.served = ""
    with cluster.session() as session, pytest.raises(Refused) as refusal:
        apply.up(session, list(NODES), reboot=True)
    assert re.findall(r"rpiomega (\w+)", refusal.value.hint) == ["bootstrap", "backup"]


def test_an_empty_or_world_readable_secret_does_not_count(tmp_path):
    files = [("backup/nodes/pi1/key", "x", 0o600), ("monitoring/empty", "", 0o600), ("acme/open", "x", 0o644)]
    files.append(("b2/blank", " \n", 0o600))
    for name, text, mode in files:
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(mode)
    assert provided_secrets(SimpleNamespace(path=lambda _: tmp_path)) == ["backup/nodes/pi1/key"]
