"""The lab that all fault tests share: built with the product's commands, saved, and reused across runs."""

from __future__ import annotations

import copy
import inspect
import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import entries
import health
import results
import yaml
from nodes import FOLDER, SALT_PYTHON, Failed, Nodes

from omega.system import dockerd
from rpiomega_lab import archives, engine, lifecycle, pi, remote, state
from tests import saved_labs

NAME = os.environ.get("RPIOMEGA_FAULTS_LAB", "faults")
COUNT = 4  # three managers, one worker
APPLY_TIMEOUT = 600
HEAL_TIMEOUT = 240
SERVICE = "faults-steady"
MEMBER = "swarm_|-swarm.member_|-"


class Cluster(Nodes):
    """The lab's nodes and the state of their cluster."""

    def __init__(self, say=print, blank: state.Lab | None = None) -> None:
        """`say` receives a progress line for slow operations. `blank`: the lab to create, unless it exists."""
        self.say = say
        self._blank = blank or saved_labs.blank(NAME, 5, nodes=COUNT)
        super().__init__(state.load(self._blank.name) or copy.deepcopy(self._blank))
        self.applied: list[dict] = []  # every state run of the current row, for the invariants
        # Since the start of the session: all returns of states, functions and commands, and each secret's values.
        self.said: list[str] = []
        self.secrets: dict[str, set[str]] = {}

    # -- setup ---------------------------------------------------------------------------------------------

    @property
    def master(self) -> str:
        """The node that runs the Salt master."""
        return self.names[0]

    @property
    def managers(self) -> list[str]:
        """The managers according to the site file."""
        return [name for name, node in self.site["nodes"].items() if "manager" in node["roles"]]

    @property
    def workers(self) -> list[str]:
        """The workers according to the site file."""
        return [name for name in self.names if name not in self.managers]

    @property
    def site(self) -> dict:
        """The site file."""
        return yaml.safe_load(self.lab.site_file.read_text())["rpiomega"]

    def address(self, node: str) -> str:
        """Return a node's address from the site file."""
        return self.site["nodes"][node]["address"]

    def ensure(self) -> None:
        """Start the lab from its save unless it exists, and make it healthy, with the checkout's commit."""
        if not state.load(self.lab.name):
            recipe = saved_labs.recipe_of(self._blank, inspect.getfile(type(self)))
            self.lab = saved_labs.start(self.lab.name, recipe, self._converge, self.say)
            self.wait_healthy(HEAL_TIMEOUT)
            self.wait_salt(self.names)
        self._converge()

    def _converge(self) -> state.Lab:
        """Create the missing parts of the lab and its cluster, and return the lab; a second call only probes them."""
        if not self._all_on():
            self.say(f"lab {self.lab.name}: its nodes are made or started")
            self._thaw()
            lifecycle.up(engine.connect(), self.lab, self.say)
        for node in self.names:
            self.equip(node)
        has = self.commit()
        wrong = self.problems() if has else ["the master has no states yet"]
        if has and has != results.commit():
            wrong.append(f"the master has commit {has}, the checkout {results.commit()}")
        if wrong:
            self.say(f"lab {self.lab.name}: the checkout's commit is brought and applied, because: {'; '.join(wrong)}")
            self.build()
        self.steady()
        return self.lab

    def _all_on(self) -> bool:
        try:
            return all(self.is_on(name) for name in self.names)
        except engine.LabError:
            return False

    def _thaw(self) -> None:
        """Unfreeze nodes left by an interrupted run; a frozen node cannot be started."""
        for node in self.names:
            try:
                found = self.container(node)
            except engine.LabError:
                continue  # not created yet
            if found.status == "paused":
                found.unpause()

    def build(self) -> None:
        """Deploy the checkout's HEAD and apply all states, with request logging enabled in the engines."""
        self.change_site(lambda site: site["docker"].update(daemon={"debug": True}))
        self.rpiomega("accept")
        self.wait_salt(self.names)
        self.must_apply()
        self.wait_healthy(120)

    def commit(self) -> str:
        """The commit whose states the master has, abbreviated."""
        return self.run(self.master, "git -C /srv/rpiomega/formula rev-parse --short=7 HEAD", check=False).out

    def rebuild(self) -> None:
        """Replace the lab by a copy of its save; results are stored elsewhere (results.py)."""
        lifecycle.down(engine.connect(), self.lab.name)
        self.lab = copy.deepcopy(self._blank)
        self.ensure()

    def change_site(self, change) -> None:
        """Edit the site file with `change(site)` and deploy it to the master with the checkout's HEAD."""
        document = yaml.safe_load(self.lab.site_file.read_text())
        change(document["rpiomega"])
        self.lab.site_file.write_text(yaml.safe_dump(document, sort_keys=False))
        self.rpiomega("bootstrap")

    def rpiomega(self, *arguments: str, timeout: float = 900, check: bool = True) -> subprocess.CompletedProcess:
        """Run the product's command with the lab's site file."""
        end, site = arguments.index("--") if "--" in arguments else len(arguments), str(self.lab.site_file)
        command = [sys.executable, "-m", "rpiomega", *arguments[:end], "--site", site, *arguments[end:]]
        done = subprocess.run(command, capture_output=True, text=True, timeout=timeout, check=False)
        self.said.append(done.stdout + done.stderr)
        if check and done.returncode:
            raise Failed(f"rpiomega {arguments[0]}: {done.returncode}: {(done.stdout + done.stderr)[-600:]}")
        return done

    def steady(self) -> None:
        """Run a service with one task per node, which faults on other nodes must not affect."""
        if self.ask(self.leading(), ["docker", "GET", f"/services/{SERVICE}"])[0][0] == 200:
            return
        archive = self.lab.folder / archives.path_of(archives.SMOKE).name
        for node in self.names:
            remote.send(self.lab, node, archive, "/tmp/faults-image.tar.gz")
            self.run(node, "docker load -q -i /tmp/faults-image.tar.gz && rm /tmp/faults-image.tar.gz")
        self.run(
            self.leading(),
            f"docker service create --quiet --detach --name {SERVICE} --mode global --no-resolve-image "
            f"--stop-grace-period 1s {archives.SMOKE} sleep 1000000",
        )
        self.wait("one task of the steady service on each node", 60, lambda: len(self.tasks()) == len(self.names))

    def tasks(self, service: str = SERVICE) -> dict[str, str]:
        """Node -> ID of the container that runs the service there."""
        command = f"docker ps -q --no-trunc --filter label=com.docker.swarm.service.name={service}"
        found = {node: self.run(node, command, 20, check=False).out for node in self.on()}
        return {node: text for node, text in found.items() if text}

    def image(self) -> str:
        """The steady service's image, which every node has."""
        wanted = "{{.Spec.TaskTemplate.ContainerSpec.Image}}"
        return self.run(self.leading(), f"docker service inspect -f '{wanted}' {SERVICE}").out

    # -- cluster state -------------------------------------------------------------------------------------

    def look(self, nodes: list[str] | None = None) -> dict[str, dict]:
        """Query nodes in parallel: node -> state, control, cluster_id, node_id, error, leader, servers, members..."""
        chosen = self.on() if nodes is None else nodes
        with ThreadPoolExecutor(max(1, len(chosen))) as pool:
            return dict(zip(chosen, pool.map(self._look, chosen), strict=True))

    def _look(self, node: str) -> dict:
        info, members, leader, record = self.ask(
            node,
            ["docker", "GET", "/info"],
            ["consul", "GET", "/v1/agent/members"],
            ["consul", "GET", "/v1/status/leader"],
            ["consul", "GET", "/v1/kv/rpiomega/swarm/record?raw&stale"],
        )
        swarm = (info[1].get("Swarm") or {}) if info[0] == 200 else {}
        return {
            "state": dockerd.swarm_state(swarm) if swarm else "",
            "control": bool(swarm.get("ControlAvailable")),
            "cluster_id": (swarm.get("Cluster") or {}).get("ID", ""),
            "node_id": swarm.get("NodeID", ""),
            "error": swarm.get("Error", "") if info[0] == 200 else str(info[1]),
            "alive": sorted(m["Name"] for m in members[1] if m["Status"] == 1) if members[0] == 200 else [],
            "leader": leader[1].rsplit(":", 1)[0] if leader[0] == 200 and isinstance(leader[1], str) else "",
            "record": record[1] if record[0] == 200 and isinstance(record[1], dict) else {},
        }

    def nodes_seen(self, node: str | None = None) -> list[dict]:
        """Return the swarm's node list from a manager: id, name, role, state, availability, reachable, leader."""
        return [entries.seen(item) for item in self.docker(node or self.leading(), "GET", "/nodes")]

    def leading(self) -> str:
        """Return a powered node that can list the swarm's nodes, preferably the leader."""
        for node in self.managers:
            status, answer = self.ask(node, ["docker", "GET", "/nodes"])[0] if self.is_on(node) else (0, "")
            if status == 200:
                leader = entries.leader([entries.seen(item) for item in answer])
                # A manually renamed leader is not found under its node name.
                return leader if leader in self.names and self.is_on(leader) else node
        raise Failed("no manager of the swarm answers")

    def consul_leader(self) -> str:
        """Return the node that leads Consul, empty if none does."""
        addresses = {self.address(name): name for name in self.names}
        leaders = [fact["leader"] for fact in self.look().values() if fact["leader"]]
        return addresses.get(max(leaders, key=leaders.count), "") if leaders else ""

    def record(self) -> dict:
        """The swarm's record in Consul, read consistently."""
        for node in self.on():
            status, answer = self.ask(node, ["consul", "GET", "/v1/kv/rpiomega/swarm/record?raw&consistent"])[0]
            if status == 200:
                return answer
        return {}

    def problems(self, but=()) -> list[str]:
        """Return the cluster's health problems, empty if it is healthy. `but`: see health.py."""
        return health.problems(self, but)

    def wait(self, what: str, timeout: float, look):
        """Poll `look()` until it is true; raise Failed with the last result after `timeout` seconds."""
        end = time.monotonic() + timeout
        while True:
            try:
                seen = look()
            except Failed as error:
                seen, problem = None, str(error)
            else:
                problem = repr(seen)
            if seen:
                return seen
            if time.monotonic() > end:
                raise Failed(f"waited {timeout:g} s in vain for {what}; last seen: {problem[-600:]}")
            time.sleep(0.5)

    def wait_healthy(self, timeout: float) -> float:
        """Wait until the cluster is healthy; return the elapsed seconds."""
        began, seen = time.monotonic(), [""]
        while seen := self.problems():
            if time.monotonic() - began > timeout:
                raise Failed(f"the cluster is not whole after {timeout:g} s: {'; '.join(seen)}")
            time.sleep(0.5)
        return time.monotonic() - began

    # -- Salt ----------------------------------------------------------------------------------------------

    def wait_salt(self, nodes: list[str], timeout: float = 120) -> None:
        """Wait until these nodes' minions answer the master."""

        def silent():
            command = f"salt --out=json --static --timeout=5 -L {','.join(nodes)} test.ping"
            answers = documents(self.run(self.master, command, 60, check=False).out)
            return sorted(name for name in nodes if answers.get(name) is not True)

        self.wait(f"the minions of {', '.join(nodes)}", timeout, lambda: not silent())

    def apply(
        self, *nodes: str, sls: str = "", test: bool = False, timeout: float = APPLY_TIMEOUT, pillar=None
    ) -> dict:
        """Apply states from the master to `nodes` (default: all); return node -> state ID -> return, or the error."""
        chosen = nodes or tuple(self.names)
        words = [sls] if sls else []
        words += ["test=True"] if test else []
        words += [f"pillar='{json.dumps(pillar)}'"] if pillar else []
        began = time.monotonic()
        command = f"salt --out=json --hide-timeout -L {','.join(chosen)} state.apply {' '.join(words)}"
        done = self.run(self.master, command, timeout, check=False)
        returned = documents(done.out)
        self.said.append(done.out + done.err)
        self._ran(test, began, returned)
        return {node: returned.get(node, "no answer") for node in chosen}

    def must_apply(self, *nodes: str, **options) -> dict:
        """Like `apply`, but raise Failed unless every state succeeded."""
        returned = self.apply(*nodes, **options)
        if wrong := failures(returned):
            raise Failed(f"state.apply: {json.dumps(wrong)[:1500]}")
        return returned

    def call(
        self, node: str, *arguments: str, patch: str = "", timeout: float = APPLY_TIMEOUT, check: bool = True
    ) -> dict:
        """Run salt-call on a node and return its result. `patch`: see `call_later`."""
        done = self.run(node, self._call(arguments, patch), timeout, check=False)
        self.said.append(done.out + done.err)
        return returned_by(done, check)

    def call_later(self, node: str, *arguments: str, patch: str = ""):
        """Start salt-call on a node and return its Job.

        :param patch: Python code to run first in its process, with the node's copy of the product's utils importable;
            injects a fault at an exact point of a real run
        """
        return self.later(node, self._call(arguments, patch))

    def _call(self, arguments: tuple[str, ...], patch: str) -> str:
        words = " ".join(f'"{word}"' for word in arguments)
        if not patch:
            return f"salt-call --out=json --no-color {words}"
        main = "import sys; sys.path.insert(0, '/var/cache/salt/minion/extmods/utils')\n" + patch
        main += "\nfrom salt.scripts import salt_call\nsalt_call()\n"
        path = f"{FOLDER}/patched.py"
        return f"cat >{path} <<'PATCH'\n{main}PATCH\n{SALT_PYTHON} {path} --out=json --no-color {words}"

    def member(self, node: str, *arguments: str, **options) -> dict:
        """Apply `swarm.member` alone on a node by salt-call; return the state's return."""
        return self.single(node, "swarm.member", *arguments, **options)

    def single(self, node: str, state: str, *arguments: str, **options) -> dict:
        """Apply one state on a node by salt-call; return its return."""
        began = time.monotonic()
        local = self.call(node, "state.single", state, NAME, *arguments, check=False, **options)
        self._ran(False, began, {node: local})
        return next(iter(local.values())) if isinstance(local, dict) and local else {"result": None, "comment": local}

    def _ran(self, test: bool, began: float, returned: dict) -> None:
        self.applied.append({"test": test, "seconds": time.monotonic() - began, "returned": returned})


