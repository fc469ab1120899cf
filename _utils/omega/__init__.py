"""The logic of the formula's Salt functions, and the daemons of a node."""

import os

# In a node's library this folder is a link, which an update switches (omega.core.library). Resolve it once, so that a
# running program never imports modules of two versions.
if os.path.islink(os.path.dirname(__file__)):
    __path__ = [os.path.realpath(os.path.dirname(__file__))]
