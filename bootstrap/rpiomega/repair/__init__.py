"""Maintains and repairs a cluster: rebuild, replace, remove, upgrade, reset."""
