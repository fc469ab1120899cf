"""
The commands that change what is deployed: `deploy`, `update`, `move`, `restore app` and `rm`.

A manager deploys a stack (`omega.swarm.stack.deployed`). An app's node starts the app (`rpiomega.node.app_release`),
and a manager is involved only if the app's supervisor changes. Both have a record on the master.
"""
