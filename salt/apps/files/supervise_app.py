"""
`supervise-app start|stop APP`: the part of an app's supervisor (supervisor.sh) that runs in the node's file system.

`start` returns when the app has started, however long that takes, and prints the configuration of HAProxy.
"""

import os
import signal
import sys
import time

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))

from omega.apps import naming, runtime
from omega.apps.runtime import App, AppError
from omega.core import dockerd, files, local_api, routes
from omega.core.errors import Failure

POLL_INTERVAL = 3  # seconds, while a disk or a dependency is not ready
MAX_RETRY_INTERVAL = 900  # seconds; each attempt runs a failing job again
PING_TIMEOUT = 3
# A name is resolved for each connection, so a new container is found at once, and an idle app costs nothing. Docker
# passes unknown names to the router's DNS server, whose answer must not lead to the Internet or to another supervisor.
PROXY = """\
global
    uid 65534
    gid 65534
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
    server app 0.0.0.0:{port}
"""


def log(text):
    """Write a line to the supervisor's log."""
    print(text, file=sys.stderr, flush=True)


def start(app):
    """Start the app's installed version, and return it."""
    interval = POLL_INTERVAL
    last = ""
    while True:
        try:
            with app.locked():
                version = app.installed()
                if not version:
                    raise Failure("this node has no version of the app yet", "rpiomega deploy")
                app.start(version)
                return version
        except Failure as error:
            if str(error) != last:
                log(last := str(error))
                files.write(app.error_file, f"{error.message}\n{error.hint}", 0o600)
            is_waiting = not isinstance(error, AppError) or error.kind == "unhealthy"
            interval = POLL_INTERVAL if is_waiting else min(2 * interval, MAX_RETRY_INTERVAL)
        # A deployment that repairs the app deletes the file.
        deadline = time.monotonic() + interval
        while time.monotonic() < deadline and os.path.exists(app.error_file):
            time.sleep(1)
        last = last if os.path.exists(app.error_file) else ""


def proxy_configuration(version):
    """Return HAProxy's configuration for the routes of a version; "" if it has none."""
    if not (version.forwards and runtime.is_routed(own := runtime.supervisors(version.name)[0])):
        return ""
    networks = own["NetworkSettings"]["Networks"]
    ingress = networks.get(routes.APPS_NETWORK) or networks[routes.STACK_NETWORK_PREFIX + version.name]
    text = PROXY
    shared = f"{ingress['IPAddress']}/{ingress['IPPrefixLen']}"
    for port, forward in enumerate(version.forwards, naming.FIRST_FORWARD_PORT):
        container, network = version.endpoint(forward.service)
        text += f"listen port-{port}\n    bind :{port}\n"
        if network == "host":
            text += f"    server app {runtime.engine('GET', '/info')['Swarm']['NodeAddr']}:{forward.port}\n"
        else:
            text += TO_CONTAINER.format(name=f"{container}.{network}", port=forward.port, shared=shared)
    return text


def stop(app):
    """Stop the app, unless dockerd is shutting down: it no longer responds, and stops the containers itself."""
    files.remove_tree(naming.gate_of(app.name))
    try:
        local_api.request(dockerd.SOCKET, "GET", "/_ping", PING_TIMEOUT)
    except ConnectionError:
        return
    with app.locked():
        if version := app.installed():
            app.stop(version)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # ends a running Compose too
    if sys.argv[1] == "start":
        print(proxy_configuration(start(App(sys.argv[2], log))), end="")
    else:
        stop(App(sys.argv[2], log))
