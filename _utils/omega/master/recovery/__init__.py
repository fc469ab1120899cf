"""Restores or rebuilds Consul and the swarm."""
