"""Salt's states on one node, applied by the node itself."""

from __future__ import annotations

import os
import tempfile
from typing import Any

from rpiomega.node import job_steps
from rpiomega.node.step import Diff, Step, StepError
from rpiomega.node.steps import keys

TIMEOUT = 3600.0
OPTIONS = ["--log-level=quiet", "--out=json", "--retcode-passthrough"]


class States(Step):
    """Applies states; a failed one is raised as the error. `data`: ``succeeded``, ``changed`` (numbers of states)."""

    name = job_steps.States.step
    args: job_steps.States

    def check(self) -> Diff:
        diff = Diff()
        diff.add(f"apply {', '.join(self.args.names) or 'all states'}")
        return diff

    def apply(self) -> None:
        again = f"sudo salt-call state.apply {','.join(self.args.names)}".strip()
        with tempfile.TemporaryDirectory(prefix="rpiomega-") as folder:
            path = os.path.join(folder, "return")
            command = ["salt-call", *OPTIONS, f"--out-file={path}", "state.apply"]
            # queue=True waits for another run of states to end.
            command += [*([",".join(self.args.names)] if self.args.names else []), "queue=True"]
            done = self.board.shell.run(command, timeout=TIMEOUT)
            text = _read(path)
        found = returned(text)
        bad = [f"{one['__id__']}: {one['comment']}" for one in found if one["result"] is False]
        for line in bad:
            self.board.tell("log", text=line)
        if bad or not found:
            said = " ".join(bad[0].split()) if bad else " ".join(text.split())[-300:] or done.last
            more = f" (and {len(bad) - 1} more)" if len(bad) > 1 else ""
            raise StepError(f"{said}{more}", f"on the node: {again}")
        self.data.update(succeeded=len(found), changed=len([one for one in found if one["changes"]]))

    def verify(self) -> None:
        """Nothing: Salt has reported the result of each state."""


def returned(text: str) -> list[dict[str, Any]]:
    """Return the states in what `salt-call state.apply` printed, [] if it could not begin."""
    found = keys.answers(text).get("local")
    return list(found.values()) if isinstance(found, dict) else []


def _read(path: str) -> str:
    try:
        with open(path, encoding="utf-8") as file:
            return file.read()
    except FileNotFoundError:
        return ""
