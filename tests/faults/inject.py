"""Fault injection. `heal` reverts all faults in reverse order, whatever happened in between."""

from __future__ import annotations

import contextlib

from cluster import Cluster, power
from nodes import FOLDER, SALT_PYTHON, TROUBLE, Failed, Job, Unsupported

from omega.system import layout
from rpiomega_lab import image, slow_card

MARK = "rpiomega-faults"
QUEUE = 7  # of netfilter, for delay.py
# What `hang` can suspend, with the arguments of pgrep. The brackets keep a pattern from matching its own shell.
PROGRAMS = {
    "dockerd": "--exact dockerd",
    "containerd": "--exact containerd",
    "consul": "--exact consul",
    "traefik": "--exact traefik",
    "replication": "--full 'omega[.]replication[.]daemon'",
    "fence": "--full 'omega[.]replication[.]fence'",
}


class Injector:
    """Faults of one row."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._undo: list = []
        self.touched: set[str] = set()  # nodes whose containers may change
        self.operator = False  # True once the row acts as an operator who forces something

    def heal(self) -> list[str]:
        """Revert all faults in reverse order; return those that could not be reverted."""
        problems = []
        while self._undo:
            what, act = self._undo.pop()
            try:
                act()
            except TROUBLE as error:
                problems.append(f"{what}: {error}")
        return problems

    def undo_later(self, what: str, act) -> None:
        """Register `act` to be called by `heal`."""
        self._undo.append((what, act))

    # -- power ---------------------------------------------------------------------------------------------

    def power_off(self, *nodes: str) -> None:
        """Cut the power of nodes, as simultaneously as one thread can."""
        self.touched.update(nodes)
        for node in nodes:
            self.undo_later(f"power of {node}", lambda node=node: self.power_on(node))
        for node in nodes:
            self.cluster.container(node).kill()

    def power_on(self, node: str) -> None:
        """Power a node on and wait until it has booted. A frozen node resumes."""
        self.thaw(node)
        if not self.cluster.is_on(node):
            power(self.cluster, node)

    def freeze(self, node: str) -> None:
        """Freeze all processes of a node, like a hung board: nothing responds and no connection is closed."""
        self.cluster.container(node).pause()
        self.undo_later(f"thaw {node}", lambda: self.thaw(node))

    def thaw(self, node: str) -> None:
        """Resume a frozen node."""
        if self.cluster.container(node).status == "paused":
            self.cluster.container(node).unpause()

    # -- processes -----------------------------------------------------------------------------------------

    def consul_pid(self, node: str) -> str:
        """Return the process ID of a node's Consul agent."""
        return self.cluster.run(node, "docker inspect -f '{{.State.Pid}}' rpiomega-consul").out

    def kill_consul(self, node: str) -> None:
        """Kill a node's agent; the engine restarts it."""
        self.cluster.run(node, f"kill -9 {self.consul_pid(node)}")

    def stop_consul(self, *nodes: str) -> None:
        """Kill the agents of nodes and keep them off."""
        for node in nodes:
            self.undo_later(f"Consul of {node}", lambda node=node: self.start_consul(node))
        for node in nodes:
            self.cluster.run(node, "docker kill rpiomega-consul")

    def start_consul(self, node: str) -> None:
        """Start a node's agent."""
        self.cluster.run(node, "docker start rpiomega-consul")

    def freeze_consul(self, node: str) -> None:
        """Suspend the process of a node's agent."""
        pid = self.consul_pid(node)
        self.cluster.run(node, f"kill -STOP {pid}")
        self.undo_later(f"thaw Consul of {node}", lambda: self.cluster.run(node, f"kill -CONT {pid}", check=False))

    def hang(self, node: str, program: str) -> None:
        """Suspend the processes of one of PROGRAMS. The node may restart them before the fault is healed."""
        self.touched.add(node)
        pids = " ".join(self.cluster.run(node, f"pgrep {PROGRAMS[program]}").out.split())
        self.undo_later(f"{program} of {node}", lambda: self.cluster.run(node, f"kill -CONT {pids}", check=False))
        self.cluster.run(node, f"kill -STOP {pids}")

    def restart_docker(self, node: str, wait: bool = True) -> None:
        """Restart a node's engine."""
        self.touched.add(node)
        self.cluster.run(node, "systemctl restart docker" if wait else "systemctl restart --no-block docker", 120)

    def stop_unit(self, node: str, unit: str) -> None:
        """Stop a systemd unit until the fault is healed."""
        self.undo_later(f"{unit} of {node}", lambda: self.cluster.run(node, f"systemctl start {unit}", 120))
        self.cluster.run(node, f"systemctl stop {unit}", 120)

    # -- storage -------------------------------------------------------------------------------------------

    def slow_card(self, node: str) -> None:
        """Make the card of a node's apps as slow as an SD card."""
        self.undo_later(f"card of {node}", lambda: slow_card.speed_up(self.cluster.lab, node))
        slow_card.slow_down(self.cluster.lab, node)

    def upload(self, node: str, app: str, megabytes: int) -> None:
        """Write a file into a replicated app's folder, as far as it fits. `heal` deletes it where the app runs then."""
        folder = f"{layout.APP_DATA}/{app}"
        job = self.cluster.later(node, f"mountpoint {folder} && head -c {megabytes}M /dev/zero > {folder}/upload")

        def delete():
            job.signal("KILL")
            for manager in self.cluster.managers:
                self.cluster.run(manager, f"rm -f {layout.POOL}/{app}/live-*/upload", 120)

        # Last of all, when each node has its power again.
        self._undo.insert(0, (f"upload to {app}", delete))

    # -- network -------------------------------------------------------------------------------------------

    def rule(self, node: str, rule: str) -> None:
        """Add an iptables rule at the head of a chain: `INPUT -s 192.0.2.1 -j DROP`."""
        chain, _, rest = rule.partition(" ")
        text = f"-m comment --comment {MARK} {rest}"
        self.undo_later(f"rule of {node}", lambda: self._forget(node, f"{chain} {text}"))
        self.cluster.run(node, f"iptables -w -I {chain} 1 {text}")

    def _forget(self, node: str, rule: str) -> None:
        # A node that lost its power has lost its rules as well.
        self.cluster.run(node, f"iptables -w -D {rule}", check=False)

    def partition(self, node: str, others: list[str], direction: str = "both") -> None:
        """Partition a node from others: `both`, `in` (drop incoming packets) or `out` (drop outgoing packets)."""
        self.touched.add(node)  # the swarm leader may mark it as down and reschedule its tasks
        for other in others:
            address = self.cluster.address(other)
            if direction in ("both", "in"):
                self.rule(node, f"INPUT -s {address} -j DROP")
            if direction in ("both", "out"):
                self.rule(node, f"OUTPUT -d {address} -j DROP")

    def block(self, node: str, protocol: str, port: int) -> None:
        """Drop incoming packets for a port."""
        self.rule(node, f"INPUT -p {protocol} --dport {port} ! -i lo -j DROP")

    def lose(self, node: str, share: float) -> None:
        """Drop a share of the incoming packets."""
        self.rule(node, f"INPUT ! -i lo -m statistic --mode random --probability {share} -j DROP")

    def weather(self, mean: float, jitter: float, loss: float, seconds: float) -> None:
        """Delay packets from other nodes by `mean` +- `jitter` seconds and drop a share, like poor Wi-Fi.

        Ends when healed or after `seconds`. Uses delay.py because a kernel may lack netem; raises Unsupported if it
        also lacks NFQUEUE.
        """
        self.touched.update(self.cluster.names)
        for node in self.cluster.names:
            self.cluster.put(node, f"{FOLDER}/delay.py", (image.FILES / "delay.py").read_text())
            words = f"{QUEUE} {mean} {jitter} {loss} {seconds}"
            job = self.cluster.later(node, f"exec python3 {FOLDER}/delay.py {words}")
            self.undo_later(f"delay of {node}", lambda job=job: job.signal("TERM"))
            self.cluster.wait("the delay to be in place", 20, job.read)
        for node in self.cluster.names:
            for other in (name for name in self.cluster.names if name != node):
                source = self.cluster.address(other)
                try:
                    self.rule(node, f"INPUT -s {source} -j NFQUEUE --queue-num {QUEUE} --queue-bypass")
                except Failed as error:
                    raise Unsupported(f"neither netem nor NFQUEUE in this kernel: {error}") from None

    def join_network_again(self) -> None:
        """Remove every rule of this kind on all nodes."""
        script = f"iptables-save | grep -- '--comment {MARK}' | sed 's/^-A/-D/'"
        for node in self.cluster.on():
            with contextlib.suppress(Failed):
                self.cluster.run(node, f"{script} | while read -r rule; do iptables -w $rule; done")

    # -- locks ---------------------------------------------------------------------------------------------

    def holder(self, node: str, key: str, hold: float = 300, wait: float = 300, ttl: int = 15, delay: int = 15) -> Job:
        """Contend for a Consul lock on a node with the product's code (holder.py)."""
        words = f"{key} {node} {ttl} {delay} {hold} {wait}"
        job = self.cluster.later(node, f"exec {SALT_PYTHON} {FOLDER}/holder.py {words}")
        self.undo_later(f"lock holder of {node}", lambda: self.cluster.is_on(node) and job.signal("KILL"))
        return job

    # -- breakpoints ---------------------------------------------------------------------------------------

    def pause_at(self, node: str, place: str, after: bool = False) -> Pause:
        """Create a Pause at a function of the product's utils, such as `omega.cluster.swarm.api.Engine.join`."""
        return Pause(self.cluster, node, place, after)


