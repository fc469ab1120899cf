"""
What an app is and does. Standard library only, so that steps, Salt functions and daemons share it.

`model` is imported by every machine, and `records` is on the master. The other folders run on an app's node. The
commands are in `omega.plans`.
"""
