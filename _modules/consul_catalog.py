"""
Cluster-wide information in Consul: catalog, health, Raft status and events.

Part of the module ``consul``; consul.py describes the common arguments and results.
"""

import base64

from omega.consul import client as consul_client
from omega.consul import execution
from omega.consul.execution import (
    as_int,
    as_string_map,
    as_strings,
    failure,
    query,
    read_query,
    reject_unknown,
    require,
    result,
    salt_function,
    success,
    without_none,
)

__virtualname__ = "consul"

# Arguments of catalog_register. The first of each group is required if any other is given.
SERVICE_ARGUMENTS = ("service", "service_id", "service_address", "service_port", "service_tags")
CHECK_ARGUMENTS = ("check", "check_id", "check_status", "check_service", "check_notes")
NODE_ARGUMENTS = ("node_meta", "dc", "ip_interfaces")
# Grains that Salt's former module accepted as arguments, and their keys in the node's metadata.
GRAIN_META_KEYS = {
    "cpu": "Cpu",
    "num_cpus": "Cpu_num",
    "mem": "Memory",
    "oscode": "Os",
    "osarch": "Osarch",
    "kernel": "Kernel",
    "kernelrelease": "Kernelrelease",
    **{name: name for name in ("localhost", "nodename", "os_family", "lsb_distrib_description", "master")},
}
CHECK_STATUSES = ("unknown", "passing", "warning", "critical")


def __virtual__():
    return execution.virtual(__virtualname__)


def _client(consul_url, token):
    return consul_client.from_salt(__opts__, __pillar__, consul_url, token)


def _get(consul_url, token, path, action, params=()):
    """Read ``/v1/<path>`` and return the result."""
    return result(_client(consul_url, token).request("get", f"/v1/{path}", params, action=action)[1])


# -- catalog -----------------------------------------------------------------------------------------------


@salt_function
def catalog_register(consul_url=None, token=None, node=None, address=None, datacenter=None, **kwargs):
    """
    Register a node, service or check directly in the catalog. Use it for machines that have no agent.

    :param node: name of the node
    :param address: address of the node; of a list, the first is used
    :param datacenter: datacenter; default: the agent's
    :param kwargs: for a service: ``service``, ``service_id``, ``service_address``, ``service_port``, ``service_tags``.
        For a check: ``check`` (its name), ``check_id``, ``check_status``, ``check_service``, ``check_notes``. For the
        node: ``node_meta`` (a mapping), ``ip_interfaces``, and grains such as ``cpu``, ``mem`` and ``kernel``
    :return: ``{"res": True, "message": ...}``; fails with kind ``bad_request`` for an unknown argument

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.catalog_register node=printer address=192.168.1.9 service=ipp service_port=631
    """
    require(node=node, address=address)
    allowed = (*SERVICE_ARGUMENTS, *CHECK_ARGUMENTS, *NODE_ARGUMENTS, *GRAIN_META_KEYS)
    reject_unknown("consul.catalog_register", kwargs, allowed)
    for required, *optional in (SERVICE_ARGUMENTS, CHECK_ARGUMENTS):
        given = [name for name in optional if name in kwargs]
        if given and not kwargs.get(required):
            return failure("bad_request", f"consul.catalog_register: {', '.join(given)} requires {required}")
    if kwargs.get("check_status") not in (None, *CHECK_STATUSES):
        return failure("bad_request", f"Check status must be one of {', '.join(CHECK_STATUSES)}")

    meta = {key: str(kwargs[grain]) for grain, key in GRAIN_META_KEYS.items() if grain in kwargs}
    meta.update(kwargs.get("node_meta") or {})
    interfaces = kwargs.get("ip_interfaces") or {}
    body = without_none(
        Node=node,
        Address=address[0] if isinstance(address, list) else address,
        Datacenter=datacenter or kwargs.get("dc"),
        NodeMeta=as_string_map(meta) or None,
        TaggedAddresses={name: addresses[0] for name, addresses in interfaces.items() if addresses} or None,
        Service=_service_fields(kwargs) if kwargs.get("service") else None,
        Check=_check_fields(kwargs) if kwargs.get("check") else None,
    )
    _client(consul_url, token).request("put", "/v1/catalog/register", data=body, action=f"registering {node}")
    return success(f"Catalog registration for {node} successful.")


