"""The household (examples/household) in a lab: the deployment of its app and its stack, and a check for data loss."""

from __future__ import annotations

import json
import secrets
import shutil
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import dotenv

from omega.system.polling import PAUSE, NotYet, until
from rpiomega_lab import ingress
from rpiomega_lab.engine import LabError
from rpiomega_lab.state import Lab

APP, STACK = "household", "front"
EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / APP
PORT = 8080
HOST_NAME = "household.local"
REQUEST_TIMEOUT = 10  # seconds
# The services that store entries: in PostgreSQL, and in SQLite on a volume, in a bind mount, on an anonymous volume.
STORES = ("orders", "notes", "sensors", "inbox")
WITHOUT_IPVS = """\
services:
  web:
    ports: !override [{{mode: host, published: {port}, target: 8000}}]
    deploy: {{endpoint_mode: dnsrr, replicas: {replicas}}}
"""


class _RequestFailed(LabError):
    """An HTTP request has failed."""


def prepare(lab: Lab) -> list[list[str]]:
    """Copy the files beside the site file; return the arguments of `rpiomega deploy` for the app and for the stack."""
    folder = lab.site_file.parent / "files" / APP
    shutil.copytree(EXAMPLE, folder, ignore=shutil.ignore_patterns(".env"), dirs_exist_ok=True)
    password = dotenv.dotenv_values(folder / ".env").get("DB_PASSWORD") or secrets.token_hex(16)
    (folder / ".env").touch(0o600)
    addresses = " ".join(map(lab.node_address, lab.node_names()))
    (folder / ".env").write_text(f"DB_PASSWORD={password}\nNODES={addresses}\n")
    front = [str(folder / "front.yml")]
    if "ipvs" in lab.limits:  # virtual IPs and the routing mesh do not work
        override = WITHOUT_IPVS.format(port=PORT, replicas=_replicas(lab))
        (folder / "without-ipvs.yml").write_text(override)
        front += [str(folder / "without-ipvs.yml"), "--kind=stack"]
    return [[str(folder / "compose.yml")], front]


def check(lab: Lab, timeout: float = 120) -> str:
    """Check that each service responds, that each writer makes progress, and that every acknowledged write exists.

    The acknowledged writes are in a ledger in the lab's folder. Their values are random, so a database that has started
    empty never catches up. Each check adds an entry to each store: do not call it between a backup and its restore.

    :param timeout: seconds to wait for the services, scaled by `Lab.timeout`; missing data is an error at once
    :return: the URL of a web replica
    :raises LabError: naming the service that does not respond, or the entries that a store has lost
    """
    path = lab.folder / f"{APP}-ledger.json"
    ledger = json.loads(path.read_text()) if path.exists() else {store: {} for store in STORES}
    replicas: dict[str, str] = {}
    initial_ticks: dict[str, int] = {}
    request_timeout = lab.timeout(REQUEST_TIMEOUT)

    def healthy() -> str:
        errors = []
        for node in lab.node_names():
            url = f"http://{lab.node_address(node)}:{PORT}"
            try:
                replicas[request("GET", url, request_timeout)["web"]] = url
            except _RequestFailed as error:
                errors.append(str(error))
        if len(replicas) < _replicas(lab):
            raise NotYet(f"{len(replicas)} of {_replicas(lab)} web replicas respond: {'; '.join(errors)}")
        url = list(replicas.values())[-1]
        contents = {store: request("GET", f"{url}/{store}", request_timeout) for store in STORES}
        lost = {store: sorted(dict(ledger[store].items() - contents[store]["entries"].items())) for store in STORES}
        if any(lost.values()):
            names = "; ".join(f"{store} lacks {', '.join(keys)}" for store, keys in lost.items() if keys)
            raise LabError(f"{APP}: acknowledged writes are lost: {names}")
        idle = [
            store
            for store in STORES
            if initial_ticks.setdefault(store, contents[store]["ticks"]) == contents[store]["ticks"]
        ]
        if idle:
            raise NotYet(f"no new writes in {', '.join(idle)}")
        return url

    url = until(
        healthy,
        lab.timeout(timeout),
        f"the {APP}",
        _RequestFailed,
        pause=lab.timeout(PAUSE),
        failure=lambda error: LabError(error.message),
    )
    for store in STORES:
        key = f"entry{len(ledger[store]) + 1}_{secrets.token_hex(2)}"
        value = secrets.token_hex(8)
        request("POST", f"{url}/{store}/{key}/{value}", request_timeout)
        ledger[store][key] = value
        path.write_text(json.dumps(ledger, indent=1))
    return f"{url}/"


def check_by_name(lab: Lab, timeout: float = 60) -> str:
    """Wait until the app's name resolves and answers with a certificate of `lab.ca_file`; return the address.

    :param timeout: seconds, scaled by `Lab.timeout`
    :raises LabError: with the last failure
    """

    def responds() -> str:
        address = ingress.resolve(lab, HOST_NAME)
        ingress.get(address, HOST_NAME, lab.ca_file, timeout=lab.timeout(REQUEST_TIMEOUT))
        return address

    description = f"https://{HOST_NAME}"
    return until(responds, lab.timeout(timeout), description, LabError, failure=lambda error: LabError(error.message))


def _replicas(lab: Lab) -> int:
    """Return the number of web replicas: a node's host port can serve only one replica."""
    return 1 if lab.nodes == 1 and "ipvs" in lab.limits else 2


def request(method: str, url: str, timeout: float = REQUEST_TIMEOUT) -> Any:
    """Return the decoded JSON of an HTTP response. Raise _RequestFailed if the request fails."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))  # the lab's addresses are local
    try:
        with opener.open(urllib.request.Request(url, method=method), timeout=timeout) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        raise _RequestFailed(f"{url}: {error.read().decode(errors='replace').strip()}") from None
    except (OSError, ValueError) as error:
        raise _RequestFailed(f"{url}: {getattr(error, 'reason', error)}") from None
