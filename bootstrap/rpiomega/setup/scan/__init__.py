"""Discovers boards on the local network."""