def _service_fields(arguments):
    names = without_none(Service=arguments["service"], ID=arguments.get("service_id"))
    return without_none(
        **as_string_map(names),
        Address=arguments.get("service_address"),
        Port=as_int("service_port", arguments["service_port"]) if arguments.get("service_port") else None,
        Tags=as_strings(arguments.get("service_tags")),
    )


def _check_fields(arguments):
    names = without_none(
        Name=arguments["check"], CheckID=arguments.get("check_id"), ServiceID=arguments.get("check_service")
    )
    return without_none(
        **as_string_map(names), Status=arguments.get("check_status"), Notes=arguments.get("check_notes")
    )


@salt_function
def catalog_deregister(consul_url=None, token=None, node=None, datacenter=None, checkid=None, serviceid=None):
    """
    Remove a node, or one of its services or checks, from the catalog. A running agent registers its entries again.

    :param node: name of the node
    :param datacenter: datacenter; default: the agent's
    :param checkid: remove only this check
    :param serviceid: remove only this service
    :return: ``{"res": True, "message": ...}``, also if the entry does not exist

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.catalog_deregister node=printer serviceid=ipp
    """
    require(node=node)
    body = without_none(Node=node, Datacenter=datacenter, CheckID=checkid, ServiceID=serviceid)
    _client(consul_url, token).request("put", "/v1/catalog/deregister", data=body, action=f"removing {node}")
    return success(f"Catalog item {node} removed.")


@salt_function
def catalog_datacenters(consul_url=None, token=None):
    """
    List the datacenters, nearest first.

    :return: ``{"res": True, "data": [name, ...]}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.catalog_datacenters
    """
    return _get(consul_url, token, "catalog/datacenters", "listing the datacenters")


@salt_function
def catalog_nodes(consul_url=None, token=None, dc=None, stale=False):
    """
    List the nodes.

    :param dc: datacenter; default: the agent's
    :param stale: allow a stale read, which works without a quorum
    :return: ``{"res": True, "data": [{"Node", "Address", "Meta", ...}]}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.catalog_nodes
    """
    return _get(consul_url, token, "catalog/nodes", "listing the nodes", read_query(dc, stale))


@salt_function
def catalog_node(consul_url=None, token=None, node=None, dc=None, stale=False):
    """
    Return a node and its services.

    :param node: name of the node
    :param dc: datacenter; default: the agent's
    :param stale: allow a stale read, which works without a quorum
    :return: ``{"res": True, "data": {"Node", "Services"}}``; ``data`` is None if the node does not exist

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.catalog_node node=pi2
    """
    require(node=node)
    return _get(consul_url, token, f"catalog/node/{node}", f"reading node {node}", read_query(dc, stale))


@salt_function
def catalog_services(consul_url=None, token=None, dc=None, stale=False):
    """
    List the services and their tags.

    :param dc: datacenter; default: the agent's
    :param stale: allow a stale read, which works without a quorum
    :return: ``{"res": True, "data": {name: [tag, ...]}}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.catalog_services
    """
    return _get(consul_url, token, "catalog/services", "listing the services", read_query(dc, stale))


@salt_function
def catalog_service(consul_url=None, token=None, service=None, dc=None, tag=None, stale=False):
    """
    List the instances of a service.

    :param service: name of the service
    :param dc: datacenter; default: the agent's
    :param tag: only instances with this tag
    :param stale: allow a stale read, which works without a quorum
    :return: ``{"res": True, "data": [{"Node", "Address", "ServicePort", ...}]}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.catalog_service service=web tag=green
    """
    require(service=service)
    params = read_query(dc, stale, tag=tag)
    return _get(consul_url, token, f"catalog/service/{service}", f"reading service {service}", params)


# -- health ------------------------------------------------------------------------------------------------


@salt_function
def health_node(consul_url=None, token=None, node=None, dc=None, stale=False):
    """
    List the checks of a node.

    :param node: name of the node
    :param dc: datacenter; default: the agent's
    :param stale: allow a stale read, which works without a quorum
    :return: ``{"res": True, "data": [{"CheckID", "Node", "Status", "Output", ...}]}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.health_node node=pi2
    """
    require(node=node)
    return _get(consul_url, token, f"health/node/{node}", f"reading the health of {node}", read_query(dc, stale))


