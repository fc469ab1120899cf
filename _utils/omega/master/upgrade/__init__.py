"""The rolling upgrade of the nodes' packages."""
