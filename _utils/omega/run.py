"""
Run a module of a node's library as a program: ``python3 -I /usr/local/lib/rpiomega/omega/run.py MODULE [ARGUMENT...]``.

``python3 -m MODULE`` finds the library only through the current folder or PYTHONPATH, and ``-I`` ignores both.
"""

import os
import runpy
import sys


def main() -> None:
    """Run the module that the first argument names, with the other arguments."""
    # An update switches the link on this file's path (omega.core.library). Resolve it once, so that a running program
    # never imports modules of two versions.
    omega = os.path.dirname(os.path.realpath(__file__))
    sys.path.insert(0, os.path.dirname(omega))
    module = sys.argv.pop(1)
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
