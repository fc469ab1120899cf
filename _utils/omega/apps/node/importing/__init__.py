"""
The parts of `rpiomega import` that run on machines; `omega.plans.importing` has their order.

`survey` and `originals` run on the old Docker host, which need not be a node, `arrival` on the app's node, and
`answers` on both.
"""
