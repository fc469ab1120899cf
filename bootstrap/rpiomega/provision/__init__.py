"""Turns a blank board into a Salt minion."""
