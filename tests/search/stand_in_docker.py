"""STAND-IN for dockerd, Compose, Swarm and the registry. Their state is in memory, and survives a power cut."""

import json
import os
from dataclasses import dataclass, field
from types import SimpleNamespace
from urllib.parse import parse_qs, unquote

from omega.apps.model import naming
from omega.apps.records import supervisor_service
from omega.system import layout
from omega.system.local_api import Response
from tests.search import power

LONG_AGO = "2020-01-01T00:00:00Z"
ALWAYS = {"Name": "always"}  # the restart policy of an original


@dataclass
class Swarm:
    """What the managers and the registry know. A node's ID is its name."""

    addresses: dict
    labels: dict = field(default_factory=dict)  # {node: its labels}
    supervisors: dict = field(default_factory=dict)  # {app: the record from which its service was created}
    tags: dict = field(default_factory=dict)  # {image: its current digest}
    down: set = field(default_factory=set)  # the nodes that the managers have lost

    def holder(self, app):
        """Return the node with an app's label, or ""."""
        return next((node for node, labels in self.labels.items() if naming.label_of(app) in labels), "")

    def nodes(self):
        return [
            {
                "ID": node,
                "Version": {"Index": 1},
                "Spec": {"Labels": dict(self.labels.get(node, {}))},
                "Status": {"State": "down" if node in self.down else "ready", "Addr": address},
            }
            for node, address in self.addresses.items()
        ]

    def services(self):
        return [{"ID": app, "Spec": supervisor_service.spec(record)} for app, record in self.supervisors.items()]

    def tasks(self):
        return [{"ServiceID": app, "NodeID": self.holder(app)} for app in self.supervisors]


