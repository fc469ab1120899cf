"""
A node's Consul agent: its configuration, its container and its readiness.

The configuration contains secrets. It is therefore built here from the node's own pillar, and never appears in a
rendered SLS, a file diff or a state result.
"""

import contextlib
import os
from typing import NamedTuple

from omega.board.docker import containers
from omega.board.docker import engine as docker_engine
from omega.board.site import nodes as site_nodes
from omega.cluster.consul import agent, diagnose, discovery, recover, retire, tokens, versions
from omega.cluster.consul import client as consul_client
from omega.cluster.consul import restart as consul_restart
from omega.cluster.consul import servers as consul_servers
from omega.master import removal
from omega.system import consul_agent, files
from omega.system import pillar as salt_pillar

# Key in __context__. With test=True, `configured` tells `running` that the configuration would have changed.
CONFIG_PENDING = "rpiomega.consul_agent.config_pending"


class _ConfigPlan(NamedTuple):
    """The changes that ``configured`` makes."""

    outdated: dict  # {file: new content}
    revoked: str  # the result of `discovery.revocation`
    retiring: bool  # whether this server becomes a client


def _client():
    return consul_client.management(__opts__, __pillar__)


def upgradable(name, image, allow=False):
    """
    Fail if changing the agent to this image would be a downgrade or skip too many releases. Changes nothing.

    It must run before ``configured``, because the configuration syntax depends on the version. The rules are in
    ``omega.cluster.consul.versions``. An image whose tag and labels have no version cannot be checked, and fails too.

    :param name: name of the agent's container
    :param image: the desired image
    :param allow: succeed even if the upgrade is unsupported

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
        container = containers.container(engine, name)
        pulled = containers.image(engine, image)
    except docker_engine.EngineError as error:
        return {**ret, "result": False, "comment": str(error)}
    if container is None or containers.LABEL not in container.labels:
        return ret
    if pulled and pulled.id == container.attrs["Image"]:
        return {**ret, "comment": f"{name} runs {image}"}
    current_image = container.attrs["Config"]["Image"]
    current = versions.from_image(current_image, container.labels)
    desired = versions.from_image(image, pulled.labels if pulled else None)
    if current and desired:
        problem = versions.upgrade_problem(current, desired)
    else:
        problem = f"the upgrade cannot be checked: {image if current else current_image} has no version in its tag"
    if problem and not allow:
        hint = f"or, if the other servers already run {image} or you have a snapshot, set {versions.OVERRIDE}"
        return {**ret, "result": False, "comment": f"{name}: {problem}; {hint} in the site file"}
    note = f", because the site file sets allow_unsupported_upgrade: {problem}" if problem else ""
    return {**ret, "comment": f"{name} may be changed to {image}{note}"}


@files.disk_errors_returned
def configured(name, image, marker, raft_multiplier=5):
    """
    Ensure that the agent's configuration matches the site file and this node's secrets.

    The state fails without changes if:

    - the site file turns this server into a client. The comment lists the commands that retire it, using the pillar
      ``consul_retire: <node>`` (``omega.cluster.consul.retire``);
    - the agent or another server belongs to a cluster with other secrets (``omega.cluster.consul.discovery``).

    If the master has revoked the agent's secrets, its container is removed first. After a
    rebuild, so is its data.

    :param name: the configuration directory; it gets mode 0700, its files 0600
    :param image: the agent's image, whose version determines the syntax
    :param marker: file that records that the cluster exists; see ``consul_acl.cluster_tokens``
    :param raft_multiplier: scales Raft's timeouts, 1 to 10
    :return: a state result; ``changes`` lists file names, never their content

    .. code-block:: yaml

        consul.config:
          consul_agent.configured:
            - name: /etc/rpiomega/consul
            - image: hashicorp/consul:1.22.7
            - marker: /etc/rpiomega/secrets/consul/bootstrapped
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": f"{name} is up to date"}
    node = __opts__["id"]
    site = salt_pillar.site(__pillar__)
    secrets = salt_pillar.secrets(__pillar__)

    def fail(problem):
        return {**ret, "result": False, "changes": {}, "comment": f"{name}: {problem}"}

    problem = _pillar_problem(node, site, secrets) or discovery.cluster_mismatch(name, secrets["consul"])
    if problem:
        return fail(problem)
    management_token = secrets.get("management_token")
    config = agent.build(site, node, image, secrets["consul"], management_token, raft_multiplier, _checked_units())
    try:
        plan = _plan_config(name, config, site, secrets["consul"], marker)
        if plan.retiring and (problem := _retirement_problem(site)):
            return fail(problem)
        if plan.outdated:
            ret["changes"] = {"files": sorted(plan.outdated)}
        elif not plan.retiring:
            return ret
        if __opts__["test"]:
            __context__[CONFIG_PENDING] = bool(plan.outdated)
            return {**ret, "result": None, "comment": f"{name}: {_predict_config(plan)}"}
        if plan.revoked and (problem := _discard_agent(plan.revoked == discovery.CLUSTER, marker)):
            return fail(problem)
        comment = _apply_config(name, plan, site)
    except consul_client.ConsulError as error:
        return fail(error)
    return {**ret, "comment": f"{name}: {comment}"}


