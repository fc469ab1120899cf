"""Reads a Compose project, and converts it to an app or a Swarm stack."""
