"""
Manage a node's images and containers through the Docker Engine API.

Salt 3008 has no Docker states, and those of earlier releases could not predict their changes with ``test=True``.
"""

import os

from omega.apps.images import durable_pull, image_pull
from omega.board.docker import containers, engine, image_archive
from omega.system.errors import Failure


def image_present(name, archive=None):
    """
    Ensure that an image is present, by loading an archive or pulling from a registry.

    :param name: the image's name with its tag
    :param archive: source of a ``docker save`` tarball (``salt://…``), or a mapping of Debian architectures to
        sources; without it the image is pulled
    :return: a state result

    .. code-block:: yaml

        consul.image:
          container.image_present:
            - name: hashicorp/consul:1.22.7
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": f"{name} is present"}
    if archive and isinstance(archive, dict):
        architecture = __grains__["osarch"]
        if architecture not in archive:
            comment = f"{name} has no archive for {architecture}: {image_archive.hint(architecture)}"
            return {**ret, "result": False, "comment": comment}
        archive = archive[architecture]
    try:
        client = engine.connect(timeout=600)
    except engine.EngineError as error:
        return containers.no_engine(name, error, {name: "load" if archive else "pull"}, __opts__["test"])
    action = "loaded" if archive else "pulled"

    def fetch(image):
        if archive and image == name:
            _load(client, name, archive)
        else:
            _pull(client, image)

    try:
        if containers.image(client, name) and not durable_pull.is_pending(name):
            return ret
        if __opts__["test"]:
            comment = f"{name} would be {action}" + (f" from {archive}" if archive else "")
            return {**ret, "result": None, "changes": {name: action}, "comment": comment}
        durable_pull.pull(name, fetch)
    except (Failure, OSError) as error:
        return {**ret, "result": False, "comment": str(error)}
    return {**ret, "changes": {name: action}, "comment": f"{name} {action}"}


def running(
    name,
    image,
    command=None,
    entrypoint=None,
    network_mode="bridge",
    user="",
    cap_drop=None,
    volumes=None,
    restart="always",
    config=None,
    stop_timeout=20,
):
    """
    Ensure that a container runs with these settings. It is recreated when they change.

    Named volumes and bind mounts are kept. The state fails if an unmanaged container has the same name.

    :param name: the container's name
    :param image: the image, which must be present on the node
    :param command: list of arguments
    :param entrypoint: list; overrides the image's entrypoint
    :param network_mode: ``bridge``, ``host`` or a network's name
    :param user: user inside the container
    :param cap_drop: capabilities to drop
    :param volumes: list of ``source:target[:ro]``; a source without a slash is a named volume
    :param restart: restart policy
    :param config: files or directories that are read only at startup; the container is recreated when they change
    :param stop_timeout: seconds to wait for the old container to stop before it is killed
    :return: a state result
    """
    spec = containers.spec_of(image, entrypoint, command, network_mode, user, cap_drop or [], volumes or [], restart)
    try:
        client = engine.connect()
    except engine.EngineError as error:
        return containers.no_engine(name, error, {name: "create"}, __opts__["test"])
    return containers.running(client, name, spec, config or [], stop_timeout, __opts__["test"])


def absent(name, stop_timeout=20):
    """
    Ensure that a container created by `running` is absent. Unmanaged containers and named volumes are kept.

    :param name: the container's name
    :param stop_timeout: seconds to wait for the container to stop before it is killed
    :return: a state result

    .. code-block:: yaml

        image_cache.container.removed:
          container.absent:
            - name: rpiomega-image-cache
    """
    try:
        client = engine.connect()
    except engine.EngineError as error:
        return containers.no_engine(name, error, {}, __opts__["test"])
    return containers.absent(client, name, stop_timeout, __opts__["test"])


def _load(client, name, archive):
    path = __salt__["cp.cache_file"](archive)
    if not path or not os.path.exists(path):
        raise Failure(f"{archive} was not found on the master: run `rpiomega bootstrap` for the master again", "", name)
    if problem := image_archive.mismatch(path, __grains__["osarch"]):
        raise Failure(f"{archive} {problem}: {image_archive.hint(__grains__['osarch'])}", "", name)
    hint = "recreate the archive with `docker save`, and check `df` on this node"
    with engine.api_errors(f"{name}: {archive} cannot be loaded", hint), open(path, "rb") as file:
        client.images.load(file)
    if not containers.image(client, name):
        hint = "check consul.image and consul.archive in the site file"
        raise Failure(f"{archive} contains another image", hint, name)


def _pull(client, name):
    import docker

    hint = "check this node's DNS, clock and disk (`df`), or set an image archive in the site file"
    with engine.api_errors(f"{name} cannot be pulled", hint):
        # The SDK's `images.pull` ignores errors in the stream, and then reports only that the image is missing.
        if error := image_pull.follow(name, client.api.pull(name, stream=True, decode=True)):
            raise docker.errors.DockerException(error)