class Engine:
    """
    The Docker of one node. Every app has one container, whose ID is the app's name, and so has an original.

    :param run_program: is called with a container that starts; returns whether it keeps running
    """

    def __init__(self, swarm, run_program):
        self.containers = {}
        self.volumes = {}
        self._tags = {}
        self._swarm = swarm
        self._run_program = run_program

    def is_running(self, app):
        return self.containers.get(app, {}).get("State") == "running"

    def lose_power(self):
        """End all containers. No app restarts by itself, because its gate was in /run."""
        for name, container in list(self.containers.items()):
            container.update(State="exited", Status="Exited (255)")
            if naming.SUPERVISOR_LABEL in container["Labels"]:
                del self.containers[name]
            elif container["HostConfig"].get("RestartPolicy") == ALWAYS:
                container.update(State="running", Status="Up")

    def add_original(self, app, folder, volumes, binds):
        """Run a project under plain Compose, and return its container. `volumes`, `binds`: {target: source}."""
        image = f"{app}:latest"
        labels = {naming.PROJECT_LABEL: app, naming.SERVICE_LABEL: "web", "com.docker.compose.oneoff": "False"}
        labels[f"{naming.PROJECT_LABEL}.config_files"] = f"{folder}/compose.yaml"
        mounts = [_bind(source, target) for target, source in binds.items()]
        mounts += [_volume_mount(self.add_volume(name), target) for target, name in volumes.items()]
        container = self._create(f"{app}_original", image, labels, mounts)
        container.update(State="running", Status="Up", ImageID=self._swarm.tags[image], Names=[f"/{app}-web-1"])
        container.update(Created=LONG_AGO, Env=[], HostConfig={"NetworkMode": "host", "RestartPolicy": ALWAYS})
        return container

    def add_supervisor(self, app):
        mounts = [_bind("/", "/host"), _bind(naming.folder_of(app), "/data")]
        labels = {naming.SUPERVISOR_LABEL: app, "com.docker.stack.namespace": app, "com.docker.swarm.task.id": app}
        self._create(f"{app}_supervisor", naming.SUPERVISOR_IMAGE, labels, mounts).update(State="running", Status="Up")

    def remove_supervisor(self, app):
        del self.containers[f"{app}_supervisor"]

    def add_volume(self, name, labels=None, options=None):
        directory = f"{layout.DEFAULT_DOCKER_ROOT}/volumes/{name}/_data"
        os.makedirs(directory, exist_ok=True)
        volume = {"Name": name, "Driver": "local", "Mountpoint": directory, "Labels": labels, "Options": options}
        return self.volumes.setdefault(name, volume)

    def _create(self, name, image, labels, mounts):
        self.containers[name] = {
            "Id": name,
            "Names": [f"/{name}-web-1"],
            "Image": image,
            "ImageID": image.partition("@")[2] or self._tags.get(_short(image)),
            "Labels": labels,
            "Mounts": mounts,
            "Ports": [],
            "State": "created",
            "Status": "Created",
            "RestartCount": 0,
            "HostConfig": {"NetworkMode": "host"},
            "NetworkSettings": {"Networks": {f"{name}_default": {"IPAddress": "192.0.2.99"}}},
        }
        return self.containers[name]

    # -- Compose -------------------------------------------------------------------------------------------

    def compose(self, project, command, *options):
        """Return the exit code and the output of a command."""
        app = _app_of(project)
        power.step(f"compose {command} of {app}")
        if command == "up":
            return self._up(project, starts="--no-start" not in options)
        if command == "down":
            self.containers.pop(app, None)
        elif command == "stop" and self.is_running(app):
            self.containers[app].update(State="exited", Status="Exited (143)")
        return 0, ""

    def _up(self, project, starts):
        app = _app_of(project)
        service = project["services"]["web"]
        labels = {**service["labels"], naming.SERVICE_LABEL: "web", naming.PROJECT_LABEL: project["name"]}
        labels["com.docker.compose.oneoff"] = "False"
        mounts = [self._mount(project, mount) for mount in service["volumes"]]
        if self.containers.get(app, {}).get("Labels") != labels:
            self._create(app, service["image"], labels, mounts)
        if not starts or self.is_running(app):
            return 0, ""
        for mount in mounts:
            if not os.path.exists(mount["Directory"]):
                return 1, f"Error response from daemon: bind source path does not exist: {mount['Directory']}"
        container = self.containers[app]
        if self._run_program(container):
            container.update(State="running", Status="Up")
        else:
            container.update(State="exited", Status="Exited (1)")
        return 0, ""

    def _mount(self, project, mount):
        if mount["type"] == "bind":
            if mount.get("bind", {}).get("create_host_path"):
                os.makedirs(mount["source"], exist_ok=True)
            return _bind(mount["source"], mount["target"], not mount.get("read_only"))
        definition = project["volumes"][mount["source"]]
        volume = self.add_volume(definition["name"], definition.get("labels"), definition.get("driver_opts"))
        return _volume_mount(volume, mount["target"])

    # -- the Engine API ------------------------------------------------------------------------------------

    def request(self, method, path, body=None):
        """Return the `Response` to a request."""
        route, _, query = path.partition("?")
        kind, _, name = unquote(route).removeprefix("/").removesuffix("/json").partition("/")
        parameters = {key: values[0] for key, values in parse_qs(query).items()}
        power.step(f"{method} {route}", counts=method != "GET" and kind != "images")
        if method == "DELETE":
            data = self._delete(kind, name)
        elif method == "POST":
            data = self._change(kind, name, parameters, body)
        elif name:
            data = self._inspect(kind, name)
        else:
            data = self._list(kind, json.loads(parameters.get("filters", "{}")).get("label", []))
        return Response(404 if data is None else 200, "", data)

    def _list(self, kind, labels=()):
        if kind == "containers":
            return [dict(item) for item in self.containers.values() if _has_labels(item, labels)]
        if kind in ("networks", "configs", "secrets", "images"):
            return []
        if kind in ("nodes", "services", "tasks"):
            return getattr(self._swarm, kind)()
        info = {"DockerRootDir": layout.DEFAULT_DOCKER_ROOT, "Swarm": {}}
        volumes = {"Volumes": list(self.volumes.values())}
        return {"volumes": volumes, "info": info, "version": {"Arch": "arm64"}, "_ping": "OK"}[kind]

    def _inspect(self, kind, name):
        if kind == "distribution":
            return {"Descriptor": {"digest": name.partition("@")[2] or self._swarm.tags[name]}}
        if kind == "images" and name.startswith("sha256:"):
            return {"Id": name, "Config": {}, "Descriptor": {"digest": name}}
        if kind == "images":  # every digest counts as pulled
            image_id = name.partition("@")[2] or self._tags.get(_short(name))
            return image_id and {"Id": image_id, "Config": {}}
        if kind == "containers" and (item := self.containers.get(name)):
            state = {"Status": item["State"], "Running": item["State"] in ("running", "paused"), "Restarting": False}
            state |= {"StartedAt": LONG_AGO, "FinishedAt": LONG_AGO, "Error": "", "OOMKilled": False, "ExitCode": 1}
            return {**item, "Config": item, "State": state, "Name": item["Names"][0], "Image": item["ImageID"]}
        return self.volumes.get(name) if kind == "volumes" else None

    def _change(self, kind, route, parameters, body):
        name, _, action = route.rpartition("/")
        if kind == "volumes":
            return self.add_volume(body["Name"], body.get("Labels"))
        if kind == "nodes":
            self._swarm.labels[name] = body["Labels"]
        elif kind == "images":
            self._tags[_short(f"{parameters['repo']}:{parameters['tag']}")] = name
        elif action == "update":
            self.containers[name]["HostConfig"].update(body)
        elif action == "rename":
            self.containers[name]["Names"] = [f"/{parameters['name']}"]
        else:
            states = {"pause": "paused", "unpause": "running", "stop": "exited", "start": "running"}
            self.containers[name]["State"] = states[action]
        return {}

    def _delete(self, kind, name):
        if kind == "containers":
            return self.containers.pop(name, None)
        volume = self.volumes.pop(name)
        for entry in os.scandir(volume["Mountpoint"]):
            os.unlink(entry.path)
        return volume

    def client(self):
        """Return what the backup uses of Docker's SDK."""
        api = SimpleNamespace(
            volumes=lambda: self._list("volumes"),
            containers=lambda all=False, filters=None: self._list("containers", (filters or {}).values()),
            inspect_container=lambda name: self._inspect("containers", name),
            pause=lambda name: self.request("POST", f"/containers/{name}/pause"),
            unpause=lambda name: self.request("POST", f"/containers/{name}/unpause"),
        )
        return SimpleNamespace(api=api, info=lambda: self._list("info"), close=lambda: None)


def _bind(source, target, is_writable=True):
    """`Directory` is not Docker's: it is where the files are, also for a volume."""
    return {"Type": "bind", "Source": source, "Destination": target, "RW": is_writable, "Directory": source}


def _volume_mount(volume, target):
    directory = (volume["Options"] or {}).get("device", volume["Mountpoint"])
    return _bind(directory, target) | {"Type": "volume", "Name": volume["Name"], "Source": volume["Mountpoint"]}


def _app_of(project):
    return project["services"]["web"]["labels"][naming.APP_LABEL]


def _short(image):
    return image.rpartition("/")[2]


def _has_labels(container, labels):
    own = container["Labels"]
    return set(labels) <= {*own, *(f"{key}={value}" for key, value in own.items())}
