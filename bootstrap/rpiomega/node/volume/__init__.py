"""Copies a volume's files from one board (`send`) to another (`receive`), through the workstation."""
