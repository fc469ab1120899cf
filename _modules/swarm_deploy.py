"""
Deploy and remove the stacks of `rpiomega deploy`. Run these functions on a swarm manager.

Part of the module `swarm`; see swarm.py for the conventions, and omega.stacks.deployed for the protocol.
"""

from omega.cluster.swarm import data_labels, minion
from omega.cluster.swarm.api import SwarmError
from omega.stacks import deployed
from omega.system import execution
from omega.system import pillar as salt_pillar

__virtualname__ = "swarm"
_engine, _store = minion.of_module(globals())


def __virtual__():
    return __virtualname__


@execution.errors
def deploy_stack(name, record, test=False, wait=True):
    """
    Deploy a new version of a stack, or the supervisor of an app, and roll back unless it becomes healthy.

    Only `rpiomega deploy` calls this: it keeps the record out of the job cache, and saves it on the master when asked.

    :param name: the stack's name
    :param record: `omega.apps.records.record_store.DeploymentRecord` as text
    :param test: only return the changes
    :param wait: False: do not wait for the services, as for the supervisor of an app that is still starting
    :return: dict: changes (as for the state `swarm.stack`), warnings, and unless `test` services ({service: {nodes,
        routes, ports}}). After a failure: error, logs ({service: lines}), and outcome (of the rollback)
    :raises CommandExecutionError: the engine or Consul is unreachable

    CLI Example:

    .. code-block:: bash

        rpiomega deploy compose.yaml
    """
    engine = _engine()
    store = _store()
    site = salt_pillar.site(__pillar__)
    peers = data_labels.Peers(__opts__, __salt__)
    transaction = deployed.Transaction(engine, store, name, deployed.parse(name, record).timeout, site, _read_records)
    return transaction.deploy(record, salt_pillar.stack_records(__pillar__).get(name), peers, test, wait)


@execution.errors
def remove_stack(name, timeout=300, test=False):
    """
    Remove a stack's record, services, secrets, configs and networks. Its volumes and bind mounts are kept.

    Only `rpiomega rm` calls this: it deletes the record on the master when asked.

    :param name: the stack's name
    :param timeout: seconds to wait for a deployment in progress, and for the tasks to stop
    :param test: only return what would be removed
    :return: dict: removed (such as "service shop_web"), kept ({volume or bind mount: the nodes that have it})
    :raises CommandExecutionError: there is no such stack; the engine or Consul is unreachable

    CLI Example:

    .. code-block:: bash

        rpiomega rm shop
    """
    transaction = deployed.Transaction(_engine(), _store(), name, timeout, salt_pillar.site(__pillar__), _read_records)
    return transaction.remove(name in salt_pillar.stack_records(__pillar__), test)


def _read_records():
    """Return the master's current records."""
    pillar = execution.current_pillar(__opts__, __grains__)
    if not salt_pillar.secrets(pillar):  # an empty pillar must not pass for a deleted record
        raise SwarmError("refused", "the master cannot render the pillar", "check the master with `rpiomega doctor`")
    return salt_pillar.stack_records(pillar)
