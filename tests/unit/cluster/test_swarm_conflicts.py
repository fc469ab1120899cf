"""Updates that Swarm rejects as out of sequence. tests/modules/apps/test_app_concurrency.py provokes real ones."""

from unittest import mock

import pytest

from omega.cluster.services.service_states import RestartService
from omega.system import process, swarm_conflicts
from omega.system.errors import Failure

CONFLICT = "Error response from daemon: rpc error: code = Unknown desc = update out of sequence"


@pytest.fixture(autouse=True)
def no_backoff(monkeypatch):
    monkeypatch.setattr(swarm_conflicts, "BACKOFF", 0)


@pytest.mark.parametrize(("message", "attempts"), [(CONFLICT, swarm_conflicts.ATTEMPTS), ("no leader", 1)])
def test_only_a_conflict_is_retried_and_not_forever(message, attempts):
    update = mock.Mock(side_effect=Failure(message))
    with pytest.raises(Failure):
        swarm_conflicts.retry(update)
    assert update.call_count == attempts


def test_a_restart_survives_a_conflict(monkeypatch):
    must = mock.Mock(side_effect=[Failure(CONFLICT), None])
    monkeypatch.setattr(process, "must", must)
    RestartService("shop_web", 1).on(mock.Mock()).apply()
    assert must.call_count == 2
