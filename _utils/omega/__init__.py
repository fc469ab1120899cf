"""The logic of the formula's Salt functions, and the daemons of a node."""
