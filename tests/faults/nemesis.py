"""Random faults on the lab cluster: `python -m tests.faults.nemesis --seed 7 --minutes 30`.

The same seed gives the same schedule (`--show` prints it). Invocations and observations are logged as JSON lines to
.lab/faults-results/nemesis-<seed>.jsonl; the checker (history.py) reads the log after each episode and at the end. An
episode is one to three overlapping faults, then healing, after which the cluster must become healthy within a timeout.

Clients write to five replicated apps all the time (workload.py). Every second of these episodes also has a fault of an
app's primary, which ends shortly before or after the takeover. Between them come episodes with a *lasting* fault of one
primary, which leaves a quorum and a usable copy: it is healed only after the apps answer again.
"""

from __future__ import annotations

import argparse
import itertools
import json
import random
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path

sys.path[:0] = [str(Path(__file__).parent), str(Path(__file__).parents[1])]

import entries  # noqa: E402 - beside this file
import history  # noqa: E402
import invariants  # noqa: E402
import leaks  # noqa: E402
import replicated  # noqa: E402
import results  # noqa: E402
import workload  # noqa: E402
from cluster import SERVICE, Cluster, failures  # noqa: E402
from inject import PROGRAMS, Injector  # noqa: E402
from moves import Operator  # noqa: E402
from nodes import TROUBLE  # noqa: E402
from replica_lab import ReplicaCluster  # noqa: E402

LOCK = "rpiomega/swarm/faults/lock"
CONVERGE = 240
# Fault kind -> weight.
KINDS = {
    "power": 4,
    "freeze": 3,
    "partition": 4,
    "quality": 1,
    "engine": 3,
    "consul": 3,
    "hang": 4,
    "slow card": 2,
    "minion": 1,
    "master": 1,
    "apply": 4,
    "leave": 2,
    "role": 2,
    "snapshot": 1,
    "node rm": 1,
    "demote": 1,
    "rename": 1,
    "rotate": 1,
    "swap": 1,
}
# Faults with a fixed target: the master, the worker, or a manager.
FIRST = ("master", "snapshot")
LAST = ("leave", "role", "node rm", "rename", "swap")
SEATED = ("demote", "hang", "slow card")
# Operator actions (moves.py), and those that start an apply concurrently with the other faults.
BY_HAND = ("leave", "role", "snapshot", "node rm", "demote", "rename", "rotate", "swap")
APPLIED = ("apply", "leave", "role", "node rm", "demote", "swap")
# The lasting faults, as (kind, program).
LASTING = [("power", ""), ("partition", ""), ("full pool", ""), ("upload", ""), *(("hang", name) for name in PROGRAMS)]
UPLOADS = {"upload": 250, "full pool": 2000}  # MB; a pool has 1000
# Seconds after which a lasting fault has had its effect: the health probes' timeout, and then the lease.
MIN_LASTING = 60


@dataclass(frozen=True)
class Move:
    """One fault: start within the episode (s), kind, target, duration (s), and the details of its kind."""

    at: float
    kind: str
    node: str
    seconds: float
    direction: str = "both"
    others: tuple = ()
    program: str = ""
    app: str = ""


def schedule(seed: int, names: list[str]):
    """Yield an endless sequence of episodes, each a list of Moves; deterministic for a seed and names."""
    dice = random.Random(seed)
    while True:
        moves = []
        for _ in range(dice.randint(1, 3)):
            kind = dice.choices(list(KINDS), list(KINDS.values()))[0]
            node = names[0] if kind in FIRST else names[-1] if kind in LAST else ""
            node = node or dice.choice(names[:-1] if kind in SEATED else names)
            rest = [name for name in names if name != node]
            others = tuple(sorted(dice.sample(rest, dice.randint(1, len(rest)))))
            at, seconds = round(dice.uniform(0, 15), 1), round(dice.uniform(5, 40), 1)
            program = dice.choice(list(PROGRAMS)) if kind == "hang" else ""
            moves.append(Move(at, kind, node, seconds, dice.choice(["both", "in", "out"]), others, program))
        yield sorted(moves, key=lambda move: move.at)


def against(primary: str, managers: list[str], dice: random.Random) -> Move:
    """Return a fault of a replicated app's primary. Those of `schedule` are too short for a failover."""
    others = tuple(name for name in managers if name != primary)
    seconds = round(replicated.TIMING.silence + replicated.TIMING.takeover + dice.uniform(-10, 25), 1)
    kind, direction = dice.choice(["power", "partition"]), dice.choice(["both", "in", "out"])
    return Move(round(dice.uniform(0, 15), 1), kind, primary, seconds, direction, others)


