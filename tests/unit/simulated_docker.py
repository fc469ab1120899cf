"""A node for `omega.apps`: real directories, with the Engine API, Compose and the replication daemon in memory."""

import shutil
from pathlib import Path
from types import SimpleNamespace

from omega.apps.images import durable_pull, registry
from omega.apps.model import naming
from omega.apps.model.ownership import OWN
from omega.apps.model.version import AppVersion, keep_in_folder
from omega.apps.run import docker_api, journal, lease, local_names, logs, preflight, readiness, replicas
from omega.apps.run.docker_api import AppError
from omega.apps.run.runtime import App
from omega.system import events, files, layout, mounts, service_data

LONG_AGO = "2020-01-01T00:00:00Z"
# The images that misbehave: {image: the status of its container}.
STATUS = {"crashing": "Exited (1)", "slow": "Up (health: starting)", "unhealthy": "Up (unhealthy)", "job": "Exited (0)"}


def version_of(image="old", binds=(), service=None, **fields):
    """Return the app shop: the service web with this image and its own paths, and the service db with a volume."""
    web = [{"type": "bind", "source": str(path), "target": str(path)} for path in binds]
    db = [{"type": "volume", "source": "db", "target": "/db"}]
    compose = {
        "name": "shop",
        "services": {
            "db": {"image": "db", "labels": {}, "volumes": db, "networks": {"default": {}}},
            "web": {"image": image, "labels": {}, "volumes": web, "networks": {"default": {}}, **(service or {})},
        },
        "volumes": {"db": {"name": "shop_db"}},
        "networks": {"default": {"name": "shop_default"}},
    }
    keep_in_folder(compose, "db")
    fields.setdefault("uses", dict.fromkeys(map(str, binds), OWN))
    return AppVersion(compose, **fields).with_images({}, {})


def install(version):
    """Give the node a version without a release, as Salt does on a new card."""
    files.write(App(version.name).version_file, version.to_text())


