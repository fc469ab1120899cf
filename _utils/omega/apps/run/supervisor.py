"""
`run.py omega.apps.run.supervisor start|stop APP`: the part of an app's supervisor that runs in the node's file system.

salt/apps/files/supervisor.sh calls it. `start` returns when the app has started, however long that takes, and prints
the configuration of HAProxy.
"""

from __future__ import annotations

import signal
import sys

from omega.apps.model import naming, validation
from omega.apps.model.version import AppVersion
from omega.apps.run import assignment, docker_api, starter
from omega.apps.run.runtime import App
from omega.apps.sealed import copies
from omega.system import job, routes
from omega.system.errors import Failure

# A name is resolved for each connection, so a new container is found at once, and an idle app costs nothing. Docker
# passes unknown names to the router's DNS server, whose answer must not lead to the Internet or to another supervisor.
PROXY = """\
global
    nbthread 1
    maxconn 1000
    tune.pipesize 1048576
defaults
    mode tcp
    option splice-auto
    timeout connect 2s
    timeout client 1d
    timeout server 1d
resolvers docker
    nameserver engine 127.0.0.11:53
    hold valid 100ms
    hold nx 100ms
    hold other 100ms
    hold refused 100ms
    hold timeout 100ms
"""
TO_CONTAINER = """\
    tcp-request inspect-delay 3s
    tcp-request content do-resolve(txn.address,docker,ipv4) str({name})
    tcp-request content reject unless {{ var(txn.address) -m ip 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 }}
    tcp-request content reject if {{ var(txn.address) -m ip {shared} }}
    tcp-request content set-dst var(txn.address)
    server app 0.0.0.0:{port:d}
"""


def proxy_configuration(version: AppVersion, ingress_subnet: str, node_address: str) -> str:
    """
    Return HAProxy's configuration for the routes of a version.

    :param ingress_subnet: ADDRESS/PREFIX of the network that the supervisor shares with the ingress
    :param node_address: where a service on the host network listens
    :raises Failure: the name of a container or network would be more than one word of the configuration
    """
    text = PROXY
    for port, forward in enumerate(version.forwards, naming.FIRST_FORWARD_PORT):
        container, network = version.endpoint(forward.service)
        name = f"{container}.{network}"
        if not validation.is_name(name):
            raise Failure(f"service {forward.service} has the invalid address {name!r}", "rpiomega deploy")
        text += f"listen port-{port}\n    bind :{port}\n"
        if network == "host":
            text += f"    server app {node_address}:{forward.port:d}\n"
        else:
            text += TO_CONTAINER.format(name=name, port=forward.port, shared=ingress_subnet)
    return text


def _own_proxy_configuration(version: AppVersion) -> str:
    """Return the `proxy_configuration` of this supervisor; "" if the app has no route, or the site no ingress."""
    if not version.forwards:
        return ""
    container = docker_api.supervisors(version.name)[0]
    if not docker_api.is_routed(container):
        return ""
    networks = container["NetworkSettings"]["Networks"]
    app = version.name.removeprefix(naming.TRY_PREFIX)
    ingress = networks.get(routes.APPS_NETWORK) or networks[routes.STACK_NETWORK_PREFIX + app]
    node_address = ""
    if any(version.endpoint(forward.service)[1] == "host" for forward in version.forwards):
        node_address = docker_api.engine("GET", "/info")["Swarm"]["NodeAddr"]  # on a manager, this waits for the leader
    return proxy_configuration(version, f"{ingress['IPAddress']}/{ingress['IPPrefixLen']}", node_address)


def _forward_to_copy(copy: App) -> None:
    """The supervisor of a sealed copy neither starts nor stops it. After a boot, it has nothing to forward."""
    if version := copies.running_version(copy.name):
        copy.connect_supervisor(version)
        print(_own_proxy_configuration(version), end="")


def main(action: str, name: str) -> None:
    """Run the `action` ``start`` or ``stop`` for the app `name`."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # ends a running Compose too
    app = App(name)
    if naming.is_sealed(name):
        if action == "start":
            _forward_to_copy(app)
    elif action == "start":
        version = starter.start(app)
        if version.replicate:
            assignment.forget(name)
        else:
            assignment.remember(name)
            starter.refill_reserve()
        print(_own_proxy_configuration(version), end="")
    else:
        starter.stop(app)


if __name__ == "__main__":
    with job.called_by(job.Caller(lambda event: starter.log(job.text_of(event)))):
        main(*sys.argv[1:])
