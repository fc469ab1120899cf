"""`rpiomega top`."""
