"""Reads and compares the containers, files and rows of the lived-in Pi's projects, on whichever board they are."""

import dataclasses
import datetime
import json
import re
import shlex

import lived_in
from lived_in import FOLDER
from lived_in_writers import TOKEN, Gitea

# Service -> project. No two projects have a service of the same name.
SERVICES = {
    "wordpress": "blog",
    "db": "blog",
    "server": "gitea",
    "mosquitto": "mqtt",
    "logger": "logger",
    "uploads": "uploads",
    "gallery": "gallery",
    "nginx": "proxy",
    "shop": "shop",
    "scans": "scans",
    "recipes": "recipes",
    "wiki": "wiki",
}


@dataclasses.dataclass(frozen=True)
class Mount:
    """A folder with data. Its program changes the paths that match `rewritten`, and deletes the `temporary` ones."""

    service: str
    target: str
    origin: str
    rewritten: str = "$^"
    temporary: str = "$^"

    def __str__(self):
        return f"{self.service}:{self.target}"


MOUNTS = [
    Mount("wordpress", "/var/www/html", "/var/lib/docker/volumes/blog_html/_data"),
    Mount("db", "/var/lib/mysql", f"{FOLDER}/blog/db", r"(?!.*\.(frm|opt)$)", r"ibtmp1|ddl_recovery|tc\.log|.*\.pid$"),
    Mount(
        "server",
        "/data",
        "/srv/gitea",
        r"gitea/(gitea\.db|conf/)|.*/(refs|logs|info)/|git/\.ssh/",
        r"gitea/(queues|indexers|tmp|sessions|gitea\.db-)|.*(\.lock$|/tmp_)",
    ),
    Mount("mosquitto", "/mosquitto/config", f"{FOLDER}/mqtt/config"),
    Mount("mosquitto", "/mosquitto/data", f"{FOLDER}/mqtt/data", r"mosquitto\.db", r"mosquitto\.db\.new"),
    Mount("logger", "/data", "/var/lib/docker/volumes/logger_messages/_data", r"messages\.log"),
    Mount("uploads", "/media", f"{FOLDER}/media"),
    Mount("gallery", "/photos", f"{FOLDER}/media"),
]
LIST_FILES = """
import hashlib, json, os, stat, sys
os.chdir(sys.argv[1])
found = {}
below = [os.path.join(folder, name)[2:] for folder, folders, files in os.walk(".") for name in folders + files]
for path in [".", *below]:
    try:
        status = os.lstat(path)
        content = ""
        if stat.S_ISLNK(status.st_mode):
            content = os.readlink(path)
        elif stat.S_ISREG(status.st_mode):
            with open(path, "rb") as file:
                content = hashlib.sha256(file.read()).hexdigest()[:12]
    except FileNotFoundError:
        continue
    found[path] = [f"{stat.filemode(status.st_mode)} {status.st_uid}:{status.st_gid}", content, status.st_ctime]
print(json.dumps(found))
"""
ROWS = "SELECT ID, post_title, post_content FROM wp_posts; SELECT comment_ID, comment_content FROM wp_comments"


@dataclasses.dataclass
class File:
    """`access`: type, mode and owner, as `ls -n` prints them. `content`: a digest, or a link's target."""

    access: str
    content: str
    changed_at: float


@dataclasses.dataclass
class Container:
    """A container of one of SERVICES. `is_app`: rpiomega has created it. `sources`: its mounts' paths on the board."""

    node: str
    id: str
    service: str
    is_app: bool
    pid: int
    started_at: float
    finished_at: float
    sources: list

    def run(self, lab, script):
        return lived_in.run(lab, self.node, f"docker exec {self.id} sh -c {shlex.quote(script)}")

    def read(self, lab, path):
        """Return the text of a file in the container. Unlike `run`, this works while a backup pauses it."""
        return lived_in.run(lab, self.node, f"cat /proc/{self.pid}/root{path}")

    def inspect(self, lab):
        return json.loads(lived_in.run(lab, self.node, f"docker inspect {self.id}"))[0]


