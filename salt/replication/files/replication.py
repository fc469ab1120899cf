"""`replication daemon|fence`: runs that module of omega.replication."""

import importlib
import os
import sys

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
importlib.import_module(f"omega.replication.{sys.argv[1]}").main()
