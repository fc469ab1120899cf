"""Reaches the nodes: SSH, steps, Salt calls, and their progress."""
