"""
Take a node of this node's Docker Swarm out of service and back, and spread services again; on a manager.

Part of the module `swarm`, with the rules of swarm.py: errors are CommandExecutionError with the next step.
"""

import contextlib
import json
import sys

from omega.core import execution
from omega.core import pillar as salt_pillar
from omega.core.errors import KindOfFailure
from omega.services import drain as life_drain
from omega.services import pinning
from omega.services import rebalance as life_rebalance
from omega.services.volume.move import Mover
from omega.services.volume.orders import Orders
from omega.services.volume.settle import settle_due
from omega.swarm import maintenance as swarm_maintenance
from omega.swarm import minion
from omega.swarm.stack.declared import declared
from omega.swarm.stack.tasks import restart_stopped

__virtualname__ = "swarm"
CONSUL = "rpiomega-consul"
SERVER_LIFETIME = 3600  # seconds; a task that is meant to end, and takes less, must not run again every five minutes
_engine, _store = minion.of_module(globals())


def __virtual__():
    return __virtualname__


@execution.errors_of_node
def drain(node, reason="", until="", timeout=600, stop=False, by="", test=False, base_url=None):
    """
    Take a node out of service without a failed request: services with `update_config.order: start-first` get their new
    tasks on other nodes before the old ones end, then the rest is drained. The node's availability before is recorded
    in Consul first, so that anybody can finish with the same call, or undo it with `swarm.undrain`.

    :param node: the node's name
    :param reason: for the record
    :param until: when the managers give it back to service: a time in UTC (ISO 8601), or a duration as `2h`;
        default: never
    :param timeout: seconds in which at least one more service has to move; else the node is given back to service
    :param stop: stop services that no other node can take now, until this one is back; default: they make it fail
    :param by: who asks, for the record; default: this minion
    :param test: only return what would be done
    :param base_url: the engine's socket; default `swarm.docker_url` of the minion's configuration, then the local one
    :return: dict: node, result (True, None with `test`), comment, moves (names of services that move without a pause),
        waits ({name: why} of those that stop until the node is back), pauses ({name: why} of those that stop here and
        start elsewhere), late ({name: why} of those that do not run elsewhere yet), record
    :raises CommandExecutionError: nothing has moved (a service has no other place, the quorum needs this manager), or
        the node is in service as before; no engine or no Consul answers; another call is moving tasks

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.drain rpiomega-3 reason='new SSD' until=2026-01-02T18:00:00Z
    """
    about = {
        "reason": " ".join(str(reason).split()),
        "until": swarm_maintenance.parse_end(str(until or "")),
        "by": by or __opts__["id"],
    }
    run = life_drain.Drain(_engine(base_url), _store(), str(node), about, timeout, stop)
    return run.run(test or __opts__.get("test", False))


@execution.errors_of_node
def undrain(node, test=False, base_url=None):
    """
    Give a node back to service: with the availability it had before `swarm.drain`, unless its owner has set another one
    since. Its labels stay as they are.

    :param node: the node's name
    :param test: only return what would be done
    :param base_url: the engine's socket; default `swarm.docker_url` of the minion's configuration, then the local one
    :return: dict: node, result (True, None with `test`), comment, availability (now), waits (names of services that
        wait for this node, because it is not ready yet: the managers finish when it is)
    :raises CommandExecutionError: no engine or no Consul answers; another call is moving tasks

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.undrain rpiomega-3
    """
    return swarm_maintenance.undrain(_engine(base_url), _store(), str(node), test or __opts__.get("test", False))


@execution.errors_of_node
def maintenance():
    """
    Return the nodes in maintenance, by what Consul records.

    :return: dict: name -> {availability (before), state, reason, since, until, by, progress, node_id, held}
    :raises CommandExecutionError: Consul does not answer

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.maintenance
    """
    found = swarm_maintenance.records(_store().client)
    return {name: record.value() for name, record in found.items()}


@execution.errors_of_node
def rebalance(all=False, timeout=600, test=False, base_url=None):
    """
    Spread the tasks of services over the nodes again, without a failed request. A task moves if its node
    has at least two tasks more of a replicated service than another node that could run it. Tasks with local data
    do not move.

    :param all: also services whose `update_config.order` is not start-first: they have one task too many for a
        moment
    :param timeout: seconds for each task that moves
    :param test: only return what would be done
    :param base_url: the engine's socket; default `swarm.docker_url` of the minion's configuration, then the local one
    :return: dict: result (True, None with `test` if there is something to do), comment, moves ({service: tasks moved}),
        stays ({service: why} of those that are not spread and stay so)
    :raises CommandExecutionError: a service does not start on another node; no engine or no Consul answers; another
        call is moving tasks

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.rebalance test=True
    """
    return life_rebalance.Rebalance(_engine(base_url), _store(), all, timeout).run(test or __opts__.get("test", False))


