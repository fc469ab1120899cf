"""
Client for Consul's HTTP API: py-consul with short timeouts, a token on every request and a single error type.

It works around these properties of py-consul 1.8:

- Its timeout is 30 s, so a frozen agent would block a Salt job that long. Here a request ends within `timeout` seconds
  (default 3), and the error distinguishes a frozen agent from a cluster without a leader. An agent without a leader
  holds a request for 7 s before it answers 500 (measured on 1.8.7).
- Its `txn` sends no token, nor do its session calls before 1.6. These use `Client.request`, a thin wrapper around its
  HTTP layer.
- CONSUL_HTTP_TOKEN overrides the caller's token, and requests reads proxies and .netrc from the environment
  (`trust_env`). Both are disabled: only the arguments determine a request.
- It cannot connect to a Unix socket, which is the only address of the local agent. `omega.cluster.consul.transport`
  adds that.

The outcome of a write that timed out is unknown, because the agent may still forward it. Read the key before writing
again, or use `put_cas`, which cannot be applied twice.
"""

from __future__ import annotations

import base64
import importlib.machinery
import importlib.util
import json as jsonlib
import sys
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from types import ModuleType
from typing import TYPE_CHECKING, Any, NamedTuple, cast
from urllib.parse import unquote, urlsplit

from omega.system import consul_agent, files, formats, layout
from omega.system import pillar as salt_pillar
from omega.system.errors import ClassifiedFailure
from omega.system.polling import TimedOut, transient, until
from omega.system.timer import MAX_EXTENSION, Timer

if TYPE_CHECKING:
    import builtins

    import requests

DEFAULT_PORT = 8500
LOOPBACK_HOSTS = ("127.0.0.1", "localhost", "[::1]")
UNIX = "unix://"
DEFAULT_TIMEOUT = 3.0
PROBE_TIMEOUT = 1.0
CONNECT_TIMEOUT = 1.0
SLOW_WRITE_TIMEOUT = 10.0  # used after a request to a responsive agent timed out: the servers have slow SD cards
MIN_TTL = 10  # seconds; Consul's limit for a session
MAX_ERROR_LENGTH = 300
MEMBER_ALIVE = 1  # hashicorp/serf, serf/serf.go: StatusAlive
NO_LEADER_ERRORS = ("No cluster leader", "leadership lost", "not the leader", "no leader")
# Consul answers these invalid requests with 500 instead of 400 (source of 1.8.7). They must not be retried.
CLIENT_ERRORS = (
    "Invalid ",
    "invalid session",
    "invalid key name",  # since 1.22 (agent/kvs_endpoint.go: validateKVKey)
    "No such ",
    "Failed to parse",
    "already exists",
    "already in use",
    "Scripts are",
)
HINTS = {
    "unreachable": f"check the Consul agent on this node (docker logs {consul_agent.CONTAINER})",
    "timeout": f"check the Consul agent on this node (docker logs {consul_agent.CONTAINER}), then run again",
    "no_leader": "bring back enough Consul servers for a quorum, then run again",
    "denied": "check this node's token and its policy, then run `sudo salt-call state.apply consul` on the master",
}


class ConsulError(ClassifiedFailure):
    """
    A Consul request failed. The message is one line with the agent, action, cause and hint, and never has a token.

    `kind` is one of:

    - "unreachable": no connection to the agent, or a 5xx response
    - "no_leader": the servers have no quorum, or a client agent reaches none of them
    - "timeout": no response in time
    - "denied": the token was rejected (401, 403)
    - "not_found", "bad_request"
    - "conflict": the condition of a write was not met
    - "lost": a lock or its session has ended
    - "missing": py-consul is not installed
    """

    TRANSIENT = frozenset({"unreachable", "no_leader", "timeout"})


def transient_or_denied(error: BaseException) -> bool:
    """Return whether to retry during startup, when the master may not have registered the node's token yet."""
    return transient(error) or denied(error)


def denied(error: BaseException) -> bool:
    """Return whether Consul rejected the token."""
    return isinstance(error, ConsulError) and error.kind == "denied"


