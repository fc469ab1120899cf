"""Compose projects, and what they become on the cluster: an app, or a Swarm stack."""
