"""Read-only checks of a cluster: status, doctor and verify."""
