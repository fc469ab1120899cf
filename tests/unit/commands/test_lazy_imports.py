"""The command imports lazily, unlike the tests that run it in their own process."""

import subprocess
import sys

# Prints what each name of each module stands for, and the types that dataclasses and listed functions get at run time.
PROGRAM = """
import dataclasses, importlib, pkgutil, re, sys, typing
from rpiomega.__main__ import import_lazily
if sys.argv[1] == "lazy":
    import_lazily()
import rpiomega
from omega.agent import rpc, rpc_functions

def show(*values):
    print(re.sub("0x[0-9a-f]+", "", repr(values)))

for found in pkgutil.walk_packages(rpiomega.__path__, "rpiomega."):
    if ".suite" not in found.name:
        importlib.import_module(found.name)
for name in rpc_functions.FUNCTIONS:
    show(name, typing.get_type_hints(rpc.find(name)))
seen = set()
while pending := {name for name in list(sys.modules) if name.startswith(("omega", "rpiomega"))} - seen:
    seen |= pending
    for module in map(sys.modules.get, pending):
        for name in list(vars(module)):
            value = getattr(module, name)
            if value is not sys.modules.get(f"{module.__name__}.{name}", module):  # submodules appear in any order
                show(module.__name__, name, type(value).__name__)
            if isinstance(value, type) and dataclasses.is_dataclass(value):
                show(module.__name__, name, [field.name for field in dataclasses.fields(value)])
"""


def names(mode):
    output = subprocess.run([sys.executable, "-c", PROGRAM, mode], capture_output=True, text=True, check=False)
    assert output.returncode == 0, output.stderr
    return set(output.stdout.splitlines())


def test_every_name_means_the_same_as_with_eager_imports():
    assert sorted(names("lazy") ^ names("eager")) == []
