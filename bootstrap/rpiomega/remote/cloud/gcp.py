"""The driver for Google Compute Engine. It has been tested against a stand-in only, never against a real account.

An instance, its firewall rule and the network tag that links them have the same name, which is derived from the
cluster, the node and the zone. Names are unique, so a repeated request cannot create a second instance. Rules are
global and have no labels, so a rule's description records its cluster, node and zone.

The instance is in the network `default`, whose own rules apply as well: in a new project they allow SSH, RDP and ICMP
from anywhere, and all ports from the network's other instances (`default-allow-internal`).

Sources: Compute Engine's REST reference (v1); "Limit the run time of a VM"; "Create and use Spot VMs".
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import time
import warnings
from collections.abc import Callable, Iterator
from datetime import datetime
from pathlib import Path
from typing import Any, Literal

import google.auth
import requests
from google.api_core import exceptions
from google.auth import exceptions as auth_exceptions
from google.protobuf.json_format import ParseError

from omega.board.network import wireguard
from rpiomega.remote.cloud import common
from rpiomega.remote.cloud.driver import CloudError, Driver, Instance, InstanceSpec, Offer
from rpiomega.site.remote import Cloud

ENDPOINT_VARIABLE = "CLOUDSDK_API_ENDPOINT_OVERRIDES_COMPUTE"  # as for gcloud: https://HOST/compute/v1/
DEFAULT_CREDENTIALS = "application_default_credentials.json"
CALL_OPTIONS = {"timeout": 15, "retry": None}  # the SDK's default is to retry for 10 minutes
MIN_RUN_SECONDS = 30  # the smallest maxRunDuration
STATES: dict[str, Literal["starting", "running"]] = {  # every other status counts as stopped
    "PENDING": "starting",
    "PROVISIONING": "starting",
    "STAGING": "starting",
    "RUNNING": "running",
}
# Patterns for "STATUS REASON: MESSAGE" of an API error; the first match counts.
ERROR_PATTERNS = {
    "credentials": r"^401 ",
    # Such as "412 conditionNotMet: Constraint constraints/compute.vmExternalIpAccess violated for project 1".
    "policy": r"\b(constraints|customConstraints)/|[Oo]rg(anization)? [Pp]olic",
    "quota": r"QUOTA_EXCEEDED|quotaExceeded",
    "capacity": r"RESOURCE_POOL_EXHAUSTED",
    "location": r"field 'zone'|'locations/|/zones/[^/']+' was not found",
    "type": r"/machineTypes/\S+ was not found|field '(resource\.)?machineType'",
    "image": r"/images/\S+ was not found",
    "network": r"networks/\S+ was not found",
    "denied": r"^(403 (?!rateLimitExceeded)|412 )|'projects/[^/']+' was not found",
}
HINTS = common.HINTS | {
    "no_credentials": "run `gcloud auth application-default login` and `gcloud config set project PROJECT`",
    "credentials": "run `gcloud auth application-default login`, or renew the key in GOOGLE_APPLICATION_CREDENTIALS",
    "denied": "enable Compute Engine and billing in the project, and grant the roles that `rpiomega help cloud` lists",
    "policy": "ask an administrator of your organisation to exempt the project from this constraint (console: IAM & "
    "Admin, Organization Policies), or use a project without an organisation",
    "location": "choose a `zone` that `gcloud compute zones list` shows",
    "type": "choose a `type` that `gcloud compute machine-types list` shows for the zone",
    "network": "run `gcloud compute networks create default`",
    "quota": "request an increase in the console under Quotas, or choose a smaller `type`",
}


def connect(cluster: str, sleep: Callable[[float], object]) -> Driver:
    """Return the driver, with the Application Default Credentials and their project.

    :raises CloudError: ``no_credentials``; ``credentials`` if they cannot be read
    """
    # Without a file, the SDK would search for a metadata server for up to 12 seconds.
    folder = Path(os.environ.get("CLOUDSDK_CONFIG") or Path.home() / ".config/gcloud")
    if not os.environ.get("GOOGLE_APPLICATION_CREDENTIALS") and not (folder / DEFAULT_CREDENTIALS).exists():
        raise _error("no_credentials", "no credentials found")
    warnings.filterwarnings("ignore", ".*without a quota project")  # Compute Engine does not need one
    try:
        credentials, project = google.auth.default(scopes=["https://www.googleapis.com/auth/cloud-platform"])
    except (auth_exceptions.GoogleAuthError, OSError) as error:
        raise _error("credentials", str(error.args[0] if error.args else error)) from None
    if not project:
        hint = "run `gcloud config set project PROJECT`, or set GOOGLE_CLOUD_PROJECT"
        raise CloudError("no_credentials", "Google Cloud: no project is selected", hint)
    return GceDriver(credentials, project, cluster, sleep)


class GceDriver:
    """A cluster's instances in one Google Cloud project. `Driver` documents the methods."""

    def __init__(self, credentials: Any, project: str, cluster: str, sleep: Callable[[float], object]) -> None:
        import google.cloud.compute_v1 as compute_v1  # takes seconds, so only after credentials were found

        self._project = project
        self._cluster = cluster
        self._sleep = sleep
        endpoint = os.environ.get(ENDPOINT_VARIABLE, "").partition("/compute/v1")[0].rstrip("/")
        options = {"credentials": credentials, "client_options": {"api_endpoint": endpoint or None}}
        self._instances = compute_v1.InstancesClient(**options)
        self._firewalls = compute_v1.FirewallsClient(**options)
        self._machine_types = compute_v1.MachineTypesClient(**options)
        self._images = compute_v1.ImagesClient(**options)
        self._subnetworks = compute_v1.SubnetworksClient(**options)
        self._zone_operations = compute_v1.ZoneOperationsClient(**options)
        self._global_operations = compute_v1.GlobalOperationsClient(**options)

    def preflight(self, cloud: Cloud) -> Offer:
        with _translate_errors():
            architecture, _ = self._image(cloud)
            subnetwork = self._call(self._subnetworks.get, region=_region(cloud), subnetwork="default")
        return Offer(architecture, [subnetwork.ip_cidr_range])

    def create(self, spec: InstanceSpec) -> None:
        zone = spec.cloud.zone
        name = self._name(spec.node, zone)
        rule = {
            "name": name,
            "description": f"rpiomega cluster={self._cluster} node={spec.node} zone={zone}",
            "network": "global/networks/default",
            "direction": "INGRESS",
            "source_ranges": ["0.0.0.0/0"],
            "target_tags": [name],
            "allowed": [
                {"I_p_protocol": "tcp", "ports": [str(spec.ssh_port)]},
                {"I_p_protocol": "udp", "ports": [str(wireguard.PORT)]},
            ],
        }
        with _translate_errors():
            _, image = self._image(spec.cloud)
            with contextlib.suppress(exceptions.Conflict):
                self._change(self._firewalls.insert_unary, firewall_resource=rule)
        try:
            with _translate_errors(), contextlib.suppress(exceptions.Conflict):
                self._change(self._instances.insert_unary, zone=zone, instance_resource=self._resource(spec, image))
        except CloudError as error:
            if error.kind not in ("unreachable", "timeout"):  # else the request may still succeed
                with contextlib.suppress(CloudError):  # `list` shows a rule that remains
                    self.delete(Instance("gcp", zone, spec.node, "ended"))
            raise

    def delete(self, instance: Instance) -> None:
        zone = instance.location
        name = self._name(instance.node, zone)
        with _translate_errors():
            if instance.id:
                with contextlib.suppress(exceptions.NotFound):
                    self._change(self._instances.delete_unary, zone=zone, instance=instance.id)
            try:
                self._call(self._instances.get, zone=zone, instance=name)  # one that appeared since keeps its rule
            except exceptions.NotFound:
                with contextlib.suppress(exceptions.NotFound):
                    self._change(self._firewalls.delete_unary, firewall=name)

    def list(self, location: str = "") -> list[Instance]:
        labelled = f'labels.{common.CLUSTER_TAG} = "{self._cluster}"'
        with _translate_errors():
            descriptions = [rule.description for rule in self._call(self._firewalls.list)]
            if location:
                resources = list(self._call(self._instances.list, zone=location, filter=labelled))
            else:
                zones = self._call(self._instances.aggregated_list, filter=labelled)
                resources = [resource for _, zone in zones for resource in zone.instances]
        instances = [_instance(each) for each in resources if each.labels.get(common.CLUSTER_TAG) == self._cluster]
        alive = {(instance.node, instance.location) for instance in instances}
        for description in descriptions:
            match = re.fullmatch(rf"rpiomega cluster={self._cluster} node=(\S+) zone=(\S+)", description)
            if match and match.groups() not in alive and location in ("", match[2]):
                instances.append(Instance("gcp", match[2], match[1], "ended"))
        return instances

    def _name(self, node: str, zone: str) -> str:
        """Return a resource name, which must begin with a letter and have at most 63 characters."""
        digest = hashlib.sha256(f"{self._cluster} {node} {zone}".encode()).hexdigest()
        return f"rpiomega-{node[:40]}-{digest[:10]}"

    def _image(self, cloud: Cloud) -> tuple[str, str]:
        """Check the machine type. Return its architecture, and the URL of the newest Debian image for it."""
        details = self._call(self._machine_types.get, zone=cloud.zone, machine_type=cloud.type)
        common.check_memory(cloud.type, details.memory_mb)
        architecture, suffix = ("arm64", "-arm64") if details.architecture == "ARM64" else ("amd64", "")
        family = f"debian-{common.DEBIAN_RELEASE}{suffix}"
        return architecture, self._call(self._images.get_from_family, project="debian-cloud", family=family).self_link

    def _resource(self, spec: InstanceSpec, image: str) -> dict[str, Any]:
        """Return the body of instances.insert. It names no service account, so the instance gets none."""
        cloud = spec.cloud
        name = self._name(spec.node, cloud.zone)
        labels = common.tags(self._cluster, spec)
        disk = {"source_image": image, "disk_size_gb": cloud.disk_gb, "labels": labels}
        # The default for the first two generations is a hard disk. Newer series default to a disk and NIC they support.
        if re.match(r"[a-z][12][a-z]?-", cloud.type):
            disk["disk_type"] = f"zones/{cloud.zone}/diskTypes/pd-balanced"
        scheduling: dict[str, Any] = {"provisioning_model": "SPOT" if cloud.spot else "STANDARD"}
        if spec.expires:
            scheduling["max_run_duration"] = {"seconds": max(int(spec.expires - time.time()), MIN_RUN_SECONDS)}
        if spec.expires or cloud.spot:
            scheduling["instance_termination_action"] = "DELETE"
        metadata = {
            "startup-script": spec.script,
            "block-project-ssh-keys": "TRUE",
            "enable-oslogin": "FALSE",
            common.HOST_KEY_TAG: spec.host_key,
        }
        interface = {
            "network": "global/networks/default",
            "subnetwork": f"regions/{_region(cloud)}/subnetworks/default",
            "access_configs": [{"name": "External NAT", "type_": "ONE_TO_ONE_NAT"}],
        }
        resource = {
            "name": name,
            "machine_type": f"zones/{cloud.zone}/machineTypes/{cloud.type}",
            "labels": labels,
            "tags": {"items": [name]},
            "disks": [{"boot": True, "auto_delete": True, "initialize_params": disk}],
            "network_interfaces": [interface],
            "metadata": {"items": [{"key": key, "value": value} for key, value in metadata.items()]},
            "scheduling": scheduling,
        }
        # The image takes its host name from DHCP at each boot. The API accepts only a name that begins with a letter.
        if spec.node[0].isalpha():
            resource["hostname"] = f"{spec.node}.rpiomega.internal"
        return resource

    def _call(self, method: Callable[..., Any], **request: Any) -> Any:
        return method(request={"project": self._project, **request}, **CALL_OPTIONS)

    def _change(self, method: Callable[..., Any], **request: Any) -> None:
        """Send a request that starts an operation, wait until it is done, and raise its error."""

        def is_busy(error: Exception) -> bool:  # with the operation of an interrupted command
            return "resourceNotReady" in _reasons(error)

        # The list makes the result true: a message without content is false.
        (started,) = common.wait(lambda: [self._call(method, **request)], "an earlier operation", self._sleep, is_busy)

        def poll() -> Any:
            if "zone" in request:
                operation = self._call(self._zone_operations.get, zone=request["zone"], operation=started.name)
            else:
                operation = self._call(self._global_operations.get, operation=started.name)
            return operation if operation.status == operation.Status.DONE else None

        def is_server_error(error: Exception) -> bool:
            return isinstance(error, exceptions.ServerError)

        done = common.wait(poll, f"the operation {started.name}", self._sleep, is_server_error)
        if done.error.errors:
            first = done.error.errors[0]
            raise exceptions.from_http_status(
                done.http_error_status_code, first.message, errors=[{"reason": first.code}]
            )


