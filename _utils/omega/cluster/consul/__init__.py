"""Consul's client, locks, ACLs and servers."""
