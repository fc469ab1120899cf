"""Saves a node's data, on a schedule, to its repositories."""
