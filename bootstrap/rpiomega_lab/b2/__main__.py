"""Run the stand-in for B2 as a program: `python -m rpiomega_lab.b2 --admin-key-file FILE --data-file FILE`."""

from __future__ import annotations

import argparse
import os
import signal
import sys
from pathlib import Path

from rpiomega_lab.b2.server import Server, new_key


def main() -> int:
    """Serve until a signal. The account's key is read from the file, or generated and written to it (mode 0600)."""
    parser = argparse.ArgumentParser(prog="python -m rpiomega_lab.b2", description=__doc__)
    parser.add_argument("--address", default="127.0.0.1", help="Address to listen on (default: %(default)s).")
    parser.add_argument("--port", type=int, default=0, help="Port to listen on (default: a free port).")
    parser.add_argument("--url", default="", help="The URL that clients use, if it differs.")
    parser.add_argument("--admin-key-file", required=True, type=Path, help="File of the account's key.")
    parser.add_argument("--data-file", required=True, type=Path, help="Keeps the account from one run to the next.")
    arguments = parser.parse_args()
    key_id, key = _key(arguments.admin_key_file)
    server = Server(arguments.address, arguments.port, arguments.url, key_id, key)
    if arguments.data_file.exists():
        server.load(arguments.data_file)
    print(f"stand-in for B2 at {server.url}; key in {arguments.admin_key_file}", flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        server.serve_forever()
    except KeyboardInterrupt:
        server.dump(arguments.data_file)
        server.server_close()
    return 0


def _key(path: Path) -> tuple[str, str]:
    if not path.exists():
        key_id, key = new_key()
        handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with open(handle, "w", encoding="utf-8") as file:
            file.write(f'key_id: "{key_id}"\nkey: "{key}"\n')
    fields = dict(line.split(": ", 1) for line in path.read_text(encoding="utf-8").splitlines() if ": " in line)
    return fields["key_id"].strip('"'), fields["key"].strip('"')


if __name__ == "__main__":
    sys.exit(main())
