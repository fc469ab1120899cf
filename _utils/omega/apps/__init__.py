"""
What an app is and does. Standard library only, so that steps, Salt functions and daemons share it.

The modules in this folder are the model, which every machine imports: `version` (a resolved Compose file), `naming`
(labels and paths), `state` and `memory`. `validation` and `mounts` limit what an app gets. `ownership` says whose a
path is, as `trees`, and `groups` which apps belong together.

`records` is on the master: `record_store`, `history`, `placement_history` and `in_progress`.

`node` runs on the nodes:
    `preflight`, `release` (start a version, or roll back), `readiness`, `url_probe`, `control` (stop and start),
    `web_ports`, `storage`, `transfer` and the `supervisor` build on `runtime`, which drives Compose. `images` gets an
    app's images, and tells what a new one would bring. `file_access` reads and writes the files in an app's mounts.

    A release also uses `checkpoints` (the saved data), `startup` and `activity` (how long to wait), and a `journal`,
    from which `recovery` finishes it. `data_phases` replaces the data, `departure` is for the node that an app leaves,
    and `kept` lists what they have set aside.

    `requirements` are an app's disks, shares and devices, which the `watcher` keeps checking. `inspection` reports an
    app's state, and `placement` its node. `address` holds the address that follows an app. `sealed` runs an isolated
    copy, for `rpiomega try` and the drill. `replicas` and `lease` are the interface to `omega.replication`.

The commands are in `omega.plans`. A plan calls the nodes with `omega.core.rpc`: from the workstation, or from Salt
(`omega.master`).
"""
