"""Files beyond the limits are refused, by the workstation and by the master, with a message that names the limit."""

from pathlib import Path

import pytest
import yaml

from omega.board.site import file as site_file
from omega.repository.b2 import files as key_files
from omega.system import input_limits, limited_yaml
from omega.system.input_limits import MAX_DEPTH, MAX_FILE_SIZE, MAX_NODES, MAX_PROJECT_FILES, MAX_SERVICES, MAX_VALUES
from rpiomega.apps.project import compose, inputs
from rpiomega.errors import BadInput, NodeError
from rpiomega.remote import admins
from rpiomega.site import SiteError, dns_providers, load

SERVICE = "services: {web: {image: a}}\n"


def chain(first, template, length):
    """Return top-level keys of which each refers to the one before; `@` in the template is that alias."""
    lines = [f"x-{n}: &a{n} {template.replace('@', f'*a{n - 1} ')}" for n in range(1, length)]
    return "\n".join([f"x-0: &a0 {first}", *lines])


BEYOND = {
    "size": "#" * (MAX_FILE_SIZE + 1),
    "flow nesting": "x-a: " + "[" * 10_000 + "]" * 10_000,
    "block nesting": "x-a:\n" + "- " * 10_000 + "a",
    "nesting by aliases": chain("a", "[@]", 2000),
    "multiplying aliases": chain("a", "[@, @, @]", 30),
    "multiplying merges": chain("{a: 1}", "{<<: [@, @, @]}", 20),
    "a long text in many aliases": chain("a" * 500_000, f"[{'@, ' * 1000}]", 2),
}


@pytest.mark.parametrize("case", BEYOND)
def test_a_site_file_beyond_a_limit_is_refused_on_both_sides(tmp_path, case):
    (tmp_path / site_file.NAME).write_text(f"rpiomega: {{}}\n{BEYOND[case]}")
    with pytest.raises(SiteError, match="the limit of"):
        load(tmp_path / site_file.NAME)
    with pytest.raises(ValueError, match="the limit of"):
        site_file.read(str(tmp_path))


def test_a_site_with_too_many_nodes_is_refused(tmp_path):
    nodes = {f"pi{number}": {} for number in range(MAX_NODES + 1)}
    (tmp_path / site_file.NAME).write_text(yaml.safe_dump({"rpiomega": {"nodes": nodes}}))
    with pytest.raises(SiteError, match=f"the limit of {MAX_NODES} nodes"):
        load(tmp_path / site_file.NAME)
    with pytest.raises(ValueError, match=f"the limit of {MAX_NODES} nodes"):
        site_file.read(str(tmp_path))


MULTIPLYING = "V0=a\n" + "".join(f"V{n + 1}=${{V{n}}}$V{n}\n" for n in range(40))
PROJECTS = {name: {"compose.yaml": SERVICE + text} for name, text in BEYOND.items()} | {
    "included": {"compose.yaml": "include: [a.yaml]", "a.yaml": BEYOND["multiplying aliases"]},
    ".env": {"compose.yaml": SERVICE, ".env": BEYOND["size"]},
    "env_file": {"compose.yaml": "services: {web: {image: a, env_file: a.env}}", "a.env": BEYOND["size"]},
    "multiplying variables": {"compose.yaml": SERVICE, ".env": MULTIPLYING},
    "multiplying variables in an env_file": {
        "compose.yaml": "services: {web: {image: a, env_file: a.env}}",
        "a.env": "A=a\n" + 'export A="$A\n$A"\n' * 40,
    },
    "a long variable in many places": {"compose.yaml": f"{SERVICE}x-a: {'$A ' * 1000}", ".env": "A=" + "a" * 500_000},
    "services": {"compose.yaml": yaml.safe_dump({"services": {f"s{n}": {} for n in range(MAX_SERVICES + 1)}})},
    "files": {
        "compose.yaml": yaml.safe_dump({"include": [f"{n}.yaml" for n in range(MAX_PROJECT_FILES)]}),
        **{f"{n}.yaml": SERVICE for n in range(MAX_PROJECT_FILES)},
    },
}


@pytest.mark.parametrize("case", PROJECTS)
def test_a_project_beyond_a_limit_is_refused_before_compose_reads_it(tmp_path, monkeypatch, case):
    monkeypatch.setattr(compose, "_program", lambda: ["false"])
    for name, text in PROJECTS[case].items():
        (tmp_path / name).write_text(text)
    with pytest.raises(BadInput, match="the limit of"):
        compose.load([tmp_path / "compose.yaml"], environment={})


def test_variables_that_do_not_multiply_are_accepted(tmp_path):
    (tmp_path / ".env").write_text(MULTIPLYING.replace("$", "$$") + "LIST=$LIST,a\n" * 500)
    (tmp_path / "compose.yaml").write_text("  LIST: $LIST$LIST\n" * 100)
    assert inputs.require_small_variables([tmp_path / ".env"], [tmp_path / "compose.yaml"]) is None


def test_files_with_keys_and_tokens_are_limited_too(tmp_path):
    path = tmp_path / "key"
    path.write_text(BEYOND["size"])
    with pytest.raises(NodeError, match="the limit of"):
        admins.read_keys(path)
    with pytest.raises(BadInput, match="the limit of"):
        dns_providers.parse_credentials(BEYOND["size"], "duckdns")
    with pytest.raises(key_files.KeyFileError, match="the limit of"):
        key_files.read(str(path))
    path.write_text(BEYOND["block nesting"])
    with pytest.raises(key_files.KeyFileError, match="not YAML"):
        key_files.read(str(path))


@pytest.mark.parametrize("loader", [limited_yaml.Loader, limited_yaml.ComposeLoader])
def test_the_limits_themselves_are_accepted(loader):
    assert yaml.load("[" * MAX_DEPTH + "]" * MAX_DEPTH, loader)
    rows = MAX_VALUES // 100 - 1
    table = yaml.load(f"[&row [{'a, ' * 99}], {'*row , ' * (rows - 1)}{'a, ' * 99}]", loader)
    assert len(table) == rows + 99
    with pytest.raises(limited_yaml.LimitExceeded, match="recursive"):
        yaml.load("&a [*a]", loader)


def test_the_reference_has_each_limit():
    page = (Path(__file__).parents[3] / "docs/reference/commands.md").read_text().partition("## Input limits")[2]
    for name, limit in vars(input_limits).items():
        if name.startswith("MAX_"):
            assert (f" {limit >> 20} MiB" if name.endswith("SIZE") else f" {limit} ") in page, name