class SimulatedNode:
    """Each container that starts appends its image to the file `journal` in the app's folder."""

    def __init__(self, root, monkeypatch):
        self.root = root
        self.containers = {}  # by ID, which is the name of the service
        self.volumes = {}
        self.networks = {}
        self.open_ports = set()
        self.mounted = []
        self.has_lease = True
        self.pool = replicas.PoolState()
        self.starts = []  # like `journal`, but no rollback changes it
        self.paused = []  # the IDs of the containers that have been paused
        self.start_errors = []  # the next runs of `compose up` end with these
        for name in (
            "APP_DATA",
            "APP_VERSIONS",
            "APP_RUNTIME",
            "APP_RELEASES",
            "APP_REQUIREMENTS",
            "APP_FAULTS",
            "POOL",
            "PULLS",
            "RUNNING_PULLS",
            "REPLACED",
        ):
            (root / name).mkdir()
            monkeypatch.setattr(layout, name, str(root / name))
        self.folder = Path(naming.folder_of("shop"))
        self.live_volume = root / "POOL/shop/live-1"
        self.app = App("shop")

        monkeypatch.setattr(events, "PATH", str(root / "events"))
        monkeypatch.setattr(local_names, "CA", str(root / "ca.pem"))
        monkeypatch.setattr(preflight, "SUPERVISOR_SCRIPT", str(root))
        monkeypatch.setattr(preflight, "COMPOSE_PLUGINS", [str(root)])
        for module in (service_data, preflight):
            monkeypatch.setattr(module, "is_system_path", lambda path: path == "/")  # /tmp is one
        monkeypatch.setattr(mounts, "expected", list)
        monkeypatch.setattr(mounts, "known", lambda pid="self": dict.fromkeys(self.mounted, "ext4"))
        monkeypatch.setattr(journal, "RESERVE", 1)
        monkeypatch.setattr(layout, "BACKUP_FOLDER", str(root / "backup-folder"))
        monkeypatch.setattr(layout, "BACKUP_SETTINGS", str(root / "backup.json"))
        monkeypatch.setattr("os.sync", lambda: None)
        monkeypatch.setattr("omega.apps.migrate.tree._LIBC", SimpleNamespace(syncfs=lambda descriptor: 0))
        monkeypatch.setattr(durable_pull, "_sync", lambda: None)
        monkeypatch.setattr("os.fsync", lambda descriptor: None)
        monkeypatch.setattr(docker_api.local_api, "request", self._request)
        monkeypatch.setattr(registry, "own_logins", dict)
        monkeypatch.setattr(App, "compose", self._compose)
        monkeypatch.setattr(logs, "process", SimpleNamespace(run=self._logs))
        monkeypatch.setattr(readiness, "_accepts", lambda address, port: port in self.open_ports)
        monkeypatch.setattr(replicas, "call", self._replicate)
        monkeypatch.setattr(replicas, "read_status", lambda: self.pool)
        monkeypatch.setattr(replicas, "is_mounted", lambda app: self.live_volume.exists())
        monkeypatch.setattr(lease, "is_held", lambda app: self.has_lease)

    @property
    def running(self):
        """The images of the running containers."""
        return {item["Image"] for item in self.containers.values() if item.get("Image") and item["State"] == "running"}

    @property
    def journal(self):
        return (self.folder / "journal").read_text().split()

    def networks_of(self, container):
        return self.containers[container]["NetworkSettings"]["Networks"]

    def add_container(self, name, **fields):
        networks = {"Networks": {"bridge": {}}}
        defaults = {"Labels": {}, "Mounts": [], "Ports": [], "NetworkSettings": networks, "RestartCount": 0}
        defaults["State"] = "running"
        details = {"StartedAt": LONG_AGO, "FinishedAt": LONG_AGO, "Error": "", "OOMKilled": False, "ExitCode": 1}
        self.containers[name] = {"Id": name, "Names": [f"/{name}"], "details": details, **defaults, **fields}

    def add_supervisor(self):
        fields = {"State": "running", "Mounts": [{"Source": "/"}], "HostConfig": {"NetworkMode": "host"}}
        self.add_container("supervisor", Labels={naming.SUPERVISOR_LABEL: "shop"}, **fields)

    def add_volume(self, name, labels=None, options=None):
        """Create a volume with the file `rows`, and return its directory."""
        directory = self.root / "docker" / name
        directory.mkdir(parents=True)
        (directory / "rows").write_text(name)
        self.volumes[name] = {"Name": name, "Mountpoint": str(directory), "Labels": labels, "Options": options}
        return directory

    def _request(self, socket, method, path, timeout, body):
        route, _, query = path.partition("?")
        kind, _, name = route.removeprefix("/").removesuffix("/json").partition("/")
        if method == "DELETE":
            self._delete(kind, name)
            return SimpleNamespace(status=204, data=None)
        if method == "POST":
            if kind == "networks":
                self._change_network(name, body)
            elif kind == "containers" and name.endswith("pause"):
                container, _, action = name.partition("/")
                self.containers[container]["State"] = "paused" if action == "pause" else "running"
                if action == "pause":
                    self.paused.append(container)
            elif kind == "volumes":
                (self.add_volume(body["Name"], body["Labels"]) / "rows").unlink()
                return SimpleNamespace(status=201, data=self.volumes[body["Name"]])
            return SimpleNamespace(status=200, data=None)
        data = self._inspect(kind, name) if name else self._list(kind, query)
        return SimpleNamespace(status=404 if data is None else 200, data=data)

    def _list(self, kind, query):
        labels = {label for label in (naming.APP_LABEL, naming.SUPERVISOR_LABEL) if label in query}
        answers = {
            "containers": [item for item in self.containers.values() if labels <= item["Labels"].keys()],
            "volumes": {"Volumes": list(self.volumes.values())},
            "info": {"Swarm": {"NodeAddr": "127.0.0.2"}, "DockerRootDir": "/"},
        }
        return answers[kind]

    def _inspect(self, kind, name):
        if kind == "volumes":
            return self.volumes.get(name)
        if kind == "images":
            return None if name == "absent" else {"Id": name, "Config": {}}
        if kind == "networks":
            return self.networks.get(name)
        item = self.containers[name]
        state = {"Running": item["State"] != "exited", "Restarting": item["State"] == "restarting"}
        return {**item, "Config": item, "State": state | item["details"]}

    def _change_network(self, route, body):
        network, _, action = route.rpartition("/")
        if action == "create":
            assert body["Name"] not in self.networks
            self.networks[body["Name"]] = body
        elif action == "connect":
            self.networks_of(body["Container"])[network] = {}
        else:
            del self.networks_of(body["Container"])[network]

    def _delete(self, kind, name):
        if kind == "containers":
            del self.containers[name]
        elif any({"Name": name} in item["Mounts"] for item in self.containers.values()):
            raise AppError("engine", "volume is in use")
        else:
            shutil.rmtree(self.volumes.pop(name)["Mountpoint"])

    def _compose(self, version, command, *arguments):
        for name in [name for name in arguments if not name.startswith("-")] or version.services:
            if command == "up":
                self._up(name, version.services[name])
            elif command == "down":
                self.containers.pop(name, None)
            elif command == "stop" and self.containers.get(name, {}).get("State") == "running":
                self.containers[name].update(State="exited", Status="Exited (143)")
        if command == "up" and self.start_errors:
            raise self.start_errors.pop()

    def _up(self, name, service):
        assert Path(naming.gate_of("shop")).is_dir()
        labels = {**service["labels"], naming.APP_LABEL: "shop", naming.SERVICE_LABEL: name}
        current = self.containers.get(name)
        if current and current["State"] == "running" and current["Labels"] == labels:
            return
        status = STATUS.get(service["image"], "Up")
        state = "running" if status.startswith("Up") else "exited"
        self.add_container(name, Image=service["image"], Labels=labels, State=state, Status=status)
        self.networks_of(name)["shop_default"] = {"IPAddress": "127.0.0.3"}
        self.starts.append(service["image"])
        with (self.folder / "journal").open("a") as file:
            print(service["image"], file=file)

    def _logs(self, command, timeout):
        return SimpleNamespace(returncode=0, stdout="", stderr=f"the log of {self.containers[command[-1]]['Image']}\n")

    def _replicate(self, node, operation, app, **arguments):
        if operation == "enable":
            self.live_volume.mkdir(parents=True)
        elif operation == "disable":
            self.live_volume.rmdir()
        elif operation == "delete":
            shutil.rmtree(self.live_volume.parent)
        return
