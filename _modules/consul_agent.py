"""
The local Consul agent: its members, checks and services.

Part of the module ``consul``; consul.py describes the common arguments and results.
"""

from omega.consul import client as consul_client
from omega.consul import execution
from omega.consul.client import ConsulError
from omega.consul.execution import (
    as_bool,
    as_int,
    as_string_map,
    as_strings,
    failure,
    query,
    reject_unknown,
    require,
    result,
    salt_function,
    success,
    without_none,
)

__virtualname__ = "consul"

CHECK_TYPES = ("http", "tcp", "ttl", "script", "args", "docker_container_id", "grpc")
CHECK_OPTIONS = (*CHECK_TYPES, "interval", "timeout", "status", "notes", "deregister_after")
SERVICE_OPTIONS = ("name", "id", "address", "port", "tags", "meta", "enabletagoverride", "check")
# Check options that Salt's former module accepted as arguments of a service, with or without the prefix `check_`.
INLINE_CHECK_OPTIONS = {
    prefix + option: option for option in ("script", "http", "ttl", "interval") for prefix in ("", "check_")
}


def __virtual__():
    return execution.virtual(__virtualname__)


def _request(consul_url, token, method, path, action, params=(), data=b""):
    """Send a request to ``/v1/agent/<path>`` and return the response body."""
    client = consul_client.from_salt(__opts__, __pillar__, consul_url, token)
    return client.request(method, f"/v1/agent/{path}", params, data, action)[1]


def _set_maintenance(consul_url, token, path, subject, enable, reason):
    require(enable=enable)
    params = query(enable="true" if as_bool(enable) else "false", reason=reason)
    _request(consul_url, token, "put", path, f"setting the maintenance mode of {subject}", params)
    return success(f"Maintenance mode of {subject} {'enabled' if as_bool(enable) else 'disabled'}.")


# -- the agent ---------------------------------------------------------------------------------------------


@salt_function
def agent_self(consul_url=None, token=None):
    """
    Return the agent's configuration and member entry. Consul redacts the secrets.

    :return: ``{"res": True, "data": {"Config", "Member", "Stats", ...}}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.agent_self
    """
    return result(_request(consul_url, token, "get", "self", "reading the agent's configuration"))


@salt_function
def agent_members(consul_url=None, token=None, wan=False):
    """
    List the members of the gossip pool as this agent sees them. Works without a quorum.

    :param wan: list the WAN pool instead of the LAN pool
    :return: ``{"res": True, "data": [{"Name", "Addr", "Status", ...}]}``; ``Status`` is 1 (alive), 2 (leaving),
        3 (left) or 4 (failed)

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.agent_members
    """
    return result(_request(consul_url, token, "get", "members", "listing the members", query(wan=wan)))


@salt_function
def agent_maintenance(consul_url=None, token=None, enable=None, reason=None):
    """
    Enable or disable maintenance mode for this node. In maintenance mode the node has a critical check.

    :param enable: True or False
    :param reason: text shown with the check
    :return: ``{"res": True, "message": ...}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.agent_maintenance enable=True reason='new disk'
    """
    return _set_maintenance(consul_url, token, "maintenance", "the agent", enable, reason)


@salt_function
def agent_join(consul_url=None, token=None, address=None, wan=False):
    """
    Join the cluster of another agent.

    :param address: address of the other agent, with its gossip port if that is not 8301
    :param wan: join the WAN pool instead of the LAN pool
    :return: ``{"res": True, "message": ...}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.agent_join address=192.168.1.11
    """
    require(address=address)
    _request(consul_url, token, "put", f"join/{address}", f"joining {address}", query(wan=wan))
    return success(f"Agent joined {address}.")


@salt_function
def agent_leave(consul_url=None, token=None, node=None):
    """
    Force a failed node into the state "left". A node that is still running rejoins.

    :param node: name of the node
    :return: ``{"res": True, "message": ...}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.agent_leave node=pi4
    """
    require(node=node)
    _request(consul_url, token, "put", f"force-leave/{node}", f"forcing {node} to leave")
    return success(f"Node {node} put in leave state.")


