"""`rpiomega doctor`: evaluate the facts that `rpiomega.node.doctor` gathers on each board."""
