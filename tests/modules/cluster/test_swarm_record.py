"""An invalid swarm record in Consul fails immediately, with one line that names the key."""

import json

import pytest

from omega.cluster.consul.client import ConsulError, KeyValueEntry
from omega.cluster.swarm.record import RECORD, snapshot_of


@pytest.mark.parametrize(
    ("value", "said"),
    [
        (b"", "not JSON"),
        ([], "expected a JSON object"),
        ({"state": "done"}, "unknown state 'done'"),
        ({"state": "ready"}, "ready without a cluster_id"),
        ({"state": "initializing", "fence": 1}, "initializing without the node"),
    ],
)
def test_an_invalid_record_is_reported(value, said):
    text = value if isinstance(value, bytes) else json.dumps(value).encode()
    with pytest.raises(ConsulError, match=f"{RECORD}: {said}") as caught:
        snapshot_of([KeyValueEntry(RECORD, text, 7)])
    assert not caught.value.transient
