"""A file that is no recovery kit is bad input, for each command that takes one."""

import pytest
from click.testing import CliRunner

from rpiomega.commands import cli

PAGE = """\
cluster: omega
bucket: pi-backups
endpoint: https://s3.example.org
region: eu-central-003
key id: 0012
key: K001secret
nodes: pi1
"""


@pytest.mark.parametrize(
    "command",
    [
        ["backup", "kit", "--check"],
        ["backup", "past", "pi1", "--at", "2026-11-28", "--into", "copy", "--kit"],
        ["restore", "cluster", "--from"],
        ["replace", "pi1", "--from"],
    ],
)
@pytest.mark.parametrize("typed", [True, False])
def test_what_is_no_kit_ends_with_exit_code_2(command, typed, tmp_path):
    file = tmp_path / "kit"
    file.write_text(PAGE)
    done = CliRunner().invoke(cli.main, [*command, "-" if typed else str(file)], input=PAGE if typed else None)
    assert done.exit_code == 2, done.output
    assert "no line `recovery phrase:`" in done.output
    assert "K001secret" not in done.output
    assert typed or str(file) in done.output
