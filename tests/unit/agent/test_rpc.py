"""The functions that `omega.agent.rpc` calls. Nodes evaluate their annotations, and may have Python 3.9."""

import ast
import dataclasses
import inspect
import pkgutil
import re
from pathlib import Path
from typing import get_args, get_type_hints

import pytest
from simulated_apps import SimulatedCluster

from omega.agent import rpc
from omega.agent.rpc_functions import CLEANUP, FUNCTIONS, IN_SALT_PYTHON
from omega.apps.images import images
from omega.plans.cluster import decode_answer
from omega.system import job
from omega.system.errors import Failure, Refused
from rpiomega.backup import restore_call

ROOT = Path(__file__).parents[3]
LIST = "_utils/omega/agent/rpc_functions.py"
LISTED = {*FUNCTIONS, *IN_SALT_PYTHON}
SENDERS = re.compile(r"\b_?(call|query\w*|of|invoke|follow)\(")


def sent_names(text, module):
    """Yield the full name of each global that a module passes to one of SENDERS, as one of the first two arguments."""
    nodes = list(ast.walk(ast.parse(text)))
    known = {node.name: f"{module}.{node.name}" for node in nodes[0].body if isinstance(node, ast.FunctionDef)}
    for node in nodes:
        if isinstance(node, ast.ImportFrom):
            known |= {alias.asname or alias.name: f"{node.module}.{alias.name}" for alias in node.names}
    for call in (node for node in nodes if isinstance(node, ast.Call)):
        if SENDERS.fullmatch(getattr(call.func, "attr", getattr(call.func, "id", "")) + "("):
            for argument in map(ast.unparse, call.args[:2]):
                first, dot, rest = argument.partition(".")
                if first in known and re.fullmatch(r"[\w.]+", argument):
                    yield known[first] + dot + rest


def find_function(name):
    """Return the function with this full name, or None."""
    try:
        found = pkgutil.resolve_name(name)
    except (AttributeError, ImportError):
        return None
    return found if inspect.isfunction(found) else None


def sent_functions():
    """Return the full names of the functions that any code sends to a node."""
    names = set()
    for folder in (ROOT / "_utils/omega", ROOT / "_modules", ROOT / "bootstrap/rpiomega"):
        for path in folder.rglob("*.py"):
            text = path.read_text()
            if SENDERS.search(text):
                names.update(sent_names(text, ".".join(path.relative_to(folder.parent).with_suffix("").parts)))
    functions = [find_function(name) for name in names if name.startswith("omega.")]
    functions += restore_call.FUNCTIONS.values()
    return {f"{function.__module__}.{function.__name__}" for function in functions if function}


def remote_functions():
    """Return {"MODULE_FUNCTION": function} for the listed functions."""
    return {"_".join(name.split(".")[-2:]): pkgutil.resolve_name(name) for name in LISTED}


def test_the_list_has_exactly_the_functions_that_are_sent_to_nodes():
    sent = sent_functions()
    edits = [f'add "{name}",' for name in sorted(sent - LISTED)]
    edits += [f'remove "{name}",' for name in sorted(LISTED - sent)]
    assert not edits, "\n".join([f"in {LIST}:", *edits])


def test_each_cleanup_belongs_to_a_listed_function():
    assert CLEANUP.keys() <= set(IN_SALT_PYTHON)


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


@pytest.mark.parametrize("function", ["os.getcwd", "omega.system.files.read", "omega.apps.run.docker_api.containers"])
def test_a_node_runs_only_listed_functions(function):
    with pytest.raises(Failure, match="not listed"):
        rpc.execute(rpc.Request(function, {}), job.Caller())


def test_an_invalid_answer_of_a_node_is_refused():
    with pytest.raises(Refused):
        decode_answer("a", images.resolve, {"shop": {"digest": "evil:latest"}})
