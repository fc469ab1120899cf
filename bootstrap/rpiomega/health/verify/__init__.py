"""`rpiomega verify`: run the testinfra checks in `suite` on the nodes, and print a report."""
