"""Swarm's membership, Consul, and the secrets."""
