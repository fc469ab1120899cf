"""The names and certificates of the ingress."""
