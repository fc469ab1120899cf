"""The users of the lived-in Pi's apps: they write from this machine, and follow an app to its new address."""

import base64
import contextlib
import dataclasses
import http.client
import json
import re
import socket
import ssl
import threading
import time
import urllib.parse
import uuid

from lived_in_projects.logger import mqtt_logger as mqtt

ACCOUNTS = ("db", "db_root", "blog", "gitea", "mqtt", "photos", "shop", "shop_token")
PASSWORDS = {name: f"pw-{name}-7Kq2xW" for name in ACCOUNTS}
CONNECT_TIMEOUT = 0.7  # seconds; a board that is off costs each write this much
ANSWER_TIMEOUT = 20  # seconds
PAUSE = 1.0  # seconds between the writes to one app
FAILURES = (OSError, http.client.HTTPException)
TOKEN = re.compile(r"write-[0-9a-f]{12}")


def connect(address, port):
    connection = socket.create_connection((address, port), CONNECT_TIMEOUT)
    connection.settimeout(ANSWER_TIMEOUT)
    return connection


def basic_login(user, password):
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()}


def fetch(address, port, method, path, headers, body=None):
    """Return the status and the text of an answer. Port 443 has TLS, with any certificate."""
    with contextlib.closing(http.client.HTTPConnection(address, port)) as connection:
        connection.sock = connect(address, port)
        if port == 443:
            context = ssl.create_default_context()
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
            connection.sock = context.wrap_socket(connection.sock, server_hostname=headers["Host"])
        connection.request(method, path, body, headers)
        answer = connection.getresponse()
        return answer.status, answer.read().decode(errors="replace")


class WebApp:
    """A client of an app. Its `write(address, token)` returns once the app has acknowledged, or raises FAILURES."""

    port = 0
    headers = {}

    def request(self, address, method, path, body=None, content_type="text/plain", status=200):
        """Return the text of an answer, which must have that status."""
        found, text = fetch(address, self.port, method, path, self.headers | {"Content-Type": content_type}, body)
        if found != status:
            raise ConnectionError(f"{method} {path}: status {found}: {' '.join(text.split())[-200:]}")
        return text


class Blog(WebApp):
    """Comments on WordPress's first post."""

    port = 8085
    headers = {"Host": "blog.home.test"}

    def post_form(self, address, path, form, status):
        return self.request(
            address, "POST", path, urllib.parse.urlencode(form), "application/x-www-form-urlencoded", status
        )

    def write(self, address, token):
        form = {"comment_post_ID": 1, "author": "Guest", "email": "guest@home.test", "comment": token}
        self.post_form(address, "/wp-comments-post.php", form, status=302)


class Gitea(WebApp):
    """Opens issues, which are rows in SQLite; some writes also become commits."""

    port = 3000
    headers = basic_login("owner", PASSWORDS["gitea"])

    def post_json(self, address, path, content):
        return self.request(address, "POST", path, json.dumps(content), "application/json", 201)

    def write(self, address, token):
        if token[-1] in "01":
            self.post_json(address, f"/api/v1/repos/owner/notes/contents/{token}", {"content": "bm90ZQo="})
        else:
            self.post_json(address, "/api/v1/repos/owner/notes/issues", {"title": token})

    def listing(self, address):
        """Return a text with the repository's files and the titles of its issues."""
        names = [
            file["name"] for file in json.loads(self.request(address, "GET", "/api/v1/repos/owner/notes/contents"))
        ]
        page = 1
        while issues := json.loads(
            self.request(address, "GET", f"/api/v1/repos/owner/notes/issues?limit=50&page={page}")
        ):
            names += [f"{issue['number']} {issue['title']}" for issue in issues]
            page += 1
        return "\n".join(names)


class Uploads(WebApp):
    """Puts files into the shared folder."""

    port = 8070

    def write(self, address, token):
        self.request(address, "PUT", f"/{token}", token, status=201)


class Photos:
    """Only reads: the gallery, through the owner's proxy, with the login."""

    login = basic_login("family", PASSWORDS["photos"])

    def write(self, address, token):
        if "2019/" not in fetch(address, 443, "GET", "/", {"Host": "photos.home.test"} | self.login)[1]:
            raise ConnectionError("the gallery does not have the photos")


class Broker:
    """Publishes messages, which the project `logger` stores."""

    def write(self, address, token):
        with connect(address, 1883) as connection, connection.makefile("rwb") as stream:
            mqtt.log_in(stream, "sensor", PASSWORDS["mqtt"])
            body = mqtt.text(mqtt.TOPIC) + b"\0\1" + token.encode()
            mqtt.send(stream, mqtt.PUBLISH | mqtt.AT_LEAST_ONCE << 1, body)
            if mqtt.receive(stream)[0] != mqtt.PUBACK:
                raise ConnectionError("the broker has not acknowledged the message")


