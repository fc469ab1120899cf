"""Files corrupted by a worn card."""

import pytest

from omega.cluster.consul import retire
from omega.system import files


def test_crlf_and_non_utf8_bytes_round_trip(tmp_path):
    path = tmp_path / "file"
    path.write_bytes(b"a\r\n\xff\x00\xc3")
    text = files.read(str(path))
    assert text != "a"
    files.write(str(tmp_path / "again"), text)
    assert (tmp_path / "again").read_bytes() == path.read_bytes()


@pytest.mark.parametrize("text", [None, "", '{"server": tr', "[]", "\udcff"])
def test_a_truncated_configuration_is_not_a_server_configuration(text):
    assert retire.is_server_config(text) is False
    assert retire.is_server_config('{"server": true}') is True
