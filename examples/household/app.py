"""The household's apps, in the standard library. Each serves HTTP on port 8000.

app.py sqlite FILE, app.py postgres HOST    a store that writes all the time
    GET /                {"ticks": number of its own writes, "entries": {id: value}}
    POST /ID/VALUE       adds an entry; answers after the commit
app.py files FOLDER                         the same with a file for each entry, and without writes of its own
app.py web STORE...                         the API; with the variable NODES the front end, which calls the API
    GET /                its hostname and the stores' ticks; /STORE/... is passed on to that store
"""

import base64
import contextlib
import hashlib
import hmac
import json
import os
import re
import secrets
import signal
import socket
import sqlite3
import struct
import sys
import threading
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

API_PORT = 8081  # published by compose.yml
SLOTS = 2000  # rows of 1 kB that the writer overwrites in turn, so the database stops growing


class SQLite:
    """A database file in WAL mode."""

    pause = 0.05  # seconds between two writes

    def __init__(self, path):
        self.connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
        self.connection.execute("PRAGMA journal_mode=WAL")

    def query(self, sql):
        """Run one statement and return its rows."""
        # Only entries wait for the disk: they are acknowledged.
        self.connection.execute(f"PRAGMA synchronous={'FULL' if 'entries' in sql else 'NORMAL'}")
        if sql.startswith("SELECT id") and (found := self.query("PRAGMA integrity_check")) != [("ok",)]:
            raise sqlite3.DatabaseError(found)
        return self.connection.execute(sql).fetchall()


class Postgres:
    """A minimal client of PostgreSQL (postgresql.org/docs/17/protocol.html); a real app would use a driver."""

    pause = 0.5

    def __init__(self, host):
        self.host = host
        self.stream = None

    def query(self, sql):
        """Run one statement and return its rows; after an error the next call connects again."""
        try:
            if not self.stream:
                self._connect()
            self._send(b"Q", sql.encode() + b"\0")
            return [self._row(body) for kind, body in self._receive(b"Z") if kind == b"D"]
        except Exception:
            self.stream = None
            raise

    def _connect(self):
        """Log in with SCRAM-SHA-256 (RFC 5802)."""
        self.stream = socket.create_connection((self.host, 5432), 5).makefile("rwb")
        self._send(b"", b"\0\3\0\0user\0postgres\0database\0app\0\0")
        self._receive(b"R")
        first = f"n=,r={secrets.token_hex(12)}"
        self._send(b"p", b"SCRAM-SHA-256\0" + struct.pack("!i", len(first) + 3) + f"n,,{first}".encode())
        challenge = self._receive(b"R")[-1][1][4:].decode()
        fields = dict(field.split("=", 1) for field in challenge.split(","))
        password = Path("/run/secrets/db_password").read_bytes().strip()
        salted = hashlib.pbkdf2_hmac("sha256", password, base64.b64decode(fields["s"]), int(fields["i"]))
        key = hmac.digest(salted, b"Client Key", "sha256")
        final = f"c=biws,r={fields['r']}"
        signature = hmac.digest(hashlib.sha256(key).digest(), f"{first},{challenge},{final}".encode(), "sha256")
        self._send(b"p", f"{final},p=".encode() + base64.b64encode(bytes(a ^ b for a, b in zip(key, signature))))
        self._receive(b"Z")

    def _send(self, kind, body):
        self.stream.write(kind + struct.pack("!i", len(body) + 4) + body)
        self.stream.flush()

    def _receive(self, last):
        messages = []
        while not messages or messages[-1][0] != last:
            kind, length = struct.unpack("!ci", self.stream.read(5))
            messages.append((kind, self.stream.read(length - 4)))
            if kind == b"E":
                raise OSError(messages[-1][1].replace(b"\0", b" ").decode())
        return messages

    @staticmethod
    def _row(body):
        row = []
        rest = body[2:]
        while rest:
            end = 4 + int.from_bytes(rest[:4], "big")
            row = [*row, rest[4:end].decode()]
            rest = rest[end:]
        return row


