"""Formats and prints results and findings."""
