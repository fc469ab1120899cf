"""A STAND-IN for Google Compute Engine: the few REST calls that the driver uses, for one project.

Each instance gets a machine of the backend. A change takes effect at once, and its operation is done at the first poll.
Any bearer token is accepted, and list filters are ignored. Lifetimes are enforced at each request.

Source: Compute Engine's REST reference (v1). The error messages follow those of the real service.
"""

from __future__ import annotations

import json
import re
import secrets
import time
from collections.abc import Callable
from datetime import datetime, timezone
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from werkzeug import Request, Response

from rpiomega_lab.cloud.backend import Backend
from rpiomega_lab.cloud.server import ApiError, Call, Server, without_proxy

PROJECT = "stand-in"
API = "https://www.googleapis.com/compute/v1/projects"
ZONES = ("europe-west3-a", "europe-west3-b", "us-central1-a")
MACHINE_TYPES: dict[str, dict[str, Any]] = {
    "f1-micro": {"memoryMb": 614},
    "e2-micro": {"memoryMb": 1024},
    "e2-small": {"memoryMb": 2048},
    "c4a-standard-1": {"memoryMb": 4096, "architecture": "ARM64"},
}
IMAGES = {"debian-13": "debian-13-trixie-v20261014", "debian-13-arm64": "debian-13-trixie-arm64-v20261014"}
NAME = r"[a-z]([-a-z0-9]{0,61}[a-z0-9])?"
ZONE = rf"{PROJECT}/zones/(?P<zone>[^/]+)"
# Action -> method and path below /compute/v1/projects/.
ROUTES = {
    "instances.insert": rf"POST {ZONE}/instances",
    "instances.list": rf"GET {ZONE}/instances",
    "instances.aggregatedList": rf"GET {PROJECT}/aggregated/instances",
    "instances.get": rf"GET {ZONE}/instances/(?P<name>.+)",
    "instances.delete": rf"DELETE {ZONE}/instances/(?P<name>.+)",
    "firewalls.insert": rf"POST {PROJECT}/global/firewalls",
    "firewalls.list": rf"GET {PROJECT}/global/firewalls",
    "firewalls.delete": rf"DELETE {PROJECT}/global/firewalls/(?P<name>.+)",
    "machineTypes.get": rf"GET {ZONE}/machineTypes/(?P<name>.+)",
    "images.getFromFamily": r"GET debian-cloud/global/images/family/(?P<name>.+)",
    "subnetworks.get": rf"GET {PROJECT}/regions/[^/]+/subnetworks/default",
    "operations.get": rf"GET (?:{ZONE}|{PROJECT}/global)/operations/(?P<name>.+)",
}
Json = dict[str, Any]


def serve(backend: Backend, port: int = 0) -> Gce:
    """Start the stand-in in threads of this process; port 0 selects a free port."""
    return Gce(backend, port)


