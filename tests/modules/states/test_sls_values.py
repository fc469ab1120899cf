"""A name that YAML reads as something else, such as a number or `no`, reaches the states as the site file has it."""

import json
from pathlib import Path

import pytest
import salt.config
import salt.loader
import salt.template

from omega.board.site import check

ROOT = Path(__file__).resolve().parents[3]
SCHEMA = json.loads((ROOT / "_pillar/site_schema.json").read_text())
SITE = {
    "cluster": "123",
    "nodes": {"pi1": {"address": "192.0.2.1", "roles": ["master", "manager"]}},
    "users": {"admin": "no"},
    "cache": {"images": True, "image": "1:30"},
    "consul": {"image": "1:30"},
    "docker": {"repository": {"key_url": "https://example.org/key:"}},
}


@pytest.fixture(scope="module")
def arguments(tmp_path_factory):
    """arguments(SLS, ID): those of one state."""
    root = str(tmp_path_factory.mktemp("minion"))
    opts = salt.config.minion_config(None)
    grains = {"id": "pi1", "virtual": "physical", "os": "Debian", "oscodename": "trixie", "osarch": "arm64"}
    opts.update(id="pi1", file_client="local", file_roots={"base": [str(ROOT / "salt")]}, grains=grains)
    opts.update(root_dir=root, cachedir=f"{root}/cache")
    secrets = {"b2": {"key_id": "a", "key": "b"}, "stacks": {"123": "record", "null": "record"}}
    opts.update(pillar={"rpiomega": SITE, "rpiomega_secrets": secrets})
    renderers = salt.loader.render(opts, salt.loader.minion_mods(opts, utils=salt.loader.utils(opts)))

    def rendered(sls, name):
        path = str(ROOT / "salt" / f"{sls}.sls")
        state = salt.template.compile_template(path, renderers, "jinja|yaml", [], [], saltenv="base", sls=sls)[name]
        (given,) = state.values()
        return {key: value for item in given for key, value in item.items()}

    return rendered


@pytest.mark.parametrize(
    ("sls", "state", "argument", "value"),
    [
        ("b2/init", "b2.account", "name", "no"),
        ("docker/config", "docker.group", "addusers", ["no"]),
        ("docker/repository", "docker.repository", "key_url", "https://example.org/key:"),
        ("consul/image", "consul.image", "name", "1:30"),
        ("consul/agent", "consul.version", "image", "1:30"),
        ("consul/agent", "consul.config", "image", "1:30"),
        ("consul/agent", "consul.agent", "image", "1:30"),
        ("image_cache/init", "image_cache.image", "name", "1:30"),
        ("image_cache/init", "image_cache.container", "image", "1:30"),
        ("swarm/init", "swarm.member", "name", "123"),
        ("swarm/init", "swarm.stack.123", "name", "123"),
        ("swarm/init", "swarm.stack.null", "name", "null"),
    ],
)
def test_a_name_stays_a_string(arguments, sls, state, argument, value):
    assert arguments(sls, state)[argument] == value


def test_a_refused_release_of_consul_leaves_configuration_and_agent_alone(arguments):
    """Its syntax follows the release: written before a refusal, it would end the agent at its next start."""
    before = {"consul.version": "consul.image", "consul.config": "consul.version", "consul.agent": "consul.config"}
    for state, wanted in before.items():
        required = [name for one in arguments("consul/agent", state)["require"] for name in one.values()]
        assert wanted in required, state


def texts_of(spec, path=""):
    """Yield (key, its spec) for each text of the site file, also for the names in a mapping."""
    if spec["type"] == "section":
        for name, child in spec["keys"].items():
            yield from texts_of(child, f"{path}.{name}")
    elif spec["type"] in ("list", "mapping"):
        if spec["type"] == "mapping":
            yield from texts_of({"type": "string", **spec.get("names", {})}, f"{path}.NAME")
        yield from texts_of(spec["items"], f"{path}.*")
    elif spec["type"] not in ("integer", "boolean") and "enum" not in spec:
        yield path, spec


def accepts(spec, text):
    return "pattern" not in spec or not check.format_violation(text, spec)


@pytest.mark.parametrize("odd", ["\n", "\r", "\x85", "\u2028", "\x1b", "__slot__:salt:test.ping()"])
def test_no_value_for_the_states_has_a_line_break_or_is_a_slot(odd):
    """YAML also breaks lines at U+0085 and U+2028, and Salt calls the function that a slot names."""
    beginnings = ["", "a", "/a", "http://a/", "ssh-ed25519 AAAAC3Nz a", "a ssh-ed25519 AAAAC3Nz"]
    texts = [odd] if odd.startswith("_") else [f"{beginning}{odd}a" for beginning in beginnings]
    found = {key for key, spec in texts_of(SCHEMA) if any(accepts(spec, text) for text in texts)}
    several_lines = {".formula.signers.*"} if odd in "\r\n" else set()
    assert {key for key in found if not key.startswith(".apps.")} == several_lines
