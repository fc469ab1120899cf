"""OpenSSH's ProxyCommand for lab nodes: connect to the first of some addresses that accepts, and pass the socket on.

    ProxyUseFdpass yes
    ProxyCommand python3 dial.py 192.168.140.111 192.168.140.11

A node has a DHCP address before the bootstrap and a static address after it. Probing the port and then connecting
again would look like a scan: OpenSSH 9.8 and later block clients that often connect without logging in.
"""

from __future__ import annotations

import socket
import sys

TIMEOUT = 3.0


def main(addresses: list[str]) -> None:
    """Pass a connected socket to the ssh process at the other end of standard output."""
    cause = None
    for address in addresses:
        try:
            connection = socket.create_connection((address, 22), timeout=TIMEOUT)
        except OSError as error:
            cause = error
            continue
        connection.setblocking(True)
        with socket.socket(fileno=sys.stdout.fileno()) as ssh:
            socket.send_fds(ssh, [b"\0"], [connection.fileno()])
        return
    sys.exit(f"none of {', '.join(addresses)} answers on port 22: {cause}")


if __name__ == "__main__":
    main(sys.argv[1:])
