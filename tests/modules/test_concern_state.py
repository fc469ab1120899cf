"""`concern.absent`: what it predicts is what it does, the owner's data stays, and a node leaves its cluster first."""

import pytest

from omega.core.undo import look
from omega.core.undo.concerns import CONCERNS, Concern

pytestmark = pytest.mark.cluster


@pytest.fixture
def trial(tmp_path, monkeypatch):
    """A concern of two files in a folder of ours, beside data of the owner's."""
    folder, data = tmp_path / "rpiomega", tmp_path / "data"
    for path in (folder / "a.conf", folder / "b.conf", data / "mine"):
        path.parent.mkdir(exist_ok=True)
        path.write_text("x")
    monkeypatch.setitem(CONCERNS, "trial", Concern(files=(f"{folder}/*.conf",), data=(str(data),)))
    monkeypatch.setitem(look._SAYS, str(data), "a file of mine")
    return folder, data


def test_what_is_predicted_is_done_and_data_needs_a_word(states, trial):
    folder, data = trial
    with states(test=True) as loaded:
        ahead = loaded["concern.absent"]("trial")
    assert (ahead["result"], len(list(folder.iterdir()))) == (None, 2)
    with states() as loaded:
        done = loaded["concern.absent"]("trial")
        assert (done["result"], done["changes"]) == (True, ahead["changes"])
        assert done["changes"] == {f"{folder}/{name}.conf": "removed" for name in "ab"}
        assert f"{data} stays: a file of mine" in done["comment"]
        assert "packages stay: there is no record" in done["comment"]
        assert not folder.exists()
        assert loaded["concern.absent"]("trial")["changes"] == {}
        gone = loaded["concern.absent"]("trial", delete_data=True)
    assert gone["changes"] == {str(data): "removed, with the data in it"}
    assert not data.exists()


@pytest.mark.parametrize(("swarm", "agent"), [(True, []), (False, ["rpiomega-consul"])])
def test_an_engine_stays_while_the_cluster_expects_the_node(states, monkeypatch, swarm, agent):
    monkeypatch.setattr(look, "engine", lambda wanted: (agent if wanted else [], [], swarm))
    with states() as loaded:
        said = loaded["concern.absent"]("docker")
    assert said["result"] is False
    assert said["changes"] == {}
    assert "apply swarm.clean, then consul.clean" in said["comment"]
