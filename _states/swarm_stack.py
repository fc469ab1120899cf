"""
Stacks of the cluster's Docker Swarm: a part of the module `swarm`, see swarm.py.
"""

from omega.services import pinning
from omega.swarm import minion, returns
from omega.swarm.stack import run as stack_run

_engine, _store = minion.of_module(globals())


def __virtual__():
    return "swarm"


def stack(
    name,
    compose,
    env=None,
    prune=False,
    resolve_image="changed",
    with_registry_auth=False,
    wait=True,
    timeout=300,
    docker="docker",
    home="/root",
    base_url=None,
):
    """
    Make sure that a stack runs as its compose files say. To be applied to managers: a lock in Consul lets one of them
    deploy, and only what would change something. Manual changes of what the files define are undone.

    A service with a local volume or a writable bind mount is pinned to the node that has this data (docs/data.md). A
    service with `restart_policy: on-failure` that was stopped is started again.

    :param name: the stack's name: small letters, digits, - and _
    :param compose: a compose file, or a list of them, each merged over the ones before: a path on the manager, a file
        of the master (`salt://a/b.yml` or `a/b.yml`), or the content itself as a mapping. Relative paths start from the
        first file's folder, for content from the root of the master's files; files there come along. A host path that
        the nodes do not have (`./html:/x`) is refused
    :param env: mapping of values for `${NAME}` in the files; hidden in what is returned
    :param prune: True: services that the files do not name any more are removed
    :param resolve_image: when the registry is asked for an image's digest: `always`, `changed` (when the image's name
        does) or `never`
    :param with_registry_auth: True: the nodes get the registry login of `home`
    :param wait: True: until all services run, judged by their tasks; an update that the engine rolls back is a failure
    :param timeout: seconds to wait for other managers, and for the services
    :param docker: the docker command
    :param home: folder whose .docker/config.json has registry logins
    :param base_url: the engine's UNIX socket, as for `swarm.member`
    :return: Salt's state return; changes maps each service, network, config or secret to {old, new}, or a service to
        its fields; after a failure what was done before it

    .. code-block:: yaml

        web:
          swarm.stack:
            - compose: web/compose.yml
            - prune: True
    """
    options = {"prune": prune, "resolve_image": resolve_image, "with_registry_auth": with_registry_auth}
    options.update(env=env, wait=wait, timeout=timeout, docker=docker, home=home)

    def make():
        engine, store = _engine(base_url), _store()
        placement = pinning.Pinning(engine, store, pinning.Peers.of_minion(globals(), store))
        return stack_run.Present(engine, store, name, compose, _fetch, placement, **options)

    return returns.carried_out(__opts__, name, make)


def stack_absent(name, timeout=300, base_url=None):
    """
    Remove a stack: its services, then its secrets, configs and networks, and wait until its last task has ended.
    Volumes stay, as with `docker stack rm`. To be applied to managers.

    :param name: the stack's name
    :param timeout: seconds to wait for other managers, and until all is gone
    :param base_url: the engine's socket, as for `swarm.member`
    :return: Salt's state return; changes maps what is removed to {old, new}

    .. code-block:: yaml

        web:
          swarm.stack_absent: []
    """
    return returns.carried_out(__opts__, name, lambda: stack_run.Absent(_engine(base_url), _store(), name, timeout))


def _fetch(source, path):
    """Copy a file of the master; return a path of it, or "" if the master has no such file."""
    return __salt__["cp.get_file"](source, path, makedirs=True)
