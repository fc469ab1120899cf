"""
`rpiomega volume move`: moves local volumes and their services to another node.

The data passes through the workstation's SSH connections, so no node needs another node's key or an open port. A
manager stops and starts the services (`swarm.volume_move`), and restarts them on the source node if the workstation
disappears.
"""
