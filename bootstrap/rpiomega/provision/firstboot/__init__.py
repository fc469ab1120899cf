"""Generates the boot partition files that make a freshly imaged board ready for the bootstrap."""
