"""Restores files, volumes, apps and nodes, and tests the backups with drills."""
