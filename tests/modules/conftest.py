"""A Consul server with ACLs that all modules share, and our execution module as a minion loads it."""

import pathlib
import uuid

import pytest
from app_project import Project
from consul_server import ConsulServer

from omega.cluster.consul.client import Client
from omega.system import layout

ROOT = pathlib.Path(__file__).resolve().parents[2]


@pytest.fixture(scope="session")
def consul_server():
    """One real server, ACL default-deny."""
    with ConsulServer(acl=True) as server:
        yield server


@pytest.fixture(scope="session")
def load_modules(tmp_path_factory, machine_grains):
    """Execution modules as a minion loads them: load_modules(pillar=..., **configuration)["consul.get"]."""
    import salt.config
    import salt.loader

    def load(pillar=None, **configuration):
        root = tmp_path_factory.mktemp("minion")
        opts = salt.config.minion_config(None)
        opts.update(
            id="pi1",
            file_client="local",
            root_dir=str(root),
            cachedir=str(root / "cache"),
            extension_modules=str(root / "extmods"),
            utils_dirs=[str(ROOT / "_utils")],
            module_dirs=[str(ROOT)],
            pillar=pillar or {},
            **configuration,
        )
        opts["grains"] = {**machine_grains, "id": opts["id"]}
        return salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))

    return load


@pytest.fixture(autouse=True)
def private_kept_data(request, tmp_path_factory, monkeypatch):
    """The tests in `backup` restore in this process. What they replace must not be listed on this machine."""
    if request.path.parent.name == "backup":
        for name in ("APP_DATA", "APP_RUNTIME"):
            monkeypatch.setattr(layout, name, str(tmp_path_factory.mktemp(name)))


# -- calls of the consul module on that server --------------------------------------------------------------


@pytest.fixture(scope="module")
def configuration(consul_server):
    return {"rpiomega.consul_url": consul_server.url, "consul.token": consul_server.token}


@pytest.fixture(scope="module")
def salt(load_modules, configuration):
    return load_modules(**configuration)


@pytest.fixture
def consul(salt):
    """consul("put", key=...): calls consul.put and gives its `data`; asserts that `res` is True."""

    def call(function, /, **arguments):
        answer = salt[f"consul.{function}"](**arguments)
        assert answer["res"] is True, answer
        return answer.get("data", answer)

    return call


@pytest.fixture
def refused(salt):
    """refused("put", ...): calls consul.put, asserts that `res` is False and returns the full result."""

    def call(function, /, **arguments):
        answer = salt[f"consul.{function}"](**arguments)
        assert answer["res"] is False, answer
        assert answer["message"]
        return answer

    return call


@pytest.fixture
def short_retries(monkeypatch):
    """For calls with a wrong token, which the client would retry for a minute as not yet replicated."""
    wait = Client.wait_ready
    monkeypatch.setattr(Client, "wait_ready", lambda self, timeout=2, **more: wait(self, min(timeout, 2), **more))


@pytest.fixture
def name():
    return f"test-{uuid.uuid4()}"


@pytest.fixture
def app(site, name):
    """A project that is not deployed yet, for a module whose `site` is an `app_site.AppSite`."""
    with Project(site, name[:13]) as project:
        yield project
