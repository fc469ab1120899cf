"""
The name under which a supervisor of the first release stops its app.

Its shell has read that name at its start, and outlives the apply that updates its node.
"""

import runpy

if __name__ == "__main__":
    runpy.run_module("omega.apps.node.supervisor", run_name="__main__", alter_sys=True)
