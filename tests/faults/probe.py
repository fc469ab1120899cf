"""Runs on a node: query its engine and Consul agent. Standard library only, Python 3.9.

Usage: python3 probe.py '[["docker", "GET", "/info"], ["consul", "GET", "/v1/status/leader", null, "agent"]]'

Prints a JSON list of [status, response]; status 0 means no response, and the second item is the error. The fifth item
of a request selects the token: `agent` (the node's own), `management` (master only), `none`, or a literal token.
`probe.py monitor` follows the agent's log instead.
"""

import http.client
import json
import socket
import sys

AGENT = "/etc/rpiomega/consul/consul.json"
MANAGEMENT = "/etc/rpiomega/secrets/consul/management.token"
CONSUL_SOCKET = "/run/rpiomega/consul/http.sock"
TIMEOUT = 8.0


class Unix(http.client.HTTPConnection):
    """HTTP over a Unix socket."""

    def __init__(self, path, timeout=None):
        super().__init__("localhost", timeout=timeout)
        self.path = path

    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self.path)


def token(kind):
    """Return the token that `kind` names."""
    if kind == "none":
        return ""
    if kind == "management":
        with open(MANAGEMENT, encoding="ascii") as file:
            return file.read().strip()
    if kind == "agent":
        with open(AGENT, encoding="utf-8") as file:
            return json.load(file)["acl"]["tokens"]["agent"]
    return kind


def ask(service, method, path, body=None, kind="agent", consul_socket=CONSUL_SOCKET):
    """Send one request; return [status, parsed JSON or text]."""
    headers = {"Content-Type": "application/json"}
    try:
        if service == "docker":
            link = Unix("/var/run/docker.sock", TIMEOUT)
        else:
            link = Unix(consul_socket, TIMEOUT)
            headers["X-Consul-Token"] = token(kind)
        content = body if isinstance(body, str) or body is None else json.dumps(body)
        link.request(method, path, content, headers)
        answer = link.getresponse()
        text = answer.read().decode(errors="replace")
    except (OSError, ValueError, KeyError, http.client.HTTPException) as error:
        return [0, f"{type(error).__name__}: {error}"]
    try:
        return [answer.status, json.loads(text)]
    except ValueError:
        return [answer.status, text]


def follow():
    """Print the agent's log at debug level, with each of its HTTP requests, until this process is ended."""
    link = Unix(CONSUL_SOCKET)
    link.request("GET", "/v1/agent/monitor?loglevel=debug", headers={"X-Consul-Token": token("agent")})
    answer = link.getresponse()
    while line := answer.readline():
        sys.stdout.write(line.decode(errors="replace"))
        sys.stdout.flush()


if __name__ == "__main__" and sys.argv[1] == "monitor":
    follow()
elif __name__ == "__main__":
    print(json.dumps([ask(*request) for request in json.loads(sys.argv[1])]))
