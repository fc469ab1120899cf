"""
A checkpoint is data that an app no longer has, or does not have yet. `rpiomega kept` lists them.

`store` keeps their records, and `scope` decides which paths they cover. `backends` copies data to one of three places
and back; `aside` renames it.
"""
