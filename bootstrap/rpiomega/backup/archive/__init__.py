"""The master archive: the secrets, keys and settings that a blank board needs to become the master.

`content` defines and validates the archive. It has three sources: the running master (`live`), a file that is encrypted
with age (`encrypted`), and the master's backup, opened with the recovery kit (`snapshot`).
"""
