"""A volume and its service go to another node: real engines, and a service that writes all the time."""

import life_site
import moving_site
import pytest
import swarm_site
from dockerds import missing
from swarm_site import until

from rpiomega.actions.volume.run import Move
from rpiomega.errors import BadInput, NodeError

pytestmark = pytest.mark.skipif(bool(missing()), reason=missing() or "runs")
consul, formed, life = swarm_site.consul, life_site.formed, life_site.life


@pytest.fixture
def moving(life, tmp_path, monkeypatch):
    made = moving_site.Moving(life, tmp_path, monkeypatch)
    yield made
    made.clean()


def whole(moving, node, least=0):
    """Whether the service counts on from what it had, on this node."""
    found = moving.counted(node, "data")
    return len(found) > least and found == list(range(1, len(found) + 1))


def test_a_volume_moves_with_its_service(moving):
    moving.service("db", "data", "more")
    moving.service("other", "else")
    other, before = moving.life.tasks("other"), moving.life.specs()["services"]["db"]
    until(lambda: whole(moving, "pi2", 20), 60, "it to write")
    with pytest.raises(NodeError, match="volume more would stay behind"):
        moving.move("data")
    result = moving.move("data", "more")
    print(*moving.said, sep="\n")
    assert (result["services"], result["late"], result["volumes"]["data"]["kept"]) == (["db"], "", "data.moved")
    assert list(moving.life.tasks("db").values()) == ["pi3"]
    had = len(moving.counted("pi2", "data.moved"))
    until(lambda: whole(moving, "pi3", had + 20), 60, "it to go on")
    assert moving.counted("pi2", "data") == []
    assert moving.life.tasks("other") == other, "another service was disturbed"
    after = moving.life.specs()["services"]["db"]
    assert after["TaskTemplate"]["Placement"]["Constraints"] == ["node.hostname==pi3"]
    before["TaskTemplate"].pop("Placement"), after["TaskTemplate"].pop("Placement")
    assert after == before
    assert moving.move("data", "more")["volumes"] == {}


def interrupted(moving, monkeypatch, where, then=lambda: None):
    """Move, and press Ctrl-C where a method of `Move` would begin."""
    method = getattr(Move, where)

    def stopped(self, *arguments):
        if where != "_pass" or arguments[-1]:  # the last pass, while the service is stopped
            then()
            raise KeyboardInterrupt
        return method(self, *arguments)

    with monkeypatch.context() as patched, pytest.raises(KeyboardInterrupt):
        patched.setattr(Move, where, stopped)
        moving.move("data")


@pytest.mark.cluster
def test_the_same_command_goes_on_after_an_interruption(moving, monkeypatch):
    service = moving.service("db", "data")

    def at_rest():
        assert moving.life.engine.inspect_service(service)["Spec"]["Mode"]["Replicated"]["Replicas"] == 0
        assert moving.life.minion.call("swarm.end_maintenance") == []  # the managers leave it to who moves it
        assert moving.life.engine.inspect_service(service)["Spec"]["Mode"]["Replicated"]["Replicas"] == 0

    before = moving.life.specs()["services"]["db"]
    interrupted(moving, monkeypatch, "_pass", at_rest)
    assert moving.life.specs()["services"]["db"] == before
    moving.life.runs()
    assert list(moving.life.tasks("db").values()) == ["pi2"]

    interrupted(moving, monkeypatch, "_retire")
    assert list(moving.life.tasks("db").values()) == ["pi3"]
    had = len(moving.counted("pi2", "data"))
    until(lambda: whole(moving, "pi3", had + 5), 60, "it to go on")
    with pytest.raises(BadInput, match="on its way to pi3"):
        moving.move("data", to="pi1")
    assert moving.move("data")["volumes"] == {"data": {"kept": "data.moved"}}
    assert whole(moving, "pi3", had + 5)
    assert len(moving.counted("pi2", "data.moved")) == had


