"""When `import --undo` starts an original. The old host and the nodes are fakes."""

import contextlib
from types import SimpleNamespace

import pytest

from omega.apps.migrate import originals
from omega.apps.migrate.originals import FINISHED, HANDED_OVER, STOPPED, Handover
from omega.apps.migrate.survey import Original, Survey
from omega.apps.model.state import AppState
from omega.apps.run import control
from rpiomega.errors import BadInput, NodeError, Refused
from rpiomega.migrate import importing, original_check
from rpiomega.migrate.candidate import OldHost
from rpiomega.migrate.examine import ImportRequest

PHASES = [STOPPED, HANDED_OVER, FINISHED]


class Cluster:
    """The host `old` has the stopped original of shop, whose import went to pi1."""

    def __init__(self):
        self.site = SimpleNamespace(addresses={"pi1": "", "pi2": ""})
        self.placement = SimpleNamespace(apps=[], holder=lambda _: self.holder)
        self.holder = "pi1"
        self.journal = None
        self.journal_after_lock = None
        self.record = None
        self.states = {}  # {node: the app's state there, or an error}
        self.started = []

    def lock(self, *_):
        self.journal = self.journal_after_lock or self.journal
        return contextlib.nullcontext()

    def read_record(self, _name):
        return self.record

    def query(self, node, function, *_):
        if function is originals.read_all:
            return {"shop": self.journal}
        assert function is control.read_state
        assert node in self.site.addresses
        if isinstance(self.states.get(node), Exception):
            raise self.states[node]
        return self.states.get(node)

    def call(self, _node, function, names):
        assert function is originals.resume
        self.started += names

    def undo(self, phase, *names, node="pi1"):
        self.journal = Handover(phase, node)
        session = SimpleNamespace(require_swarm=lambda: None, dry_run=False, say=lambda *_: None)
        original_check.start_originals(session, ImportRequest("old", names or ("shop",)))

    def refusal(self, phase, **options):
        with pytest.raises(Refused) as raised:
            self.undo(phase, **options)
        assert self.started == []
        return raised.value.kind


@pytest.fixture
def cluster(monkeypatch):
    cluster = Cluster()
    host = OldHost("old", Survey([Original("shop", "/srv/shop", [], [], [])]), is_node=False)
    monkeypatch.setattr(importing, "connected", lambda *_: contextlib.nullcontext((cluster, host)))
    return cluster


@pytest.mark.parametrize("phase", PHASES)
def test_the_original_of_a_removed_app_starts_however_far_its_import_has_come(cluster, phase):
    cluster.undo(phase)
    assert cluster.started == ["shop"]


@pytest.mark.parametrize("phase", PHASES)
def test_no_original_starts_while_its_app_is_deployed(cluster, phase):
    cluster.record = "a record"
    assert cluster.refusal(phase) == "still_imported"


@pytest.mark.parametrize("phase", PHASES)
@pytest.mark.parametrize("node", ["pi1", "pi2"])
def test_no_original_starts_while_the_node_of_the_import_or_of_a_move_has_the_app(cluster, phase, node):
    cluster.holder = "pi2"
    cluster.states[node] = AppState()
    assert cluster.refusal(phase) == "still_imported"


@pytest.mark.parametrize("phase", PHASES)
def test_an_unreachable_node_may_have_the_app(cluster, phase):
    cluster.states["pi1"] = NodeError("no route to host")
    assert cluster.refusal(phase) == "no_node"


def test_a_node_that_has_left_the_site_blocks_only_an_import_that_rm_could_not_know(cluster):
    assert cluster.refusal(HANDED_OVER, node="gone") == "no_node"
    cluster.undo(FINISHED, node="gone")
    assert cluster.started == ["shop"]


def test_the_journal_is_read_again_after_another_import_has_released_the_lock(cluster):
    cluster.journal_after_lock = Handover(HANDED_OVER, "pi2")
    cluster.states["pi2"] = AppState()
    assert cluster.refusal(FINISHED) == "still_imported"


def test_a_container_is_named_as_for_its_import_and_an_unknown_one_as_it_was_typed(cluster):
    cluster.undo(FINISHED, "Shop", "shop")
    assert cluster.started == ["shop"]
    with pytest.raises(BadInput, match=r"My\.Wiki") as raised:
        cluster.undo(FINISHED, "My.Wiki")
    assert "shop" in raised.value.hint
