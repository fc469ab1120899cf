"""The Consul agent of a node: its configuration folder, its container, and the moment it is ready for use.

The configuration contains secrets, so it is built here from the node's own pillar and never passes through a
rendered SLS, a file diff or a return.
"""

import contextlib
import os

from omega.consul import agent, former, recover, start, trouble, versions
from omega.consul import client as consul_client
from omega.consul import restart as consul_restart
from omega.consul import retire as consul_retire
from omega.consul import servers as consul_servers
from omega.core import files as core_files
from omega.core import pillar as salt_pillar
from omega.core import quorum
from omega.docker import containers
from omega.docker import engine as docker_engine
from omega.removal import node as removal_node
from omega.site import nodes as site_nodes

# Set under test=True by `configured`, for `running`: the files it would find are not there yet.
STALE = "rpiomega.consul_agent.stale"


def upgradable(name, image, allow=False):
    """Fail if the agent that runs here must not be changed to the image's release: an older one, or one too far ahead.

    It changes nothing. It runs before the configuration is written, whose syntax depends on the release. The rules are
    in ``_utils/omega/consul/versions.py``.

    :param name: the container's name
    :param image: the image that the container gets
    :param allow: succeed all the same
    :return: Salt's state return

    .. code-block:: yaml

        consul.version:
          consul_agent.upgradable:
            - name: rpiomega-consul
            - image: hashicorp/consul:1.22.7
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": f"{name}: no agent runs here yet"}
    try:
        engine = docker_engine.connect()
    except docker_engine.EngineError as error:
        return containers.no_engine(name, error, {}, __opts__["test"])
    try:
        present, found = containers.container(engine, name), containers.image(engine, image)
        if present is None or containers.LABEL not in present.labels:
            return ret
        now = present.attrs["Config"]["Image"]
        if found and found.id == present.attrs["Image"]:
            return {**ret, "comment": f"{name} runs {image}"}
        look_inside = not __opts__["test"]
        labels = found.labels if found else None
        wanted = versions.of_image(engine, image, found and found.id, labels, look_inside)
        running = versions.of_image(engine, now, present.attrs["Image"], present.labels, look_inside)
    except docker_engine.EngineError as error:
        return {**ret, "result": False, "comment": str(error)}
    unknown = [of for of, release in ((now, running), (image, wanted)) if release is None]
    if unknown:
        later = "" if look_inside else "; without test=True the image itself is asked"
        why = f"the version of {' and '.join(unknown)} cannot be read{later}"
        return {**ret, "comment": f"{name}: not checked whether {now} may become {image}: {why}"}
    shown = f"{name}: Consul {versions.text(running)} may become {versions.text(wanted)}"
    problem = versions.refusal(running, wanted)
    servers = _servers() if problem else []
    # A client has no data to lose. It was off while the servers took the releases between.
    client = __opts__["id"] not in site_nodes.consul_servers(salt_pillar.site(__pillar__))
    if not problem or (client and servers and all(release[:2] >= wanted[:2] for release in servers)):
        return {**ret, "comment": shown}
    if allow:
        return {**ret, "comment": f"{shown}, by allow_unsupported_upgrade of the site file: {problem}"}
    hint = f"or take a snapshot and write {versions.ALLOW} in the site file"
    upgraded = sum(release[:2] == wanted[:2] for release in servers)
    if wanted > running and quorum.has_quorum(upgraded, len(servers)):
        # The refusal names a release between, which would be a downgrade for the other servers.
        problem = f"Consul {versions.text(running)} was off while other servers went on to {versions.line(wanted)}"
        hint = f"write {versions.ALLOW} in the site file until this one has followed; the others keep the data"
    return {**ret, "result": False, "comment": f"{name}: {problem}; {hint}"}


def _servers():
    """Return the releases of the servers that gossip calls alive, [] if the agent here does not answer."""
    try:
        return versions.of_servers(_client())
    except consul_client.ConsulError:
        return []


@core_files.disk_errors_returned
def configured(name, image, marker, raft_multiplier=5):
    """Have the agent's configuration folder as the site and this node's secrets say.

    If the site file makes a server a client, the state fails and names the commands to run, unless the pillar of this
    call has ``consul_retire: <its name>``: then the server leaves Consul's servers in good order. The state also fails
    if the agent's configuration is of another cluster than the secrets, or if a cluster would be started while
    another node has one (``_utils/omega/consul/start.py``).

    :param name: path of the folder on the node, mode 0700, files 0600
    :param image: the agent's container image; its version decides the syntax
    :param marker: path of the file that says the cluster exists (see ``consul_acl.cluster_tokens``)
    :param raft_multiplier: factor of Raft's time-outs, 1 to 10
    :return: Salt's state return; ``changes`` names files, never their text

    .. code-block:: yaml

        consul.config:
          consul_agent.configured:
            - name: /etc/rpiomega/consul
            - image: hashicorp/consul:1.22.7
            - marker: /etc/rpiomega/secrets/consul/bootstrapped
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": f"{name} is as it should be"}
    node, site = __opts__["id"], salt_pillar.site(__pillar__)
    secrets = salt_pillar.secrets(__pillar__)
    problem = _missing(node, site, secrets)
    if problem:
        return {**ret, "result": False, "comment": problem}
    config = agent.build(
        site,
        node,
        image,
        secrets["consul"],
        secrets.get("management_token"),
        raft_multiplier=raft_multiplier,
        checked=_checked(),
    )
    problem = start.other_cluster(name, secrets["consul"])
    if problem:
        return {**ret, "result": False, "comment": f"{name}: {problem}"}
    try:
        bootstrap = _may_start(name, node, site, secrets["consul"], marker)
    except consul_client.ConsulError as error:
        return {**ret, "result": False, "comment": f"{name}: {error}"}
    wanted = agent.files(config, secrets["consul"], bootstrap)
    stale = [file for file, text in wanted.items() if not _is(os.path.join(name, file), text)]
    retired = [file for file in agent.RETIRED if os.path.exists(os.path.join(name, file))]
    # The agent may still be a server if a retirement was interrupted after it had written the client's file.
    shrinks = not config["server"] and (consul_retire.is_server(_text(name)) or _is_server_still())
    if not stale and not retired and not shrinks:
        return ret
    flag = str(__pillar__.get(consul_retire.FLAG, ""))  # a name of digits comes as a number
    if shrinks:
        try:
            patience = 0 if __opts__["test"] else consul_retire.PATIENCE
            problem = consul_retire.refusal(_client(), site, node, flag, patience)
        except consul_client.ConsulError as error:
            problem = str(error)
        if problem:
            return {**ret, "result": False, "comment": f"{name}: {problem}"}
    ret["changes"] = {what: sorted(files) for what, files in (("files", stale), ("removed", retired)) if files}
    done = (("write", stale), ("remove", retired))
    said = "; ".join(f"{verb} {', '.join(sorted(files))}" for verb, files in done if files) or "restart it"
    if __opts__["test"]:
        __context__[STALE] = bool(stale)
        leaves = f"{node} would leave Consul's servers and become a client; " if shrinks else ""
        return {**ret, "result": None, "comment": f"{name}: {leaves}would {said}"}

    def write():
        before = {file: core_files.read(os.path.join(name, file)) for file in (*stale, *retired)}
        for folder in sorted({os.path.dirname(os.path.join(name, file)) for file in wanted}):
            os.makedirs(folder, mode=0o700, exist_ok=True)
            os.chmod(folder, 0o700)
        for file in stale:
            core_files.write(os.path.join(name, file), wanted[file], 0o600)
        for file in retired:
            core_files.remove(os.path.join(name, file))
        return before

    def restore(before):
        for file, text in before.items():
            if text is not None:
                core_files.write(os.path.join(name, file), text, 0o600)

    if shrinks and flag == node:
        try:
            following = consul_retire.retire(_client(), site, node, write, restore)
        except consul_client.ConsulError as error:
            return {**ret, "result": False, "changes": {}, "comment": f"{name}: {error}"}
        text = f"{name}: {node} has left Consul's servers and is a client now"
        return {**ret, "comment": f"{text}; next, {following}" if following else text}
    write()
    return {**ret, "comment": f"{name}: did {said}"}