class Gce(Server):
    """The stand-in. `fail` takes the keys of ROUTES. A code in capitals fails the operation, as the real service does
    for ``fail("instances.insert", "QUOTA_EXCEEDED", status=403)``; any other code is the reason of an HTTP error.

    For tests: `instances` and `firewalls` have the resources by name, `deadlines` the end of each run duration.
    """

    def __init__(self, backend: Backend, port: int) -> None:
        self.instances: dict[str, Json] = {}
        self.firewalls: dict[str, Json] = {}
        self.deadlines: dict[str, float] = {}
        self._operations: dict[str, Json] = {}
        self._machines: dict[str, str] = {}  # instance -> its ID in the backend
        super().__init__(backend, port)

    def environment(self, folder: Path) -> dict[str, str]:
        """Write the key of a fake service account to `folder`, and return the variables that select the stand-in."""
        key = rsa.generate_private_key(public_exponent=65537, key_size=2048).private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        account = {
            "type": "service_account",
            "project_id": PROJECT,
            "client_email": "lab@stand-in.invalid",
            "private_key": key.decode(),
            "token_uri": f"{self.url}/token",
        }
        folder.mkdir(parents=True, exist_ok=True)
        file = folder / "gcp-credentials.json"
        file.touch(0o600)
        file.write_text(json.dumps(account), encoding="utf-8")
        return without_proxy() | {
            "GOOGLE_APPLICATION_CREDENTIALS": str(file),
            "GOOGLE_CLOUD_PROJECT": PROJECT,
            "CLOUDSDK_API_ENDPOINT_OVERRIDES_COMPUTE": f"{self.url}/compute/v1/",
        }

    def respond(self, request: Request) -> Response:
        """Return the response to a request."""
        try:
            status = 200
            body = self._dispatch(request)
        except ApiError as error:
            details = [{"reason": error.code, "message": error.message, "domain": "global"}]
            status = error.status
            body = {"error": {"code": error.status, "message": error.message, "errors": details}}
        return Response(json.dumps(body), status, mimetype="application/json")

    def _dispatch(self, request: Request) -> Json:
        if request.path == "/token":
            return {"access_token": "stand-in", "expires_in": 3600, "token_type": "Bearer"}
        if not request.headers.get("Authorization", "").startswith("Bearer ") or abs(self.clock_skew) > 300:
            raise ApiError("authError", "Request had invalid authentication credentials.", 401)
        path = request.path.removeprefix("/compute/v1/projects/")
        matches = {action: re.fullmatch(route, f"{request.method} {path}") for action, route in ROUTES.items()}
        action, fields = next(((action, match.groupdict()) for action, match in matches.items() if match), ("", {}))
        call = Call(action, fields.get("zone") or "", json.loads(request.get_data() or "{}"))
        if error := self.record(call):
            if error.code.isupper():
                return self._operation(error)
            raise error
        if call.location and call.location not in ZONES:
            raise ApiError("invalid", f"Invalid value for field 'zone': '{call.location}'. Unknown zone.")
        self._sync_machines()
        try:
            return self._handle(call, fields.get("name", ""))
        except KeyError:
            raise ApiError("notFound", f"The resource 'projects/{path}' was not found", 404) from None

    def _handle(self, call: Call, name: str) -> Json:
        """Return the result of a call. Raise KeyError if its resource does not exist."""
        handlers: dict[str, Callable[[], Json]] = {
            "instances.insert": lambda: self._insert_instance(call.location, call.parameters),
            "instances.list": lambda: {"items": self._in_zone(call.location)},
            "instances.aggregatedList": lambda: {
                "items": {f"zones/{zone}": {"instances": self._in_zone(zone)} for zone in ZONES}
            },
            "instances.get": lambda: self.instances[name],
            "instances.delete": lambda: self._delete_instance(name),
            "firewalls.insert": lambda: self._insert_firewall(call.parameters),
            "firewalls.list": lambda: {"items": list(self.firewalls.values())},
            "firewalls.delete": lambda: self._delete_firewall(name),
            "machineTypes.get": lambda: MACHINE_TYPES[name],
            "images.getFromFamily": lambda: {"selfLink": f"{API}/debian-cloud/global/images/{IMAGES[name]}"},
            "subnetworks.get": lambda: {"name": "default", "ipCidrRange": self.backend.network},
            "operations.get": lambda: self._operations[name],
        }
        return handlers[call.action]()

    def _delete_firewall(self, name: str) -> Json:
        del self.firewalls[name]
        return self._operation()

    def _insert_firewall(self, rule: Json) -> Json:
        _check_name(rule["name"], self.firewalls)
        self.firewalls[rule["name"]] = rule
        return self._operation()

    def _insert_instance(self, zone: str, resource: Json) -> Json:
        name = resource["name"]
        scheduling = resource.get("scheduling", {})
        _check_name(name, self.instances)
        if not all(re.fullmatch(r"[-_a-z0-9]{0,63}", value) for value in resource.get("labels", {}).values()):
            raise ApiError("invalid", "Invalid value for field 'resource.labels'")
        if "hostname" in resource and not re.fullmatch(rf"{NAME}(\.{NAME})+", resource["hostname"]):
            raise ApiError("invalid", "Invalid value for field 'resource.hostname'")
        if "/c4a-" in resource["machineType"] and "/pd-" in resource["disks"][0]["initializeParams"].get(
            "diskType", ""
        ):
            raise ApiError("badRequest", "This disk type cannot be used by the machine type.")
        if "maxRunDuration" in scheduling:
            self.deadlines[name] = time.time() + int(scheduling["maxRunDuration"]["seconds"])
        tags = set(resource.get("tags", {}).get("items", []))
        rules = [rule for rule in self.firewalls.values() if tags.intersection(rule.get("targetTags", []))]
        allowed = [entry for rule in rules for entry in rule["allowed"]]
        ports = [f"{port}/{entry['IPProtocol']}" for entry in allowed for port in entry["ports"]]
        metadata = {item["key"]: item["value"] for item in resource["metadata"]["items"]}
        machine = self._machines[name] = f"gce-{secrets.token_hex(6)}"  # a name is reused, an ID is not
        address = self.backend.boot("gcp", machine, metadata.get("startup-script", ""), ports)
        self.instances[name] = resource | {
            "zone": f"{API}/{PROJECT}/zones/{zone}",
            "status": "RUNNING",
            "creationTimestamp": datetime.now(timezone.utc).isoformat(timespec="milliseconds"),
            "networkInterfaces": [{"accessConfigs": [{"natIP": address}]}],
        }
        return self._operation()

    def _delete_instance(self, name: str) -> Json:
        del self.instances[name]
        self.deadlines.pop(name, None)
        self.backend.destroy(self._machines.pop(name))
        return self._operation()

    def _in_zone(self, zone: str) -> list[Json]:
        return [instance for instance in self.instances.values() if instance["zone"].endswith(f"/{zone}")]

    def _sync_machines(self) -> None:
        """Apply the termination action to expired and reclaimed instances, and stop those whose machines are off."""
        for name, instance in list(self.instances.items()):
            if instance["status"] != "RUNNING":
                continue  # as in the real service, a stopped instance has no deadline
            scheduling = instance.get("scheduling", {})
            expired = name in self.deadlines and time.time() >= self.deadlines[name]
            if expired or self.backend.is_off(self._machines[name]):
                by_provider = expired or scheduling.get("provisioningModel") == "SPOT"
                if by_provider and scheduling.get("instanceTerminationAction") == "DELETE":
                    self._delete_instance(name)
                else:
                    instance.update(status="TERMINATED", networkInterfaces=[{"accessConfigs": [{}]}])

    def _operation(self, error: ApiError | None = None) -> Json:
        """Record the result of an operation, and return it as still running."""
        name = f"operation-{len(self._operations)}"
        self._operations[name] = {"name": name, "status": "DONE"}
        if error:
            errors = [{"code": error.code, "message": error.message}]
            self._operations[name] |= {"httpErrorStatusCode": error.status, "error": {"errors": errors}}
        return {"name": name, "status": "RUNNING"}


def _check_name(name: str, existing: dict[str, Json]) -> None:
    if not re.fullmatch(NAME, name):
        raise ApiError("invalid", f"Invalid value for field 'resource.name': '{name}'. Must match '{NAME}'")
    if name in existing:
        raise ApiError("alreadyExists", f"The resource '{name}' already exists", 409)
