"""What `rpiomega top` measures on a node. Nothing here changes the node, and nothing needs Swarm or monitoring."""