@salt_function
def health_checks(consul_url=None, token=None, service=None, dc=None, stale=False):
    """
    List the checks of a service.

    :param service: name of the service
    :param dc: datacenter; default: the agent's
    :param stale: allow a stale read, which works without a quorum
    :return: ``{"res": True, "data": [{"CheckID", "Node", "Status", "Output", ...}]}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.health_checks service=web
    """
    require(service=service)
    params = read_query(dc, stale)
    return _get(consul_url, token, f"health/checks/{service}", f"reading the checks of {service}", params)


@salt_function
def health_service(consul_url=None, token=None, service=None, dc=None, tag=None, passing=False, stale=False):
    """
    List the instances of a service with their checks.

    :param service: name of the service
    :param dc: datacenter; default: the agent's
    :param tag: only instances with this tag
    :param passing: only instances whose checks all pass
    :param stale: allow a stale read, which works without a quorum
    :return: ``{"res": True, "data": [{"Node", "Service", "Checks"}]}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.health_service service=web passing=True
    """
    require(service=service)
    params = read_query(dc, stale, tag=tag, passing=passing)
    return _get(consul_url, token, f"health/service/{service}", f"reading the health of {service}", params)


@salt_function
def health_state(consul_url=None, token=None, state=None, dc=None, stale=False):
    """
    List the checks that have a given status.

    :param state: any, unknown, passing, warning or critical
    :param dc: datacenter; default: the agent's
    :param stale: allow a stale read, which works without a quorum
    :return: ``{"res": True, "data": [{"CheckID", "Node", "Status", "Output", ...}]}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.health_state state=critical
    """
    require(state=state)
    if state not in ("any", *CHECK_STATUSES):
        return failure("bad_request", f"State must be one of any, {', '.join(CHECK_STATUSES)}")
    return _get(consul_url, token, f"health/state/{state}", f"listing the {state} checks", read_query(dc, stale))


# -- status ------------------------------------------------------------------------------------------------


@salt_function
def status_leader(consul_url=None, token=None):
    """
    Return the address of the Raft leader.

    :return: ``{"res": True, "data": "ADDRESS:PORT"}``; fails with kind ``no_leader`` where Consul itself would answer
        with an empty string

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.status_leader
    """
    client = _client(consul_url, token)
    address = client.leader()
    if address is None:
        raise client.failure("reading the Raft leader", 500, "No cluster leader")
    return result(address)


@salt_function
def status_peers(consul_url=None, token=None):
    """
    List the addresses of the Raft peers.

    :return: ``{"res": True, "data": ["ADDRESS:PORT", ...]}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.status_peers
    """
    return _get(consul_url, token, "status/peers", "listing the Raft peers")


# -- events ------------------------------------------------------------------------------------------------


@salt_function
def event_fire(consul_url=None, token=None, name=None, payload=None, dc=None, node=None, service=None, tag=None):
    """
    Fire a user event. Events spread by gossip, so delivery is not guaranteed.

    :param name: name of the event
    :param payload: text that every node can read
    :param dc: datacenter; default: the agent's
    :param node: regular expression that filters by node name
    :param service: regular expression that filters by service name
    :param tag: regular expression that filters by the tags of that service
    :return: ``{"res": True, "message": ..., "data": {"ID", "Name", ...}}``

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.event_fire name=deploy
    """
    require(name=name)
    client = _client(consul_url, token)
    params = query(dc=dc, node=node, service=service, tag=tag)
    body = b"" if payload is None else str(payload).encode()
    _, event = client.request("put", f"/v1/event/fire/{name}", params, body, f"firing event {name}")
    return success(f"Event {name} fired.", data=event)


@salt_function
def event_list(consul_url=None, token=None, name=None):
    """
    List the recent events that this agent has received, oldest first.

    :param name: only events with this name
    :return: ``{"res": True, "data": [{"ID", "Name", "Payload", ...}]}``; payloads are decoded to text

    CLI Example:

    .. code-block:: bash

        salt pi1 consul.event_list name=deploy
    """
    client = _client(consul_url, token)
    events = client.request("get", "/v1/event/list", query(name=name), action="listing the events")[1] or []
    for event in events:
        if event.get("Payload"):
            event["Payload"] = base64.b64decode(event["Payload"]).decode("utf-8", "replace")
    return result(events)
