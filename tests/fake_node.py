"""A `Node` that answers from a table, for tests of the workstation's logic."""

import json

from omega.agent import rpc
from omega.agent.call import Call
from omega.agent.step import Step
from omega.board.formula.site_files import SITE
from rpiomega.remote.node import Node, Outcome, Outcomes, key_of
from rpiomega.site import seen


class FakeNode(Node):
    """Pass it as a node, or `install` it so that every `Node` answers from its table.

    :param answers: step class, listed function or ``"module.function"`` -> the result, an `Outcome`, an
        exception to raise, or a function of (node, step or arguments) that returns one of these. A step without a
        result needs no entry.

    `sent` lists the steps and the calls, a call as (function, arguments). `options` has the options of each call.
    """

    def __init__(self, answers=None, remote=None, on_event=None):
        super().__init__(remote, on_event)
        self.answers, self.sent, self.options, self.dry_runs = dict(answers or {}), [], [], []

    def install(self, monkeypatch):
        """Answer for all nodes, which an answer can tell apart by `node.remote`; return self."""
        monkeypatch.setattr(Node, "steps", lambda node, *args, **kwargs: self._steps(node, *args, **kwargs))
        monkeypatch.setattr(Node, "call", lambda node, /, *args, **kwargs: self._call(node, *args, **kwargs))
        monkeypatch.setattr(Node, "send", FakeNode.send)
        return self

    def steps(self, steps, dry_run=False):
        return self._steps(self, steps, dry_run)

    def send(self, request, read_only):
        return rpc.to_json(self.step(Call(request, locks=False), read_only))

    def call(self, /, *args, **kwargs):
        return self._call(self, *args, **kwargs)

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

    def _call(self, node, function, arguments=None, /, *, local=False, detach=False, timeout=0, cleanup="", **keywords):
        keywords.pop("read_only", None)  # only affects Ctrl-C
        arguments = json.loads(json.dumps({**(arguments or {}), **keywords}))
        self.sent.append((function, arguments))
        self.options.append({"local": local, "detach": detach, "timeout": timeout, "cleanup": cleanup})
        return self._answer(node, function, arguments)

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
