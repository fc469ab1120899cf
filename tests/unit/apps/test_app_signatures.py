"""Nodes evaluate the annotations of the functions that `omega.core.rpc` calls, and they may have Python 3.9."""

import ast
import dataclasses
import importlib
import inspect
import re
from pathlib import Path
from typing import get_args, get_type_hints

import pytest
from simulated_apps import SimulatedCluster

from omega.apps.node import control, release
from omega.apps.node.images import images
from omega.core import rpc
from omega.core.errors import Failure, Refused
from omega.plans.cluster import decode_answer

ROOT = Path(__file__).parents[3]
APPS = ROOT / "_utils/omega/apps"
REMOTE_CALL = re.compile(r"(?:\.(?:call|query|query_all)\([^,()]+,|Request\.of\()\s*(?:(\w+)\.)?(\w+)[,)]")


def remote_functions():
    """Return {"MODULE_FUNCTION": function} for those that any code passes to a `Cluster` or a `Request`."""
    named = set()
    for folder in (APPS, ROOT / "_modules", ROOT / "bootstrap/rpiomega"):
        for path in folder.rglob("*.py"):
            for module, name in REMOTE_CALL.findall(path.read_text()):
                named.add((module or path.stem, name))
    # Callers choose among these at run time.
    named |= {("control", name) for name in vars(control) if not name.startswith("_")}

    functions = {}
    for module, name in named:
        for path in APPS.rglob(f"{module}.py"):
            imported = importlib.import_module(".".join(path.relative_to(ROOT / "_utils").with_suffix("").parts))
            if inspect.isfunction(getattr(imported, name, None)):
                functions[f"{module}_{name}"] = getattr(imported, name)
    assert release.activate in functions.values()
    return functions


def annotations_of(subject):
    """Yield the annotations of a function or a type as text, with those of all the dataclasses in them."""
    parts = get_args(subject)
    if inspect.isfunction(subject) or (inspect.isclass(subject) and dataclasses.is_dataclass(subject)):
        yield from subject.__annotations__.values()
        parts = get_type_hints(subject).values()
    for part in parts:
        yield from annotations_of(part)


def test_no_annotation_of_a_remote_function_has_the_union_operator():
    for name, function in remote_functions().items():
        for annotation in annotations_of(function):
            operators = [node for node in ast.walk(ast.parse(annotation)) if isinstance(node, ast.BitOr)]
            assert not operators, f"{name}: write Optional[X] in place of {annotation}"


def test_the_simulated_functions_take_as_many_arguments_as_the_real_ones():
    cluster = SimulatedCluster()
    for name, function in remote_functions().items():
        if simulated := getattr(cluster, name, None):
            inspect.signature(simulated).bind("node", *inspect.signature(function).parameters)


@pytest.mark.parametrize("function", ["os.getcwd", "omega.core.files.read", "omega.apps.node.storage._folders"])
def test_a_node_runs_only_public_functions_of_apps(function):
    with pytest.raises(Failure):
        rpc.execute(rpc.Request(function, {}), rpc.Caller())


def test_an_invalid_answer_of_a_node_is_refused():
    with pytest.raises(Refused):
        decode_answer("a", images.resolve, {"shop": {"digest": "evil:latest"}})