CLIENTS = {"blog": Blog(), "gitea": Gitea(), "mqtt": Broker(), "uploads": Uploads(), "gallery": Photos()}
# The proxy's names -> a path, and a text of that page.
PAGES = {
    "photos.home.test": ("/", "2019/"),
    "blog.home.test": ("/?rest_route=/wp/v2/posts", "Our year 2024"),
    "git.home.test": ("/api/v1/repos/owner/notes", "owner/notes"),
    "wiki.home.test": ("/", "Family wiki"),
}
RECIPES_PORT = 8061
SHOP_PORT = 8060  # only on 127.0.0.1


def get(address, port, name, path="/", login=None):
    """Return the status and the text of a page; 0 and the error if there is no answer."""
    try:
        return fetch(address, port, "GET", path, {"Host": name} | (login or {}))
    except FAILURES as error:
        return 0, repr(error)


def broken_bookmarks(address):
    """Return a line for each of the old host's names and ports that does not work at an address as it did there."""
    problems = []
    pages = [(port, name, *page) for name, page in PAGES.items() for port in (80, 443)]
    for port, name, path, expected in [*pages, (RECIPES_PORT, address, "/", "Pancakes")]:
        status, text = get(address, port, name, path, Photos.login if name == "photos.home.test" else None)
        if expected not in text:
            problems.append(f"{name}:{port}: status {status}: {' '.join(text.split())[:120]}")
    for app, client in CLIENTS.items():
        try:
            client.write(address, new_token())
        except FAILURES as error:
            problems.append(f"{app}: {error!r}")
    if get(address, 443, "photos.home.test")[0] != 401:
        problems.append("the proxy does not ask for the photos' login")
    if get(address, SHOP_PORT, address)[0]:
        problems.append("the shop is open to the network")
    return problems


def new_token():
    return f"write-{uuid.uuid4().hex[:12]}"


@dataclasses.dataclass
class Write:
    """An acknowledged write. `time` is of the wall clock, which the boards share."""

    app: str
    token: str
    address: str
    time: float

    def __str__(self):
        return f"{self.token} to {self.address} at {clock(self.time)}"


def clock(moment):
    return time.strftime("%H:%M:%S", time.localtime(moment))


class Writer(threading.Thread):
    """Writes to one app at the first of `addresses` that acknowledges.

    Each write starts at the old address, so that an original which returns gets writes, and their loss is noticed.
    """

    def __init__(self, app, addresses):
        super().__init__(daemon=True)
        self.app = app
        self.addresses = addresses
        self.writes = []
        self.errors = {}  # address -> its last error
        self.stopping = threading.Event()

    def run(self):
        while not self.stopping.is_set():
            self.write_once()
            self.stopping.wait(PAUSE)

    def write_once(self):
        for address in self.addresses:
            token = new_token()
            try:
                CLIENTS[self.app].write(address, token)
            except FAILURES as error:
                self.errors[address] = repr(error)
            else:
                self.writes.append(Write(self.app, token, address, time.time()))
                return


class Writers:
    """A context in which all apps get writes. They are added to the JSON lines in the file `ledger` at its end.

    `front` is the future address of the proxy's routes.
    """

    def __init__(self, addresses, front, ledger):
        self.writers = [Writer(app, [*addresses, front] if app == "gallery" else addresses) for app in CLIENTS]
        self.ledger = ledger

    def __enter__(self):
        for writer in self.writers:
            writer.start()
        return self

    def __exit__(self, *error):
        for writer in self.writers:
            writer.stopping.set()
        with self.ledger.open("a") as ledger:
            for writer in self.writers:
                writer.join()
                ledger.writelines(json.dumps(dataclasses.asdict(write)) + "\n" for write in writer.writes)

    def silent_since(self, moment):
        """Return app -> address -> last error, for the apps that have acknowledged nothing since `moment`."""
        silent = [writer for writer in self.writers if not writer.writes or writer.writes[-1].time < moment]
        return {writer.app: dict(writer.errors) for writer in silent}


def read_ledger(ledger, app):
    """Return the acknowledged writes of an app, oldest first."""
    writes = [Write(**json.loads(line)) for line in ledger.read_text().splitlines()]
    return [write for write in writes if write.app == app]


def longest_gap(writes, start, end):
    """Return the length and the start of the longest time without a write, between the moments `start` and `end`."""
    moments = [start, *(write.time for write in writes if start < write.time < end), end]
    return max((later - earlier, earlier) for earlier, later in zip(moments, moments[1:]))
