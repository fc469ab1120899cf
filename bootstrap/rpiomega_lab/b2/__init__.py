"""A stand-in for Backblaze B2: b2sdk's simulator of the native API, and our own S3 API on the same files.

The real b2 command, b2sdk and restic use it over HTTP, with application keys created through its API. It does not
reproduce Backblaze's rate limits, TLS, or any behaviour that is not written here. It keeps all data in memory
while it runs.
"""
