"""Consul keys contain names from the site file, so Consul 1.22 must accept each name unchanged."""

import posixpath
from typing import get_args
from urllib.parse import unquote

from hypothesis import given
from hypothesis import strategies as some

from rpiomega.site import values


@given(data=some.data())
def test_site_names_are_valid_consul_key_segments(data):
    shape = get_args(values.Name)[1].func
    name = data.draw(some.from_regex(shape.pattern, fullmatch=True))
    key = f"rpiomega/swarm/nodes/{shape(name)}"
    assert posixpath.normpath(key) == unquote(key) == key.strip() == key
