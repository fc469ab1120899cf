"""The client for Backblaze B2."""
