"""A volume and its service go to another node: real engines, and a service that writes all the time."""

import moving_site
import pytest
import services_site
import swarm_site
from dockerds import missing
from swarm_site import until

from rpiomega.actions.volume.run import Transfer
from rpiomega.errors import BadInput, NodeError

pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(missing()), reason=missing() or "runs")]
consul, formed, swarm = swarm_site.consul, services_site.formed, services_site.swarm


@pytest.fixture
def moving(swarm, tmp_path, monkeypatch):
    swarm.site.vouch()
    made = moving_site.Moving(swarm, tmp_path, monkeypatch)
    yield made
    made.clean()


def counts_on(moving, node, least=0):
    """Whether the service counts on from what it had, on this node."""
    found = moving.counted(node, "data")
    return len(found) > least and found == list(range(1, len(found) + 1))


def interrupted(moving, monkeypatch, where, then=lambda: None):
    """Transfer, and press Ctrl-C where a method of `Transfer` would begin."""
    method = getattr(Transfer, where)

    def stopped(self, *arguments, **options):
        if where != "copy" or options.get("final"):  # the final pass, while the service is stopped
            then()
            raise KeyboardInterrupt
        return method(self, *arguments, **options)

    with monkeypatch.context() as patched, pytest.raises(KeyboardInterrupt):
        patched.setattr(Transfer, where, stopped)
        moving.move("data")


def test_the_same_command_goes_on_after_an_interruption(moving, monkeypatch):
    service = moving.service("db", "data")

    def at_rest():
        assert moving.swarm.engine.inspect_service(service)["Spec"]["Mode"]["Replicated"]["Replicas"] == 0
        assert moving.swarm.minion.call("swarm.end_maintenance") == []  # the managers leave it to who moves it
        assert moving.swarm.engine.inspect_service(service)["Spec"]["Mode"]["Replicated"]["Replicas"] == 0

    before = moving.swarm.specs()["services"]["db"]
    interrupted(moving, monkeypatch, "copy", at_rest)
    assert moving.swarm.specs()["services"]["db"] == before
    moving.swarm.runs()
    assert list(moving.swarm.tasks("db").values()) == ["pi2"]

    interrupted(moving, monkeypatch, "_retire_source")
    assert list(moving.swarm.tasks("db").values()) == ["pi3"]
    had = len(moving.counted("pi2", "data"))
    until(lambda: counts_on(moving, "pi3", had + 5), 60, "it to go on")
    with pytest.raises(BadInput, match="--to pi3"):
        moving.move("data", to="pi1")
    assert moving.move("data")["volumes"] == {"data": {"kept": "data.moved"}}
    assert counts_on(moving, "pi3", had + 5)
    assert len(moving.counted("pi2", "data.moved")) == had


def test_the_managers_start_the_service_again_when_all_who_move_it_died(moving, monkeypatch):
    moving.service("db", "data")

    def killed():
        moving.kill()
        moving.swarm.site.dockerds["pi2"].restart()

    interrupted(moving, monkeypatch, "copy", killed)
    mode = moving.swarm.specs()["services"]["db"]["Mode"]
    assert mode == {"Replicated": {"Replicas": 0}}

    def started():
        moving.swarm.minion.call("swarm.end_maintenance")
        return list(moving.swarm.tasks("db").values()) == ["pi2"]

    until(started, 90, "the managers to start it")
    until(lambda: counts_on(moving, "pi2"), 60, "it to go on")
    assert moving.move("data")["late"] == ""
    until(lambda: counts_on(moving, "pi3"), 60, "it to go on")


def test_a_service_goes_back_if_the_new_node_cannot_get_its_image(moving):
    moving.service("db", "data")
    with moving.swarm.image_only_on("pi2"), pytest.raises(NodeError, match="db .* pi3"):
        moving.move("data")
    moving.swarm.runs()
    assert list(moving.swarm.tasks("db").values()) == ["pi2"]
    had = len(moving.counted("pi2", "data"))
    until(lambda: counts_on(moving, "pi2", had + 5), 60, "it to go on")
    moving.move("data")
    until(lambda: counts_on(moving, "pi3", had + 5), 60, "it to go on")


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
          - {constraint}
volumes: {{data: }}
networks: {{host: {{external: true}}}}
"""


def test_a_deployed_stack_moves_once_its_file_names_no_node(moving, monkeypatch):
    swarm = moving.swarm
    file = swarm.site.root / "pi1" / "states" / "db.yml"

    def deploy(test=False):
        return swarm.minion.state("swarm.stack", "web", test, compose="db.yml", resolve_image="never")

    file.write_text(COMPOSE.format(image=services_site.IMAGE, constraint="node.hostname == pi2"))
    assert deploy()["result"] is True
    with monkeypatch.context() as patch:  # the state would refuse a stack that has a record
        patch.setitem(swarm.site.pillar, "rpiomega_secrets", {"stacks": {"web": "record"}})
        plan = swarm.minion.call("swarm.volume_plan", ["web_data"], "pi2", "pi3")
    assert list(plan["refused"]) == ["web_db"]
    file.write_text(COMPOSE.format(image=services_site.IMAGE, constraint="node.role == manager"))
    assert (deploy()["result"], list(swarm.tasks("web_db").values())) == (True, ["pi2"])
    plan = swarm.minion.call("swarm.volume_plan", ["web_data"], "pi2", "pi3")
    assert (plan["moves"], plan["refused"], plan["on_target"]) == (["web_db"], {}, False)
    workstation = moving_site.InstantWorkstation()
    move = swarm.minion._loaded("_modules", False, "swarm_tasks")._volume_move(["web_data"], "pi2", "pi3")
    move.run(workstation, 60)
    assert workstation.stages == ["locking", "planned", "stopping", "stopped", "started"]
    assert list(swarm.tasks("web_db").values()) == ["pi3"]
    assert deploy(test=True)["changes"] == {}, "the next apply would move it again"
