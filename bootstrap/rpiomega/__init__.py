"""The workstation's part of rpiomega: it reads, asks and prints. The code for nodes is in `omega`."""

import os
import sys

__version__ = "0.2.2"

# A wheel has `omega` inside the formula, where Salt finds it too. An editable install provides it as a package.
_UTILS = os.path.join(os.path.dirname(__file__), "formula", "_utils")
if os.path.isdir(_UTILS):
    sys.path.insert(0, _UTILS)
