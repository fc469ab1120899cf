"""No release widens an app's permissions or public routes unasked, also beside another command."""

import json
from dataclasses import asdict, replace

import pytest
from simulated_apps import APP, NEW, OLD, PHOTOS, SimulatedCluster, bind, record_of, version_of

from omega.apps.model import exposure, naming
from omega.apps.model.permissions import ROOT
from omega.apps.model.version import Forward
from omega.apps.records import in_progress
from omega.plans import approval
from omega.plans.facts import reconcile

HOST = "shop.example.org"
SITE = {
    "routers.a.rule": f"Host(`{HOST}`)",
    "routers.a.entrypoints": "public",
    "routers.a.service": "web",
    "services.web.loadbalancer.server.port": str(naming.FIRST_FORWARD_PORT),
    "middlewares.login.basicauth.users": "me:hash",
}
ONE_PATH = {"routers.a.rule": f"Host(`{HOST}`) && PathPrefix(`/share/`)"}
LOGIN = {"routers.a.middlewares": "login@docker"}
CHAIN = {"routers.a.middlewares": "all", "middlewares.all.chain.middlewares": "all, login"}
ADMIN_LOGIN = {
    "routers.b.rule": f"Host(`{HOST}`) && PathPrefix(`/admin`)",
    "routers.b.entrypoints": "public",
    "routers.b.middlewares": "login",
}


def labelled(labels, **route):
    record = record_of(version_of(), permissions={f"public:{HOST}": ""})
    record.routes.labels.update({f"traefik.http.{key}": value for key, value in labels.items()})
    record.routes.entries[0].update(route)
    return record


def mounting(*paths, name=APP, image=OLD, **fields):
    version = version_of(image, [bind(path) for path in paths])
    version.compose["name"] = name
    return record_of(version, **fields)


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """The master's locks are real, and `records` are its records."""
    monkeypatch.setattr(in_progress, "FOLDER", str(tmp_path))
    cluster = SimulatedCluster(mounting())
    cluster.records = {}
    cluster.read_records = lambda: dict(cluster.records)
    cluster.in_progress_announce = lambda master, footprint: in_progress.announce(footprint)
    return cluster


@pytest.mark.parametrize(
    "restriction",
    [
        ONE_PATH,
        LOGIN,
        ADMIN_LOGIN,
        {"routers.a.rule": f"Host(`{HOST}`) && !PathPrefix(`/admin`)"},
        {"routers.a.entrypoints": "websecure"},
    ],
)
def test_a_restriction_comes_unasked_and_goes_only_with_a_permission(cluster, restriction):
    wide = labelled(SITE)
    narrow = labelled(SITE | restriction)
    assert approval.admit(cluster, wide, narrow).record == narrow
    assert "public" not in approval.admit(cluster, narrow, wide).record.to_text()
    assert approval.admit(cluster, narrow, wide, [f"public:{HOST}"]).record == wide


@pytest.mark.parametrize(
    ("current", "change"),
    [
        (ONE_PATH, {"routers.a.rule": f"Host(`{HOST}`) && PathPrefix(`/share/`) || Host(`{HOST}`)"}),
        (ONE_PATH, {"routers.a.rule": f"Host(`{HOST}`) && !PathPrefix(`/share/`)"}),
        (ONE_PATH, {"routers.A.Rule": f"Host(`{HOST}`)"}),
        (ONE_PATH, {"routers.a.middlewares": "cut", "middlewares.cut.stripprefix.prefixes": "/share"}),
        (LOGIN, {"middlewares.login.basicauth.users": "me:leaked"}),
        (CHAIN, {"middlewares.login.basicauth.users": "me:leaked"}),
        (ADMIN_LOGIN, {"routers.a.priority": "999"}),
        ({"routers.a.middlewares": "login@file"}, {"routers.a.middlewares": "gzip@file"}),
        ({"routers.a.tls.options": "clients@file"}, {"routers.a.tls.options": "default"}),
        ({}, {"routers.a.entrypoints": "public,public-http"}),
        ({}, {"routers.a.service": "api@internal"}),
    ],
)
def test_a_route_of_the_same_name_can_be_wider(current, change):
    before = labelled(SITE | current)
    assert not exposure.widened(APP, before, before)
    assert exposure.widened(APP, before, labelled(SITE | current | change)) == {HOST}


@pytest.mark.parametrize("labels", [{"routers.shop_supervisor.middlewares": "login@file"}, ADMIN_LOGIN])
def test_labels_can_guard_the_route_of_x_ingress(labels):
    assert exposure.widened(APP, labelled(labels, public=True), labelled({}, public=True)) == {"shop"}


