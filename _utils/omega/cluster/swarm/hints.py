"""Hints for errors from the Docker CLI, the engine and tasks. All functions are pure."""

from __future__ import annotations

import re
from collections.abc import Iterable

from omega.apps.images import registry_errors
from omega.apps.model import built_images
from omega.system.mask import HIDDEN

# Docker 26 and later print these lines in every deployment.
_NOISE = ("Since --detach=false was not specified", "In a future release, --detach=false")

# (pattern, hint) for errors of `docker stack deploy` 20.10, 26.1 and 28.2. {0} is the pattern's first group.
_DEPLOY = (
    (
        "Cannot connect to the Docker daemon|error during connect|the engine does not answer",
        "see `journalctl -u docker`",
    ),
    ("code = (?:Unavailable|DeadlineExceeded)|does not have a leader|lost leader", "see `docker node ls`, apply again"),
    (r"unsupported Compose file version: 1\.0", 'this Docker CLI requires `version: "3.8"` as the first line'),
    ("unsupported Compose file version", 'write `version: "3.8"` as the first line'),
    ("version must be a string", 'write `version: "3.8"`, with the quotes'),
    (r"Additional property (\S+) is not allowed", "remove or correct `{0}`: `docker stack` does not support it"),
    ("extends: Support", "define the service in full, or use an override file"),
    ("no image specified", "add `image:`; to build one, use `rpiomega deploy`"),
    (r"unsupported options: (\w+):", "replace `{0}`"),
    ("depends_on must be a list", "write a list of names; a swarm starts all services at once"),
    (r"env_file\S* must be", "list file names; each file must exist"),
    (r"required variable (\S+) is missing", "set {0} in `env`"),
    ("invalid interpolation format", "write $$ for a literal $"),
    (r'network "(\S+)" is declared as external', "create it: `docker network create --driver overlay {0}`"),
    (r"(secret|config) not found: (\S+)", "create it on a manager: `docker {0} create {1} FILE`"),
    (r'undefined (network|volume|secret|config) "(\S+)"', "declare {1} under the top-level `{0}s:`"),
    (
        r"Unknown mode: \S+-job",
        "this Docker CLI does not support jobs: use `replicated`, `global` or a newer CLI",
    ),
    ("Unknown mode", "use `replicated` or `global`"),
    ("Only networks scoped to the swarm", "use `driver: overlay`, or omit the driver"),
    ("is already in use by service", "publish another port"),
    ("yaml: .*UTF-8|control characters are not allowed", "save the file as UTF-8 text"),
    ("yaml: ", "correct the YAML there"),
    (
        "invalid env file|env file .* contains|poorly formatted environment",
        "write NAME=VALUE in each line of the env_file",
    ),
    ("no such file or directory", "create the file"),
    ("is a directory", "name a file"),
    ("Non-string key|must be a string", "use a string; quote values that YAML would read as a number or a boolean"),
    ("constraint expected one operator", "write `node.role == manager`"),
    ("only updates to Labels are allowed", "give the new content another `name:`"),
)

# The same for errors of tasks: engine 20.10; those of the scheduler are in swarmkit, manager/scheduler/filter.go.
_LOGS = "see `rpiomega logs {service}`"
_TASK = (
    (rf"No such image: [\d.]+:{built_images.PORTS['pull']}/", registry_errors.BUILT_HINT),
    # The engine only logs why a task's pull has failed (moby, daemon/cluster/executor/container/controller.go).
    ("No such image", "`docker pull` on {node} shows the cause; a private registry needs `--with-registry-auth`"),
    ("no matching manifest|exec format error|unsupported platform", "use an image for the architecture of the nodes"),
    (
        r"bind source path does not exist: (\S+)",
        "create {0} on {node} and on each other node that may run it, or set a placement constraint",
    ),
    ("mount path must be absolute", "write absolute paths in `volumes:`"),
    (
        "failed to mount local volume|while mounting volume|VolumeDriver",
        "correct `driver_opts` of the volume, and remove the existing volume on {node}: `docker volume rm`",
    ),
    ("invalid mount config", "correct `volumes:`"),
    ("host-mode port already in use", "another service has this port of the node: publish another"),
    (
        "port is already allocated|address already in use|failed programming external connectivity",
        "another program on {node} has the port: find it with `ss -ltnup`, or publish another",
    ),
    ("constraints not satisfied", "compare `placement` with the labels in `docker node inspect NODE`"),
    ("insufficient resources", "lower `resources.reservations`, or add nodes"),
    ("max replicas per node", "raise `max_replicas_per_node`, or add nodes"),
    ("not available for new tasks", "see `docker node ls`: a node must be ready and active"),
    ("missing plugin", "install the plugin on the nodes"),
    ("unhealthy container", "the healthcheck fails: correct it, or " + _LOGS),
    (
        "executable file not found|exec: |no such file or directory: unknown|permission denied: unknown",
        "correct `command` or `entrypoint`: the image has no such program",
    ),
    (r"non-zero exit \(137\)", "killed, possibly out of memory (`limits.memory`, `dmesg` on {node}); " + _LOGS),
    ("non-zero exit", _LOGS),
)
# An engine that does report the error of the pull names the image in one of these ways.
_FAILED_PULL = re.compile(
    r'(?:resolve reference "|pull access denied for |(?<!matching )manifest for )(?P<image>[\w./:@-]+)'
)


