"""The labels and paths that belong to an app."""

from __future__ import annotations

import hashlib
import json
import re
from typing import Any

from omega.system import files, layout, routes, service_data

APP_LABEL = "rpiomega.app"  # on an app's containers and volumes: its name
SUPERVISOR_LABEL = "rpiomega.supervisor"  # on the service that supervises an app, and on its container: the app's name
SERVICES_LABEL = "rpiomega.services"  # on that service: the app's services, separated by commas
ADDRESS_LABEL = routes.ADDRESS_LABEL  # on that service: the address that follows the app, if it has one
DEFINITION_LABEL = "rpiomega.definition"  # on an app's container: a digest of its settings and files
EXPIRES_LABEL = "rpiomega.expires"  # on the service that routes to a sealed copy: a Unix time
ORIGINAL_LABEL = "rpiomega.original"  # on a volume from before an app, which has a copy of it: the app's name
CREATED_FOR_LABEL = "rpiomega.created-for"  # on an external network that was missing: the name of the app
PROJECT_LABEL = "com.docker.compose.project"
SERVICE_LABEL = "com.docker.compose.service"
SUPERVISOR = "supervisor"  # with the app's name: its only Swarm service
SUPERVISOR_IMAGE = "localhost:1/rpiomega/supervisor:1"  # salt/apps builds it on each node
GATE = "/.rpiomega"  # where the containers mount `gate_of`
INTERRUPTED = ".interrupted-"  # in the name of a gate that `omega.apps.run.watcher` has closed
FIRST_FORWARD_PORT = 10000  # of the supervisor; the ingress connects to it
# With an app's name: the Compose projects of its sealed copies, and the name under which the owner knows the first.
TRY_PREFIX = "rpiomega-try-"
DRILL_PREFIX = "rpiomega-drill-"
TRY_SUFFIX = "-try"
BESIDE_PREFIX = "rpiomega-app-"  # see `AppVersion.beside_original`


def is_sealed(name: str) -> bool:
    """Return whether a Compose project, or a container, volume or Swarm service, belongs to a sealed copy."""
    return name.startswith((TRY_PREFIX, DRILL_PREFIX))


def is_original(container: dict[str, Any]) -> bool:
    """Return whether an entry of the Engine API's list of containers is one that an import has stopped."""
    return container["State"] != "running" and container["Names"][0].endswith(files.BACKUP_SUFFIX)


def host_name(name: str) -> str:
    """Return the name of a project or service as a label of a host name."""
    return re.sub("[^a-z0-9]+", "-", name.lower()).strip("-")


def folder_of(app: str) -> str:
    """Return the data folder of an app on its node."""
    return f"{layout.APP_DATA}/{app}"


def kept_of(app: str) -> str:
    """Return the directory that lists an app's checkpoints, and holds those of its file system."""
    return f"{folder_of(app)}.kept"


def label_of(app: str) -> str:
    """Return the key of the node label that pins an app."""
    return service_data.Data(service_data.BIND, folder_of(app)).label


def gate_of(app: str) -> str:
    """Return the directory that all containers of an app mount. Without it, not even dockerd can start them."""
    return f"{layout.APP_RUNTIME}/{app}/gate"


def error_file_of(app: str) -> str:
    """Return the file of `omega.apps.run.start_failure`."""
    return f"{layout.APP_RUNTIME}/{app}/error"


def timezone_of(app: str) -> str:
    """Return the file that stands in for /etc/timezone, which Debian 13 no longer has."""
    return f"{layout.APP_RUNTIME}/{app}/timezone"


def name_of(service: dict[str, Any]) -> str:
    """Return the name under which the owner knows a service of the Engine API: a supervisor stands for its app."""
    return str((service["Spec"].get("Labels") or {}).get(SUPERVISOR_LABEL) or service["Spec"]["Name"])


def running_file_of(app: str) -> str:
    """Return the Compose file with which an app's containers were last started, with the additions of its node."""
    return f"{layout.APP_RUNTIME}/{app}/compose.json"


def incoming_of(app: str) -> str:
    """Return the directory to which a project's files are uploaded, each under its `staged_name`."""
    return f"{folder_of(app)}/.incoming"


def replaced_files_of(app: str) -> str:
    """Return the directory with the files that the last deployment has replaced, each under its `staged_name`."""
    return f"{folder_of(app)}/.previous"


def staged_name(path: str) -> str:
    """Return the name under which the file for a path is uploaded."""
    return digest(path)


def digest(value: Any) -> str:
    """Return twelve hexadecimal digits that identify a JSON value."""
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:12]