def _plan_config(config_dir, config, site, secrets, marker):
    """Compare the agent's files with `config` and `secrets`, and return a _ConfigPlan."""
    node = __opts__["id"]
    revoked = discovery.revocation(config_dir, secrets)
    if revoked == discovery.CLUSTER:
        bootstrap = node == site_nodes.master(site)
        retiring = False
    else:
        bootstrap = _may_bootstrap(config_dir, node, site, secrets, marker)
        retiring = not config["server"] and _is_server(config_dir)
    desired = agent.files(config, secrets, bootstrap)
    outdated = {file: text for file, text in desired.items() if not _is_current(os.path.join(config_dir, file), text)}
    return _ConfigPlan(outdated, revoked, retiring)


def _retirement_is_confirmed():
    return str(__pillar__.get(retire.PILLAR_KEY, "")) == __opts__["id"]  # YAML parses a numeric name as an int


def _retirement_problem(site):
    timeout = 0 if __opts__["test"] else retire.PREFLIGHT_TIMEOUT
    return retire.preflight(_client(), site, __opts__["id"], _retirement_is_confirmed(), timeout)


def _list_files(plan):
    return ", ".join(sorted(plan.outdated)) or "no files"


def _predict_config(plan):
    comment = f"would write {_list_files(plan)}"
    if plan.retiring:
        return f"{__opts__['id']} would leave Consul's servers and become a client; {comment}"
    return comment


def _apply_config(config_dir, plan, site):
    """Write the outdated files, retire the server if the plan says so, and return the state's comment."""
    if not (plan.retiring and _retirement_is_confirmed()):
        _write(config_dir, plan.outdated)
        return f"wrote {_list_files(plan)}"
    node = __opts__["id"]
    next_steps = retire.retire(
        _client(), site, node, lambda: _write(config_dir, plan.outdated), lambda old: _write(config_dir, old)
    )
    comment = f"{node} has left Consul's servers and is a client now"
    return f"{comment}; next, {next_steps}" if next_steps else comment


def _discard_agent(with_data, marker):
    """
    Remove an agent that has revoked secrets; return an error message or "".

    A rolling restart is impossible: agents with different gossip keys cannot share the restart lock.
    """
    try:
        engine = docker_engine.connect()
        removed = containers.absent(engine, consul_agent.CONTAINER)
        if not removed["result"]:
            return removed["comment"]
        if with_data:
            with docker_engine.api_errors(f"cannot remove the volume {consul_agent.VOLUME}"):
                for volume in engine.volumes.list():
                    if volume.name == consul_agent.VOLUME:
                        volume.remove()
            files.remove(marker)
    except docker_engine.EngineError as error:
        return str(error)
    return ""


def _pillar_problem(node, site, secrets):
    if node not in site_nodes.nodes(site):
        hint = f"`rpiomega remove {node}` takes it out of the cluster; to keep it, add it to the site file"
        return f"{node} is not among the site's nodes: {hint}"
    if site_nodes.master(site) is None:
        return "no node has the role master: assign it in the site file"
    if not secrets.get("consul"):
        return (
            f"the pillar of {node} has no Consul secrets: check ext_pillar `rpiomega` in "
            "/etc/salt/master.d/rpiomega.conf and restart salt-master"
        )
    return None


