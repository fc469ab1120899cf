"""
What an app is and does. Standard library only, so that steps, Salt functions and daemons share it.

What an app is:
    `version` (a resolved Compose file), `record_store` (the master's records), `naming` (labels and paths).

What a command does:
    `plans` has a module for each of deploy, update, move, rm and restore, and the rollback. A plan runs on the
    workstation or on the master, and reaches the nodes through a `cluster.Cluster`.

What happens on the app's node:
    `preflight`, `images`, `release` (start a version, or return to the previous one), `readiness`, `control` (stop,
    start, remove), `storage` and `transfer`. They build on `runtime`, which drives Docker Compose.
"""
