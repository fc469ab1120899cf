"""`rpiomega deploy`: from a project to its plan."""
