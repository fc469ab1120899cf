"""The cluster's own networks: their address ranges, and the WireGuard tunnel. Standard library only."""