def returned_by(done, check: bool = True):
    """Return the result of a finished salt-call; raise Failed if it is not JSON and `check` is true."""
    try:
        return json.loads(done.out[done.out.index("{") :])["local"]
    except (ValueError, KeyError):
        if check:
            raise Failed(f"salt-call ended with {done.code}: {(done.err or done.out)[-500:]}") from None
        return done.err or done.out


def documents(text: str) -> dict:
    """Merge the JSON documents that salt prints, one per minion, ignoring text between them."""
    merged, decoder, rest = {}, json.JSONDecoder(), text
    while (start := rest.find("{")) >= 0:
        try:
            document, end = decoder.raw_decode(rest[start:])
        except ValueError:
            break
        merged.update(document)
        rest = rest[start + end :]
    return merged


def failures(returned: dict, allowed=(True,)) -> dict:
    """Return node -> comments of the failed states, or the node's entire return if it has no states."""
    found = {}
    for node, states in returned.items():
        if not isinstance(states, dict) or not states:
            found[node] = states
            continue
        wrong = [f"{key}: {one.get('comment')}" for key, one in states.items() if one.get("result") not in allowed]
        found |= {node: wrong} if wrong else {}
    return found


def changes(returned: dict) -> dict:
    """Return node -> state changes; empty if nothing changed."""
    found = {}
    for node, states in returned.items():
        made = {k: one["changes"] for k, one in states.items() if one.get("changes")} if isinstance(states, dict) else 1
        found |= {node: made} if made else {}
    return found


def power(cluster: Cluster, node: str) -> None:
    """Power a node on and wait until it has booted."""
    container = cluster.container(node)
    container.start()
    pi.wait_booted(cluster.lab, node, container)
