"""A site whose nodes are real Docker daemons: each applies states by a salt-call of its own, in parallel."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import yaml
from consul_server import ConsulServer
from dockerds import Daemon, Dockerds

from omega.cluster.consul import client as consul_client
from omega.cluster.consul import policies
from omega.cluster.swarm.api import Engine
from omega.cluster.swarm.member import loop
from omega.cluster.swarm.member import run as member_run
from omega.cluster.swarm.nodes import labels
from omega.cluster.swarm.record import PREFIX, SwarmStore
from omega.system import polling

ROOT = Path(__file__).resolve().parents[2]
# Consul rejects it, so every test shows that our states never use the setting `consul.token`.
OWNERS_TOKEN = "00000000-1111-2222-3333-444444444444"
LEAST = 60.0  # minimum timeout of `until` in seconds, so that a busy machine causes no false failures
CALL_TIMEOUT = 900.0  # seconds; above every timeout of the states that tests use
_MAIN = "import sys; sys.path.insert(0, {utils!r}); {patch}; from salt.scripts import salt_call; salt_call()"


def until(condition, timeout: float, what: str) -> None:
    """Wait until `condition()` is true; transient errors, as during an election, count as false."""
    polling.until(condition, max(timeout, LEAST), what, pause=0.1)


class Run:
    """A state run running on one node."""

    def __init__(self, process: subprocess.Popen) -> None:
        self.process = process

    def result(self, timeout: float = CALL_TIMEOUT) -> dict:
        """The first state's return (or a function's); `seconds` are the state's own, without the start of Salt."""
        out, err = self.process.communicate(timeout=timeout)
        try:
            local = json.loads(out)["local"]
        except (ValueError, KeyError):
            raise AssertionError(f"salt-call exited {self.process.returncode}: {out}\n{err}") from None
        if isinstance(local, dict) and len(local) == 1 and "result" in next(iter(local.values())):
            local = next(iter(local.values()))
        if not isinstance(local, dict):
            return {"value": local}
        return {**local, "seconds": local.get("duration", 0) / 1000, "output": out + err}

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Site:
    """
    :param dockerds: started Dockerds
    :param roles: {name: role} in the order of the site file
    :param consul: started ConsulServer with ACLs; each node gets a token with the least policy of its role
    :param inside: salt-call runs in the node's own network and hostname, as on a board; Consul must be reachable there
    """

    def __init__(self, dockerds: Dockerds, roles: dict[str, str], consul, root: Path, inside: bool = False) -> None:
        self.dockerds, self.roles, self.root, self.inside = dockerds, roles, root, inside
        self.pillar = {
            "rpiomega": {
                "cluster": "omega",
                "nodes": {name: {"address": dockerds[name].address, "roles": [role]} for name, role in roles.items()},
            }
        }
        consul.client().delete(PREFIX, recurse=True)  # leftovers of other tests in the shared server
        self.tokens = {name: self._token(consul, name) for name in roles}
        self.consul_url = consul.url
        for name in roles:
            self._configure(dockerds[name], consul.url)

    def _token(self, consul, name: str) -> str:
        """A new token of the node. The agent asked, to which sessions belong, is the one server for all here."""
        own = f'session "{consul.name}" {{ policy = "write" }}\nagent "{consul.name}" {{ policy = "read" }}\n'
        rules = policies.rules(self.pillar["rpiomega"], name) + own
        client, policy = consul.client(), f"{policies.policy_name(name)}-{uuid.uuid4().hex[:8]}"
        client.request("put", "/v1/acl/policy", data={"Name": policy, "Rules": rules})
        return client.request("put", "/v1/acl/token", data={"Policies": [{"Name": policy}]})[1]["SecretID"]

    def _configure(self, daemon: Daemon, consul_url: str) -> None:
        base = self.root / daemon.name
        for folder in ("pillar", "states"):
            (base / folder).mkdir(parents=True, exist_ok=True)
        minion = {
            "id": daemon.name,
            "file_client": "local",
            "root_dir": str(base / "root"),
            "file_roots": {"base": [str(base / "states")]},
            "pillar_roots": {"base": [str(base / "pillar")]},
            "module_dirs": [str(ROOT)],
            "grains_cache": True,
            "disable_grains": ["esxi", "napalm", "opts", "mdata", "fibre_channel", "nvme", "iscsi", "zfs", "metadata"],
            "enable_fqdns_grains": False,
            "enable_gpu_grains": False,
            "log_level": "info",
            "log_level_logfile": "debug",
            "rpiomega.consul_url": consul_url,
            "consul.token": OWNERS_TOKEN,
            "swarm.docker_url": daemon.base_url,
        }
        (base / "minion").write_text(yaml.safe_dump(minion))
        (base / "pillar" / "top.sls").write_text(yaml.safe_dump({"base": {"*": ["site", "secrets"]}}))
        (base / "pillar" / "secrets.sls").write_text(yaml.safe_dump(self.secrets(daemon.name)))
        (base / "pillar" / "site.sls").write_text(yaml.safe_dump(self.pillar))

    def secrets(self, name: str) -> dict:
        """The part of a node's pillar that the ext_pillar adds."""
        return {"rpiomega_secrets": {"consul": {"token": self.tokens[name]}}}

    def call(self, name: str, function: str, *args: str, patch: str = "pass", **kwargs) -> Run:
        """
        Start salt-call on a node.

        :param patch: Python run in its process before Salt, with this project's utils importable: where a test
            has to stop a real run at an exact place
        """
        config = self.root / name
        main = _MAIN.format(utils=str(ROOT / "_utils"), patch=patch)
        argv = [sys.executable, "-c", main, "--config-dir", str(config), "--out", "json", "--local", function, *args]
        argv += [f"{key}={json.dumps(value)}" for key, value in kwargs.items()]
        if self.inside:
            argv = [*self.dockerds[name].keeper.enter("net", "uts"), *argv]
        return Run(subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True))

    def member(self, name: str, patch: str = "pass", **kwargs) -> Run:
        return self.call(name, "state.single", "swarm.member", "omega", patch=patch, **kwargs)

    def apply(self, *names: str, **kwargs) -> dict[str, dict]:
        """swarm.member on these nodes (all by default) at the same moment; returns their results."""
        runs = {name: self.member(name, **kwargs) for name in names or self.roles}
        return {name: run.result() for name, run in runs.items()}

    def apply_sls(self, test: bool = False) -> dict[str, dict[str, dict]]:
        """
        Apply the membership and token states of salt/swarm/init.sls to all nodes at once: {node: {state: return}}.
        """
        listed = re.findall(r"(?m)^  swarm\.(\w+):$", (ROOT / "salt/swarm/init.sls").read_text())
        sls = {state: {f"swarm.{state}": [{"name": "omega"}]} for state in listed[: listed.index("cluster")]}
        for name in self.roles:
            (self.root / name / "states" / "form.sls").write_text(yaml.safe_dump(sls, sort_keys=False))
        runs = {name: self.call(name, "state.apply", "form", test=test) for name in self.roles}
        return {
            name: {ret["__id__"]: ret for key, ret in run.result().items() if key.startswith("swarm_|-")}
            for name, run in runs.items()
        }

    def form(self, **settings) -> None:
        """Form the swarm as `apply` does but without salt-call, as setup for other tests.

        :param settings: fields of MemberSpec
        """
        with ThreadPoolExecutor(len(self.roles)) as pool:
            for done, comment in pool.map(lambda name: self._form(name, settings), self.roles):
                assert done, comment

    def vouch(self) -> None:
        """Give the nodes the labels of `swarm.nodes_managed`, which a stack's services require."""
        engine = Engine(self.dockerds[next(iter(self.roles))].base_url)
        for node in engine.nodes():
            engine.update_node(node.id, labels.from_site(self.pillar["rpiomega"], node.hostname))

    def _form(self, name: str, settings: dict) -> tuple[bool, str]:
        store = SwarmStore(consul_client.connect(self.consul_url, self.tokens[name]), name)
        spec = member_run.member_spec(self.pillar["rpiomega"], name, **settings)
        return loop.apply(member_run.MemberRun(Engine(self.dockerds[name].base_url), store, spec))

    def sockets(self) -> dict[str, str]:
        return {name: self.dockerds[name].base_url for name in self.roles}

    def set_role(self, name: str, role: str) -> None:
        """Change a node's role in the site file of every node."""
        self.set_node(name, roles=[role])

    def set_node(self, name: str, **keys) -> None:
        """Change keys of a node in the site file of every node; None takes a key out."""
        entry = {**self.pillar["rpiomega"]["nodes"].get(name, {}), **keys}
        self.pillar["rpiomega"]["nodes"][name] = {key: value for key, value in entry.items() if value is not None}
        self.write_pillar()

    def write_pillar(self) -> None:
        """Bring the site file, as it is in `pillar`, to every node."""
        for node in self.roles:
            (self.root / node / "pillar" / "site.sls").write_text(yaml.safe_dump(self.pillar))

    def restore(self) -> None:
        """Every daemon out of any swarm, as newly installed; the site file as it was."""
        for name, role in self.roles.items():
            self.set_role(name, role)
        self.dockerds.forget_swarm()

    def logs(self) -> str:
        """All that Salt has logged on all nodes."""
        return "".join(path.read_text(errors="replace") for path in self.root.glob("*/root/var/log/salt/*"))

    def clusters(self) -> set[str]:
        """Return the ClusterIDs that the daemons report."""
        return {Engine(url).local().cluster_id for url in self.sockets().values()} - {""}

    def roles_now(self, seen_by: str) -> dict[str, str]:
        """{hostname: role} in the swarm's node list, only of nodes that are ready."""
        nodes = Engine(self.dockerds[seen_by].base_url).nodes()
        return {node.hostname: node.role for node in nodes if node.ready}

    def close(self) -> None:
        shutil.rmtree(self.root, ignore_errors=True)


@pytest.fixture(scope="module")
def consul():
    """A Consul server with ACLs, of a test file's own."""
    with ConsulServer(acl=True) as server:
        yield server


@pytest.fixture(scope="module")
def kv(consul):
    """A client with that server's management token."""
    return consul.client()
