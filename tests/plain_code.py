"""The rules for plain code that ruff lacks; `make lint` runs this on the product's Python and Jinja.

Usage: python -m tests.plain_code [FILE]...
"""

import ast
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

# Unlike ruff's C901, this counts the decisions inside expressions, so that moving an `if` into one gains nothing.
MAX_COMPLEXITY = 20
ADVICE = {
    "repetition": "write `if` instead of multiplying by a condition; if this is a number, name it `..._count`",
    "nested-conditional": "write `if`, `elif` and `else`",
    "conditional-loop": "write `if` around the loop, or name the iterable",
    "conditional-update": "write `if` around the statement",
    "conditional-unpacking": "write `if` and `append`, or name the items",
    "multiple-assignment": "write one assignment per line",
    "complexity": f"this function has more than {MAX_COMPLEXITY} paths: split it into named steps",
}
NOTHING = {"[]", "()", "{}", "set()", "''", "0"}
FLAG_NAME = re.compile(r"bool$|any$|all$|_?(is|are|has|with)_")
COUNT_NAME = re.compile(r"len|min|max|[A-Z_]+|(\w+_)?(count|column|width|depth|length)")
JINJA_TAG = re.compile(r"{%.*?%}|{{.*?}}", re.DOTALL)
JINJA_STRING = re.compile(r"'[^']*'|\"[^\"]*\"")
JINJA_RULES = {
    "repetition": re.compile(r"[\]']\s*\*\s*[a-z_(]"),
    "nested-conditional": re.compile(r"\belse\b[^,)]*\bif\b"),
}


@dataclass(frozen=True, order=True)
class Violation:
    line: int
    rule: str


def check_python(source):
    """Return the violations in a module's source."""
    visitor = _Visitor()
    for node in ast.walk(ast.parse(source)):
        visitor.visit(node)
    return sorted(visitor.violations)


def check_jinja(source):
    """Return the violations in a template's source."""
    violations = []
    for tag in JINJA_TAG.finditer(source):
        code = JINJA_STRING.sub("''", tag[0])
        line = source.count("\n", 0, tag.start()) + 1
        violations += [Violation(line, rule) for rule, pattern in JINJA_RULES.items() if pattern.search(code)]
    return violations


class _Visitor(ast.NodeVisitor):
    def __init__(self):
        self.violations = set()

    def generic_visit(self, node):
        """Do nothing: `check_python` walks the tree."""

    def visit_BinOp(self, node):
        hides_if = _hides_if(node.left, node.right) or _hides_if(node.right, node.left)
        self._check(node, "repetition", isinstance(node.op, ast.Mult) and hides_if)

    def visit_IfExp(self, node):
        self._check(node, "nested-conditional", ast.IfExp in map(type, ast.iter_child_nodes(node)))

    def visit_For(self, node):
        self._check(node, "conditional-loop", isinstance(node.iter, ast.IfExp))

    def visit_Starred(self, node):
        self._check(node, "conditional-unpacking", isinstance(node.value, ast.IfExp))

    def visit_AugAssign(self, node):
        self._check(node, "conditional-update", not NOTHING.isdisjoint(_alternatives(node.value)))

    def visit_Assign(self, node):
        self._check(node, "conditional-update", ast.unparse(node.targets[0]) in _alternatives(node.value))
        is_multiple = isinstance(node.value, ast.Tuple) and ast.Tuple in map(type, node.targets)
        # Swaps and rows of constants are idioms.
        self._check(node, "multiple-assignment", is_multiple and ast.Call in map(type, ast.walk(node.value)))

    def visit_FunctionDef(self, node):
        self._check(node, "complexity", 1 + sum(map(_decisions, ast.walk(node))) > MAX_COMPLEXITY)

    def _check(self, node, rule, is_violated):
        if is_violated:
            self.violations.add(Violation(node.lineno, rule))


def _hides_if(value, factor):
    """Return whether `value * factor` seems to mean "the value or nothing"."""
    if isinstance(factor, ast.Compare) or FLAG_NAME.match(_name(factor)):
        return True
    if isinstance(factor, ast.UnaryOp):
        return isinstance(factor.op, ast.Not)
    # A flag can have any name, so a repeated literal needs a factor that is evidently a number.
    is_number = isinstance(factor, (ast.Constant, ast.BinOp)) or COUNT_NAME.fullmatch(_name(factor))
    return _is_sequence_literal(value) and not is_number


def _alternatives(node):
    """Return the source of both values of a conditional expression; nothing for any other node."""
    if isinstance(node, ast.IfExp):
        return [ast.unparse(node.body), ast.unparse(node.orelse)]
    return []


def _is_sequence_literal(node):
    if isinstance(node, ast.Constant):
        return isinstance(node.value, (str, bytes))
    return isinstance(node, (ast.List, ast.ListComp, ast.Tuple, ast.JoinedStr))


def _name(node):
    """Return the name of a variable, an attribute or a called function; otherwise ""."""
    if isinstance(node, ast.Call):
        return _name(node.func)
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.id if isinstance(node, ast.Name) else ""


def _decisions(node):
    if isinstance(node, ast.BoolOp):
        return len(node.values) - 1
    if isinstance(node, ast.comprehension):
        return len(node.ifs) + 1
    return int(isinstance(node, (ast.If, ast.IfExp, ast.While, ast.For, ast.ExceptHandler)))


def product_files():
    """Return the Python files and Salt's templates outside `tests`, including those not yet added to git."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "*.py", "salt", "pillar", ":!tests"]
    names = subprocess.check_output(command, text=True).splitlines()
    return [name for name in names if Path(name).is_file()]


def main(names):
    """Print the violations in these files, and return the exit code."""
    exit_code = 0
    for name in names:
        check = check_python if name.endswith(".py") else check_jinja
        for violation in check(Path(name).read_text(encoding="utf-8", errors="replace")):
            print(f"{name}:{violation.line}: {violation.rule}: {ADVICE[violation.rule]}")
            exit_code = 1
    return exit_code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:] or product_files()))
