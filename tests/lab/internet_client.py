"""A client on the lab's Internet, for which the home router forwards a port."""

import contextlib

from rpiomega_lab import engine, ingress, remote
from rpiomega_lab.cloud import internet

# Beside `internet.CANDIDATES`: with br_netfilter, this machine would masquerade an address of a Docker network.
ADDRESS = "198.18.0.2"
CLIENT = """
import http.client, ssl, sys
source, target, name, forged = sys.argv[1:]
context = ssl._create_unverified_context()
connection = http.client.HTTPSConnection(target, timeout=60, source_address=(source, 0), context=context)
connection.request("GET", "/", headers={"Host": name, "X-Forwarded-For": forged})
print(connection.getresponse().status)
"""


def statuses(lab, names):
    """Return {name: status} of `curl -k -H 'Host: NAME' https://PUBLIC_ADDRESS/`, with a forged X-Forwarded-For."""
    public_address = internet.home_address(engine.connect(), lab)
    with forwarded(lab, "tcp", 443, lab.address(ingress.HOST)) as client:
        command = ["python3", "-c", CLIENT, ADDRESS, public_address]
        return {name: int(engine.run(client, [*command, name, lab.address(1)])) for name in names}


def add_routes(lab):
    """Give the nodes a route to the client. It stays until they reboot, so that no late reply leaves the lab."""
    remote.run_everywhere(lab, f"sudo ip route replace {ADDRESS} via {lab.address(internet.ROUTER_HOST)}")


@contextlib.contextmanager
def forwarded(lab, protocol, port, target):
    """Forward a port of the router to the address `target` at home, and yield the client's container."""
    docker = engine.connect()
    router = internet.router(docker, lab)
    public_address = internet.home_address(docker, lab)
    add_routes(lab)
    interface = engine.run(router, f"ip -o address show to {public_address}").split()[1]
    engine.run(router, f"ip route replace {ADDRESS} dev {interface}")
    rules = [
        f"PREROUTING -s {ADDRESS} -p {protocol} --dport {port} -j DNAT --to-destination {target}",
        f"POSTROUTING -s {ADDRESS} -j ACCEPT",  # keeps the client's address
    ]
    with contextlib.ExitStack() as cleanup:
        for rule in rules:
            engine.run(router, f"iptables -t nat -I {rule}")
            cleanup.callback(engine.run, router, f"iptables -t nat -D {rule}")
        client = docker.containers.run(
            router.image,
            ["sleep", "infinity"],
            network=lab.internet_network,
            cap_add=["NET_ADMIN"],
            labels={engine.LABEL: lab.name},
            detach=True,
        )
        cleanup.callback(client.remove, force=True)
        engine.run(client, f"ip route del default && ip address add {ADDRESS}/32 dev eth0")
        engine.run(client, f"ip route add {public_address} dev eth0 src {ADDRESS}")
        yield client
