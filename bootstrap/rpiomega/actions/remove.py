"""`rpiomega remove`: take a node out of the cluster, or clear the way for a new board under a dead one's name.

Every step checks first what is left to do and prints one line about it, so the same command resumes an interrupted run.
Salt on the master carries the steps out. A node that the quorum of the swarm or of Consul needs is not removed.
"""

from __future__ import annotations

import json
import shlex
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from rpiomega.errors import NodeError, last_line
from rpiomega.node.steps.formula import SiteFile
from rpiomega.provision import preflight
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote
from rpiomega.site import Site
from rpiomega.site.document import TOP, Document

KEYS = "/etc/salt/pki/master"
APPLY = "on the master: sudo salt '*' state.apply"
# Seconds to wait for an answer, if the function only reads and if it changes something.
LOOK, ACT = 20, 300
UNASKED = 720  # seconds after which `salt` checks whether the job still runs: its node may have lost power


class NotDead(NodeError):
    """A node that is to be replaced seems to run. Swarm and Consul take up to a minute to notice that one is off."""


class Answers(NotDead):
    """Its minion answers, so waiting does not help."""


@dataclass(frozen=True)
class Options:
    """force_dead: the node is lost for ever; replace: a new board gets its name; dry_run: look only; stays: its entry
    in the site file stays, for it is reset and may come back.
    """

    force_dead: bool = False
    replace: bool = False
    dry_run: bool = False
    stays: bool = False


@dataclass
class Known:
    """What is known of the node before anything is done."""

    key: bool = False
    answers: bool = False
    manager: str = ""  # the manager that acts
    swarm: dict[str, Any] = field(default_factory=dict)
    consul: dict[str, Any] = field(default_factory=dict)

    @property
    def ready(self) -> list[dict[str, Any]]:
        """Return the swarm's entries of the node that answer the managers."""
        return [entry for entry in self.swarm.get("entries", []) if entry["state"] == "ready"]

    @property
    def nothing(self) -> bool:
        """Return whether swarm, Consul and master have nothing of the node any more."""
        swarm = self.swarm.get("entries") or self.swarm.get("published") is not None
        consul = self.consul["consul"] != "absent" or self.consul["token"] or self.consul["policy"]
        return not (self.key or swarm or consul or self.consul["secrets"])


def in_site(site: Site, site_file: Path, name: str) -> str:
    """Return where the site file has a node ("FILE:LINE"), "" if it does not have it."""
    if name not in site.nodes:
        return ""
    line = Document(site_file.read_text(encoding="utf-8")).line((TOP, "nodes", name))
    return f"{site_file}:{line}"


class Master:
    """The Salt master over SSH."""

    def __init__(self, remote: Remote, name: str):
        self.remote, self.name = remote, name

    def root(self, *command: str, timeout: float = 60) -> str:
        """Run a command as root; return what it prints, whatever its exit code."""
        done = self.remote.run(self.remote.as_root(shlex.join(command)), timeout=timeout)
        return done.stdout.decode(errors="replace")

    def ask(self, targets: list[str], function: str, *arguments: str, timeout: int = LOOK) -> dict[str, object]:
        """Call an execution function; return node -> answer of those that gave one."""
        command = [
            "salt",
            "--out=json",
            "--static",
            f"--timeout={min(timeout, UNASKED)}",
            "-L",
            ",".join(targets),
            function,
        ]
        text = self.root(*command, *arguments, timeout=timeout + 90)
        try:
            answers = json.loads(text[text.index("{") :])
        except ValueError:
            return {}
        silent = ("Minion did not return", "No minions matched")
        return {
            name: answer
            for name, answer in answers.items()
            if answer is not False and not (isinstance(answer, str) and answer.startswith(silent))
        }

    def do(self, target: str, function: str, *arguments: str, timeout: int = ACT) -> Any:
        """Call a function on one node that has to succeed; return its answer. Raise NodeError with what it said."""
        answers = self.ask([target], function, *arguments, timeout=timeout)
        if target not in answers:
            raise NodeError(f"{target} gave no answer to {function} within {timeout} s", f"rpiomega doctor {target}")
        answer = answers[target]
        if isinstance(answer, str) and (answer.startswith(("ERROR", "The minion function")) or "Traceback" in answer):
            raise NodeError(_last(answer), "correct that, then run the same command again")
        if isinstance(answer, str) and "is not available" in answer:
            raise NodeError(f"{target} does not know {function} yet", APPLY)
        return answer


