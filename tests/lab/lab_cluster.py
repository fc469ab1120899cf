"""A cluster of virtual Pis, as the tests drive it: with the commands of the README."""

import contextlib
import dataclasses
import json
import os
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import yaml
from salt.utils.dictupdate import update

from omega.system import layout, polling
from rpiomega import revision
from rpiomega_lab import engine, household, lifecycle, pi, remote, sitefile
from rpiomega_lab.cloud import apis, instances

APPLY_TIMEOUT = 1500  # seconds
BUCKET = "lab-backup"
# Two releases of the engine in the lab's repository.
OLDER, NEWER = "28.5.1", "28.5.2"


class Cluster:
    """The cluster of a lab. Commands and their durations are printed, for the report of a test that fails.

    All timeouts are for nodes without a CPU quota; `Lab.timeout` scales them.
    """

    def __init__(self, lab):
        self.lab, self.names = lab, lab.node_names()
        self.master = self.names[0]
        self.kit = str(lab.folder / "kit.txt")

    def command(self, *arguments):
        """Return the argv of `rpiomega ARGUMENTS` for this lab."""
        end = arguments.index("--") if "--" in arguments else len(arguments)
        return [sys.executable, "-m", "rpiomega", *arguments[:end], "--site", str(self.lab.site_file), *arguments[end:]]

    @property
    def environment(self):
        """The environment of a command: in a lab with `cloud`, it selects the providers' stand-ins."""
        return os.environ | apis.environment(self.lab)

    def rpiomega(self, *arguments, timeout=1800):
        """Run `rpiomega ARGUMENTS` on this machine; return the finished process."""
        return run(self.command(*arguments), self.lab.timeout(timeout), env=self.environment)

    def must(self, *arguments, timeout=1800):
        """Run `rpiomega ARGUMENTS`, which has to succeed; return its standard output."""
        done = self.rpiomega(*arguments, timeout=timeout)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def on(self, node, script, timeout=120, check=True):
        """Run a shell script on a node as root; return its output, on a remote node with standard error."""
        if node not in self.lab.node_names():
            container = instances.find(engine.connect(), self.lab, node)
            return engine.run(container, script, check, self.lab.timeout(timeout))
        return remote.run(self.lab, node, f"sudo sh -c {remote.quote(script)}", timeout, check)

    def on_master(self, command, timeout=120):
        """Run a command on the master as pi; return its output."""
        return remote.run(self.lab, self.master, command, timeout)

    def salt_all(self, target, function, *arguments):
        """Return node -> result of a Salt function, for the nodes that match `target`."""
        # With --static, salt does not extend its timeout for a job that is still running.
        options = ["--out=json", "--static", f"--timeout={self.lab.timeout(45):.0f}"]
        return json.loads(self.on_master(remote.quote("sudo", "salt", *options, target, function, *arguments)))

    def salt(self, node, function, *arguments):
        """Return the result of a Salt function on one node."""
        return self.salt_all(node, function, *arguments)[node]

    def wait(self, description, probe, timeout=120):
        """Poll until `probe()` is true, and return its value. A command that fails on a node counts as false."""
        # On a slow node, frequent probes would take the CPU from the work that they wait for.
        pause = self.lab.timeout(polling.PAUSE)
        return polling.until(probe, self.lab.timeout(timeout), description, engine.LabError, pause)

    def apply(self, states=""):
        """Apply states, by default all, on all nodes at once; return node -> state id -> result."""
        start = time.monotonic()
        command = f"sudo salt --out=json --static --timeout={self.lab.timeout(600):.0f} '*' state.apply {states}"
        text = remote.run(self.lab, self.master, command, APPLY_TIMEOUT, check=False)
        print(f"$ {command}   # {time.monotonic() - start:.0f} s")
        return dict.fromkeys(self.names, "no answer") | json.loads(text)

    def count_applies(self, node):
        """Return how often the workstation's commands have run `state.apply` on a node."""
        started = self.on(node, "journalctl --output=cat --identifier=systemd --grep='^Started .*rpiomega: '")
        return started.count("rpiomega: state.apply")

    def edit_site(self, **sections):
        """Change the site file, as its owner does: `edit_site(docker={"version": "28.5.2"})`."""
        content = update(yaml.safe_load(self.lab.site_file.read_text()), {"rpiomega": sections})
        self.lab.site_file.write_text(yaml.safe_dump(content, sort_keys=False))

    @property
    def admin_key(self):
        """The option that gives a command the admin key of the lab's B2; empty if the lab has none."""
        return ("--admin-key-file", str(self.lab.folder / "b2-admin")) if self.lab.b2 else ()

    def set_up(self):
        """Turn the blank boards into a cluster; with backups if the lab has a stand-in for B2."""
        if not self.lab.b2:
            self.must("up", timeout=3000)
            return self
        self.edit_site(backup={"bucket": BUCKET})
        self.must("bootstrap")
        self.must("accept")
        self.must("backup", "init", *self.admin_key)
        self.must("apply")
        return self

    def record_formula(self):
        """Note in the lab's folder that the cluster has the checkout's formula, for `resume`."""
        (self.lab.folder / "formula-digest").write_text(revision.digest())

    def resume(self):
        """Wait until a restored cluster is in service, and bring it the checkout's formula if that has changed."""
        self.wait_for_minions()
        self.wait_in_service()
        if (self.lab.folder / "formula-digest").read_text() != revision.digest():
            self.must("up", timeout=3000)
            self.record_formula()
        if self.lab.ingress:
            # Swarm counts the tasks from before the power cut as running, and so does `status`.
            traefik = "docker ps -q --filter name=rpiomega-ingress_traefik"
            self.wait("Traefik on the managers", lambda: all(self.on(node, traefik) for node in self.manager_names()))
        self.wait_for_status()

    def extend(self, **fields):
        """Give the lab more parts or blank boards, by the fields of `state.Lab`: `extend(cloud=True)`.

        New boards get an entry in the site file.
        """
        changed_lab = dataclasses.replace(self.lab, **fields)
        self.lab = lifecycle.up(engine.connect(), changed_lab, print)
        self.names = self.lab.node_names()

    def deploy(self, node=None):
        """Deploy the household, its app on `node`, and check it; return the output."""
        app, front = household.prepare(self.lab)
        output = self.must("deploy", *app, *(["--node", node] if node else [])) + self.must("deploy", *front)
        household.check(self.lab)
        return output

    def running(self, service, nodes=None):
        """Return those of `nodes`, by default of all, whose own engine runs a service of the household."""
        name = f"{household.STACK}_web" if service == "web" else f"{household.APP}-{service}-"
        return [node for node in nodes or self.names if self.on(node, f"docker ps -q --filter name=^{name}")]

    def node_of(self, service, nodes=None):
        """Return the one node that runs a service of the household."""
        (node,) = self.running(service, nodes)
        return node

    def others(self, node):
        """Return the names of all other nodes."""
        return [name for name in self.names if name != node]

    def new_cards(self, *nodes):
        """Put blank boards in the place of nodes. The workstation still knows the old host keys at their addresses."""
        known, client = self.lab.known_hosts.read_text().splitlines(), engine.connect()
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: pi.remove(client, pi.find(client, self.lab, node)), nodes))
        lifecycle.up(client, self.lab, print)
        # The lab itself logs in by the nodes' names.
        fresh = [line for line in self.lab.known_hosts.read_text().splitlines() if line.split()[0] in nodes]
        old = [line for line in known if line.split()[0] not in nodes]
        self.lab.known_hosts.write_text("\n".join([*fresh, *old]) + "\n")

    @contextlib.contextmanager
    def powered_off(self, node):
        """Cut a node's power; after the block, restore it and wait until the node has booted."""
        container = pi.find(engine.connect(), self.lab, node)
        pi.kill(container)
        try:
            yield
        finally:
            container.start()
            pi.wait_booted(self.lab, node, container)
            pi.wait_login(self.lab, node)

    def set_alert_url(self, name, url):
        """Write a receiver's URL to the master's file of that name."""
        self.on(self.master, sitefile.alert_url_script(name, url))

    def forget_host_keys(self, *nodes):
        """Run `ssh-keygen -R` for the addresses of nodes, as the docs say after a new card."""
        for node in nodes:
            for address in (self.lab.leased_address(node), self.lab.node_address(node)):
                command = ["ssh-keygen", "-R", address, "-f", str(self.lab.known_hosts)]
                subprocess.run(command, capture_output=True, check=True, timeout=30)

    def consul_kv(self, arguments):
        """Run `consul kv ARGUMENTS` on the master with the management token; return its output."""
        token = "CONSUL_HTTP_TOKEN=$(cat /etc/rpiomega/secrets/consul/management.token)"
        return self.on(self.master, f"{token} docker exec -e CONSUL_HTTP_TOKEN rpiomega-consul consul kv {arguments}")

    def swarm_id(self, manager=None):
        """Return the swarm's ClusterID."""
        return self.on(manager or self.master, "docker info -f '{{.Swarm.Cluster.ID}}'")

    def swarm_nodes(self, manager=None):
        """Return the swarm's nodes, sorted: "NAME Ready Active Reachable"; the leader is Reachable, too."""
        columns = "{{.Hostname}} {{.Status}} {{.Availability}} {{.ManagerStatus}}"
        lines = self.on(manager or self.master, f"docker node ls --format '{columns}'").splitlines()
        return sorted(line.replace("Leader", "Reachable").strip() for line in lines)

    def manager_names(self):
        """Return the names of the nodes to which the site file gives that role."""
        nodes = yaml.safe_load(self.lab.site_file.read_text())["rpiomega"]["nodes"]
        return [name for name, node in nodes.items() if "manager" in node.get("roles", [])]

    def wait_for_minions(self, timeout=120, names=None):
        """Wait until the master gets an answer from the minions of `names`, by default of all boards."""
        # Salt itself would wait for a silent minion for the master's gather_job_timeout, half a minute.
        ping = f"sudo timeout {self.lab.timeout(15):.0f} salt --out=txt '*' test.ping"

        def all_answer():
            answers = self.on_master(ping).splitlines()
            if silent := [name for name in names or self.names if f"{name}: True" not in answers]:
                raise polling.NotYet(f"no answer from {', '.join(silent)}")
            return True

        self.wait("all minions to answer", all_answer, timeout)

    def wait_for_voters(self):
        """Wait until all managers are healthy voters of Consul."""

        def voters():
            result = self.salt_all(self.master, "consul.servers").get(self.master)
            if not isinstance(result, dict) or not result.get("data"):
                raise polling.NotYet(str(result))
            servers = result["data"]["servers"]
            return sorted(server["name"] for server in servers if server["voter"] and server["healthy"])

        self.wait("all Consul servers to vote", lambda: voters() == sorted(self.manager_names()))

    def wait_in_service(self):
        """Wait until the swarm lists each node once and as ready, and all managers vote."""
        managers = self.manager_names()
        expected = [f"{name} Ready Active Reachable" for name in managers]
        expected += [f"{name} Ready Active" for name in self.names if name not in managers]
        self.wait("all nodes in service", lambda: self.swarm_nodes() == sorted(expected))
        self.wait_for_voters()

    def wait_for_first_backups(self, *apps):
        """Wait until new apps have had their first backup: `docker exec` fails while that pauses their containers."""
        list_requests = f"ls {layout.BACKUP_REQUESTS} 2>/dev/null || true"

        def are_done():
            pending = {file for node in self.names for file in self.on(node, list_requests).split()}
            return not any(f"{app}.json" in pending for app in apps)

        self.wait(f"the first backups of {', '.join(apps)}", are_done, timeout=300)

    def wait_for_status(self):
        """Wait until `rpiomega status` ends with 0."""
        self.wait("`rpiomega status` to end with 0", lambda: self.rpiomega("status").returncode == 0)

    def wait_healthy(self):
        """Wait until all nodes are in service, and `rpiomega status` ends with 0."""
        self.wait_in_service()
        self.wait_for_status()

    def assert_converged(self):
        """Assert that an apply succeeds and changes nothing."""
        results = self.apply()
        assert not (failed(results) or changed(results)), (failed(results), changed(results))


