"""A `Node` that answers from a table, for tests of the workstation's logic."""

import json

from omega.agent import rpc
from omega.agent.call import Call
from omega.agent.rpc_functions import IN_SALT_PYTHON
from omega.agent.step import Step
from omega.board.formula.site_files import SITE
from rpiomega.remote.node import Node, Outcome, Outcomes, key_of
from rpiomega.site import seen

REAL_SEND = Node.send


class FakeNode(Node):
    """Pass it as a node, or `install` it so that every `Node` answers from its table.

    :param answers: step class, listed function or ``"module.function"`` -> the result, an `Outcome`, an
        exception to raise, or a function of (node, step or arguments) that returns one of these. A step without a
        result needs no entry.

    `sent` lists the steps and the jobs in Salt's Python, a job as (function, arguments). `options` has each job's.
    """

    def __init__(self, answers=None, remote=None, on_event=None):
        super().__init__(remote, on_event)
        self.answers, self.sent, self.options, self.dry_runs = dict(answers or {}), [], [], []

    def install(self, monkeypatch):
        """Answer for all nodes, which an answer can tell apart by `node.remote`; return self."""
        monkeypatch.setattr(Node, "steps", lambda node, *args, **kwargs: self._steps(node, *args, **kwargs))
        monkeypatch.setattr(Node, "run_job", lambda node, request, read_only=False: self._run_job(node, request))
        monkeypatch.setattr(Node, "send", FakeNode.send)
        return self

    def steps(self, steps, dry_run=False):
        return self._steps(self, steps, dry_run)

    def send(self, request, read_only):
        if request.function in IN_SALT_PYTHON:
            return REAL_SEND(self, request, read_only)
        return rpc.to_json(self.step(Call(request, locks=False), read_only))

    def run_job(self, request, read_only=False):
        return self._run_job(self, request)

    def _steps(self, node, steps, dry_run=False):
        self.dry_runs.append(dry_run)
        outcomes = []
        for step in steps:
            assert Step.from_json(json.loads(json.dumps(step.to_json()))) == step, "the board reads another step"
            self.sent.append(step)
            has_answer = key_of(step) in self.answers or step.result_type() is not type(None)
            request = step.request.arguments if isinstance(step, Call) else step
            answer = self._answer(node, key_of(step), request) if has_answer else None
            outcomes.append((step, answer if isinstance(answer, Outcome) else Outcome("ok", [], "", answer)))
        return Outcomes(outcomes)

    def _run_job(self, node, request):
        name, arguments = request.call.function, rpc.to_json(request.call.arguments)
        function = rpc.find(name) if name in IN_SALT_PYTHON else name
        self.sent.append((function, arguments))
        self.options.append({key: getattr(request, key) for key in ("local", "detach", "timeout", "cleanup")})
        answer = self._answer(node, function, arguments)
        return rpc.to_json(answer) if name in IN_SALT_PYTHON else answer

    def _answer(self, node, key, request):
        answer = self.answers[key]
        if callable(answer):
            answer = answer(node, request)
        if isinstance(answer, BaseException):
            raise answer
        return answer


def has_sent(site_file, text):
    """Record that this copy of the site has sent the site file `text`, so that a command may replace that."""
    seen.remember(site_file, {SITE: [seen.site_digest(text)]})