def _last(text: str) -> str:
    return last_line(text).removeprefix("ERROR: ").strip()


class Removal:
    """One run."""

    def __init__(self, session: Session, name: str, options: Options, master: Master):
        self.site, self.site_file, self.name, self.options = session.site, session.site_file, name, options
        self.master, self._say = master, session.say

    def say(self, text: str) -> None:
        """Say one line about the node."""
        self._say(f"{self.name}: {text}")

    def run(self) -> Known:
        """Do all steps; return what was known before. Raise NodeError at the first that cannot be done."""
        if not (self.options.replace or self.options.stays):
            self._refuse_site()
        known = self.look()
        if known.nothing:
            self.say("swarm, Consul and the master have nothing of it: nothing to do")
            return known
        self.check(known)
        if not (self.options.replace or self.options.stays):
            self._site_file()
        if self.options.dry_run:
            self._foretell(known)
            return known
        if known.answers and not self.options.replace:
            self._leave(known)
        if not self.options.replace:
            self._drop(known)
        for line in self.master.do(self.master.name, "rpiomega.forget", self.name) or [
            "Consul and secrets: nothing left"
        ]:
            self.say(str(line))
        self._key(known)
        return known

    # -- looking -------------------------------------------------------------------------------------------

    def look(self) -> Known:
        """Ask the managers, Consul and the master what they have of the node. Changes nothing."""
        known = Known(bool(self.master.root("find", KEYS, "-path", f"{KEYS}/minions*/{self.name}").strip()))
        consul = self.master.do(self.master.name, "rpiomega.removal", self.name)
        known.consul = consul if isinstance(consul, dict) else {}
        if known.key:
            known.answers = self.master.ask([self.name], "test.ping", timeout=10).get(self.name) is True
        if self.site.swarm.enabled:
            # Salt waits 50 s for a minion that is off.
            managers = [node.name for node in self.site.managers if node.name != self.name or known.answers]
            views = self.master.ask(managers, "swarm.removal", self.name) if managers else {}
            good = {name: view for name, view in views.items() if isinstance(view, dict)}
            if not good:
                said = "; ".join(_last(str(view)) for view in views.values()) or "none answers"
                raise NodeError(f"no manager can act: {said}", "rpiomega status says what is wrong with the swarm")
            # Prefer another manager: once the node itself has left, it has no Consul, which the later steps need.
            known.manager = next((name for name in good if name != self.name), self.name)
            known.swarm = good[known.manager]
        return known

    def check(self, known: Known) -> None:
        """Raise NodeError if the node must stay, or if the command needs another option."""
        alive = known.consul["consul"] == "alive"
        signs = ["its minion answers"] * known.answers + ["the swarm sees it as ready"] * bool(known.ready)
        signs += ["Consul sees it alive"] * alive
        if self.options.replace and signs:
            raise (Answers if known.answers else NotDead)(
                f"it is not dead: {', '.join(signs)}", "switch the old board off, then run this again"
            )
        needed = [entry["refused"] for entry in known.swarm.get("entries", []) if entry["refused"]]
        needed += [known.consul["refused"]] * bool(known.consul["refused"])
        if needed and not self.options.replace:
            raise NodeError(f"it has to stay: {needed[0]}", "rpiomega status shows both quorums")
        if known.consul["refused"]:
            raise NodeError(f"Consul needs it: {known.consul['refused']}", "rpiomega status shows both quorums")
        data = [f"service {name} ({what})" for name, what in known.swarm.get("data", {}).items()]
        if data and known.answers and not self.options.stays:
            hint = "`rpiomega volume move VOLUME --to NODE`, or remove these services; then run this again"
            raise NodeError(f"it has the only data of {', '.join(data)}", hint)
        if data and not (self.options.replace and self.site.backup.bucket):
            self.say(f"it has the only data of {', '.join(data)}; without it they do not run")
        if self.options.replace or known.answers:
            return
        if signs:
            hint = "start salt-minion there, or switch the board off and give --force-dead"
            raise NodeError(f"its minion does not answer, but {' and '.join(signs)}", hint)
        left = known.swarm.get("published") in (None, "") and known.consul["consul"] in ("absent", "left")
        if not left and not self.options.force_dead:
            hint = "switch it on, so that it can leave in good order; if it is lost for ever, give --force-dead"
            raise NodeError("it does not answer", hint)

    def _foretell(self, known: Known) -> None:
        if known.answers:
            self.say("would leave the swarm (drained and demoted first, if it is a manager) and Consul")
            self.say("its boot would no longer wait for a synchronised clock")
        entries = [entry["id"] for entry in known.swarm.get("entries", []) if entry["recorded"]]
        if entries and not self.options.replace:
            self.say(f"its entry {', '.join(entries)} would be removed from the swarm")
        if known.consul["consul"] not in ("absent", "alive"):
            self.say(f"would be taken out of Consul, where it is {known.consul['consul']}")
        what = [word for word in ("token", "policy", "secrets") if known.consul[word]]
        if what:
            self.say(f"would lose its {', '.join(what)} on the master and in Consul")
        if known.key:
            self.say("its Salt key would be deleted")

    # -- steps ---------------------------------------------------------------------------------------------

    def _refuse_site(self) -> None:
        """Raise NodeError if this site file may not reach the master for another reason than this removal."""
        name = self.site.master.name
        found = preflight.refusals(self.site, {name: preflight.membership(self.master.remote)}, leaving=[self.name])
        for error, _ in found.values():
            raise error

    def _site_file(self) -> None:
        """Copy the site file to the master: with the old one, which names the node, the states would add it again."""
        step = SiteFile(self.site_file.read_text(encoding="utf-8"))
        done = Node(self.master.remote).steps([step], self.options.dry_run)[SiteFile]
        if done.diff:
            would = "would be brought" if self.options.dry_run else "brought"
            self.say(f"{self.site_file} {would} to the master")

    def _leave(self, known: Known) -> None:
        if self.site.swarm.enabled:
            arguments = ("state.single", "swarm.absent", f"name={self.site.cluster}")
            state = self.master.do(self.name, *arguments)
            result = next(iter(state.values())) if isinstance(state, dict) else {"result": False, "comment": str(state)}
            if not result.get("result"):
                raise NodeError(str(result.get("comment")), "correct that, then run the same command again")
            self._say(str(result["comment"]))
        said = self.master.do(self.name, "rpiomega.leave_consul")
        self.say(str(said) or "has no Consul agent any more")
        removed = self.master.do(self.name, "rpiomega.leave_clock")
        self.say(f"removed {', '.join(removed)}" if removed else "its boot does not wait for the clock")
        if self.master.do(self.name, "rpiomega.leave_backup"):
            self.say("backups are off: timers stopped, key removed; the repository stays")
        self.master.do(self.name, "service.disable", "salt-minion")
        self.master.root("salt", "--async", "-L", self.name, "service.stop", "salt-minion", "no_block=True")
        self.say("salt-minion switched off")

    def _drop(self, known: Known) -> None:
        if not known.manager:
            return
        dead = [] if known.answers else ["dead=True"]
        removed = self.master.do(known.manager, "swarm.drop", self.name, *dead)
        self.say(f"entry {', '.join(removed)} removed from the swarm" if removed else "the swarm has no entry of it")
        others = [entry["id"] for entry in known.swarm["entries"] if entry["id"] not in removed]
        if others:
            self.say(f"left alone in the swarm, because it never published them: {', '.join(others)}")

    def _key(self, known: Known) -> None:
        if known.key:
            self.master.root("salt-key", "--yes", "-d", self.name, timeout=120)
        if self.master.root("find", KEYS, "-path", f"{KEYS}/minions*/{self.name}").strip():
            raise NodeError("its Salt key is still there", f"on the master: sudo salt-key -d {self.name}")
        self.say("its Salt key is deleted" if known.key else "has no Salt key")

    def left_to_do(self, known: Known) -> list[str]:
        """Return what remains for the user, one line each."""
        if self.options.replace:
            file = self.site_file.parent / Path(self.site.users.known_hosts).expanduser()
            option, port = f" -f {shlex.quote(str(file))}" if self.site.users.known_hosts else "", self.site.users.port
            names = [at if port == 22 else f"'[{at}]:{port}'" for at in self.site.nodes[self.name].destinations]
            return [
                *(f"ssh-keygen -R {name}{option}   # forget the dead board's host key" for name in names),
                f"rpiomega bootstrap {self.name} && rpiomega accept {self.name}",
                f"{APPLY}   # its labels come back, its old entry goes",
            ]
        lines = ["rpiomega bootstrap   # the others forget its name", APPLY]
        if known.answers:
            lines.append(
                f"rpiomega reset {self.name} --at ADDRESS   # or wipe its card: it contains the cluster's gossip key"
            )
        return lines
