"""Finds boards on the local network."""