def _is_server_still():
    with contextlib.suppress(consul_client.ConsulError):
        return consul_servers.is_server(_client())
    return False


def running(name, image, config_dir, volume, timeout=300):
    """Have the agent's container running with this image and configuration, re-created when either changed.

    Consul's servers are replaced one at a time, also if states are applied to all nodes at once: see
    ``_utils/omega/consul/restart.py``. A server that cannot be spared is left running, with the reason.

    :param name: the container's name
    :param image: its image, present on the node
    :param config_dir: path of the configuration folder, of ``configured``
    :param volume: the named volume of Consul's data
    :param timeout: seconds to wait for this server's turn, and again for its return
    :return: Salt's state return

    .. code-block:: yaml

        consul.agent:
          consul_agent.running:
            - name: rpiomega-consul
            - image: hashicorp/consul:1.22.7
            - config_dir: /etc/rpiomega/consul
            - volume: rpiomega-consul
    """
    test = __opts__["test"]
    spec = containers.spec_of(
        image,
        entrypoint=["consul"],
        command=["agent", f"-config-dir={agent.CONFIG_DIR}"],
        network_mode="host",
        user="0",
        cap_drop=["ALL"],
        volumes=[f"{config_dir}:{agent.CONFIG_DIR}:ro", f"{volume}:{agent.DATA_DIR}"],
        restart="always",
    )
    try:
        engine = docker_engine.connect()
    except docker_engine.EngineError as error:
        return containers.no_engine(name, error, {name: "create"}, test)

    def in_turn(restart):
        try:
            client = _client()
        except consul_client.ConsulError as error:
            return f"{name} was not replaced: {error}", ""
        return consul_restart.in_turn(
            client,
            __opts__["id"],
            restart,
            timeout,
            ails=lambda: trouble.last_error(name, engine),
        )

    files = [os.path.join(config_dir, file) for file in agent.FILES]
    ret = containers.running(engine, name, spec, files, test=test, around=in_turn)
    if test and __context__.pop(STALE, False) and ret["result"] is True:
        return {**ret, "result": None, "changes": {name: "replace"}, "comment": f"{name}: would replace the container"}
    return ret


