"""
Labels that mark a service whose spec rpiomega has changed temporarily.

While a service has a label of WHY, its stack is not deployed: that could start a database while its volume is copied.
"""

BACKUP = "rpiomega.backup.stopped"
MOVE = "rpiomega.volume.move"
SPREAD = "rpiomega.replicas"
WHY = {BACKUP: "is stopped for a backup", MOVE: "is stopped while its volume moves"}