@dataclasses.dataclass
class NightlyRun:
    """A run of `lived_in.NIGHTLY`. `is_job`: rpiomega has started it, and not cron."""

    time: float
    is_job: bool

    @property
    def minute(self):
        return int(self.time // 60)


def nightly_runs(lab, shop):
    """Return the runs that the shop's container has recorded, oldest first."""
    lines = [line.partition(" ") for line in shop.read(lab, "/data/runs").splitlines()]
    return [NightlyRun(datetime.datetime.fromisoformat(moment).timestamp(), bool(job)) for moment, _, job in lines]


def containers(lab, node):
    """Return a board's containers of SERVICES, also the stopped ones. One that does not run has the PID 0."""
    listing = "docker ps -aq --filter label=com.docker.compose.service; docker ps -aq --filter 'name=^wiki($|[.])'"
    script = f"({listing}) | sort -u | xargs -r docker inspect"
    found = []
    for details in json.loads(lived_in.run(lab, node, script) or "[]"):
        labels = details["Config"]["Labels"] or {}
        state = details["State"]
        service = labels.get("com.docker.compose.service", "wiki")  # its original is from `docker run`
        times = [_seconds(state["StartedAt"]), _seconds(state["FinishedAt"])]
        sources = sorted(mount["Source"] for mount in details["Mounts"])
        if service in SERVICES:
            is_app = "rpiomega.app" in labels
            found.append(Container(node, details["Id"][:12], service, is_app, state["Pid"], *times, sources))
    return found


def _seconds(timestamp):
    whole, _, fraction = timestamp.removesuffix("Z").partition(".")
    return datetime.datetime.fromisoformat(f"{whole}+00:00").timestamp() + float(f"0.{fraction}")


def running(lab, nodes):
    """Return service -> its container, of those that run on these boards. No service may run twice."""
    found = [container for node in nodes for container in containers(lab, node) if container.pid]
    by_service = {container.service: container for container in found}
    assert len(by_service) == len(found), f"a service runs twice: {found}"
    return by_service


def files(lab, node, folder):
    """Return path -> File, for a folder of a board, which itself is ".", and all below it."""
    listing = lived_in.run(lab, node, shlex.join(["python3", "-I", "-c", LIST_FILES, folder]))
    return {path: File(*fields) for path, fields in json.loads(listing).items()}


def mounted_files(lab, services):
    """Return the name of each of MOUNTS -> its `files`, as the containers of `running` see them."""
    found = {}
    for mount in MOUNTS:
        if container := services.get(mount.service):
            found[str(mount)] = files(lab, container.node, f"/proc/{container.pid}/root{mount.target}")
    return found


def differences(before, after):
    """Return a line for each file of `mounted_files` that was lost, or has another owner, mode or content."""
    lines = []
    for mount in MOUNTS:
        if str(mount) not in after:
            lines.append(f"{mount}: the service does not run")
            continue
        own = []
        for path, old in before[str(mount)].items():
            new = after[str(mount)].get(path)
            if re.match(mount.temporary, path):
                continue
            if not new:
                own.append(f"{mount}/{path} is missing")
            elif new.access != old.access:
                own.append(f"{mount}/{path} was {old.access}, and is {new.access}")
            elif new.content != old.content and not re.match(mount.rewritten, path):
                own.append(f"{mount}/{path} has another content")
        lines += abridged(own)
    return lines


def abridged(lines, limit=8):
    """Return the first lines, and the number of the others."""
    if len(lines) <= limit:
        return lines
    return [*lines[:limit], f"and {len(lines) - limit} more"]


def rows(lab, services, app):
    """Return the lines of all that an app has stored for its writer. `services`: from `running`."""
    if app == "blog":
        login = 'MYSQL_PWD="$MARIADB_PASSWORD" mariadb --user=wordpress --host=127.0.0.1 --skip-ssl wordpress'
        return services["db"].run(lab, f"{login} --skip-column-names --execute='{ROWS}'").splitlines()
    if app == "gitea":
        return Gitea().listing(address_of(lab, services["server"].node)).splitlines()
    if app == "mqtt":
        return services["logger"].run(lab, "cat /data/messages.log").splitlines()
    # What one project has stored, the other must see: they share the folder.
    reader = services["gallery"]
    return sorted(reader.run(lab, "cd /photos; find . -name 'write-*' -exec grep -h . {} +; true").splitlines())


def lost_writes(writes, stored_rows):
    """Return the acknowledged writes that are in none of the rows."""
    stored = set(TOKEN.findall("\n".join(stored_rows)))
    return [write for write in writes if write.token not in stored]


def address_of(lab, node):
    """Return a board's current address: the static one once it is a node."""
    addresses = lived_in.run(lab, node, "hostname -I").split()
    return lab.node_address(node) if lab.node_address(node) in addresses else lab.leased_address(node)