@pytest.mark.parametrize("record", [labelled(SITE), labelled({}, public=True)])
@pytest.mark.parametrize("target", [Forward("admin", 80), Forward("web", 9000)])
def test_the_same_port_of_the_supervisor_can_lead_elsewhere(record, target):
    assert exposure.widened(APP, record, replace(record, version=replace(record.version, forwards=[target])))


def test_another_port_of_the_supervisor_can_lead_to_the_same_target():
    moved = labelled({}, public=True, port=naming.FIRST_FORWARD_PORT + 1)
    moved = replace(moved, version=replace(moved.version, forwards=[Forward("admin", 80), Forward("web", 80)]))
    assert not exposure.widened(APP, labelled({}, public=True), moved)


@pytest.mark.parametrize(("allow", "asks"), [([], True), (["pid"], True), (["privileged"], False), (["all"], False)])
def test_a_permission_returns_only_with_an_answer(cluster, allow, asks):
    assert (
        bool(approval.admit(cluster, mounting(), mounting(permissions={"privileged": ROOT}), allow).questions) == asks
    )


@pytest.mark.parametrize("taken", [PHOTOS, f"{PHOTOS}/tv"])
def test_an_old_version_is_judged_against_the_neighbours_of_today(cluster, taken):
    old = mounting(PHOTOS, permissions={f"shared:removed:{PHOTOS}": ""})
    assert approval.admit(cluster, mounting(), old) == approval.Admission(mounting(PHOTOS), [])
    cluster.records["tv"] = mounting(taken, name="tv")
    assert approval.admit(cluster, mounting(), old).questions
    assert approval.admit_copy(cluster, mounting(), old)


def test_an_update_does_not_ask_because_a_neighbour_came(cluster):
    cluster.records["tv"] = mounting(f"{PHOTOS}/tv", name="tv")
    assert not approval.admit(cluster, mounting(PHOTOS), mounting(PHOTOS, image=NEW)).questions
    assert not cluster.calls
    assert not approval.admit(cluster, mounting(PHOTOS), mounting(PHOTOS, "/mnt/new", image=NEW)).questions


@pytest.mark.parametrize(("permission", "asks"), [("path:/etc:ro", True), ("network_mode:host", False)])
def test_a_sealed_copy_needs_only_the_permissions_of_its_paths(cluster, permission, asks):
    assert bool(approval.admit_copy(cluster, mounting(), mounting(permissions={permission: ""}))) == asks


def claim_to_run(cluster, record):
    cluster.save_earlier_record(APP, record)
    cluster.nodes["a"].installed = record.version


def test_a_node_cannot_bring_back_a_version_whose_path_another_app_has_taken(cluster):
    cluster.records["tv"] = mounting(PHOTOS, name="tv")
    claim_to_run(cluster, mounting(PHOTOS))
    assert reconcile(cluster, "a", mounting()) == mounting()


def test_a_release_that_has_lost_its_command_still_ends_a_permission(cluster):
    old = mounting(permissions={"privileged": ROOT})
    claim_to_run(cluster, mounting(image=NEW))
    assert approval.admit(cluster, reconcile(cluster, "a", old), old).questions


def asks(cluster, name, path):
    return bool(approval.admit(cluster, mounting(name=name), mounting(path, name=name)).questions)


@pytest.mark.parametrize(("path", "overlaps"), [(PHOTOS, True), (f"{PHOTOS}/tv", True), ("/mnt/tv", False)])
def test_the_second_of_two_releases_at_once_asks(cluster, path, overlaps):
    with in_progress.hold(APP, 1), in_progress.hold("tv", 1):
        assert not asks(cluster, APP, PHOTOS)
        assert asks(cluster, "tv", path) == overlaps


def test_a_command_that_has_ended_without_a_record_takes_no_path(cluster):
    with in_progress.hold(APP, 1):
        asks(cluster, APP, PHOTOS)
    assert not asks(cluster, "tv", PHOTOS)
    with in_progress.hold(APP, 1):
        assert not asks(cluster, "tv", PHOTOS)


def test_a_deployment_that_ends_just_before_the_announcement_is_seen(cluster):
    def announce(master, footprint):
        cluster.records["tv"] = mounting(PHOTOS, name="tv")
        return []

    cluster.in_progress_announce = announce
    assert asks(cluster, APP, PHOTOS)


def test_progress_and_announcements_share_the_lock(cluster, tmp_path):
    progress = in_progress.DeploymentProgress("a", ["web"], "starting", 1.0)
    with in_progress.hold(APP, 1):
        (tmp_path / APP).write_text(json.dumps(asdict(progress)) + "\n")
        asks(cluster, APP, PHOTOS)
        assert in_progress.read() == {APP: progress}
        assert asks(cluster, "tv", PHOTOS)
