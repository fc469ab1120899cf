"""`rpiomega status`: gather facts from the nodes, combine them into a cluster view, and evaluate that view."""