def run(command, timeout, **options):
    """Run a command of `rpiomega`, print it with its duration and output, and return the finished process."""
    start = time.monotonic()
    done = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=timeout, check=False, **options
    )
    output = done.stderr if "--json" in command else done.stdout + done.stderr
    print(f"$ {' '.join(command)}   # exit code {done.returncode}, {time.monotonic() - start:.0f} s\n{output}")
    return done


def failed(results):
    """Return node -> the comments of the states that did not succeed, for the nodes that have such states."""
    found = {
        node: [state["comment"] for state in states.values() if state["result"] is not True]
        if isinstance(states, dict)
        else [states]
        for node, states in results.items()
    }
    return {node: comments for node, comments in found.items() if comments}


def changed(results):
    """Return "NODE STATE-ID" -> changes, for the states that have any."""
    return {
        f"{node} {state['__id__']}": state["changes"]
        for node, states in results.items()
        for state in states.values()
        if state["changes"]
    }


def reboot(lab, node):
    """Reboot a node from within, wait until it has booted and, at home, pi can log in."""
    container = instances.find(engine.connect(), lab, node)
    started = container.attrs["State"]["StartedAt"]
    engine.run(container, "systemctl reboot", check=False)

    def restarted():
        container.reload()
        return container.attrs["State"]["StartedAt"] != started

    poll(f"{node} to go down and come back", lab.timeout(180), restarted)
    pi.wait_booted(lab, node, container)
    if node in lab.node_names():
        pi.wait_login(lab, node)


