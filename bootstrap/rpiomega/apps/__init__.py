"""The owner's apps: Compose projects, and their conversion to Swarm stacks."""
