"""Copies a volume's files from one board to another with rsync, through the workstation."""
