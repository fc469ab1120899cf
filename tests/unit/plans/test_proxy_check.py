"""The URLs at the owner's own proxy after a change of an app. The cluster and its nginx are simulated."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from simulated_apps import ADDRESSES, APP, NEW, OLD, TIMEOUT, SimulatedCluster, record_of, version_of

from omega.apps.records import proxied, supervisor_service
from omega.apps.records.proxied import ProxiedUrl
from omega.apps.run import docker_api, own_proxy
from omega.apps.run.own_proxy import Reload
from omega.apps.run.urls import Answer
from omega.plans import approval, endpoints, proxy_check
from omega.plans.update import UpdateOptions, gather_app, plan_update
from omega.system import process
from omega.system.errors import Refused
from rpiomega.migrate import importing

URL = "https://shop.example.org"
PROXIED = [ProxiedUrl(URL, "web", "front")]


class BehindNginx(SimulatedCluster):
    """The app front, on the node b, reaches only the image that ran at its last reload."""

    def __init__(self):
        super().__init__(record_of(version_of(), proxied=PROXIED))
        version = version_of()
        self.proxy = record_of(replace(version, compose={**version.compose, "name": "front"}), node="b")
        self.reload = Reload(is_running=True)
        self.loaded = self.running
        self.addresses = set()

    def read_record(self, name):
        return self.proxy if name == "front" else super().read_record(name)

    def own_proxy_reload_proxy(self, node, name):
        assert (node.name, name) == ("b", "front")
        if not self.reload.error:
            self.loaded = self.running
        return self.reload

    def url_probe_request_all(self, node, urls, address, timeout, is_own_proxy=False):
        if not is_own_proxy:
            return super().url_probe_request_all(node, urls, address, timeout)
        self.addresses.add(address)
        works = self.reload.is_running and self.loaded == self.running
        return dict.fromkeys(urls, Answer(works, "" if works else "status 502"))

    def update(self):
        options = UpdateOptions(TIMEOUT)
        plan_update(gather_app(self, APP, self.record, options), options).run(self)


@pytest.mark.parametrize("address", ["", "192.0.2.80"])
def test_an_update_reloads_the_proxy_and_requests_the_url_at_its_address(address):
    cluster = BehindNginx()
    cluster.proxy = replace(cluster.proxy, version=replace(cluster.proxy.version, address=address))
    cluster.update()
    assert (cluster.loaded, cluster.warnings) == ({"a": NEW}, [])
    assert cluster.addresses == {address or ADDRESSES["b"]}
    assert URL in cluster.output[-1].split()


def test_a_url_that_no_longer_works_fails_the_update():
    cluster = BehindNginx()
    cluster.reload = Reload(True, "host not found in upstream")
    with pytest.raises(Refused, match="status 502") as refusal:
        cluster.update()
    assert "host not found" in refusal.value.hint
    assert cluster.running == {"a": OLD}


def test_the_proxy_is_reloaded_after_a_rollback():
    cluster = BehindNginx()
    cluster.silent_images = {NEW}
    with pytest.raises(Refused):
        cluster.update()
    assert cluster.loaded == cluster.running == {"a": OLD}


@pytest.mark.parametrize("fault", ["stopped", "node", "removed"])
def test_a_proxy_that_was_down_blocks_nothing(fault):
    cluster = BehindNginx()
    cluster.reload = Reload(is_running=False)
    if fault == "node":
        cluster.cut_power("b")
    if fault == "removed":
        cluster.proxy = None
    cluster.update()
    proxy_check.check_started(cluster, cluster.record)
    assert cluster.running == {"a": NEW}
    assert f"{URL} (" in cluster.output[-1]


@pytest.mark.parametrize("check", [endpoints.check_app, proxy_check.check_started], ids=["move", "restart"])
def test_without_a_baseline_each_url_of_a_running_proxy_must_work(check):
    cluster = BehindNginx()
    cluster.loaded = {}
    check(cluster, cluster.record)
    cluster.loaded = {}
    cluster.reload = Reload(True, "invalid")
    with pytest.raises(Refused, match=URL):
        check(cluster, cluster.record)


def test_an_earlier_version_gets_the_present_urls():
    current = record_of(version_of(NEW), proxied=PROXIED)
    assert approval.restored_record(record_of(version_of()), current).proxied == PROXIED


def test_the_urls_change_only_a_label_of_the_supervisor():
    plain = supervisor_service.spec(record_of(version_of()))
    labelled = supervisor_service.spec(record_of(version_of(), proxied=PROXIED))
    assert proxied.of_service(labelled) == {URL: "front"}
    del labelled["Labels"][proxied.LABEL]
    assert labelled == plain


@pytest.mark.parametrize(("code", "error"), [(0, ""), (127, ""), (1, "complaint")])
def test_only_the_container_with_the_web_port_is_reloaded(monkeypatch, code, error):
    def listed(name, state, port):
        return {"Id": name, "State": state, "HostConfig": {"NetworkMode": "front"}, "Ports": [{"PublicPort": port}]}

    def run(command, _timeout):
        assert command == ["docker", "exec", "web", "nginx", "-s", "reload"]
        return process.Result(code, stderr="complaint")

    containers = [listed("admin", "running", 81), listed("old", "exited", 80), listed("web", "running", 443)]
    monkeypatch.setattr(docker_api, "containers", lambda *_: containers)
    monkeypatch.setattr(process, "run", run)
    assert own_proxy.reload_proxy("front") == Reload(True, error)
    containers.pop()
    assert own_proxy.reload_proxy("front") == Reload(False)


@pytest.mark.parametrize("works", [True, False])
def test_an_import_ends_with_a_request_of_the_names(monkeypatch, works):
    cluster = BehindNginx()
    cluster.loaded = {}
    cluster.reload = Reload(True, "" if works else "host not found in upstream")
    monkeypatch.setattr(importing, "SshCluster", lambda _session: cluster)
    errors = list(importing._check_host_names(None, [SimpleNamespace(name=APP, record=cluster.record)]))
    assert [URL in error for error in errors] == ([] if works else [True])
