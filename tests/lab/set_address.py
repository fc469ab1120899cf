"""Runs the address and host name steps of the bootstrap on one node: `set_address.py SITE NODE LOG [OPTION]`.

test_network_stacks.py needs these steps many times, in a process that it can kill, and without installing Salt.
OPTION is --dry-run or --reboot. Prints the changes; exits with 1 if a step fails.
"""

import signal
import sys
from pathlib import Path

from omega.board.hostname import Hostname
from rpiomega.errors import NodeError
from rpiomega.remote import reach
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Pool, Settings
from rpiomega.setup import static_address
from rpiomega.setup.reboot import reboot
from rpiomega.site import load

SSH_TIMEOUT = 20


def set_address(site_file, name, log, options):
    def on_event(event):
        log(event)
        if event["event"] == "done" and event["status"] != "ok":
            print(f"changed: {event['step']}", *event["diff"], sep="\n")

    site, dry_run = load(site_file), "--dry-run" in options
    node, users = site.nodes[name], site.users
    with Pool(Settings(users.admin, identity=Path(users.identity), known_hosts=Path(users.known_hosts))) as pool:
        remote = reach.connected(pool, site, name, SSH_TIMEOUT, log)
        step = static_address.step(site, node, site_file.parent)
        remote, summary = static_address.configure(remote, on_event, step, dry_run)
        print(summary)
        addresses = {other.name: other.address for other in site.nodes.values()}
        Node(remote, on_event).steps([Hostname(name, site.cluster, addresses)], dry_run)
        if "--reboot" in options:
            reboot(remote, node)


def main(site_file, name, log_file, *options):
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # closes the SSH connections
    with open(log_file, "a", buffering=1, encoding="utf-8") as log:
        try:
            set_address(Path(site_file), name, lambda entry: print(entry, file=log), options)
        except NodeError as error:
            sys.exit(str(error))


if __name__ == "__main__":
    main(*sys.argv[1:])
