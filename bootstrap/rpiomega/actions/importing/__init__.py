"""
The workstation's part of `rpiomega import`. `run` has the order, and `omega.plans.importing` the handover itself.

`fetch` copies a project's files, `data` decides about its mounts, `override` records what differs from its files,
`destination` checks a node, and `table` shows the result.
"""