def poll(what, timeout, probe):
    """Wait until `probe()` is true, at most `timeout` seconds; the failure says what was waited for."""
    deadline = time.monotonic() + timeout
    while not (seen := probe()):
        assert time.monotonic() < deadline, f"waited {timeout} s in vain for {what}; last seen: {seen!r}"
        time.sleep(0.5)
    return seen


PLAIN_COMMANDS = ("up", "apply", "deploy", "update", "rollback", "move", "rm", "import", "export", "try")
NOT_PLAIN = re.compile(r"Error response from daemon|^Traceback|^error\b|\bFAILED\b|: read_\w+|\(\w+\.\w+\) \[", re.M)


class InstalledCluster(Cluster):
    """A cluster whose commands run `program` without --site: they find the site that `init` has registered."""

    def __init__(self, lab, program):
        super().__init__(lab)
        self.program = str(program)
        self.plain_commands = PLAIN_COMMANDS

    def command(self, *arguments):
        return [self.program, *arguments]

    def rpiomega(self, *arguments, timeout=1800):
        """Also assert that a command which has succeeded prints no error, and no identifier of a step."""
        done = super().rpiomega(*arguments, timeout=timeout)
        if done.returncode == 0 and arguments[0] in self.plain_commands and "--json" not in arguments:
            output = done.stdout + done.stderr
            assert not NOT_PLAIN.search(output), output
        return done

    @property
    def environment(self):
        inherited = {name: value for name, value in super().environment.items() if name != "RPIOMEGA_SITE"}
        # An owner has installed Compose. `make test` may have only the one beside this Python, as on Debian 12.
        path = os.pathsep.join([inherited["PATH"], os.path.dirname(sys.executable)])
        return inherited | {"XDG_CONFIG_HOME": str(self.lab.folder / "config"), "PATH": path}
