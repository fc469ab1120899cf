"""The options and fixtures of `pytest tests/verify --hosts=…`: the site file, each host's node, the report.

    pytest tests/verify --site pillar/site.sls --hosts=ssh://pi@192.168.1.10,ssh://pi@192.168.1.11 --sudo

Each file has the checks of one state (`test_docker.py`: `docker`). A check's name is its description in the report.
The marker `hint`, on a function or a file, says what to do if the check fails. `--report FILE` receives one JSON line
per check and node, which `rpiomega verify` reads.
"""

import json
import pathlib
import re

import pytest
import yaml

from rpiomega.health.verify.suite.desired import docker_settings, on_node, read_site

NOT_A_STATE = {"board": "rpiomega bootstrap {node}"}
FAILED = re.compile(
    r"Unexpected exit code (?P<code>\d+) for CommandResult\(.*?, command=b(['\"])(?P<command>.*?)\2, "
    r"_stdout=b(['\"])(?P<stdout>.*?)\4, _stderr=b(['\"])(?P<stderr>.*?)\6\)",
    re.DOTALL,
)
MAX_MESSAGE = 20_000  # characters; a message may quote any amount of a node's output
APPLY = "rpiomega apply {node}"


def pytest_addoption(parser):
    parser.addoption("--site", default="pillar/site.sls", help="the cluster's site file")
    parser.addoption("--report", help="file for one JSON line per check and node; with --collect-only, of all checks")


def pytest_configure(config):
    config.addinivalue_line("markers", "hint(text): what to do when the check fails; {node} is the node's name")


def describe(item):
    """Return a check's row for the report: state, check, description and hint."""
    state = item.path.stem.removeprefix("test_")
    marker = item.get_closest_marker("hint")
    hint = marker.args[0] if marker else NOT_A_STATE.get(state, APPLY)
    check = item.originalname.removeprefix("test_")
    return {"state": state, "check": check, "description": check.replace("_", " "), "hint": hint}


def write(config, rows):
    if rows and config.getoption("--report"):
        with open(config.getoption("--report"), "a", encoding="utf-8") as file:
            file.writelines(f"{json.dumps(row)}\n" for row in rows)


def pytest_collection_finish(session):
    if session.config.option.collectonly:
        checks = {(item.path, item.originalname): item for item in session.items}  # parameters add no row
        write(session.config, [describe(item) for item in checks.values()])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if report.when == "call" or (report.when == "setup" and not report.passed):
        row = describe(item)
        row["node"] = node_name(item.funcargs["host"], item.config) if "host" in item.funcargs else ""
        row["hint"] = row["hint"].replace("{node}", row["node"])
        row["result"] = {"passed": "ok"}.get(report.outcome, report.outcome)
        row["message"] = "" if report.passed else cause(call.excinfo.value)
        write(item.config, [row])
    return report


def cause(error):
    """Return the first line of a failed check's message, without the expression that pytest adds."""
    text = str(getattr(error, "msg", "") or error)[:MAX_MESSAGE]
    # testinfra raises this error for a failed command, whose own output explains more.
    if failed := FAILED.search(text):
        command = failed["command"].removeprefix("sudo /bin/sh -c ").strip("'")
        output = (failed["stderr"] or failed["stdout"] or "no output").replace("\\n", " ").strip()
        return f"`{command}` exited with {failed['code']}: {output}"
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    return lines[0] if lines else type(error).__name__


def node_name(host, config):
    """Return a host's name in the site file: the name in `--hosts` if it is listed there, otherwise its hostname."""
    known = yaml.safe_load(pathlib.Path(config.getoption("--site")).read_text())["rpiomega"]["nodes"]
    if host.backend.hostname in known:
        return host.backend.hostname
    if not hasattr(host, "own_name"):
        host.own_name = host.check_output("hostname")
    return host.own_name


@pytest.fixture(scope="session")
def cluster_settings(pytestconfig):
    """The site file merged over the formula's defaults."""
    return read_site(pytestconfig.getoption("--site"))


@pytest.fixture(scope="module")
def site(cluster_settings, name):
    """The settings that apply to this node."""
    return on_node(cluster_settings, name)


@pytest.fixture(scope="module")
def name(host, pytestconfig):
    """The node's name."""
    return node_name(host, pytestconfig)


@pytest.fixture(scope="module")
def node(site, name):
    """The site's entry of this node."""
    assert name in site["nodes"], f"the hostname {name} is not in the site file"
    return site["nodes"][name]


@pytest.fixture(scope="module")
def docker(site, node):
    """Docker's settings on this node."""
    return docker_settings(site, node)


@pytest.fixture(scope="module")
def docker_info(host):
    """The output of `docker info`."""
    result = host.run("docker info --format '{{json .}}'")
    assert result.rc == 0, f"Docker is not responding: {result.stderr.strip()}"
    return json.loads(result.stdout)


@pytest.fixture(scope="module")
def consul(host, site):
    """A function that runs `consul` in the agent's container with the node's token, and returns its output."""

    def run(arguments):
        # The token is read on the node, so that it appears in no argument list or test output.
        script = (
            "export CONSUL_HTTP_TOKEN=$(python3 -I -c \"import json;print(json.load(open('{dir}/consul.json'))"
            "['acl']['tokens']['agent'])\") && docker exec -e CONSUL_HTTP_TOKEN {container} consul {arguments}"
        ).format(dir=site["consul"]["config_dir"], container=site["consul"]["container"], arguments=arguments)
        result = host.run(script)
        assert result.rc == 0, f"`consul {arguments}` failed: {(result.stderr.strip() or 'no output').splitlines()[-1]}"
        return result.stdout

    return run