def _first(table: Iterable[tuple[str, str]], output: str) -> tuple[str, tuple[str, ...]]:
    for pattern, hint in table:
        match = re.search(pattern, output, re.IGNORECASE)
        if match:
            return hint, match.groups()
    return "", ()


# A warning from the CLI's logger. Deprecation warnings are dropped: those settings still work.
_WARNING = re.compile(r'^time="[^"]*" level=warning msg="(.*)"$', re.MULTILINE)
_WARNING_HINTS = (
    ("ignoring IP-address", "a port of a stack is open on every address of the nodes: use firewall.allow"),
)


def warnings(output: str) -> list[str]:
    """Return the warnings in the Docker CLI's standard error, with hints."""
    messages = [message.replace('\\"', '"') for message in _WARNING.findall(output) if "deprecated" not in message]
    hinted = [(message, _first(_WARNING_HINTS, message)[0]) for message in dict.fromkeys(messages)]
    return [f"{message} ({hint})" if hint else message for message, hint in hinted]


def failure(output: str) -> str:
    """Return the Docker CLI's error as one line, with quoted file content redacted because it may be a password."""
    output = _WARNING.sub("", output)
    line = " ".join(" ".join(line for line in output.splitlines() if not line.startswith(_NOISE)).split())
    if "required variable" not in line:
        line = re.sub(r'(invalid interpolation format for [^:]*: )".*"', rf"\1{HIDDEN}", line)
    line = re.sub(r"(unknown anchor )'[^']*'", rf"\1{HIDDEN}", line)
    line = re.sub(r"(variable |on line )'.*?'(?= contains| *$)", rf"\1{HIDDEN}", line)
    line = re.sub(r"(invalid utf8 bytes at line \d+): .*", r"\1", line)
    return re.sub(r"(cannot unmarshal \S+) `.*?`", rf"\1 {HIDDEN}", line)


def unsupported_options(output: str) -> list[str]:
    """Return the compose options that the Docker CLI reports as ignored in its standard error."""
    names = []
    listed = False
    for line in output.splitlines():
        if line.startswith("Ignoring unsupported options: "):
            names += line.partition(": ")[2].split(", ")
        elif listed and re.match(r"\w+: ", line):
            names.append(line.partition(":")[0])
        elif line.strip():
            listed = line.startswith("Ignoring deprecated options")
    return names


def for_deployment(output: str) -> str:
    """Return the hint for an error of `docker stack deploy`."""
    hint, groups = _first(_DEPLOY, output)
    return hint.format(*groups) if hint else "correct it"


def for_task(error: str, node: str, service: str) -> str:
    """
    Return the hint for a task's error.

    :param error: `Err` of the task's status
    :param node: name of its node, "" if it has none
    :param service: name of its service
    """
    if pull := _FAILED_PULL.search(error):
        problem = registry_errors.classify(error, pull["image"], has_login=False)
        return problem.failure(pull["image"], node or "a node").hint
    hint, groups = _first(_TASK, error)
    hint = hint or "see `docker service ps --no-trunc {service}`"
    return hint.format(*groups, node=node or "a node", service=service)