@pytest.mark.cluster
def test_the_managers_start_the_service_again_when_all_who_move_it_died(moving, monkeypatch):
    moving.service("db", "data")

    def killed():
        moving.kill()
        moving.life.site.dockerds["pi2"].restart()

    interrupted(moving, monkeypatch, "_pass", killed)
    mode = moving.life.specs()["services"]["db"]["Mode"]
    assert mode == {"Replicated": {"Replicas": 0}}

    def started():
        moving.life.minion.call("swarm.end_maintenance")
        return list(moving.life.tasks("db").values()) == ["pi2"]

    until(started, 90, "the managers to start it")
    until(lambda: whole(moving, "pi2"), 60, "it to go on")
    assert moving.move("data")["late"] == ""
    until(lambda: whole(moving, "pi3"), 60, "it to go on")


@pytest.mark.cluster
def test_a_service_goes_back_if_the_new_node_cannot_get_its_image(moving):
    moving.service("db", "data")
    with moving.life.image_only_on("pi2"), pytest.raises(NodeError, match="does not run on pi3"):
        moving.move("data")
    moving.life.runs()
    assert list(moving.life.tasks("db").values()) == ["pi2"]
    had = len(moving.counted("pi2", "data"))
    until(lambda: whole(moving, "pi2", had + 5), 60, "it to go on")
    moving.move("data", delete_old=True)
    assert moving.counted("pi2", "data.moved") == []
    until(lambda: whole(moving, "pi3", had + 5), 60, "it to go on")


COMPOSE = """\
version: "3.8"
services:
  db:
    image: {image}
    command: [sleep, "1000"]
    stop_grace_period: 1s
    volumes: [data:/data]
    networks: [host]
    deploy:
      placement:
        constraints:
          - node.hostname == {node}
volumes: {{data: }}
networks: {{host: {{external: true}}}}
"""


@pytest.mark.cluster
def test_the_label_of_a_stacks_volume_moves_with_it(moving, monkeypatch):
    life, label = moving.life, "rpiomega.volume.shop_data"
    monkeypatch.setitem(life.site.pillar["rpiomega"], "swarm", {"stacks": {"shop": {"compose": "shop.yml"}}})
    text = COMPOSE.format(image=life_site.IMAGE, node="").replace("node.hostname == ", "node.role == manager")
    (life.site.root / "pi1" / "states" / "shop.yml").write_text(text)

    def deploy():
        return life.minion.state("swarm.stack", "shop", compose="shop.yml", resolve_image="never")

    assert deploy()["result"] is True
    assert list(life.tasks("shop_db").values()) == ["pi1"]
    mover = life.minion._loaded("_modules", False, "swarm_services")._mover(["shop_data"], "pi1", "pi3", None)
    mover.serve(moving_site.given("stop", "start", "end"), lambda event, **_: None, 60)
    assert [node.hostname for node in life.engine.nodes() if label in node.labels] == ["pi3"]
    assert (deploy()["changes"], list(life.tasks("shop_db").values())) == ({}, ["pi3"])


@pytest.mark.cluster
def test_a_stack_of_the_site_moves_once_its_file_says_so(moving, monkeypatch):
    life = moving.life
    file = life.site.root / "pi1" / "states" / "db.yml"
    monkeypatch.setitem(life.site.pillar["rpiomega"], "swarm", {"stacks": {"web": {"compose": "db.yml"}}})

    def write(node):
        file.write_text(COMPOSE.format(image=life_site.IMAGE, node=node))

    def deploy(test=False):
        return life.minion.state("swarm.stack", "web", test, compose="db.yml", resolve_image="never")

    write("pi2")
    assert deploy()["result"] is True
    plan = life.minion.call("swarm.volume_plan", ["web_data"], "pi2", "pi3")
    said = (
        "for service web_db in /srv/rpiomega/files/db.yml:12, change `node.hostname == pi2` to `node.hostname == pi3`"
    )
    assert said in plan["refused"]["web_db"]
    write("pi3")
    plan = life.minion.call("swarm.volume_plan", ["web_data"], "pi2", "pi3")
    assert (plan["moves"], plan["refused"], plan["arrived"]) == (["web_db"], {}, False)
    orders = moving_site.given("stop", "start", "end")
    said = []
    mover = life.minion._loaded("_modules", False, "swarm_services")._mover(["web_data"], "pi2", "pi3", None)
    mover.serve(orders, lambda event, **_: said.append(event), 60)
    assert said == ["plan", "stopped", "started"]
    assert list(life.tasks("web_db").values()) == ["pi3"]
    assert deploy(test=True)["changes"] == {}, "the next apply would move it again"
