"""Read-only checks of a cluster: status, dashboard, doctor and verify."""