class Store:
    """Entries and a busy writer in one database."""

    def __init__(self, database):
        self.database = database
        self.lock = threading.Lock()
        threading.Thread(target=self._write, daemon=True).start()

    def answer(self, method, path):
        """Return the answer to a request."""
        if method == "POST":
            key, value = re.fullmatch(r"/(\w+)/(\w+)", path).groups()
            return self._query(f"INSERT INTO entries VALUES ('{key}', '{value}') ON CONFLICT DO NOTHING")
        return {"ticks": self._ticks(), "entries": dict(self._query("SELECT id, value FROM entries"))}

    def _query(self, sql):
        with self.lock:
            return self.database.query(sql)

    def _ticks(self):
        return int(self._query("SELECT coalesce(max(n), 0) FROM ticks")[0][0])

    def _write(self):
        tick = None
        while True:
            try:
                if tick is None:
                    self._query("CREATE TABLE IF NOT EXISTS entries (id text PRIMARY KEY, value text)")
                    self._query("CREATE TABLE IF NOT EXISTS ticks (slot int PRIMARY KEY, n bigint, filler text)")
                    tick = self._ticks()
                tick += 1
                self._query(
                    f"INSERT INTO ticks VALUES ({tick % SLOTS}, {tick}, '{secrets.token_hex(500)}') "
                    "ON CONFLICT (slot) DO UPDATE SET n = excluded.n, filler = excluded.filler"
                )
                time.sleep(self.database.pause)
            except Exception as error:  # noqa: BLE001 - the database may come back
                print(repr(error), flush=True)
                time.sleep(2)


class Files:
    """Entries as uploaded files."""

    def __init__(self, folder):
        self.folder = Path(folder)

    def answer(self, method, path):
        """Return the answer to a request."""
        if method != "POST":
            return {"ticks": 0, "entries": {file.name: file.read_text() for file in self.folder.iterdir()}}
        key, value = re.fullmatch(r"/(\w+)/(\w+)", path).groups()
        (self.folder / key).write_text(value)
        for written in (self.folder / key, self.folder):
            os.fsync(handle := os.open(written, os.O_RDONLY))
            os.close(handle)
        return []


class Web:
    """The API reaches the stores by their names. The front end reaches the API's port on one of NODES."""

    def __init__(self, stores):
        self.stores = stores
        self.nodes = os.environ.get("NODES", "").split()

    def answer(self, method, path):
        """Return the answer to a request."""
        store, _, rest = path[1:].partition("/")
        if store not in self.stores:
            ticks = {name: self.answer("GET", f"/{name}")["ticks"] for name in self.stores}
            return {"web": socket.gethostname(), "ticks": ticks}
        try:
            url = f"http://{self._api_node()}:{API_PORT}{path}" if self.nodes else f"http://{store}:8000/{rest}"
            with urllib.request.urlopen(urllib.request.Request(url, method=method), timeout=8) as response:
                return json.load(response)
        except OSError as error:
            raise OSError(f"{store}: {error.read().decode() if hasattr(error, 'read') else error}") from None

    def _api_node(self):
        for node in self.nodes:
            with contextlib.suppress(OSError), socket.create_connection((node, API_PORT), 1):
                self.nodes = sorted(self.nodes, key=lambda other: other != node)  # the next request tries it first
                return node
        raise OSError("no node has the API")


class Handler(BaseHTTPRequestHandler):
    """Sends the app's answer as JSON, or its error with status 503."""

    def do_GET(self):
        """Answer a request."""
        try:
            status = 200
            body = json.dumps(self.server.app.answer(self.command, self.path))
        except Exception as error:  # noqa: BLE001 - whatever it is, the client shall see it
            status = 503
            body = str(error)
        self.send_response(status)
        self.end_headers()
        self.wfile.write(body.encode() + b"\n")

    do_POST = do_GET


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    kind, *arguments = sys.argv[1:]
    server = ThreadingHTTPServer(("", 8000), Handler)
    if kind in ("sqlite", "postgres"):
        server.app = Store({"sqlite": SQLite, "postgres": Postgres}[kind](*arguments))
    else:
        server.app = Web(arguments) if kind == "web" else Files(*arguments)
    server.serve_forever()
