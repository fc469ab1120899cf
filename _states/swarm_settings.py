"""Manage the settings of the cluster's Docker Swarm. Part of the state module `swarm` (swarm.py)."""

from omega.cluster.swarm import minion, returns, settings
from omega.system import pillar as salt_pillar

_engine, _store = minion.of_module(globals())


def __virtual__():
    return "swarm"


def cluster(name, task_history=None, dispatcher_heartbeat=None, cert_expiry=None, default_addr_pool=None):
    """
    Ensure that the swarm has these settings. All other settings keep their values.

    The first manager makes the change and the others find nothing to do. The state does nothing on a worker, and only
    warns while Consul has no leader.

    If the site has remote nodes, the state also re-creates the ingress network with the tunnel's MTU, unless a service
    uses it. It warns about each overlay network that reaches remote nodes with a larger MTU.

    :param name: name of the cluster; informational. Docker always names the swarm `default`
    :param task_history: number of finished tasks to keep per service slot; -1 keeps all
    :param dispatcher_heartbeat: interval of the nodes' heartbeats, such as "5s"
    :param cert_expiry: lifetime of node certificates, such as "90d"; at least one hour
    :param default_addr_pool: as for `swarm.initialized`; immutable, so a difference is only a warning
    :return: state return; changes maps each setting, and `ingress MTU`, to {old, new}

    .. code-block:: yaml

        swarm.cluster:
          swarm.cluster:
            - name: omega
            - task_history: 3
            - cert_expiry: 30d
    """
    desired = {
        "task_history": task_history,
        "dispatcher_heartbeat": dispatcher_heartbeat,
        "cert_expiry": cert_expiry,
    }

    def create():
        site = salt_pillar.site(__pillar__)
        return settings.SettingsRun(_engine(), _store(), site, desired, default_addr_pool or ())

    return returns.run_state(__opts__, name, create)
