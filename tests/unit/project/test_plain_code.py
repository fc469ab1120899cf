"""The linter for plain code."""

import pytest

from tests import plain_code
from tests.plain_code import MAX_COMPLEXITY, Violation


def function_with(paths):
    return "def f(a): return " + " or ".join(["a"] * paths)


@pytest.mark.parametrize(
    ("dense", "rule", "plain"),
    [
        ("['-f'] * follow", "repetition", "['?'] * len(values)"),
        ("site.cache * f'{port}'", "repetition", "indent_width * ' '"),
        ("address * node.is_leader", "repetition", "blocks * disk.block_size"),
        ("text * (not quiet)", "repetition", "'-' * (width - 1)"),
        ("a if b else c if d else e", "nested-conditional", "a if b else c"),
        ("for a in b if c else (): pass", "conditional-loop", "for a in b: pass"),
        ("a += [b] if c else []", "conditional-update", "a += [b] if c else [d]"),
        ("a = b if c else a", "conditional-update", "a = b if c else d"),
        ("f(*([a] if b else []))", "conditional-unpacking", "f(*a)"),
        ("a, b = f(), 0", "multiple-assignment", "a, b = b, a"),
        (function_with(MAX_COMPLEXITY + 1), "complexity", function_with(MAX_COMPLEXITY)),
    ],
)
def test_python(dense, rule, plain):
    assert plain_code.check_python(f"{plain}\n{dense}") == [Violation(2, rule)]


@pytest.mark.parametrize(
    ("dense", "rule", "plain"),
    [
        ("{{ ['a'] * manager }}", "repetition", "{{ '*x' ~ position * gap }}"),
        ("{% set a = 1 if b else 2 if c else 3 %}", "nested-conditional", "{{ f(1 if b else 2, 3 if c else 4) }}"),
    ],
)
def test_jinja(dense, rule, plain):
    assert plain_code.check_jinja(f"{plain}\n{dense}") == [Violation(2, rule)]


@pytest.mark.parametrize(("source", "exit_code"), [("[a] * b", 1), ("[a]", 0)])
def test_a_violation_fails_the_run(tmp_path, source, exit_code):
    file = tmp_path / "module.py"
    file.write_text(source)
    assert plain_code.main([str(file)]) == exit_code
