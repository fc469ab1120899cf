"""The swarm's nodes: their membership, labels, tokens and maintenance."""
