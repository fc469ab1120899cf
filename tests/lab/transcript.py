"""Reads the commands of a lesson in docs/learn, and the output that it promises.

A block `sh` begins with `# On PLACE`, or `# On PLACE; repeat until you see the output`. A block `output` may follow.
"""

import re
from dataclasses import dataclass

WORKSTATION = "your computer"
_STEP = re.compile(r"^```sh\n(.*?)^```\n(?:\n```output\n(.*?)^```)?", re.MULTILINE | re.DOTALL)
_HEADER = re.compile(rf"# On ({WORKSTATION}|[\w-]+)(; repeat until you see the output)?\n")


@dataclass(frozen=True)
class Step:
    """A block of commands. `output`: the lines that must appear, in any order."""

    place: str
    script: str
    is_repeated: bool
    output: list[str]

    def missing(self, text):
        """Return the lines of `output` that a text lacks. `...` matches anything, and a space any white space."""
        lines = [" ".join(line.split()) for line in text.splitlines()]
        return [expected for expected in self.output if not any(map(_pattern(expected).fullmatch, lines))]


def _pattern(expected):
    return re.compile(".*".join(re.escape(part.strip()) for part in expected.split("...")))


def steps(markdown):
    """Return the steps of a page. Raise ValueError for a block that does not say where it runs."""
    result = []
    for script, output in _STEP.findall(markdown):
        header = _HEADER.match(script)
        if not header:
            raise ValueError(f"this block does not begin with `# On PLACE`:\n{script}")
        result.append(Step(header[1], script, bool(header[2]), output.splitlines()))
    return result