def _checked_units():
    """Return the units that get a health check. A masterless node runs no salt-minion."""
    masterless = __opts__.get("file_client") == "local"
    return [unit for unit in agent.CHECKED_UNITS if not (masterless and unit == "salt-minion")]


def _may_bootstrap(config_dir, node, site, secrets, marker):
    """Return whether this node may bootstrap a cluster: only the master, only once, and only if none exists."""
    if node != site_nodes.master(site) or os.path.exists(marker):
        return False
    in_progress = os.path.exists(os.path.join(config_dir, agent.BOOTSTRAP))
    return in_progress or not discovery.existing_servers(site, node, secrets)


def _is_server(config_dir):
    """Return whether the agent is configured as a server or, after an interrupted retirement, still runs as one."""
    if retire.is_server_config(files.read(os.path.join(config_dir, "consul.json"))):
        return True
    with contextlib.suppress(consul_client.ConsulError):
        return consul_servers.is_server(_client())
    return False


def _is_current(path, text):
    return files.read(path) == text and files.mode_of(path) == 0o600


def _write(config_dir, contents):
    """Write ``{file: text}`` in order, and return the previous contents of the files that existed."""
    previous = {file: files.read(os.path.join(config_dir, file)) for file in contents}
    for directory in sorted({os.path.dirname(os.path.join(config_dir, file)) for file in agent.FILES}):
        os.makedirs(directory, mode=0o700, exist_ok=True)
        os.chmod(directory, 0o700)
    for file, text in contents.items():
        files.write(os.path.join(config_dir, file), text, 0o600)
    return {file: text for file, text in previous.items() if text is not None}


def running(name, image, config_dir, volume, timeout=300):
    """
    Ensure that the agent's container runs, and recreate it if its image or configuration has changed.

    Servers restart one at a time, even if all nodes apply this state at once (``omega.cluster.consul.restart``). If the
    quorum depends on this server, it keeps running and the state fails.

    :param name: name of the container
    :param image: the image, which must be present on the node
    :param config_dir: the configuration directory, as in ``configured``
    :param volume: the named volume for Consul's data
    :param timeout: seconds to wait for the restart lock, and again for the server to return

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
        volumes=[
            f"{config_dir}:{agent.CONFIG_DIR}:ro",
            f"{volume}:{agent.DATA_DIR}",
            # /run is empty after a boot. Docker creates the directory, owned by root, whenever it starts the container.
            f"{consul_agent.SOCKET_DIR}:{consul_agent.SOCKET_DIR}",
            f"{consul_agent.CHECK_STATE_DIR}:{agent.DATA_DIR}/checks/state",
        ],
        restart="always",
    )
    spec["cpu_shares"] = containers.MAX_CPU_SHARES  # busy apps must not cause an election
    # For `docker exec ... consul`, which would otherwise send its token to whoever listens on 127.0.0.1:8500.
    spec["environment"] = {"CONSUL_HTTP_ADDR": consul_agent.URL}
    try:
        engine = docker_engine.connect()
    except docker_engine.EngineError as error:
        return containers.no_engine(name, error, {name: "create"}, test)

    # The later states would wait for a leader until their timeouts.
    if problem := diagnose.damaged_state(name):
        return {"name": name, "result": False, "changes": {}, "comment": problem}

    def with_lock(restart):
        try:
            client = _client()
        except consul_client.ConsulError as error:
            return f"{name} was not replaced: {error}", ""
        return consul_restart.with_lock(
            client, __opts__["id"], restart, timeout, lambda: diagnose.last_error(name, engine)
        )

    watched = [os.path.join(config_dir, file) for file in agent.FILES]
    ret = containers.running(engine, name, spec, watched, test=test, around=with_lock)
    if test and __context__.pop(CONFIG_PENDING, False) and ret["result"] is True:
        return {**ret, "result": None, "changes": {name: "replace"}, "comment": f"{name}: would replace the container"}
    return ret


def ready(name, timeout=300):
    """
    Wait until the local agent responds, Consul has a leader and this node's token has the policy of its role.

    Changes nothing.

    :param name: the agent's container, whose last error is reported on failure
    :param timeout: seconds to wait; with ``test=True`` the state does not wait
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": "Consul is ready"}
    try:
        client = consul_client.from_salt(__opts__, __pillar__)
        client.wait_ready(0 if __opts__["test"] else timeout)
        if not __opts__["test"]:
            tokens.wait_for_policy(client, salt_pillar.site(__pillar__), __opts__["id"], timeout)
    except consul_client.ConsulError as error:
        if __opts__["test"] and error.kind != "missing":
            return {**ret, "result": None, "comment": f"would wait for Consul: {error}"}
        return {**ret, "result": False, "comment": diagnose.explain(error, name)}
    return ret