@execution.errors_of_node
def end_maintenance(base_url=None):
    """
    Give nodes back to service whose maintenance is over, or that were not ready at `swarm.undrain` and are now. Start
    services again: those of an interrupted move of a volume, those whose missing data has been restored, and those of
    the site's stacks with `restart_policy: on-failure` that a reboot has stopped after more than an hour. The managers'
    schedule calls this; it may be called at any time.

    :param base_url: the engine's socket; default `swarm.docker_url` of the minion's configuration, then the local one
    :return: names of the nodes that are back
    :raises CommandExecutionError: no engine or no Consul answers

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.end_maintenance
    """
    try:
        engine = _engine(base_url)
        settle_due(engine, _store())
        if engine.local().control:
            pinning.confirm(engine, _store(), pinning.Peers.of_minion(globals(), _store()))
            for stack in _stacks():
                restart_stopped(engine, stack, SERVER_LIFETIME)
    finally:  # also if a service cannot be started: that must not keep a node in maintenance
        back = swarm_maintenance.end_due(_engine(base_url), _store())
    return back


@execution.errors_of_node
def plain_containers(base_url=None):
    """
    Return the names of this node's running containers that no service of the swarm started, Consul's excepted: they do
    not move when the node is drained. On any node.

    :param base_url: the engine's socket; default `swarm.docker_url` of the minion's configuration, then the local one
    :return: list of names
    :raises CommandExecutionError: no engine answers

    CLI Example:

    .. code-block:: bash

        salt rpiomega-3 swarm.plain_containers
    """
    return _engine(base_url).plain_containers(but=CONSUL)


def _stacks():
    return (salt_pillar.site(__pillar__).get("swarm") or {}).get("stacks") or {}


def _mover(volumes, source, target, base_url):
    engine = _engine(base_url)
    names = [str(one) for one in (volumes if isinstance(volumes, list) else [volumes])]

    def fetch(address, path):
        return __salt__["cp.get_file"](address, path, makedirs=True)

    def declare(services):
        return declared(engine, services, _stacks(), fetch)

    return Mover(engine, _store(), names, source, target, declare)


@execution.errors_of_node
def volume_plan(volumes, source, target, base_url=None):
    """
    Return which services would move with local volumes, and what hinders them. Changes nothing.

    :param volumes: name of a volume, or a list of them
    :param source: name of the node that has their data
    :param target: name of the node that gets it
    :param base_url: the engine's socket; default `swarm.docker_url` of the minion's configuration, then the local one
    :return: dict: moves (names of services), refused ({name: why}), arrived (whether they are on the new node already),
        folders (of the old node, which do not move), images (that the new node needs)
    :raises CommandExecutionError: there is no such node; no engine or no Consul answers

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.volume_plan db_data rpiomega-2 rpiomega-3
    """
    return _mover(volumes, source, target, base_url).plan().value()


@execution.errors_of_node
def volume_orders(volumes, source, target, pause=1800, base_url=None):
    """
    Stop the services of volumes and start them on the new node, at orders from standard input. Only for `rpiomega
    volume move`, which copies the data. Each event is a line of JSON on standard output.

    :param volumes: as for `volume_plan`
    :param source: as there
    :param target: as there
    :param pause: seconds that services may be stopped at most; then they are started again where they were
    :param base_url: as there
    :return: True
    :raises CommandExecutionError: the move failed; the services run as before, or the managers start them within 5
        minutes

    CLI Example:

    .. code-block:: bash

        echo stop | salt-call swarm.volume_orders db_data rpiomega-2 rpiomega-3    # and start again: the input ends
    """

    def tell(event, **values):
        with contextlib.suppress(OSError):  # the reader is gone: the run still ends in order
            sys.stdout.write(json.dumps({"event": event, **values}) + "\n")
            sys.stdout.flush()

    try:
        orders = Orders(sys.stdin)
        _mover(volumes, source, target, base_url).serve(orders, tell, float(pause))
    except KindOfFailure as error:
        tell("failed", cause=str(error))
        raise
    return True