def ready(name, timeout=300):
    """Wait until the local agent answers, its cluster has a leader and this node's token is known.

    Changes nothing. Under ``test=True`` it looks once and does not wait.

    :param name: the agent's container, whose last error is named where the wait fails
    :param timeout: seconds to wait at the most
    :return: Salt's state return; on failure the comment has the last thing seen
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": "Consul is ready"}
    try:
        consul_client.from_salt(__opts__, __pillar__).wait_ready(0 if __opts__["test"] else timeout)
    except consul_client.ConsulError as error:
        if __opts__["test"] and error.kind != "missing":
            return {**ret, "result": None, "comment": f"would wait for Consul: {error}"}
        return {**ret, "result": False, "comment": trouble.explained(error, name)}
    return ret


def server_data_absent(name, config_dir):
    """Remove the Raft log of a node that was a Consul server and is a client now: it has every token of the cluster.

    It stays while the agent runs as a server, or while Consul has no leader.

    :param name: the agent's container
    :param config_dir: path of the configuration folder, of ``configured``
    :return: Salt's state return

    .. code-block:: yaml

        consul.server_data:
          consul_agent.server_data_absent:
            - name: rpiomega-consul
            - config_dir: /etc/rpiomega/consul
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": "no data of a former Consul server is here"}
    try:
        container = containers.container(docker_engine.connect(), name)
        folder = container and former.data(recover.place(container.attrs)[0], config_dir)
        if not folder:
            return ret
        changes = {folder: "removed"}
        if __opts__["test"]:
            return {**ret, "result": None, "changes": changes, "comment": f"would remove {folder}"}
        kept = former.remove(folder, _client())
    except docker_engine.EngineError as error:
        return {**ret, "result": None if __opts__["test"] else False, "comment": str(error)}
    except (consul_client.ConsulError, OSError) as error:
        return {**ret, "result": False, "comment": f"{name}: a former server's data was not removed: {error}"}
    if kept:
        return {**ret, "result": False, "comment": f"{folder} stays: {kept}; see `rpiomega status`, then apply again"}
    return {**ret, "changes": changes, "comment": f"{folder}: the data of a former Consul server was removed"}


