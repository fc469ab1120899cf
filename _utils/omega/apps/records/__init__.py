"""The master's records of apps and stacks."""
