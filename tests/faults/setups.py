"""An alternative starting state for a row: nodes as before the first apply.

Each function registers its cleanup with the row's fault; the cleanup runs after the row's own faults are reverted.
"""

from __future__ import annotations

CONFIG, SECRETS, SNAPSHOTS = "/etc/rpiomega/consul", "/etc/rpiomega/secrets", "/var/lib/rpiomega/consul-snapshots"
CONSUL = "rpiomega-consul"  # the agent's container and its volume; of salt/rpiomega/defaults.yaml, as the folders above
UNITS = "rpiomega-consul-health.service rpiomega-consul-snapshot.timer"
# Docker, Salt, keys and images are kept: the bootstrap and the states before Consul are tested elsewhere.
RESET = f"""
systemctl disable --now {UNITS} 2>/dev/null
docker swarm leave --force >/dev/null 2>&1
docker rm -f {CONSUL} >/dev/null 2>&1
docker volume rm {CONSUL} >/dev/null 2>&1
rm -rf {CONFIG} {SECRETS}/consul {SNAPSHOTS}
test -z "$(docker volume ls -q --filter name=^{CONSUL}$)" && test ! -e {CONFIG}
"""


def first_forming(fault, cluster) -> None:
    """Forcibly reset swarm and Consul on all nodes to before the first apply, which the product never does.

    The row then injects its fault and calls `cluster.apply()`. If the cluster is unhealthy after healing, the states
    are applied again.
    """
    fault.operator = True
    fault.touched.update(cluster.names)
    fault.undo_later("the steady service", cluster.steady)
    fault.undo_later("a first forming without the fault", lambda: form(cluster))
    for node in reversed(cluster.names):
        cluster.run(node, RESET, 120)
    cluster.wait("every node to be in no swarm and without Consul", 60, lambda: clean(cluster))


def clean(cluster) -> bool:
    """Whether no node is in a swarm or answers for Consul."""
    return all(fact["state"] == "inactive" and not fact["alive"] for fact in cluster.look().values())


def form(cluster) -> None:
    """Apply all states unless the cluster is healthy."""
    if cluster.problems():
        cluster.wait_salt(cluster.names)
        cluster.must_apply()
