"""What a node reports about itself: facts, metrics and probes."""
