"""`omega.system.process` reports every way in which a program can fail as a result."""

import pytest

from omega.system import process


def test_input_output_and_exit_code_are_passed():
    result = process.run(["sh", "-c", r"cat; printf 'first\n\377last\n\n' >&2; exit 3"], 30, "text")
    assert (result.returncode, result.stdout, result.error, result.aborted) == (3, "text", "\ufffdlast", False)


@pytest.mark.parametrize(
    ("command", "timeout", "code"),
    [
        (["tail", "-f", "/dev/null"], 0.05, process.TIMED_OUT),
        (["no-such-program", "secret"], 30, process.NOT_STARTED),
        (["/dev/null", "secret"], 30, process.NOT_STARTED),
    ],
)
def test_an_aborted_program_is_named_without_its_arguments(command, timeout, code):
    result = process.run(command, timeout)
    assert (result.returncode, result.aborted) == (code, True)
    assert command[0] in result.error
    assert command[-1] not in result.error
