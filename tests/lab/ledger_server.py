"""The program in the images of ledger.py. Like Gitea or Jellyfin, it is unforgiving about its data.

Each release converts the data in place, and none starts on newer or half-converted data. The image sets RELEASE, a
number; DATA, a directory; and BEHAVIOUR. With POSTGRES, a host name, all entries are in PostgreSQL too.
"""

import contextlib
import http.server
import itertools
import json
import os
import socket
import sqlite3
import struct
import sys
import time
from pathlib import Path

RELEASE = int(os.environ["RELEASE"])
BEHAVIOUR = os.environ["BEHAVIOUR"]
DATA = Path(os.environ["DATA"])
SLOW_MIGRATION = 40  # seconds
LARGEST_DISK = 5 * 2**30  # bytes; a larger file system is not the test's own


def sqlite(statement):
    """Run a statement, and return the first column as text."""
    with contextlib.closing(sqlite3.connect(DATA / "ledger.db", isolation_level=None)) as database:
        database.execute("PRAGMA synchronous = EXTRA")
        return [str(row[0]) for row in database.execute(statement)]


def postgres(statement):
    """Like `sqlite`, for one column. The messages: postgresql.org/docs/current/protocol-message-formats.html."""

    def framed(body):
        return struct.pack("!I", len(body) + 4) + body

    rows = []
    with socket.create_connection((os.environ["POSTGRES"], 5432)) as link, link.makefile("rb") as answers:
        for request in (framed(b"\0\3\0\0user\0postgres\0\0"), b"Q" + framed(statement.encode() + b"\0")):
            link.sendall(request)
            kind = b""
            while kind != b"Z":
                kind, length = struct.unpack("!cI", answers.read(5))
                body = answers.read(length - 4)
                if kind == b"E":
                    raise OSError(body)
                if kind == b"D":
                    rows.append(body[6:].decode())
        link.sendall(b"X" + framed(b""))
    return rows


STORES = [sqlite, postgres] if "POSTGRES" in os.environ else [sqlite]


def execute(statement):
    return [store(statement) for store in STORES]


def formats():
    """Return the releases in whose format any part of the data is."""
    of_rows = itertools.chain(*execute("SELECT DISTINCT format FROM entries"))
    of_files = [path.suffix[1:] for path in DATA.glob("index.*")]
    return sorted({int(number) for number in (*of_rows, *of_files)})


def write_index():
    with open(DATA / f"index.{RELEASE}", "wb") as file:
        file.write(os.urandom(2**20))
        os.fsync(file.fileno())


def fill_disk():
    disk = os.statvfs(DATA)
    if disk.f_blocks * disk.f_frsize > LARGEST_DISK:
        return
    with open(DATA / "scratch", "wb") as file:
        for size in (2**20, 4096):
            with contextlib.suppress(OSError):
                while True:
                    os.posix_fallocate(file.fileno(), file.seek(0, os.SEEK_END), size)
    sys.exit("no space left on device")


def migrate(earlier):
    write_index()
    execute(f"UPDATE entries SET format = {RELEASE} WHERE name < '8'")
    print(f"half converted to {RELEASE}")
    if BEHAVIOUR == "crashes":
        sys.exit("the migration has failed")
    if BEHAVIOUR == "hangs":
        time.sleep(10**6)
    if BEHAVIOUR == "fills its disk":
        fill_disk()
    if BEHAVIOUR == "is slow":
        for _ in range(SLOW_MIGRATION):
            write_index()
            time.sleep(1)
    for number in earlier:
        (DATA / f"index.{number}").unlink()
    execute(f"UPDATE entries SET format = {RELEASE}")


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/entries":
            self.answer(200, formats=formats(), stores=execute("SELECT name FROM entries"))
        else:
            self.answer(500 if BEHAVIOUR == "answers 500" else 200)

    def do_POST(self):
        execute(f"INSERT INTO entries VALUES ('{bytes.fromhex(self.path[1:]).hex()}', {RELEASE})")
        self.answer(200)

    def answer(self, status, **content):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps({"release": RELEASE, **content}).encode())

    def log_message(self, *arguments):
        pass


def main():
    execute("CREATE TABLE IF NOT EXISTS entries (name text, format integer)")
    found = formats()
    if len(found) > 1 or max(found, default=0) > RELEASE:
        sys.exit(f"release {RELEASE} cannot read data in the formats {found}")
    if found != [RELEASE]:
        migrate(found)
    print(f"release {RELEASE} is ready")
    http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()


if __name__ == "__main__":
    main()