class Pause:
    """A breakpoint before (or `after`) the function that `place` names.

    `patch` is Python code for `Cluster.call_later`. A run can be resumed or killed at the breakpoint.
    """

    def __init__(self, cluster: Cluster, node: str, place: str, after: bool) -> None:
        self.cluster, self.node = cluster, node
        self.base = f"{FOLDER}/pause"
        cluster.run(node, f"rm -f {self.base}.*")
        parts = place.split(".")
        class_at = next((i for i, part in enumerate(parts) if part[0].isupper()), len(parts) - 1)
        module, function = ".".join(parts[:class_at]), ".".join(parts[class_at:])
        calls = "result = real(*a, **k); stop(); return result" if after else "stop(); return real(*a, **k)"
        self.patch = (
            f"import {module}, os, time\n"
            f"real = {module}.{function}\n"
            "def stop():\n"
            f"    open('{self.base}.reached', 'w').write(str(os.getpid()))\n"
            f"    while not os.path.exists('{self.base}.go'):\n"
            "        time.sleep(0.05)\n"
            "def paused(*a, **k):\n"
            f"    {calls}\n"
            f"{module}.{function} = paused\n"
        )

    def wait(self, timeout: float = 120) -> None:
        """Wait until a run reaches the breakpoint."""

        def reached():
            return self.cluster.run(self.node, f"test -e {self.base}.reached", 10, check=False).code == 0

        self.cluster.wait("the run to reach its place", timeout, reached)

    def go(self) -> None:
        """Resume the run."""
        self.cluster.run(self.node, f"touch {self.base}.go")

    def kill(self) -> None:
        """Kill the process at the breakpoint."""
        self.cluster.run(self.node, f"kill -9 $(cat {self.base}.reached)")
