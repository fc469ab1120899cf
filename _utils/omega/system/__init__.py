"""Files, processes, apt, systemd and the APIs of the daemons. Nothing here belongs to one feature."""