def _may_start(name, node, site, secrets, marker):
    """Return whether this node may start a cluster: only the master, only once in the life of its secrets (the marker
    is in their folder), and only if no other node has one."""
    if node != site_nodes.master(site) or os.path.exists(marker):
        return False
    begun = os.path.exists(os.path.join(name, agent.BOOTSTRAP))
    return begun or not start.cluster_of(site, node, secrets)


def _client():
    return consul_client.management(__opts__, __pillar__)


def _checked():
    """Return the units that Consul checks. Without a master no salt-minion runs: its check would stay critical."""
    masterless = __opts__.get("file_client") == "local"
    return [unit for unit in agent.CHECKED if not (masterless and unit == "salt-minion")]


def _missing(node, site, secrets):
    if node not in site_nodes.nodes(site):
        hint = f"`rpiomega remove {node}` takes it out of the cluster; to keep it, add it to the site file"
        return f"{node} is not among the site's nodes: {hint}"
    if site_nodes.master(site) is None:
        return "no node of the site has the role master: give it to one in pillar/site.sls"
    if not secrets.get("consul"):
        return (
            f"the master gave {node} no Consul secrets: check ext_pillar `rpiomega` in "
            "/etc/salt/master.d/rpiomega.conf and restart salt-master"
        )
    return None


def _text(folder):
    return core_files.read(os.path.join(folder, "consul.json"))


def _is(path, text):
    return core_files.read(path) == text and core_files.mode_of(path) == 0o600


def absent(name, marker=None):
    """
    Have no Consul agent on this node: it leaves the cluster in good order, then its container goes. Its data stays.

    Refused while the node is in a swarm: without Consul it could not report that it leaves.

    :param name: the container's name
    :param marker: file that says that there is a cluster. It is removed if this node is the site's only Consul server,
        so that the next apply starts one; with other servers that could be a second one
    :return: Salt's state return

    .. code-block:: yaml

        consul.left:
          consul_agent.absent:
            - name: rpiomega-consul
            - marker: /etc/rpiomega/secrets/consul/bootstrapped
    """
    ret = _left(name)
    only = site_nodes.consul_servers(salt_pillar.site(__pillar__)) == [__opts__["id"]]
    if ret["result"] is False or not (marker and only and os.path.exists(marker)):
        return ret
    changes = {**ret["changes"], marker: "removed"}
    if __opts__["test"]:
        return {**ret, "result": None, "changes": changes}
    try:
        core_files.remove(marker)
    except OSError as error:
        return {**ret, "result": False, "comment": f"{marker} cannot be removed: {error.strerror}"}
    return {**ret, "changes": changes}


def _left(name):
    """Return the Salt state return of ``absent`` for the agent alone."""
    ret = {"name": name, "result": True, "changes": {}, "comment": f"there is no {name}"}
    # Under test=True the state before this one has only said that the node would leave.
    leaves = __opts__["test"] and any(key.startswith("swarm_|-") for key in globals().get("__running__") or {})
    try:
        if containers.container(docker_engine.connect(), name) is None:
            return ret
        if docker_engine.info()["Swarm"]["LocalNodeState"] != "inactive" and not leaves:
            return {**ret, "result": False, "comment": f"{__opts__['id']} is in a swarm: apply swarm.clean first"}
        ret["changes"] = {name: "left Consul, removed"}
        if __opts__["test"]:
            return {**ret, "result": None, "comment": f"{name} would leave Consul and be removed"}
        removal_node.leave_consul(removal_node.clients(__opts__, __pillar__), name)
    except docker_engine.AbsentError:
        return {**ret, "changes": {}, "comment": f"no engine runs here, and so no {name}"}
    except (docker_engine.EngineError, consul_client.ConsulError) as error:
        return {**ret, "result": False, "changes": {}, "comment": f"{__opts__['id']}: {error}"}
    return {**ret, "comment": f"{name} has left Consul"}
