"""
`rpiomega volume move`: moves local volumes and their services to another node.

The data goes from node to node through this machine's SSH connections: no node needs a key of another one, and no port
is opened. A manager stops and starts the services (`swarm.volume_orders` of the formula). If it hears nothing more from
this process, it starts them again where they were.
"""
