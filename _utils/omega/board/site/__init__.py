"""The site file, as the master reads it."""