class KeyValueEntry(NamedTuple):
    """An entry of the key/value store."""

    key: str
    value: bytes
    modify_index: int
    session: str | None = None  # the session that holds the lock on this key

    @classmethod
    def from_api(cls, item: Mapping[str, Any]) -> KeyValueEntry:
        """Build an Entry from an item of Consul's response."""
        value = item.get("Value") or b""
        if isinstance(value, str):
            value = base64.b64decode(value)
        return cls(item["Key"], value, item["ModifyIndex"], item.get("Session") or None)

    def text(self) -> str:
        """Return the value as text."""
        return self.value.decode("utf-8", "replace")

    def json(self) -> Any:
        """Parse the value as JSON; raise ConsulError("bad_request") if it is invalid."""
        try:
            return jsonlib.loads(self.value)
        except (ValueError, RecursionError) as error:
            raise ConsulError("bad_request", f"Consul key {self.key}: not JSON ({error})") from None

    def document(self) -> dict[str, Any]:
        """Parse the value as a JSON object; raise ConsulError("bad_request") if it is anything else."""
        data = self.json()
        if not isinstance(data, dict):
            raise ConsulError("bad_request", f"Consul key {self.key}: expected a JSON object")
        return data

    def content(self, kind: formats.Format) -> dict[str, Any]:
        """Like `document`, for a value with a version. Raise ConsulError("bad_request") for that of a later release."""
        try:
            return kind.read(self.document(), f"Consul key {self.key}")
        except formats.NewerFormat as error:
            raise ConsulError("bad_request", str(error)) from None


def load_library() -> ModuleType:
    """
    Import py-consul's package `consul`; raise ConsulError("missing") if it is not installed.

    Salt adds its module directories to sys.path, so a plain `import consul` can find an execution module of that name,
    including ours. Only a package is accepted.
    """
    module = sys.modules.get("consul")
    if not hasattr(module, "Consul"):
        module = _find_package("consul")
    if module is None or not hasattr(module, "Consul") or importlib.util.find_spec("consul.exceptions") is None:
        raise ConsulError(
            "missing",
            "py-consul is missing: run `rpiomega bootstrap` for this node, or install py-consul (not python-consul, "
            "which has the same import name) for the Python that runs Salt",
        )
    return module


def _find_package(name: str) -> ModuleType | None:
    for entry in sys.path:
        spec = importlib.machinery.PathFinder.find_spec(name, [entry])
        if spec and spec.loader and spec.origin and spec.submodule_search_locations:
            module = importlib.util.module_from_spec(spec)
            sys.modules[name] = module
            spec.loader.exec_module(module)
            return module
    return None


def encode(value: object) -> bytes:
    """Serialize a value: bytes unchanged, a string as UTF-8, anything else as JSON with sorted keys."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode()
    return jsonlib.dumps(value, sort_keys=True).encode()


def connect(url: str | None = None, token: str | None = None, timeout: float = DEFAULT_TIMEOUT) -> Client:
    """
    Create a client. No request is sent yet.

    :param url: ``unix:///PATH`` or ``http[s]://HOST:PORT``; default: the local agent's socket. Other formulas name the
        local agent by Consul's usual address, http://127.0.0.1:8500, so that also means the socket
    :param token: a SecretID, or None for the anonymous token
    :param timeout: request timeout in seconds
    :raises ConsulError: "bad_request" for an invalid URL or timeout, "missing" without py-consul
    """
    return Client(url or consul_agent.URL, token or None, timeout)


def read_identity() -> tuple[str, str]:
    """Return this node's (name, token) from its agent's configuration, for code without a pillar. Raise ConsulError."""
    try:
        config = jsonlib.loads(files.read(consul_agent.CONFIG) or "")
        return config["node_name"], config["acl"]["tokens"]["agent"]
    except (OSError, ValueError, LookupError, TypeError):
        # Without a token, Consul would list no keys instead of failing.
        raise ConsulError("denied", f"{consul_agent.CONFIG} is missing or damaged", "rpiomega apply") from None


def of_master() -> Client:
    """Create a client with the management token of the master's secrets. Raise ConsulError on any other node."""
    token = (files.read(layout.CONSUL_MANAGEMENT_TOKEN) or "").strip()
    if not token:
        cause = f"Consul's management token {layout.CONSUL_MANAGEMENT_TOKEN} is missing"
        raise ConsulError("denied", cause, "only the master has it: run `rpiomega apply`")
    return connect(token=token)


