"""
What an app is and does. Standard library only, so that steps, Salt functions and daemons share it.

What an app is:
    `version` (a resolved Compose file), `record_store` (the master's records), `naming` (labels and paths), `state`,
    `history`, `placement` (its node). `validation` and `mounts` limit what it gets.

What a command does:
    `plans` has a module for each of deploy, update, rollback, move, rm and restore. A plan reaches the nodes through a
    `cluster.Cluster` and `rpc`: from the workstation, or from Salt (`master`, `channel`).

What happens on the app's node:
    `preflight`, `images`, `release` (start a version, or roll back), `readiness`, `endpoints`, `control` (stop and
    start), `web_ports`, `storage`, `transfer` and the `supervisor`. They build on `runtime`, which drives Compose,
    and gets its images with `registry` and `tags`. `file_access` reads and writes the files in its mounts.
    `remote_image`, `image_space`, `image_versions` and `data_paths` tell what a new image would bring.

A release also uses `checkpoints` (the saved data), `startup` and `activity` (how long to wait), and a `journal`, from
which `recovery` finishes it.

`address` holds the address that follows an app.
`needs` are an app's disks, shares and devices, which the `watcher` keeps checking. `inspection` reports an app's state.

`sealed` runs an isolated copy of an app, for `rpiomega try` and the drill.

For a replicated app, `replicas` and `lease` are the interface to `omega.replication`.
"""
