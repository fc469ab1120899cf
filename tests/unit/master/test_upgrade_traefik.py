"""The update of Traefik's image: it is checked on each manager, and undone if it does not work."""

import contextlib
from types import SimpleNamespace

import pytest

from omega.master.upgrade import traefik
from omega.master.upgrade.errors import UpgradeError

AVAILABILITY = {"pi1": "active", "pi2": "active", "pi3": "drain"}
SITE = {"nodes": {name: {"roles": ["manager"], "address": name} for name in AVAILABILITY}}


def spec(image):
    return {"Labels": {traefik.IMAGE_LABEL: image}, "TaskTemplate": {"ContainerSpec": {"Image": image}}}


class FakeEngine:
    """A swarm whose updates converge at once."""

    def __init__(self):
        self.spec = spec("old")

    def inspect_service(self, _name):
        return {"Spec": self.spec}

    def update_service(self, _name, change):
        self.spec = change(self.spec)

    def listed(self, *_arguments, **_options):
        return []

    def nodes(self):
        return [
            SimpleNamespace(id=name, hostname=name, role="manager", ready=True, availability=availability)
            for name, availability in AVAILABILITY.items()
        ]


@pytest.fixture
def update(monkeypatch):
    monkeypatch.setattr(traefik, "PING_TIMEOUT", 0.01)
    monkeypatch.setattr(traefik.TraefikUpdate, "_lock", lambda _self: contextlib.nullcontext())
    return traefik.TraefikUpdate(FakeEngine(), None, SITE)


def test_a_drained_manager_need_not_respond(update, monkeypatch):
    monkeypatch.setattr(traefik, "responds", lambda address: address != "pi3")
    update.run("new")
    assert update.engine.spec == spec("new")


def test_an_image_that_runs_but_does_not_respond_is_rolled_back(update, monkeypatch):
    monkeypatch.setattr(traefik, "responds", lambda address: address != "pi2")
    with pytest.raises(UpgradeError, match="pi2"):
        update.run("new")
    assert update.engine.spec == spec("old")
