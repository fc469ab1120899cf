"""The facts of a node, in sections. Each command that reports on health reads them here; see `node`."""
