"""The Docker Engine's packages and settings, and the client of its SDK."""
