"""Where the swarm's services run: their state, a node's drain, and the rebalancing."""
