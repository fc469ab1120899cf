"""
`run.py omega.apps.run.supervisor start|stop APP`: the part of an app's supervisor that runs in the node's file system.

salt/apps/files/supervisor.sh calls it. `start` returns when the app has started, however long that takes, and prints
the configuration of HAProxy.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Callable

from omega.apps.address import claims
from omega.apps.model import naming, validation
from omega.apps.model.version import AppVersion
from omega.apps.run import assignment, journal, requirements, runtime, start_failure, start_reserve
from omega.apps.run.runtime import App, AppError
from omega.apps.sealed import copies
from omega.system import dockerd, files, job, local_api, routes
from omega.system.errors import Failure

POLL_INTERVAL = 3  # seconds, while a disk or a dependency is not ready
MAX_RETRY_INTERVAL = 900  # seconds; each attempt runs a failing job again
MAX_VOLUME_INTERVAL = 30  # seconds, while Docker cannot mount a volume, as when a NAS is still booting
PING_TIMEOUT = 3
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


def log(text: str) -> None:
    """Write a line to the supervisor's log."""
    print(text, file=sys.stderr, flush=True)


def start(app: App, pause: Callable[[float], object] = time.sleep) -> AppVersion:
    """
    Start the app's installed version, and return it. After a failure, record the cause and try again.

    :param pause: sleeps between two attempts, and may raise to give up
    """
    interval = POLL_INTERVAL
    reported = ""
    requirements.set_idle(app.name, False)
    while True:
        try:
            return start_once(app)
        except Failure as error:
            if str(error) != reported or not os.path.exists(app.error_file):
                reported = str(error)
                log(reported)
                start_failure.write(app.name, error)
            interval = _next_interval(error, interval)
        # A deployment that repairs the app deletes the file.
        deadline = time.monotonic() + interval
        while time.monotonic() < deadline and os.path.exists(app.error_file):
            pause(0.2)


def _next_interval(error: Failure, interval: int) -> int:
    if not isinstance(error, AppError) or error.kind in ("unhealthy", "silent"):
        return POLL_INTERVAL
    return min(2 * interval, MAX_VOLUME_INTERVAL if error.kind == "volume" else MAX_RETRY_INTERVAL)


def start_once(app: App) -> AppVersion:
    """Start the app's installed version, and return it. Raise Failure."""
    _require_no_release(app)  # also before the lock, which `omega.apps.run.recovery` would give up
    with app.locked():
        _require_no_release(app)
        version = app.installed()
        if not version:
            raise Failure("this node has no version of the app yet", "rpiomega deploy")
        app.start(version)
        return version


def _require_no_release(app: App) -> None:
    if problem := journal.unusable_data(app.name):
        raise problem
    if journal.phase(app.name):
        raise Failure("waits for the end of an update", "see `journalctl -u rpiomega-releases` on its node")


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
    container = runtime.supervisors(version.name)[0]
    if not runtime.is_routed(container):
        return ""
    networks = container["NetworkSettings"]["Networks"]
    app = version.name.removeprefix(naming.TRY_PREFIX)
    ingress = networks.get(routes.APPS_NETWORK) or networks[routes.STACK_NETWORK_PREFIX + app]
    node_address = ""
    if any(version.endpoint(forward.service)[1] == "host" for forward in version.forwards):
        node_address = runtime.engine("GET", "/info")["Swarm"]["NodeAddr"]  # on a manager, this waits for the leader
    return proxy_configuration(version, f"{ingress['IPAddress']}/{ingress['IPPrefixLen']}", node_address)


def _forward_to_copy(copy: App) -> None:
    """The supervisor of a sealed copy neither starts nor stops it. After a boot, it has nothing to forward."""
    if version := copies.running_version(copy.name):
        copy.connect_supervisor(version)
        print(_own_proxy_configuration(version), end="")


def stop(app: App) -> None:
    """Stop the app, unless dockerd is shutting down: it no longer responds, and stops the containers itself."""
    files.remove_tree(naming.gate_of(app.name))
    try:
        local_api.request(dockerd.SOCKET, "GET", "/_ping", PING_TIMEOUT)
    except ConnectionError:
        claims.withdraw(app.name)
        return
    with app.locked():
        if version := app.installed():
            stop_for_good(app, version)


def stop_for_good(app: App, version: AppVersion) -> None:
    """Stop an app, so that only a supervisor starts it on this node again. The caller holds the lock."""
    app.stop(version)
    requirements.set_idle(app.name, True)
    assignment.forget(app.name)


def main(action: str, name: str) -> None:
    """Run the `action` ``start`` or ``stop`` for the app `name`."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # ends a running Compose too
    app = App(name)
    if naming.is_sealed(name):
        if action == "start":
            _forward_to_copy(app)
    elif action == "start":
        version = start(app)
        if version.replicate:
            assignment.forget(name)
        else:
            assignment.remember(name)
            start_reserve.refill()
        print(_own_proxy_configuration(version), end="")
    else:
        stop(app)


if __name__ == "__main__":
    with job.called_by(job.Caller(lambda event: log(job.text_of(event)))):
        main(*sys.argv[1:])
