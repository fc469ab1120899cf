"""
Run a module of a node's library as a program: ``python3 -I /usr/local/lib/rpiomega/omega/run.py MODULE [ARGUMENT...]``.

``python3 -m MODULE`` finds the library only through the current folder or PYTHONPATH, and ``-I`` ignores both.
"""

import os
import runpy
import sys

# The shell of a supervisor has read the name at its start, and outlives the apply that updates its node.
RENAMED = dict.fromkeys(("omega.apps.supervisor", "omega.apps.node.supervisor"), "omega.apps.run.supervisor")


def main() -> None:
    """Run the module that the first argument names, with the other arguments."""
    # An update switches the link on this file's path (omega.board.formula.library). Resolve it once, so that a running
    # program never imports modules of two versions.
    omega = os.path.dirname(os.path.realpath(__file__))
    sys.path.insert(0, os.path.dirname(omega))
    module = sys.argv.pop(1)
    runpy.run_module(RENAMED.get(module, module), run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