def lasting(kind: str, program: str, app: str, cluster: Cluster, dice: random.Random) -> list[Move]:
    """Return a lasting fault of an app's primary, while its card or that of another manager is slow."""
    primary = replicated.record(cluster, app).primary
    others = tuple(name for name in cluster.managers if name != primary)
    slow = primary if kind == "upload" else dice.choice(others)
    direction = dice.choice(["both", "in", "out"])
    return [
        Move(0, "slow card", slow, MIN_LASTING),
        Move(0, kind, primary, MIN_LASTING, direction, others, program, app),
    ]


class Nemesis:
    """One run."""

    def __init__(self, cluster: Cluster, seed: int, apps: workload.Workload) -> None:
        self.cluster, self.seed = cluster, seed
        self.apps = apps
        self.path = results.folder() / f"nemesis-{seed}.jsonl"
        self.path.parent.mkdir(parents=True, exist_ok=True)
        self.path.unlink(missing_ok=True)
        self.entries: list[dict] = []
        self._guard, self._over = threading.Lock(), threading.Event()
        self._applies: list[threading.Thread] = []
        self._forced: set[str] = set()  # NodeIDs whose entries an operator removed
        self._names: dict[str, str] = {}  # NodeID -> the node that reported it
        self._holders: dict[str, list] = {name: [] for name in cluster.managers}

    def note(self, kind: str, **more) -> None:
        """Put an entry into the history."""
        entry = {"t": time.time(), "kind": kind, **more}
        with self._guard:
            self.entries.append(entry)
            with self.path.open("a") as file:
                file.write(json.dumps(entry) + "\n")

    # -- background activity -------------------------------------------------------------------------------

    def observe(self) -> None:
        """Poll all nodes every few seconds."""
        while not self._over.wait(2):
            try:
                self._observe()
            except (*TROUBLE, KeyError) as error:
                self.note("unseen", why=str(error)[:200])

    def _observe(self) -> None:
        awake = [name for name in self.cluster.names if self.cluster.container(name).status == "running"]
        facts = self.cluster.look(awake)
        self._names |= {fact["node_id"]: name for name, fact in facts.items() if fact["node_id"]}
        listed = {}
        for node in (name for name in awake if facts[name]["control"]):
            status, answer = self.cluster.ask(node, ["docker", "GET", "/nodes"])[0]
            if status == 200:
                # After an election an entry may have the hostname of another node for seconds (seen on 26.1.5).
                seen = [{**one, "name": self._names.get(one["id"], one["name"])} for one in map(entries.seen, answer)]
                listed[node] = [name for name, _ in entries.seats(seen)]
        self.note(
            "observe",
            clusters={name: fact["cluster_id"] for name, fact in facts.items() if fact["cluster_id"]},
            ids={name: fact["node_id"] for name, fact in facts.items() if fact["node_id"]},
            record=next((fact["record"] for fact in facts.values() if fact["record"]), {}),
            managers=listed,
            tasks={name: text for name, text in self.cluster.tasks().items() if name in awake},
        )

    def contend(self) -> None:
        """Keep every running manager contending for one lock."""
        for node, jobs in self._holders.items():
            if self.cluster.container(node).status == "running" and (not jobs or jobs[-1].over()):
                jobs.append(Injector(self.cluster).holder(node, LOCK, hold=10, wait=300))

    def collect(self) -> None:
        """Add the holders' new events to the history."""
        for node, jobs in self._holders.items():
            for job in jobs:
                for line in job.lines():
                    extra = {"fence": line.get("fence"), "seconds": line.get("seconds", 0)}
                    self._add_lock({"t": line["at"], "kind": "lock", "node": node, "event": line["event"], **extra})
            del jobs[:-1]

    def _add_lock(self, entry: dict) -> None:
        if entry["fence"] is not None and entry not in self.entries:
            self.entries.append(entry)
            with self.path.open("a") as file:
                file.write(json.dumps(entry) + "\n")

    # -- faults --------------------------------------------------------------------------------------------

    def strike(self, injector: Injector, operator: Operator, move: Move) -> None:
        """Inject one fault or operator action; it ends by itself or with the episode."""
        node = move.node
        if self.cluster.container(node).status != "running" and move.kind != "power":
            return
        nodes = [node, *move.others] if move.kind == "partition" else [node]
        nodes += [self.cluster.managers[-1]] if move.kind == "swap" else []
        self.note("invoke", fault=move.kind, nodes=nodes, direction=move.direction, seconds=move.seconds)
        if move.kind in BY_HAND:
            getattr(operator, move.kind.replace(" ", "_"))(node)
        else:
            self._inject(injector, move)
        if move.kind in APPLIED:
            self._applies.append(threading.Thread(target=self._apply, daemon=True))
            self._applies[-1].start()

    def _inject(self, injector: Injector, move: Move) -> None:
        node = move.node
        if move.kind == "power":
            if self.cluster.is_on(node):
                replicated.break_card(self.cluster, node)
                injector.power_off(node)
        elif move.kind == "freeze":
            injector.freeze(node)
        elif move.kind == "partition":
            injector.partition(node, list(move.others), move.direction)
        elif move.kind == "quality":
            injector.lose(node, 0.2)
        elif move.kind == "engine":
            injector.restart_docker(node, wait=False)
        elif move.kind == "consul":
            injector.kill_consul(node)
        elif move.kind == "hang":
            injector.hang(node, move.program)
        elif move.kind == "slow card":
            injector.slow_card(node)
        elif move.kind in UPLOADS:
            injector.upload(node, move.app, UPLOADS[move.kind])
        elif move.kind == "minion":
            self.cluster.run(node, "systemctl kill -s KILL salt-minion; systemctl restart --no-block salt-minion", 60)
        elif move.kind == "master":
            injector.stop_unit(node, "salt-master")

    def _apply(self) -> None:
        try:
            returned = self.cluster.apply(sls="swarm", timeout=400)
        except TROUBLE as error:
            self.note("apply", failures={"master": [str(error)[:200]]})
            return
        self.note("apply", failures=_described(failures(returned)))

    def episode(self, moves: list[Move], is_lasting: bool) -> float | None:
        """Inject the scheduled faults, heal, and wait until healthy; return the seconds, None on a timeout."""
        injector, operator, began = Injector(self.cluster), Operator(self.cluster), time.monotonic()
        for move in moves:
            time.sleep(max(0.0, move.at - (time.monotonic() - began)))
            try:
                self.strike(injector, operator, move)
            except TROUBLE as error:
                print(f"  not struck: {error}", flush=True)
                self.note("unstruck", fault=move.kind, nodes=[move.node], why=str(error)[:200])
            self.contend()
        end = max(move.at + move.seconds for move in moves)
        time.sleep(max(0.0, end - (time.monotonic() - began)))
        if is_lasting:
            # An app that has filled the pool cannot write until its owner deletes something.
            self._note_outages(began, but=[move.app for move in moves if move.kind == "full pool"])
        trouble = injector.heal()
        injector.join_network_again()
        self.note("healed", fault="all", nodes=[], trouble=trouble)
        began = time.monotonic()
        try:
            self._settle(operator)
            self.cluster.wait_healthy(CONVERGE)
            self.cluster.wait("the steady service", CONVERGE, self._has_all_tasks)
        except TROUBLE as error:
            self.note("converged", seconds=None, problems=[str(error)[:600]])
            return None
        seconds = round(time.monotonic() - began, 1)
        self.note("converged", seconds=seconds)
        self._note_outages(began)
        return seconds

    def _has_all_tasks(self) -> bool:
        """A node that was listed as down is ready before the swarm has replaced its task."""
        command = f"docker service ps {SERVICE} --filter desired-state=running --format '{{{{.CurrentState}}}}'"
        return self.cluster.run(self.cluster.leading(), command).out.count("Running") >= len(self.cluster.names)

    def _note_outages(self, since: float, but=()) -> None:
        outages = self.apps.outages(since, but)
        print("  down for " + ", ".join(f"{seconds:.0f} s ({app})" for app, seconds in outages.items()), flush=True)
        for app, seconds in outages.items():
            self.note("outage", app=app, seconds=seconds)

    def _episodes(self):
        """Yield (moves, whether they are lasting) for ever. Each lasting fault comes once before any comes again."""
        dice = random.Random(self.seed)
        deck = itertools.cycle(dice.sample(LASTING, len(LASTING)))
        for number, moves in enumerate(schedule(self.seed, self.cluster.names), 1):
            if number % 2 == 0:
                primary = replicated.record(self.cluster, dice.choice(workload.APPS)).primary
                moves = sorted([*moves, against(primary, self.cluster.managers, dice)], key=lambda move: move.at)
            yield moves, False
            for kind, program in itertools.islice(deck, 2):
                yield lasting(kind, program, dice.choice(workload.APPS), self.cluster, dice), True

    def _settle(self, operator: Operator) -> None:
        """Repair the operator's changes once no apply is running, because a concurrent apply is refused."""
        for thread in self._applies:
            thread.join(450)
        self._applies.clear()
        self._forced |= operator.forced
        wrong = operator.settle(self.note)
        if wrong is not None:
            self.note("apply", failures=wrong, healed=True)

    def run(self, minutes: float) -> list[str]:
        """Run episodes until the time is over; return the violations."""
        watcher = threading.Thread(target=self.observe, daemon=True)
        watcher.start()
        end, taken, found = time.monotonic() + 60 * minutes, [], []
        before = invariants.baseline(self.cluster)
        for number, (moves, is_lasting) in enumerate(self._episodes(), 1):
            self.contend()
            print(f"episode {number}: " + "; ".join(_words(move) for move in moves), flush=True)
            taken.append(self.episode(moves, is_lasting))
            self.collect()
            found = history.violations(list(self.entries), self.cluster.managers)
            found += self.apps.violations(CONVERGE)
            print(f"  whole after {taken[-1] and round(taken[-1], 1)} s; {len(found)} violations", flush=True)
            if found or time.monotonic() > end:
                break
        self.apps.stop()
        self._over.set()
        watcher.join(60)
        if not found:
            found = invariants.one_cluster(self.cluster, before)
            forced = invariants.nothing_forced(self.cluster, before)
            found += [text for text in forced if not any(f"/nodes/{one}?" in text for one in self._forced)]
            found += invariants.seats(self.cluster) + leaks.on_disks(self.cluster, self.cluster.workers, False)
            found += invariants.nothing_left_to_do(self.cluster)
        good = [seconds for seconds in taken if seconds is not None]
        self._save(minutes, taken, good, found)
        return found

    def _save(self, minutes, taken, good, found):
        locks = [entry["event"] for entry in self.entries if entry["kind"] == "lock"]
        struck = [entry["fault"] for entry in self.entries if entry["kind"] == "invoke"]
        outages = [entry["seconds"] for entry in self.entries if entry["kind"] == "outage"]
        results.save(
            f"nemesis, seed {self.seed}",
            {
                "outcome": results.FAILED if found else results.PASSED,
                "minutes": minutes,
                "episodes": len(taken),
                "struck": {kind: struck.count(kind) for kind in sorted(set(struck))},
                "healthy again, s": {"worst": round(max(good, default=0), 1), "of": len(good)},
                "lock": {"held": locks.count("held"), "writes": locks.count("written")},
                "app": {**self.apps.totals(), "outage": round(max(outages, default=0))},
                "problems": found,
            },
            self.cluster.commit(),
        )


def _described(wrong: dict) -> dict:
    """Return the states' comments, omitting nodes that returned no states during a fault."""
    return {node: comments for node, comments in wrong.items() if isinstance(comments, list)}


def _words(move: Move) -> str:
    more = f" {move.direction} {','.join(move.others)}" if move.kind == "partition" else ""
    what = " ".join(filter(None, [move.kind, move.program, move.node]))
    duration = f"(the primary of {move.app}), lasting" if move.app else f"for {move.seconds:g} s"
    return f"{move.at:g} s {what}{more} {duration}"


def main() -> None:
    """The command."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--show", type=int, metavar="EPISODES", help="print so many episodes of the schedule, and end")
    options = parser.parse_args()
    cluster = ReplicaCluster()
    if options.show:
        for number, moves in zip(range(1, options.show + 1), schedule(options.seed, cluster.names), strict=False):
            print(f"episode {number}: " + "; ".join(_words(move) for move in moves))
        return
    cluster.ensure()
    leaks.follow(cluster)
    with workload.deployed(cluster) as apps:
        found = Nemesis(cluster, options.seed, apps).run(options.minutes)
    print("\n".join(found) or f"seed {options.seed}: no violation")
    sys.exit(bool(found))


if __name__ == "__main__":
    main()