def server_data_absent(name, config_dir):
    """
    Ensure that a retired server no longer has its Raft log, which contains every token of the cluster.

    The log is kept while the agent still runs as a server or Consul has no leader.

    :param name: the agent's container
    :param config_dir: the configuration directory, as in ``configured``

    .. code-block:: yaml

        consul.server_data:
          consul_agent.server_data_absent:
            - name: rpiomega-consul
            - config_dir: /etc/rpiomega/consul
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": "no Raft data of a retired server is left"}
    try:
        container = containers.container(docker_engine.connect(), name)
        raft_dir = container and retire.leftover_raft_dir(recover.data_dir_and_address(container.attrs)[0], config_dir)
        if not raft_dir:
            return ret
        changes = {raft_dir: "removed"}
        if __opts__["test"]:
            return {**ret, "result": None, "changes": changes, "comment": f"would remove {raft_dir}"}
        reason = retire.remove_raft_dir(raft_dir, _client())
    except docker_engine.EngineError as error:
        return {**ret, "result": None if __opts__["test"] else False, "comment": str(error)}
    except (consul_client.ConsulError, OSError) as error:
        return {**ret, "result": False, "comment": f"{name}: cannot remove the Raft data of a retired server: {error}"}
    if reason:
        comment = f"{raft_dir} was kept: {reason}; see `rpiomega status`, then apply again"
        return {**ret, "result": False, "comment": comment}
    return {**ret, "changes": changes, "comment": f"removed {raft_dir}, the Raft data of a retired server"}


def absent(name, marker=None):
    """
    Ensure that this node runs no Consul agent: leave the cluster gracefully and remove the container, but not its data.

    The state fails while the node is in a swarm, because leaving the swarm requires Consul.

    :param name: name of the container
    :param marker: file that records that the cluster exists. It is removed only if this node is the site's only
        server, so that the next apply bootstraps a cluster; with other servers, that could create a second cluster

    .. code-block:: yaml

        consul.left:
          consul_agent.absent:
            - name: rpiomega-consul
            - marker: /etc/rpiomega/secrets/consul/bootstrapped
    """
    ret = _remove_agent(name)
    only_server = site_nodes.consul_servers(salt_pillar.site(__pillar__)) == [__opts__["id"]]
    if ret["result"] is False or not (marker and only_server and os.path.exists(marker)):
        return ret
    changes = {**ret["changes"], marker: "removed"}
    if __opts__["test"]:
        return {**ret, "result": None, "changes": changes}
    try:
        files.remove(marker)
    except OSError as error:
        return {**ret, "result": False, "comment": f"{marker} cannot be removed: {error.strerror}"}
    return {**ret, "changes": changes}


def _remove_agent(name):
    ret = {"name": name, "result": True, "changes": {}, "comment": f"there is no {name}"}
    # With test=True, an earlier swarm state has only predicted that the node leaves the swarm.
    leaves_swarm = __opts__["test"] and any(key.startswith("swarm_|-") for key in globals().get("__running__") or {})
    try:
        if containers.container(docker_engine.connect(), name) is None:
            return ret
        if docker_engine.info()["Swarm"]["LocalNodeState"] != "inactive" and not leaves_swarm:
            return {**ret, "result": False, "comment": f"{__opts__['id']} is in a swarm: apply swarm.clean first"}
        ret["changes"] = {name: "left Consul, removed"}
        if __opts__["test"]:
            return {**ret, "result": None, "comment": f"{name} would leave Consul and be removed"}
        removal.leave_consul(removal.own_client(__opts__, __pillar__), name)
    except docker_engine.AbsentError:
        return {**ret, "changes": {}, "comment": f"Docker is not running, so neither is {name}"}
    except (docker_engine.EngineError, consul_client.ConsulError) as error:
        return {**ret, "result": False, "changes": {}, "comment": f"{__opts__['id']}: {error}"}
    return {**ret, "comment": f"{name} has left Consul"}