# -- checks ------------------------------------------------------------------------------------------------


def _check_definition(options):
    """
    Translate check options to the fields of Consul's API.

    Consul removed `script` in 1.1, so it becomes a shell command in `Args`. The agent runs those only with
    `enable_script_checks`.
    """
    options = {name.lower(): value for name, value in options.items() if value is not None}
    reject_unknown("Consul check", options, CHECK_OPTIONS)
    if not any(check_type in options for check_type in CHECK_TYPES):
        raise ConsulError("bad_request", f"Consul check: one of {', '.join(CHECK_TYPES)} is required")
    if "ttl" not in options and "interval" not in options:
        raise ConsulError("bad_request", 'Consul check: required parameter "interval" is missing')
    return without_none(
        HTTP=options.get("http"),
        TCP=options.get("tcp"),
        GRPC=options.get("grpc"),
        TTL=_duration(options.get("ttl")),
        Args=["/bin/sh", "-c", options["script"]] if "script" in options else options.get("args"),
        DockerContainerID=options.get("docker_container_id"),
        Interval=None if "ttl" in options else _duration(options["interval"]),
        Timeout=_duration(options.get("timeout")),
        Status=options.get("status"),
        Notes=options.get("notes"),
        DeregisterCriticalServiceAfter=_duration(options.get("deregister_after")),
    )


def _duration(value):
    """Add the unit that Consul requires to a plain number of seconds."""
    return f"{value}s" if str(value).isdigit() else value


def _update_check(consul_url, token, verb, status, checkid, note):
    require(checkid=checkid)
    action = f"marking check {checkid} as {status}"
    _request(consul_url, token, "put", f"check/{verb}/{checkid}", action, query(note=note))
    return success(f"Check {checkid} marked as {status}.")


@salt_function
def agent_checks(consul_url=None, token=None):
    """
    List the checks that are registered with this agent.

    :return: ``{"res": True, "data": {check ID: {"Name", "Status", "Output", "ServiceID", ...}}}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.agent_checks
    """
    return result(_request(consul_url, token, "get", "checks", "listing the agent's checks"))


@salt_function
def agent_check_register(consul_url=None, token=None, name=None, id=None, service_id=None, **kwargs):
    """
    Register a check with this agent.

    :param name: name of the check
    :param id: ID of the check; default: the name
    :param service_id: the service that the check belongs to; default: it belongs to the node
    :param kwargs: either ``ttl``, or ``interval`` with one of ``http``, ``tcp``, ``grpc``, ``args`` (a list) and
        ``script``. Optional: ``timeout``, ``status``, ``notes``, ``deregister_after``. Durations look like "10s"
    :return: ``{"res": True, "message": ...}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.agent_check_register name=web http=http://127.0.0.1/ interval=15s
    """
    require(name=name)
    body = {**as_string_map(without_none(Name=name, ID=id, ServiceID=service_id)), **_check_definition(kwargs)}
    _request(consul_url, token, "put", "check/register", f"registering check {name}", data=body)
    return success(f"Check {name} added to agent.")


@salt_function
def agent_check_deregister(consul_url=None, token=None, checkid=None):
    """
    Remove a check from this agent.

    :param checkid: ID of the check
    :return: ``{"res": True, "message": ...}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.agent_check_deregister checkid=web
    """
    require(checkid=checkid)
    _request(consul_url, token, "put", f"check/deregister/{checkid}", f"removing check {checkid}")
    return success(f"Check {checkid} removed from agent.")


@salt_function
def agent_check_pass(consul_url=None, token=None, checkid=None, note=None):
    """
    Mark a TTL check as passing and restart its TTL.

    :param checkid: ID of the check
    :param note: text shown with the check
    :return: ``{"res": True, "message": ...}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.agent_check_pass checkid=backup note='done at 03:00'
    """
    return _update_check(consul_url, token, "pass", "passing", checkid, note)


