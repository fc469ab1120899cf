"""The arguments that salt/swarm passes to its states."""

import inspect
from pathlib import Path

import pytest
import salt.config
import salt.loader
import salt.template
import yaml
from salt.utils.reactor import Reactor

from rpiomega.repair import rebuild

ROOT = Path(__file__).resolve().parents[3]
NODES = {
    "pi1": {"address": "192.0.2.1", "roles": ["master", "manager"]},
    "pi2": {"address": "192.0.2.2", "roles": ["worker"]},
}
EVERY_SETTING = {"task_history": 3, "dispatcher_heartbeat": "9s", "cert_expiry": "30d"}


@pytest.fixture(scope="module")
def render(tmp_path_factory):
    """The states of one node, {ID: (function, arguments)}, with these keys of the site's section `swarm`."""
    root = tmp_path_factory.mktemp("minion")

    def rendered(node, stacks=None, **swarm):
        site = {"cluster": "omega", "nodes": NODES, "swarm": swarm}
        opts = salt.config.minion_config(None)
        opts.update(id=node, file_client="local", file_roots={"base": [str(ROOT / "salt")]}, grains={"id": node})
        opts.update(root_dir=str(root), cachedir=str(root / "cache"), pillar={"rpiomega": site})
        opts["pillar"]["rpiomega_secrets"] = {"stacks": stacks or {}}
        functions = salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))
        renderers = salt.loader.render(opts, functions)
        sls = str(ROOT / "salt" / "swarm" / "init.sls")
        found = salt.template.compile_template(sls, renderers, "jinja|yaml", [], [], saltenv="base", sls="swarm")
        found.pop("include")
        return {name: _call(state) for name, state in found.items()}

    return rendered


def _call(state):
    ((function, arguments),) = state.items()
    return function, {key: value for item in arguments for key, value in item.items()}


@pytest.fixture(scope="module")
def loaded(tmp_path_factory):
    """The states and the execution functions as a minion loads them."""
    folder = str(tmp_path_factory.mktemp("minion"))
    opts = salt.config.minion_config(None)
    opts.update(id="pi1", module_dirs=[str(ROOT)], root_dir=folder, cachedir=folder, file_client="local")
    functions = salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))
    return salt.loader.states(opts, functions, salt.loader.utils(opts), None), functions


@pytest.fixture(scope="module")
def states(loaded):
    return loaded[0]


def test_unset_site_keys_are_not_passed_to_the_state(render):
    made = render("pi1")
    assert [name for name in made if name.startswith("swarm.stack")] == []
    given = made["swarm.cluster"][1]
    require = [{"swarm": "swarm.worker_token_published"}, {"swarm": "swarm.nodes_managed"}]
    defaults = {"cert_expiry": "3650d", "default_addr_pool": ["172.27.0.0/16"]}
    assert given == {"name": "omega", **defaults, "require": require}
    assert defaults.items() <= made["swarm.initialized"][1].items()


def test_a_rebuild_can_exclude_each_deployment_by_its_id(render):
    added = render("pi1", stacks={"wiki": "{}"}).keys() - render("pi1").keys()
    assert added == {rebuild.DEPLOYMENT_STATE.format("wiki")}


def test_managers_publish_and_rotate_the_tokens_and_every_node_joins(render, states):
    manager, worker = render("pi1", timeouts={"promote": 45}), render("pi2")
    order = ["initialized", "joined", "member", "worker_token_published", "nodes_managed", "join_tokens_rotated"]
    assert [function for function, _ in manager.values()][:6] == [f"swarm.{state}" for state in order]
    assert list(worker) == ["swarm.initialized", "swarm.joined", "swarm.member", "swarm.nodes_managed"]
    for function, given in list(manager.values())[:6]:
        assert set(given) - {"require"} <= set(inspect.signature(states[function]).parameters)
    for state in order[:3]:
        given = manager[f"swarm.{state}"][1]
        assert given["timeouts"] == {"bootstrap": 900, "promote": 45}


def test_every_site_setting_maps_to_a_state_argument(render, states):
    schema = yaml.safe_load((ROOT / "salt" / "rpiomega" / "site.yaml").read_text())["site"]["swarm"]
    assert set(EVERY_SETTING) == set(schema["spec"])
    fixed = {"default_addr_pool": ["10.1.0.0/16"]}
    made = render("pi1", spec=EVERY_SETTING, **fixed)
    for name, function in (("swarm.member", "member"), ("swarm.cluster", "cluster")):
        given = made[name][1]
        assert fixed.items() <= given.items()
        assert set(given) - {"require"} <= set(inspect.signature(states[f"swarm.{function}"]).parameters)
    assert EVERY_SETTING.items() <= made["swarm.cluster"][1].items()


def test_every_function_and_state_is_documented(states, load_modules):
    loaded = load_modules()
    functions = {name: loaded[name] for name in loaded if name.startswith("swarm.")}
    assert {"swarm.info", "swarm.rotate_ca", "swarm.reconcile_nodes"} < set(functions)
    named = ["initialized", "joined", "member", "worker_token_published", "join_tokens_rotated", "nodes_managed"]
    named += ["absent", "cluster", "stack", "stack_absent"]
    for function in [*functions.values(), *(states[f"swarm.{name}"] for name in named)]:
        own = [f":param {parameter}:" for parameter in inspect.signature(function).parameters]
        more = ["CLI Example:", ":raises CommandExecutionError:"] if function in functions.values() else []
        assert [text for text in [*own, ":return:", *more] if text not in function.__doc__] == [], function


@pytest.mark.parametrize(
    ("sent", "target"),
    [({"node": "w", "managers": ["pi1", "pi2"]}, (["pi1", "pi2"], "list")), ({"node": "w"}, ("*", "glob"))],
)
def test_a_join_is_reported_only_to_the_managers_and_a_flood_once(tmp_path, sent, target):
    """Regression: each joining worker started a job on every node, 57 times 60 jobs for 60 nodes."""
    (tmp_path / "master").write_text(f"root_dir: {tmp_path}\ncachedir: /\n")
    reactor = Reactor(salt.config.master_config(str(tmp_path / "master")))
    first, second = (
        reactor.reactions("tag", {"data": sent}, [str(ROOT / "salt/reactor/swarm_joined.sls")]) for _ in "12"
    )
    assert [(chunk["tgt"], chunk["tgt_type"]) for chunk in first] == [target]
    assert second == []
