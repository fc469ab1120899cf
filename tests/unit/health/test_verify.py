"""`rpiomega verify`: its report, and its list of checks."""

import json
import os
import pathlib
import shutil
import socket
import subprocess
import sys
import threading

import commands
import pytest
import salt.config
import salt.loader
import yaml
from click.testing import CliRunner
from rich.console import Console

from rpiomega.commands import cli
from rpiomega.errors import NodeError
from rpiomega.health.verify import checks, report
from rpiomega.health.verify.checks import Check, NodeResult
from rpiomega.health.verify.suite import desired
from rpiomega.health.verify.suite import test_docker as engine
from tests.lab.verify_breaks import BREAKS

ROOT = pathlib.Path(__file__).resolve().parents[3]
EXAMPLES = sorted((ROOT / "examples").glob("site-*.sls"))
PARTIAL = {
    "consul": {"snapshots": {"keep": 3}},
    "docker": {"daemon": {"log-opts": {"max-size": "5m"}}, "mirrors": ["http://mirror.example"]},
    "cache": {"images": True},
    "image_cache": {"port": 5001},
}
AS_THE_STATES_SEE_IT = "{% from 'rpiomega/map.jinja' import omega, node, docker with context %}" + (
    "{{ {'omega': omega, 'node': node, 'docker': docker} | json }}"
)


def check(result, **more):
    return Check("docker", "runs", "docker runs", "sudo salt a state.apply docker", "a", result, **more)


@pytest.fixture
def states(tmp_path):
    """Return the settings that map.jinja derives from a site file on a node."""

    def states(rpiomega, name):
        opts = salt.config.minion_config(None)
        folders = {"root_dir": str(tmp_path), "cachedir": str(tmp_path / "cache")}
        opts.update(folders, id=name, file_client="local", file_roots={"base": [str(ROOT / "salt")]})
        opts["pillar"], opts["grains"] = {"rpiomega": rpiomega}, {"id": name}
        opts["extension_modules"] = str(tmp_path / "extmods")
        modules = salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))
        return modules["slsutil.renderer"](string=AS_THE_STATES_SEE_IT, default_renderer="jinja|json")

    return states


@pytest.fixture
def checked(tmp_path):
    """Run checks on this machine as the only node, a master: `checked("repo", check, **site)` gives the rows."""

    def checked(state, check, **site):
        own = subprocess.run(["hostname"], capture_output=True, text=True, check=True).stdout.strip()
        nodes = {own: {"address": "10.0.0.1", "roles": ["master", "manager"]}}
        path = tmp_path / "own.sls"
        path.write_text(yaml.safe_dump({"rpiomega": {"cluster": "one", "nodes": nodes, **site}}))
        report = tmp_path / "report"
        report.unlink(missing_ok=True)
        folder = ROOT / "tests/verify"
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--rootdir={folder}"]
        command += [str(folder / f"test_{state}.py"), "-k", check, "--hosts=local://", f"--site={path}"]
        command.append(f"--report={report}")
        done = subprocess.run(command, capture_output=True, text=True, timeout=commands.TIMEOUT, check=False)
        assert report.exists(), done.stdout + done.stderr
        return [json.loads(line) for line in report.read_text().splitlines()]

    return checked


@pytest.fixture
def results():
    return {
        "a": NodeResult([check("ok"), check("failed", message="docker is not running")]),
        "b": NodeResult([check("ok"), check("skipped", message="not here")]),
        "c": NodeResult([], NodeError("c does not answer", "check its power")),
    }


def test_the_report_has_the_failure_the_cause_and_the_hint(results):
    out = Console(width=200, force_terminal=False, record=True, quiet=True)
    out.quiet = False
    with out.capture() as output:
        report.text(out, results)
    lines = output.get().splitlines()
    assert [line.split(": ")[:2] for line in lines if line[1] == ":"] == [["a", "FAILED"], ["b", "ok"], ["c", "FAILED"]]
    for detail in ("docker is not running", "sudo salt a state.apply docker", "c does not answer", "check its power"):
        assert any(line.endswith(detail) for line in lines), detail


def test_json_marks_an_unreachable_or_broken_node_as_not_ok(results):
    output = json.loads(report.as_json(results))
    assert {name: node["ok"] for name, node in output["nodes"].items()} == {"a": False, "b": True, "c": False}
    assert output["ok"] is False
    assert output["nodes"]["c"]["error"] == {"message": "c does not answer", "hint": "check its power"}
    assert NodeResult([check("skipped")]).ok is False


def test_the_list_has_each_check_once():
    listed = CliRunner().invoke(cli.main, ["verify", "--list"])
    assert listed.exit_code == 0, listed.output
    table = listed.output.strip()
    assert table.count("\n") > 20
    rows = table.splitlines()
    assert len(set(rows)) == len(rows)


def test_a_node_that_cannot_be_reached_is_failed_with_cause_and_hint(tmp_path):
    site = tmp_path / "site.sls"
    site.write_text(
        "rpiomega:\n  cluster: omega\n  nodes:\n    pi: {address: 127.0.0.2, roles: [master, manager]}\n"
        "  network: {prefix: 8, manage: false}\n  users: {port: 9}\n"
    )
    arguments = ["verify", "--json", "--wait", "0", "--site", str(site), "--log-dir", str(tmp_path)]
    done = CliRunner().invoke(cli.main, arguments)
    assert done.exit_code == 1
    node = json.loads(done.stdout)["nodes"]["pi"]
    assert node["checks"] == []
    assert "127.0.0.2" in node["error"]["message"]
    assert node["error"]["hint"]