def from_salt(opts: Mapping[str, Any] | None, pillar: Mapping[str, Any] | None, token: str | None = None) -> Client:
    """Create a client for the formula's own work: the node's agent, and by default the node's token."""
    return connect(own_url(opts, pillar), token or _node_token(pillar), _timeout(opts, pillar))


def management(opts: Mapping[str, Any] | None, pillar: Mapping[str, Any] | None) -> Client:
    """
    Like `from_salt`, but with the management token on the master, the only node that has it.

    Consul accepts the management token before the nodes' tokens are registered.
    """
    return from_salt(opts, pillar, salt_pillar.management_token(pillar))


def for_owner(
    opts: Mapping[str, Any] | None, pillar: Mapping[str, Any] | None, url: str | None = None, token: str | None = None
) -> Client:
    """
    Create a client for the owner's call of a `consul` function. Nothing else reads `consul.url` and `consul.token`.

    In order of precedence: the arguments; those settings (or a mapping `consul`) in the minion configuration; the same
    keys in the pillar; the node's agent and token. Another agent does not get the node's token.
    """
    url = url or _setting(opts, pillar, "url") or own_url(opts, pillar)
    token = token or _setting(opts, pillar, "token")
    if not token and is_own_agent(opts, pillar, url):
        token = _node_token(pillar)
    return connect(url, token, _timeout(opts, pillar))


def own_url(opts: Mapping[str, Any] | None, pillar: Mapping[str, Any] | None) -> str:
    """Return the URL of the node's agent: its socket, unless the setting `rpiomega.consul_url` names a test's agent."""
    return salt_pillar.setting(opts, pillar, "rpiomega.consul_url") or consul_agent.URL


def is_own_agent(opts: Mapping[str, Any] | None, pillar: Mapping[str, Any] | None, url: str) -> bool:
    """Return whether `url` is that of the node's agent, which alone may get the cluster's tokens."""
    return _normalize_url(url) == _normalize_url(own_url(opts, pillar))


def _timeout(opts: Mapping[str, Any] | None, pillar: Mapping[str, Any] | None) -> Any:
    return _setting(opts, pillar, "timeout") or DEFAULT_TIMEOUT


def _setting(opts: Mapping[str, Any] | None, pillar: Mapping[str, Any] | None, name: str) -> Any:
    for source in (opts or {}, pillar or {}):
        section = source.get("consul")
        value = source.get(f"consul.{name}") or (section.get(name) if isinstance(section, dict) else None)
        if value:
            return value
    return None


def _node_token(pillar: Mapping[str, Any] | None) -> str | None:
    secrets = salt_pillar.secrets(pillar)
    return (secrets.get("consul") or {}).get("token")


def _normalize_url(url: str) -> str:
    """Return the URL to connect to; see `connect`."""
    if url.startswith(f"{UNIX}/"):
        return url
    scheme, host, port = _parse_url(url)
    if scheme == "http" and host in LOOPBACK_HOSTS and port == DEFAULT_PORT:
        return consul_agent.URL
    return f"{scheme}://{host}:{port}"


def _parse_url(url: str) -> tuple[str, str, int]:
    """Return (scheme, host, port); an IPv6 host is in brackets."""
    try:
        parts = urlsplit(url if "//" in url else f"http://{url}")
        scheme = parts.scheme
        host = parts.hostname
        port = parts.port or DEFAULT_PORT
    except ValueError:  # invalid port, or a missing bracket
        scheme = ""
        host = None
    if scheme not in ("http", "https") or not host:
        raise ConsulError("bad_request", f"Consul URL {url!r}: expected http://HOST:PORT or unix:///PATH")
    return scheme, f"[{host}]" if ":" in host else host, port


def _check_path(url: str) -> None:
    """
    Reject a path that normalization would change.

    urllib3 resolves `.` and `..` (RFC 3986, 5.2.4) and Consul merges slashes. The key `a/../b` would become `b`, and
    `../agent/leave` would reach another endpoint.
    """
    path = unquote(urlsplit(url).path)
    if any(part in ("", ".", "..") for part in path.split("/")[1:-1]) or path.endswith(("/.", "/..")):
        name = path.partition("/v1/")[2]
        raise ConsulError("bad_request", f"Consul {name}: a path segment must not be empty, `.` or `..`; rename it")