@salt_function
def agent_check_warn(consul_url=None, token=None, checkid=None, note=None):
    """
    Mark a TTL check as warning and restart its TTL.

    :param checkid: ID of the check
    :param note: text shown with the check
    :return: ``{"res": True, "message": ...}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.agent_check_warn checkid=backup note=slow
    """
    return _update_check(consul_url, token, "warn", "warning", checkid, note)


@salt_function
def agent_check_fail(consul_url=None, token=None, checkid=None, note=None):
    """
    Mark a TTL check as critical and restart its TTL.

    :param checkid: ID of the check
    :param note: text shown with the check
    :return: ``{"res": True, "message": ...}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.agent_check_fail checkid=backup note='no space'
    """
    return _update_check(consul_url, token, "fail", "critical", checkid, note)


# -- services ----------------------------------------------------------------------------------------------


@salt_function
def agent_services(consul_url=None, token=None):
    """
    List the services that are registered with this agent.

    :return: ``{"res": True, "data": {service ID: {"Service", "Port", "Tags", ...}}}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.agent_services
    """
    return result(_request(consul_url, token, "get", "services", "listing the agent's services"))


@salt_function
def agent_service_register(consul_url=None, token=None, name=None, **kwargs):
    """
    Register a service with this agent.

    :param name: name of the service
    :param kwargs: ``id`` (default: the name), ``address``, ``port``, ``tags``, ``meta`` (a mapping),
        ``enabletagoverride``, and ``check``, a mapping with the options of ``consul.agent_check_register``. Instead of
        ``check``: ``script``, ``http``, ``ttl`` and ``interval``, with or without the prefix ``check_``. The names are
        case-insensitive
    :return: ``{"res": True, "message": ...}``; fails with kind ``bad_request`` for an unknown argument

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.agent_service_register name=web port=80 check='{http: http://127.0.0.1/, interval: 15s}'
    """
    options = {key.lower(): value for key, value in kwargs.items()}
    name = name or options.get("name")
    require(name=name)
    reject_unknown("Consul service", options, (*SERVICE_OPTIONS, *INLINE_CHECK_OPTIONS))
    inline = {option: options[key] for key, option in INLINE_CHECK_OPTIONS.items() if key in options}
    if inline and options.get("check"):
        return failure("bad_request", f"Consul service {name}: give either check or {', '.join(inline)}, not both")
    check = options.get("check") or inline
    if not isinstance(check, dict):
        return failure("bad_request", f"Consul service {name}: check must be a mapping, such as {{ttl: 30s}}")
    override = options.get("enabletagoverride")
    body = without_none(
        Name=str(name),
        ID=str(options["id"]) if options.get("id") is not None else None,
        Address=options.get("address"),
        Port=as_int("port", options["port"]) if options.get("port") else None,
        Tags=as_strings(options.get("tags")),
        Meta=as_string_map(options.get("meta")),
        EnableTagOverride=None if override is None else as_bool(override),
        Check=_check_definition(check) if check else None,
    )
    _request(consul_url, token, "put", "service/register", f"registering service {name}", data=body)
    return success(f"Service {name} registered on agent.")


@salt_function
def agent_service_deregister(consul_url=None, token=None, serviceid=None):
    """
    Remove a service and its checks from this agent.

    :param serviceid: ID of the service
    :return: ``{"res": True, "message": ...}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.agent_service_deregister serviceid=web
    """
    require(serviceid=serviceid)
    _request(consul_url, token, "put", f"service/deregister/{serviceid}", f"removing service {serviceid}")
    return success(f"Service {serviceid} removed from agent.")


@salt_function
def agent_service_maintenance(consul_url=None, token=None, serviceid=None, enable=None, reason=None):
    """
    Enable or disable maintenance mode for a service of this agent.

    :param serviceid: ID of the service
    :param enable: True or False
    :param reason: text shown with the check
    :return: ``{"res": True, "message": ...}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.agent_service_maintenance serviceid=web enable=True reason=upgrade
    """
    require(serviceid=serviceid)
    path = f"service/maintenance/{serviceid}"
    return _set_maintenance(consul_url, token, path, f"service {serviceid}", enable, reason)
