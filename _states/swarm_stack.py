"""States for Docker Swarm stacks. They are part of the state module `swarm`: see swarm.py."""

from omega.cluster.swarm import data_labels, minion, returns
from omega.cluster.swarm.api import SwarmError
from omega.stacks import deployed
from omega.stacks import run as stack_run
from omega.system import pillar as salt_pillar

_engine, _store = minion.of_module(globals())


def __virtual__():
    return "swarm"


def stack(
    name,
    compose=None,
    env=None,
    prune=False,
    resolve_image="changed",
    with_registry_auth=False,
    wait=True,
    timeout=300,
    docker="docker",
    home="/root",
):
    """
    Ensure that a stack runs as its compose files specify. Apply this state to managers.

    A lock in Consul lets one manager deploy, and only if something would change. Manual changes to settings that the
    files define are reverted.

    A service with a local volume or a writable bind mount must name the node that has its data, with the constraint
    `node.hostname == NODE`. A stopped service with `restart_policy: on-failure` is restarted. A service that does
    not mount a `VOLUME` of its image is neither created nor changed. New read-only host paths are backed up.

    A service runs only on nodes that `swarm.nodes_managed` has labelled, and on remote nodes only if it has the label
    `rpiomega.remote: allow`, or a constraint that selects them. A service that waits for an unavailable remote node is
    a warning, not a failure. New overlay networks get the tunnel's MTU. Services lack the capability NET_RAW unless
    `cap_add` has it.

    If the site has an ingress, a service with `x-ingress` or Traefik's labels joins a network that only its stack
    shares with Traefik; see `rpiomega help names`.

    :param name: the stack's name: lower-case letters, digits, - and _
    :param compose: a compose file, or a list in which later files override earlier ones. Each is a path on the manager,
        a file on the master (`salt://a/b.yml` or `a/b.yml`), or inline content as a mapping. Relative paths start at
        the first file's directory (for inline content, at the file server's root), and referenced files are fetched.
        Relative bind mounts (`./html:/x`) are rejected. Default: the record that `rpiomega deploy` has saved on the
        master, which also replaces the other arguments. For an app, that is the service of its supervisor
    :param env: values for `${NAME}` in the files; redacted in the result
    :param prune: remove services that are no longer in the files
    :param resolve_image: when to resolve an image's digest at the registry: `always`, `changed` or `never`
    :param with_registry_auth: send the registry credentials of `home` to the nodes
    :param wait: wait until all services are running; an update that the engine rolls back is a failure
    :param timeout: seconds to wait for other managers, and for the services
    :param docker: name or path of the Docker CLI
    :param home: the directory whose .docker/config.json has the registry credentials
    :return: a state result. ``changes`` maps each service, network, config or secret to {old, new}, or an updated
        service to its changed fields. After a failure it lists the changes that were applied

    .. code-block:: yaml

        web:
          swarm.stack:
            - compose: web/compose.yml
            - prune: True
    """
    options = {"prune": prune, "resolve_image": resolve_image, "with_registry_auth": with_registry_auth}
    options.update(env=env, wait=wait, timeout=timeout, docker=docker, home=home)

    def create_operation():
        engine = _engine()
        store = _store()
        site = salt_pillar.site(__pillar__)
        peers = data_labels.Peers(__opts__, __salt__)
        record = salt_pillar.stack_records(__pillar__).get(name)
        if compose is None and record is not None:
            return deployed.deployment_of(engine, store, name, deployed.parse(name, record), peers, site)
        _refuse_deployed(name)
        return stack_run.StackDeployment(engine, store, name, compose, _fetch, peers, site=site, **options)

    return returns.run_state(__opts__, name, create_operation)


def stack_absent(name, timeout=300):
    """
    Ensure that a stack is absent, and wait until its last task has stopped. Apply this state to managers.

    Services, secrets, configs and networks are removed. Volumes are kept, as with `docker stack rm`.

    :param name: the stack's name
    :param timeout: seconds to wait for other managers, and for the removal
    :return: a state result; ``changes`` maps each removed resource to {old, new}

    .. code-block:: yaml

        web:
          swarm.stack_absent: []
    """

    def create_operation():
        _refuse_deployed(name)
        return stack_run.StackRemoval(_engine(), _store(), name, timeout, salt_pillar.site(__pillar__))

    return returns.run_state(__opts__, name, create_operation)


def _refuse_deployed(name):
    """Raise SwarmError if `rpiomega deploy` owns a stack."""
    if name in salt_pillar.stack_records(__pillar__):
        hint = f"use another name in the SLS file, or first run `rpiomega rm {name}`"
        raise SwarmError("refused", f"stack {name} belongs to `rpiomega deploy`", hint)


def _fetch(source, path):
    """Copy a file from the master. Return its path, or "" if the master has no such file."""
    return __salt__["cp.get_file"](source, path, makedirs=True)
