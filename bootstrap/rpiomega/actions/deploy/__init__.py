"""
The workstation's part of `deploy`, `update`, `move`, `rm` and `restore app`: it reads projects, asks and prints.

The decisions and the rollback are in `omega.plans`. `cluster` carries a plan's operations to the nodes.
"""
