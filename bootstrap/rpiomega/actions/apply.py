"""Applies the states from the workstation, on several nodes at once; each is reported as it ends."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from rpiomega.errors import NodeError
from rpiomega.remote.ssh import Remote, shell


def apply(master: Remote, names: list[str], say: Callable[[str], None]) -> dict[str, list[str]]:
    """Apply all states on nodes; return node -> one line for each state that failed there.

    A run of states that is under way on a node is waited for.

    :param master: a connection to the Salt master
    :param say: gets a line for each node, once it has ended
    :raises NodeError: the master could not ask them
    """
    command = shell("salt", "--out=json", "--list", ",".join(names), "state.apply", "queue=True")
    process = master.start(master.as_root(f"exec {command} </dev/null 2>&1"))
    found: dict[str, list[str]] = {}
    other: list[str] = []
    try:
        for name, result in returns(process.stdout or (), other):
            found[name] = failures(result)
            say(f"{name}: {described(result, found[name])}")
    except BaseException:
        process.terminate()  # `salt` would wait for the last node; the states go on without it
        raise
    finally:
        if process.stdin:
            process.stdin.close()
        process.wait()
        master.ended(process)
    if not found:
        said = next((line for line in reversed(other) if line.strip()), "no answer")
        raise NodeError(f"no states were applied ({said.strip()})", "run the same command again")
    return found | {name: ["it gave no answer"] for name in names if name not in found}


def returns(lines: Iterable[bytes], other: list[str]) -> Iterator[tuple[str, Any]]:
    """Yield (node, what it returned) from the documents that `salt --out=json` prints one by one.

    :param other: gets the lines that belong to no document
    """
    document: list[str] = []
    for line in lines:
        text = line.decode(errors="replace").rstrip("\r\n")
        if document and text.startswith("}"):
            # `salt` goes on in the same line: "}ERROR: Minions returned with non-zero exit code".
            other += [text[1:]] * (len(text) > 1)
            text = "}"
        if document or text == "{":
            document.append(text)
        else:
            other.append(text)
        if text == "}" and document:
            try:
                yield from json.loads("\n".join(document)).items()
            except ValueError:
                other += document
            document = []


def failures(result: Any) -> list[str]:
    """Return a line for each state that failed, of what `state.apply` returned on a node."""
    if not isinstance(result, dict):
        lines = result if isinstance(result, list) else [result]
        return [" ".join(str(line).split()) for line in lines] or ["it returned nothing"]
    return [
        f"{state.get('__id__') or key}: {' '.join(str(state.get('comment')).split())}"
        for key, state in result.items()
        if state.get("result") is False
    ]


def described(result: Any, failed: list[str]) -> str:
    """Return how an apply went on a node, in one line."""
    if not isinstance(result, dict):
        return failed[0]
    changed = sum(bool(state.get("changes")) for state in result.values())
    return f"{len(result) - len(failed)} states applied, {changed} changed" + f", {len(failed)} failed" * bool(failed)
