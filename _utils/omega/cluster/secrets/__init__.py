"""The cluster's secrets, on the master."""
