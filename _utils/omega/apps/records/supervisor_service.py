"""The Swarm service that supervises an app; see docs/explanation/architecture.md. Pure functions."""

from __future__ import annotations

from typing import Any

from omega.apps.address import local_names
from omega.apps.model import naming
from omega.apps.records import proxied
from omega.apps.records.record_store import AppRecord
from omega.system import routes
from omega.system.dockerd import STACK_NAME
from omega.system.service_data import HERE

SECOND = 10**9  # the Engine API counts in nanoseconds
# The task counts as running once the app has started. The second probe never ends: each one writes to the card.
HEALTH_CHECK = {
    "Test": ["CMD-SHELL", "until [ -e /started ]; do sleep 1; done; mkdir /reported || exec sleep infinity"],
    "Interval": SECOND,
    "Timeout": 100_000 * 3600 * SECOND,
}
# To reach data of any owner, to enter the node's file system, and to start and stop HAProxy as another user.
CAPABILITIES = ("CAP_DAC_OVERRIDE", "CAP_KILL", "CAP_SETGID", "CAP_SETUID", "CAP_SYS_CHROOT")


def name_of(app: str) -> str:
    """Return the name of an app's service."""
    return f"{app}_{naming.SUPERVISOR}"


def spec(record: AppRecord, is_remote: bool = False) -> dict[str, Any]:
    """
    Return the service as the Engine API takes it. `omega.stacks.routing` then connects it to the ingress.

    :param is_remote: the app's node is remote; at home, the label of the app's folder pins the service
    """
    version = record.version
    app = version.name
    own_labels = {
        STACK_NAME: app,
        naming.SUPERVISOR_LABEL: app,
        naming.SERVICES_LABEL: ",".join(sorted(version.services)),
    }
    if version.address:
        own_labels[naming.ADDRESS_LABEL] = version.address
    constraint = f"node.hostname == {record.node}" if is_remote else f"node.labels.{naming.label_of(app)}=={HERE}"
    task = {
        "ContainerSpec": _container(record, own_labels),
        "Placement": {"Constraints": [constraint]},
        "Networks": [{"Target": "host"}],
    }
    if version.replicate:
        # Swarm's default of 5 s would delay a failover. Other apps keep it: without a disk, they retry for days.
        task["RestartPolicy"] = {"Condition": "any", "Delay": SECOND}
    return {
        "Name": name_of(app),
        "Labels": {
            **record.routes.labels,
            **own_labels,
            **local_names.labels(version),
            **proxied.labels(record.proxied),
        },
        "TaskTemplate": task,
        "Mode": {"Replicated": {"Replicas": 1}},
        "UpdateConfig": {"Parallelism": 1, "Order": "start-first", "Monitor": SECOND},
        "EndpointSpec": {"Mode": "dnsrr"},
    }


def _container(record: AppRecord, labels: dict[str, str]) -> dict[str, Any]:
    version = record.version
    targets = [(version.endpoint(forward.service), forward.port) for forward in version.forwards]
    return {
        "Image": naming.SUPERVISOR_IMAGE,
        "Command": ["/bin/sh", "/usr/local/lib/rpiomega/supervisor.sh", version.name],
        "Env": [f"FORWARDS={naming.digest(targets)}"],  # a change replaces the task
        "Labels": {**labels, **routes.HIDDEN_CONTAINER},
        "Mounts": [
            {"Type": "bind", "Source": "/", "Target": "/host", "BindOptions": {"Propagation": "rslave"}},
            {"Type": "bind", "Source": naming.folder_of(version.name), "Target": "/data"},
            # All that HAProxy sees of the node; see salt/apps/files/supervisor.sh.
            {"Type": "bind", "Source": "/sbin", "Target": "/proxy/sbin", "ReadOnly": True},
            {"Type": "bind", "Source": "/usr/lib", "Target": "/proxy/usr/lib", "ReadOnly": True},
        ],
        "CapabilityDrop": ["ALL"],
        "CapabilityAdd": list(CAPABILITIES),
        "Healthcheck": HEALTH_CHECK,
        "StopGracePeriod": 600 * SECOND,
    }


def is_same(one: AppRecord, other: AppRecord) -> bool:
    """Return whether two records of an app have the same service, as all do that have the same services and routes."""
    return one.routes == other.routes and spec(one) == spec(other)
