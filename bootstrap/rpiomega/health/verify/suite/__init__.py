"""The checks, for pytest with testinfra. In a checkout, `tests/verify` is a link to this folder."""
