"""Labels that mark a service whose spec rpiomega has changed temporarily."""

# While a service has this label, its stack is not deployed: that could start a database while its volume is copied.
MOVE = "rpiomega.volume.move"
SPREAD = "rpiomega.replicas"