@pytest.mark.parametrize("laid_over", [{}, PARTIAL], ids=["unchanged", "partial overrides"])
@pytest.mark.parametrize("example", EXAMPLES, ids=lambda path: path.stem)
def test_the_checks_merge_settings_as_the_states_do(states, tmp_path, example, laid_over):
    site = desired.merge(yaml.safe_load(example.read_text())["rpiomega"], laid_over)
    name = list(site["nodes"])[-1]
    site["nodes"][name]["docker"] = {"source": "distribution"}
    path = tmp_path / "site.sls"
    path.write_text(yaml.safe_dump({"rpiomega": site}))
    read, seen = desired.read_site(path), states(yaml.safe_load(path.read_text())["rpiomega"], name)
    docker = desired.docker_settings(read, read["nodes"][name])
    assert docker == seen["docker"]
    assert docker["source"] == "distribution"
    assert {**read["nodes"][name], **seen["node"]} == {**read["nodes"][name], "docker": {"source": "distribution"}}
    # map.jinja puts the master's image cache among the mirrors in place; nodes have their defaults here.
    for key in seen["omega"].keys() - {"docker", "nodes", "limits"}:  # the checks import the limits
        assert read[key] == seen["omega"][key], key


@pytest.mark.parametrize(("branch", "result"), [("v1.0", "ok"), ("v1.0.1", "failed"), ("both", "failed")])
def test_the_checkout_is_compared_with_exactly_the_sites_branch_or_tag(checked, tmp_path, branch, result):
    remote, path = tmp_path / "remote", tmp_path / "formula"
    script = f"""
        git init -q -b main {remote} && cd {remote} && git config user.name a && git config user.email a@example.com
        git commit -q --allow-empty -m 1 && git tag -a -m 1 v1.0
        git commit -q --allow-empty -m 2 && git tag -a -m 2 v1.0.1 && git branch both v1.0 && git tag both v1.0
        git branch of/refs/heads/v1.0
        git clone -q {remote} {path} && git -C {path} checkout -q v1.0
    """
    subprocess.run(["sh", "-ec", script], check=True)
    formula = {"path": str(path), "remote": str(remote), "branch": branch}
    (row,) = checked("repo", "the_checkout_matches", formula=formula)
    assert row["result"] == result, row


def test_a_time_zone_alias_matches(checked, tmp_path, monkeypatch):
    zones = tmp_path / "zoneinfo"
    (zones / "Etc").mkdir(parents=True)
    (zones / "Etc/UTC").touch()
    (zones / "UTC").symlink_to("Etc/UTC")  # as in Debian's tzdata
    (tmp_path / "localtime").symlink_to(zones / "UTC")
    fake = f"""#!/bin/sh\nexec {shutil.which("readlink")} $(echo "$@" | sed 's#/etc/#{tmp_path}/#')\n"""
    (tmp_path / "readlink").write_text(fake)
    (tmp_path / "readlink").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    (row,) = checked("board", "the_time_zone", system={"timezone": "UTC"})
    assert row["result"] == "ok", row


def test_a_registry_may_be_named_by_any_address_of_its_network():
    registries = {"InsecureRegistryCIDRs": ["192.168.1.0/24", "127.0.0.0/8"], "IndexConfigs": {}}  # as Docker has it
    docker = {"insecure_registries": ["192.168.1.7/24"]}
    engine.test_only_the_configured_registries_are_insecure(docker, {"RegistryConfig": registries})


@pytest.mark.parametrize(("answer", "result"), [(b"{}\n", "ok"), (b"", "failed")])
def test_a_manager_must_answer_with_its_record(checked, tmp_path, answer, result):
    def send():
        with listener.accept()[0] as connection:
            connection.sendall(answer)

    (tmp_path / "record").write_text("{}\n")
    nodes = {socket.gethostname(): {"address": "127.0.0.1", "roles": ["master", "manager"]}}
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=send, daemon=True).start()
        settings = {"port": listener.getsockname()[1], "record": str(tmp_path / "record")}
        (row,) = checked("catch_up", "returning_nodes", nodes=nodes, catch_up=settings)
    assert row["result"] == result, row


def test_the_lab_breaks_every_check():
    assert {check.check for check in checks.listed()} == {check for each in BREAKS.values() for check in each.checks}


def test_the_owners_options_for_pytest_do_not_deselect_checks(monkeypatch):
    monkeypatch.setenv("PYTEST_ADDOPTS", "-k no_such_check")
    assert checks.listed()


def test_no_code_or_setting_of_the_current_folder_is_loaded(tmp_path, monkeypatch):
    for name in ("pytest.py", "conftest.py", "yaml.py", "planted.py"):
        (tmp_path / name).write_text("raise SystemExit('planted code ran')")
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = -p planted\npythonpath = .\n")
    monkeypatch.setenv("PYTEST_PLUGINS", "planted")
    monkeypatch.chdir(tmp_path)
    assert checks.listed()
