"""Finds the examples of the modules `consul` and `swarm` in the manual and in the docstrings that `sys.doc` prints."""

import ast
import dataclasses
import pathlib
import re
import shlex

ROOT = pathlib.Path(__file__).resolve().parents[2]
_COMMAND = re.compile(r"\bsalt(?:-call)? (?:[^\s`]+ ){0,4}?(?:consul|swarm)\.\w+")
_FUNCTION = re.compile(r"(consul|swarm)\.\w+")


@dataclasses.dataclass(frozen=True)
class Example:
    """A command. `target`: of `salt`, or "" for `salt-call`; `is_local`: it has --local, and so no pillar."""

    target: str
    is_local: bool
    function: str
    arguments: tuple

    def __str__(self):
        return shlex.join(filter(None, [self.target, self.function, *self.arguments]))


def find(text):
    """Return the examples in a text: in blocks of code, and between backticks."""
    examples = []
    for match in _COMMAND.finditer(text):
        # A command ends with its line or its backticks, unless a quotation is open.
        command = re.match(r"""(?:'[^']*'|"[^"]*"|\\\n|[^\n`'"])*""", text[match.start() :])[0]
        program, *words = shlex.split(command.replace("\\\n", ""), comments=True)
        position = next(index for index, word in enumerate(words) if _FUNCTION.fullmatch(word))
        options = words[:position]
        target = options.pop() if program == "salt" else ""
        if target.startswith(("state.", "sys.")) or any(word.startswith(("state.", "sys.")) for word in options):
            continue  # the name is an argument of another function
        examples.append(Example(target, "--local" in options, words[position], tuple(words[position + 1 :])))
    return examples


def docstrings():
    """Return {a public function of the two modules: its docstring}."""
    found = {}
    for path in [ROOT / "_modules/consul.py", *sorted(ROOT.glob("_modules/swarm*.py"))]:
        module = path.stem.partition("_")[0]
        for node in ast.parse(path.read_text()).body:
            if isinstance(node, ast.FunctionDef) and not node.name.startswith("_"):
                found[f"{module}.{node.name.rstrip('_')}"] = ast.get_docstring(node) or ""
    return found


def all_examples():
    """Return each example once."""
    pages = [*sorted(ROOT.glob("*.md")), *sorted(ROOT.glob("docs/**/*.md"))]
    texts = [*docstrings().values(), *(page.read_text() for page in pages)]
    return list(dict.fromkeys(example for text in texts for example in find(text)))
