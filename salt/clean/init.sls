{#- Reverts all states. The order matters: the node leaves the swarm while it has Consul, and Consul while it has Docker.
    No clean state deletes the owner's data. `rpiomega reset` applies this SLS without a master.
    See docs/how-to/nodes.md. -#}
include:
  - swarm.clean
  - catch_up.clean
  - updates.clean
  - replication.clean
  - apps.clean
  - dashboard.clean
  - names.clean
  - names.resolver_clean
  - keepalived.clean
  - ingress.clean
  - acme.clean
  - alerts.clean
  - monitoring.clean
  - backup.clean
  - repo.clean
  - consul.clean
  - rpiomega.clean
  - b2.clean
  - registry.clean
  - image_cache.clean
  - packages.clean
  - wireguard.clean
  - firewall.clean
  - docker.clean
  - upgrades.clean
  - watchdog.clean
  - memory.clean
  - swap.clean
  - minion.clean
  - journal.clean
  - time.clean
  - arp.clean
  - wifi.clean