def _parse_timeout(timeout: float | str) -> float:
    try:
        seconds = float(timeout)
    except (TypeError, ValueError):
        seconds = 0
    if not seconds > 0:
        raise ConsulError("bad_request", f"Consul timeout {timeout!r}: expected a positive number of seconds")
    return seconds


class Client:
    """A connection to one Consul agent; see `connect`. It is not thread-safe: give each thread a `clone`."""

    def __init__(self, url: str, token: str | None, timeout: float) -> None:
        library = load_library()
        import requests  # a dependency of py-consul

        self.url = _normalize_url(url)
        self._is_unix = self.url.startswith(UNIX)
        # py-consul needs a host even for a socket. This one never resolves (RFC 6761).
        scheme, host, port = _parse_url("consul.invalid" if self._is_unix else self.url)
        self.timeout = _parse_timeout(timeout)
        self._token = token
        self.slow = False  # whether writes use SLOW_WRITE_TIMEOUT
        # Whether a timeout sets `slow`. A held lock disables this, because its TTL was computed from the timeouts.
        self.adaptive = True
        self._requests = requests
        self._errors = importlib.import_module("consul.exceptions")
        self.api = library.Consul(host, port, None, scheme)
        self.api.token = token
        self._install_session(self.timeout)

    def __repr__(self) -> str:
        return f"<Consul {self.url}>"

    def clone(self, timeout: float | None = None, token: str | None = None) -> Client:
        """Return a copy with its own connection and, optionally, another timeout (seconds) or token."""
        copy = Client(self.url, token or self._token, timeout or self.timeout)
        copy.slow = self.slow
        copy.adaptive = self.adaptive
        return copy

    def _install_session(self, timeout: float) -> None:
        """Enforce the timeout in the HTTP session, which all requests of all py-consul versions pass through."""
        client = self

        class Session(self._requests.Session):  # type: ignore[name-defined,misc]  # requests is imported lazily
            def request(self, method: str, url: str, **kwargs: Any) -> Any:
                _check_path(url)
                seconds = max(timeout - PROBE_TIMEOUT, timeout / 2)  # leave time for the probe in `_timeout_error`
                if client.slow and method.upper() != "GET":
                    seconds = max(seconds, SLOW_WRITE_TIMEOUT)
                # The first value also limits the upload, of which a Unix socket buffers little.
                connect_timeout = seconds if client._is_unix else min(CONNECT_TIMEOUT, timeout)
                kwargs["timeout"] = (connect_timeout, seconds)
                timer = Timer(extend=client.adaptive)
                try:
                    return super().request(method, url, **kwargs)
                except client._requests.exceptions.ReadTimeout:
                    client.slow = client.slow or timer.busy()
                    if method.upper() != "GET" or not timer.busy():
                        raise
                # The node is busy, and a read is safe to repeat.
                kwargs["timeout"] = MAX_EXTENSION * seconds
                return super().request(method, url, **kwargs)

        self.api.http.session = Session()
        self._route_to_agent(self.api.http.session)

    def _route_to_agent(self, session: requests.Session) -> None:
        """Make `session` connect directly to the agent: through no proxy, and to its socket if it has one."""
        from omega.cluster.consul import transport

        session.trust_env = False
        if self._is_unix:
            session.mount("http://", transport.UnixAdapter(self.url.removeprefix(UNIX)))

    # -- requests and errors -------------------------------------------------------------------------------

    def call(self, action: str, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call a py-consul function and convert its errors to a ConsulError that names `action`."""
        try:
            return function(*args, **kwargs)
        except self._requests.exceptions.ConnectTimeout:
            raise self._error("unreachable", action, "connection timed out") from None
        except self._requests.exceptions.Timeout:
            raise self._timeout_error(action) from None
        except self._requests.exceptions.RequestException as error:
            raise self._error("unreachable", action, f"cannot reach the agent ({type(error).__name__})") from None
        except self._errors.ACLPermissionDenied as error:
            raise self.failure(action, 403, str(error)) from None
        except self._errors.ACLDisabled as error:
            raise self.failure(action, 401, str(error)) from None
        except self._errors.NotFound as error:
            raise self.failure(action, 404, str(error)) from None
        except self._errors.ConsulException as error:
            code, _, body = str(error).partition(" ")
            raise self.failure(action, int(code) if code.isdigit() else 500, body) from None

    def request(
        self,
        method: str,
        path: str,
        params: dict[str, Any] | Iterable[tuple[str, Any]] = (),
        data: object = b"",
        action: str | None = None,
        accept: Container[int] = (200,),
        raw: bool = False,
    ) -> tuple[int, Any]:
        """
        Send an HTTP request, for endpoints and parameters that py-consul does not cover.

        :param method: get, put, post or delete
        :param path: unquoted; py-consul quotes it
        :param params: query parameters, as pairs or a mapping
        :param data: request body; anything other than bytes is sent as JSON
        :param action: describes the request in errors, such as "listing the nodes"
        :param accept: the expected status codes
        :param raw: return the body of a GET as bytes
        :return: (status code, parsed JSON body); the body is None if it is empty
        :raises ConsulError: the request failed or returned another status code
        """
        action = action or f"{method.upper()} {path}"
        params = list(params.items()) if isinstance(params, dict) else list(params)
        if not isinstance(data, bytes):
            data = jsonlib.dumps(data).encode()
        headers = self.api.prepare_headers()
        http = self.api.http
        if raw:  # py-consul before 1.8 decodes every body as text
            response = self.call(action, http.session.get, http.uri(path, params), headers=headers)
            code = response.status_code
            body = response.content
        else:
            kwargs = {"params": params, "headers": headers} | ({"data": data} if method in ("put", "post") else {})
            response = self.call(action, getattr(http, method), lambda unparsed: unparsed, path, **kwargs)
            code = response.code
            body = response.body
        if code not in accept:
            raise self.failure(action, code, body.decode("utf-8", "replace") if raw else body)
        if raw or not body:
            return code, body or None
        try:
            return code, jsonlib.loads(body)
        except ValueError:
            return code, body

    def failure(self, action: str, code: int, body: str) -> ConsulError:
        """Return the ConsulError for an error response."""
        body = " ".join(body.split())[:MAX_ERROR_LENGTH]
        if "ACL not found" in body:
            return self._error("denied", action, "the token is unknown to Consul (revoked, expired or not created yet)")
        if code in (401, 403) or "Permission denied" in body:
            token = "this token" if self._token else "the anonymous token (no token was given)"
            return self._error("denied", action, f"permission denied for {token}: {body}")
        if code == 404:
            return self._error("not_found", action, body or "not found")
        if code == 409:
            return self._error("conflict", action, body)
        # 429 is a rate limit, so it is transient (developer.hashicorp.com/consul/docs/agent/limits).
        if (code < 500 and code != 429) or any(text in body for text in CLIENT_ERRORS):
            return self._error("bad_request", action, f"HTTP {code}: {body}")
        if any(text in body for text in NO_LEADER_ERRORS):
            return self._error("no_leader", action, "Consul has no leader")
        if "No known Consul servers" in body:  # also while an overloaded node misses gossip probes
            return self._error("no_leader", action, "the agent reaches no Consul server")
        return self._error("unreachable", action, f"the agent returned HTTP {code}: {body}")

    def _timeout_error(self, action: str) -> ConsulError:
        """Probe the agent after a timeout. Return a "no_leader" error if it reports no leader, else "timeout"."""
        url = self.api.http.uri("/v1/status/leader")
        try:
            with self._requests.Session() as session:
                self._route_to_agent(session)
                response = session.get(url, timeout=PROBE_TIMEOUT)
        except self._requests.exceptions.RequestException:
            return self._error("timeout", action, f"the agent did not respond within {self.timeout:g} s")
        if response.ok and response.text.strip() in ("", '""'):
            return self._error("no_leader", action, "Consul has no leader")
        self.slow = self.slow or self.adaptive
        return self._error("timeout", action, "the request timed out, although the agent is responsive")

    def _error(self, kind: str, action: str, cause: str) -> ConsulError:
        message = f"{action}: {cause}"
        if self._token:
            message = message.replace(self._token, "[token]")
        return ConsulError(kind, message, HINTS.get(kind, ""), f"Consul at {self.url}")

    # -- keys ----------------------------------------------------------------------------------------------

    @staticmethod
    def _key(key: object) -> str:
        """Validate a key. Salt's command line parses `2024` as an int, which is harmless, but `1.10` as 1.1."""
        if isinstance(key, (bool, float)):
            cause = f"Consul key {key!r} was parsed as a number or boolean"
            raise ConsulError("bad_request", cause, "quote it twice: key='\"1.10\"'")
        text = "" if key is None else str(key)
        if not text or text.startswith("/"):
            raise ConsulError("bad_request", f"Consul key {key!r} must not be empty or start with a slash")
        return text

    def get(self, key: str, stale: bool = False) -> KeyValueEntry | None:
        """
        Read a key; return None if it does not exist.

        Reads are consistent, because a deposed leader may still answer in Consul's default mode.

        :param stale: allow a stale read, which works without a leader
        """
        mode = "stale" if stale else "consistent"
        _, item = self.call(f"reading key {key}", self.api.kv.get, self._key(key), consistency=mode)
        return KeyValueEntry.from_api(item) if item else None

    def list(self, prefix: str, stale: bool = False) -> builtins.list[KeyValueEntry]:
        """Read all keys with `prefix`, sorted. Consul omits keys that the token may not read."""
        mode = "stale" if stale else "consistent"
        _, items = self.call(f"listing {prefix}", self.api.kv.get, prefix, recurse=True, consistency=mode)
        return [KeyValueEntry.from_api(item) for item in items or []]

    def put(
        self, key: str, value: object, flags: int | None = None, acquire: str | None = None, release: str | None = None
    ) -> bool:
        """Write a key. Return False if the session `acquire` or `release` cannot acquire or release its lock."""
        options = {"flags": flags, "acquire": acquire, "release": release}
        return bool(self.call(f"writing key {key}", self.api.kv.put, self._key(key), encode(value), **options))

    def put_cas(self, key: str, value: object, index: int, flags: int | None = None) -> bool:
        """Write a key if it has the ModifyIndex `index` (0: if it does not exist). Return whether it was written."""
        action = f"writing key {key} at index {index}"
        return bool(self.call(action, self.api.kv.put, self._key(key), encode(value), cas=int(index), flags=flags))

    def delete(self, key: str, recurse: bool = False, index: int | None = None) -> bool:
        """Delete a key, or with `recurse` a prefix. Return False if `index` is given and is not its ModifyIndex."""
        if index is not None and int(index) < 1:
            raise ConsulError("bad_request", f"deleting Consul key {key}: index must be greater than 0")
        action = f"deleting key {key}"
        return bool(self.call(action, self.api.kv.delete, self._key(key), recurse=recurse or None, cas=index))

    def txn(self, ops: Sequence[dict[str, Any]]) -> builtins.list[KeyValueEntry]:
        """
        Apply up to 64 operations atomically.

        :param ops: such as ``[{"verb": "cas", "key": "k", "value": b"...", "index": 7}]``. Verbs: set, cas, lock,
            unlock, get, get-tree, check-index, check-session, check-not-exists, delete, delete-tree, delete-cas
        :return: the entries that the operations return, in order
        :raises ConsulError: "conflict", naming the failed operation; "denied" for a missing permission, which Consul
            also reports as 409
        """
        body = [{"KV": _txn_operation(op)} for op in ops]
        # Consul treats a transaction of only checks and gets as a read (agent/txn_endpoint.go).
        params = [("consistent", "1")]
        action = "transaction on " + ", ".join(sorted({str(op["key"]) for op in ops}))
        code, response = self.request("put", "/v1/txn", params, body, action, accept=(200, 409))
        if code == 200:
            return [
                KeyValueEntry.from_api(item["KV"]) for item in (response or {}).get("Results") or [] if item.get("KV")
            ]
        errors = response.get("Errors") or [] if isinstance(response, dict) else []
        details = [(ops[item["OpIndex"]], item.get("What", "")) for item in errors]
        cause = "; ".join(f"{op['verb']} {op['key']}: {text}" for op, text in details) or str(response)
        raise self.failure(action, 409, cause)

    # -- sessions ------------------------------------------------------------------------------------------

    def session_create(
        self,
        name: str,
        ttl: float = 15,
        lock_delay: float = 15,
        behavior: str = "release",
        node: str | None = None,
        checks: Sequence[str] | None = None,
    ) -> str:
        """
        Create a session and return its ID.

        :param ttl: seconds (10 to 86400), or 0 for no limit. It expires one to two TTLs after its last renewal
        :param lock_delay: seconds (0 to 60) in which its keys cannot be locked after it ended without a release
        :param behavior: "release" or "delete" its keys when it ends
        :param node: default: the agent's node
        :param checks: health checks whose failure invalidates it; default: serfHealth
        """
        body: dict[str, Any] = {"Name": str(name), "LockDelay": f"{lock_delay:g}s", "Behavior": behavior}
        if ttl:
            body["TTL"] = f"{ttl:g}s"
        if node:
            body["Node"] = node
        if checks is not None:
            body["Checks"] = checks
        _, response = self.request("put", "/v1/session/create", data=body, action=f"creating session {name}")
        return response["ID"]

    def session_renew(self, session: str) -> None:
        """Restart the TTL of a session; raise ConsulError("lost") if the session has ended."""
        code, _ = self.request("put", f"/v1/session/renew/{session}", action="renewing the session", accept=(200, 404))
        if code == 404:
            raise ConsulError("lost", f"Consul at {self.url}: session {session} has expired or was destroyed")

    def session_destroy(self, session: str) -> None:
        """Destroy a session. Release its keys first to avoid the lock-delay."""
        self.request("put", f"/v1/session/destroy/{session}", action="destroying the session")

    def session_info(self, session: str) -> dict[str, Any] | None:
        """Return a session as Consul describes it, or None if it does not exist."""
        params = [("consistent", "1")]
        _, sessions = self.request("get", f"/v1/session/info/{session}", params, action="reading the session")
        return sessions[0] if sessions else None

    # -- cluster -------------------------------------------------------------------------------------------

    def leader(self) -> str | None:
        """Return the address of the Raft leader, or None if the agent knows of none."""
        return self.request("get", "/v1/status/leader")[1] or None

    def alive(self) -> set[str]:
        """
        Return the names of the nodes whose serfHealth check passes or that gossip reports as alive.

        Either is sufficient: a node can remove another node from the catalog, and must not be able to
        trigger a takeover that way. Only nodes that the token may read are listed.
        """
        action = "listing the live nodes"
        checks = self.request("get", "/v1/health/state/passing", [("consistent", "1")], action=action)[1] or []
        members = self.request("get", "/v1/agent/members", action=action)[1] or []
        # The real serfHealth is a node check. A service check with that ID is forged.
        passing = {check["Node"] for check in checks if check["CheckID"] == "serfHealth" and not check["ServiceID"]}
        return passing | {member["Name"] for member in members if member["Status"] == MEMBER_ALIVE}

    def wait_ready(self, timeout: float = 60.0, acl: bool = False) -> None:
        """
        Wait until the agent responds, the cluster has a leader and the token is valid. One consistent read proves this.

        A rejected token is retried too: on the first run, the master registers it during the wait.

        :param timeout: seconds
        :param acl: also wait for the ACL endpoints. Before 1.11, a server that has just started rejects them as "legacy
            mode" until it learns the leader's mode (seen on 1.8.7)
        :raises ConsulError: the last error, after `timeout`
        """

        def probe() -> bool:
            action = "waiting for readiness"
            self.request("get", "/v1/catalog/nodes", [("consistent", "1")], action=action)
            if acl:
                self.request("get", "/v1/acl/token/self", action=action)
            return True

        def failure(timed_out: TimedOut) -> ConsulError:
            return ConsulError(cast(ConsulError, timed_out.error).kind, f"{timed_out.error} (waited {timeout:g} s)")

        until(probe, timeout, retry_on=transient_or_denied, failure=failure)


def _txn_operation(op: dict[str, Any]) -> dict[str, Any]:
    """Translate a transaction operation to the fields of Consul's API."""
    fields = {"verb": "Verb", "key": "Key", "index": "Index", "session": "Session", "flags": "Flags"}
    if not isinstance(op, dict):
        raise ConsulError("bad_request", f"Consul transaction: {op!r} is not a mapping with verb and key")
    unknown = set(op) - set(fields) - {"value"}
    if unknown:
        raise ConsulError("bad_request", f"Consul transaction: unknown fields {sorted(unknown)}")
    if not op.get("verb") or op.get("key") in (None, ""):
        raise ConsulError("bad_request", "Consul transaction: each operation needs a verb and a key")
    translated = {fields[name]: value for name, value in op.items() if name in fields} | {"Key": str(op["key"])}
    if "value" in op:
        translated["Value"] = base64.b64encode(encode(op["value"])).decode()
    return translated
