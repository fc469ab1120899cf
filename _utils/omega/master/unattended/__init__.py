"""Unattended updates, on the master: `policy` decides, and `run` acts."""