def _instance(resource: Any) -> Instance:
    metadata = {item.key: item.value for item in resource.metadata.items}
    addresses = [config.nat_i_p for interface in resource.network_interfaces for config in interface.access_configs]
    return Instance(
        "gcp",
        resource.zone.rpartition("/")[2],
        resource.labels.get(common.NODE_TAG, resource.name),
        STATES.get(resource.status, "stopped"),
        id=resource.name,
        type=resource.machine_type.rpartition("/")[2],
        address=addresses[0] if addresses else "",
        created=datetime.fromisoformat(resource.creation_timestamp).timestamp(),
        expires=common.expiry(resource.labels),
        host_key=metadata.get(common.HOST_KEY_TAG, ""),
    )


def _region(cloud: Cloud) -> str:
    return cloud.zone.rpartition("-")[0]


def _reasons(error: Exception) -> list[str]:
    return [each.get("reason", "") for each in error.errors] if isinstance(error, exceptions.GoogleAPICallError) else []


def _error(kind: str, message: str) -> CloudError:
    return CloudError(kind, f"Google Cloud: {common.summary(message)}", HINTS[kind])


@contextlib.contextmanager
def _translate_errors() -> Iterator[None]:
    """Convert the SDK's exceptions to CloudError."""
    try:
        yield
    except exceptions.GoogleAPICallError as error:
        message = re.sub(r"^[A-Z]+ http\S+: ", "", error.message)  # the SDK prepends the method and URL
        text = f"{int(error.code or 0)} {' '.join(_reasons(error))}: {message}"
        kind = next((kind for kind, pattern in ERROR_PATTERNS.items() if re.search(pattern, text)), "api")
        if kind == "credentials" and common.clock_is_wrong(getattr(error.response, "headers", {}).get("Date")):
            raise _error("clock", "this computer's clock is more than 5 minutes off") from None
        raise _error(kind, message) from None
    except (auth_exceptions.TransportError, exceptions.RetryError, requests.RequestException) as error:
        raise _error("unreachable", f"no response from the API ({type(error).__name__})") from None
    except auth_exceptions.GoogleAuthError as error:
        message = str(error.args[0] if error.args else error)
        raise _error("clock" if "iat and exp" in message else "credentials", message) from None
    except ParseError:
        raise _error(
            "unreachable", "the response is not from the API; a proxy or login page may be in the way"
        ) from None
