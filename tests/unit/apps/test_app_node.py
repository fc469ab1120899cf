"""What a node does with an app and its data. tests/modules/*/test_app_*.py do the same with a real dockerd."""

import shutil
import socket
import time
from datetime import datetime, timezone
from pathlib import Path
from types import SimpleNamespace

import pytest
from simulated_docker import SimulatedNode, install, version_of

from omega.agent import rpc
from omega.apps.data import storage
from omega.apps.images import image_pull, images, registry_errors, tags
from omega.apps.migrate import departure
from omega.apps.model import naming
from omega.apps.model.version import ALWAYS, ONCE, UNLESS_MODIFIED, AppVersion, Forward, ProjectFile
from omega.apps.run import control, docker_api, gate, logs, preflight, readiness, release, replicas, runtime
from omega.apps.run.docker_api import AppError
from omega.apps.run.release import ReleaseOptions
from omega.apps.run.replicas import AUTO, PoolState, ReplicationError
from omega.apps.run.runtime import App
from omega.apps.run.startup import Startup, StillStarting, WaitPolicy
from omega.system import dockerd, files, job, layout, service_data
from omega.system.errors import Cancelled, Failure, Refused
from omega.system.polling import NotYet

NO_WAIT = 0
REAL_COMPOSE = App.compose
REAL_ACCEPTS = readiness._accepts


@pytest.fixture
def node(tmp_path, monkeypatch):
    return SimulatedNode(tmp_path, monkeypatch)


def activate(version):
    return release.activate(version, ReleaseOptions(NO_WAIT, has_upload=True))


def with_upload(node, image, **fields):
    """Return a version whose file etc/config contains the name of its image, and upload that file."""
    path = str(node.folder / "etc/config")
    incoming = Path(naming.incoming_of("shop"))
    incoming.mkdir(parents=True)
    (incoming / naming.staged_name(path)).write_text(image)
    return version_of(image, [path], files={path: ProjectFile(ALWAYS, image)}, **fields)


def assert_active(node, version):
    image = version.services["web"]["image"]
    assert node.running - {"db"} == {image}
    assert node.app.installed() == version
    assert storage.last_writer("shop") == version.id
    assert (node.folder / "etc/config").read_text() == image
    report = preflight.inspect(version.without_settings())
    assert (report.installed, report.files_to_send, report.problems) == (version.id, [], [])


# -- versions ----------------------------------------------------------------------------------------------


def test_an_update_does_not_install_the_upload_of_an_interrupted_deployment(node):
    old = with_upload(node, "old")
    activate(old)
    with_upload(node, "abandoned")
    assert release.activate(old.with_successors({"old": "new"}), ReleaseOptions(NO_WAIT)).is_active
    assert (node.folder / "etc/config").read_text() == "old"


def test_a_version_replaces_only_the_changed_service_and_its_secrets_are_private(node):
    activate(with_upload(node, "old"))
    new = with_upload(node, "new")
    assert activate(new) == release.Activation(states={"db": "running", "web": "running"})
    assert_active(node, new)
    deployed = control.read_state("shop").deployed
    activate(new)
    assert control.read_state("shop").deployed == deployed > 0
    assert node.journal == ["db", "old", "new"]
    for path in (node.folder, node.app.version_file, naming.running_file_of("shop")):
        assert not Path(path).stat().st_mode & 0o077


@pytest.mark.parametrize("image", ["crashing", "ready"])
def test_a_rollback_restores_the_version_its_files_and_its_stopped_services(node, image):
    old = with_upload(node, "old", replicate=AUTO)
    activate(old)
    control.stop("shop", ["db"])
    result = activate(with_upload(node, image, replicate=AUTO))
    if image == "ready":
        assert node.running == {"db", image}
        release.roll_back(old, result.stopped, NO_WAIT, "")
    else:
        assert not result.is_active
        assert result.logs == {"web": [f"the log of {image}"]}
    assert_active(node, old)
    assert node.app.data_state().stopped == ["db"]
    assert node.running == {"old"}


@pytest.mark.parametrize("error", [OSError("no space"), AppError("compose", "invalid")])
def test_any_error_rolls_back_to_the_last_version_and_no_further(node, error):
    activate(with_upload(node, "older"))
    old = with_upload(node, "old")
    activate(old)
    node.start_errors.append(error)
    assert not activate(old.with_successors({"old": "new"})).is_active
    assert_active(node, old)


def test_a_rollback_restores_several_directories_and_a_changed_network(node):
    paths = [str(node.folder / name) for name in ("html", "templates")]
    versions = {}
    for image in ("old", "new"):
        for path in paths:
            Path(naming.incoming_of("shop"), naming.staged_name(path), image).mkdir(parents=True)
        version = version_of(image, paths, files=dict.fromkeys(paths, ProjectFile(ALWAYS, image)))
        version.compose["networks"]["default"]["labels"] = {"release": image}
        version.compose["networks"][image] = {"name": image}
        assert activate(version).is_active
        versions[image] = version
    release.roll_back(versions["old"], [], NO_WAIT, checkpoint="")
    assert [entry.name for path in paths for entry in Path(path).iterdir()] == ["old", "old"]
    assert node.journal[-2:] == ["db", "old"]


def test_a_rollback_goes_on_after_the_caller_has_disconnected(node, monkeypatch):
    old = version_of(forwards=[Forward("web", 80)])
    activate(old)
    monkeypatch.setattr(time, "sleep", lambda seconds: node.open_ports.add(80))
    request = rpc.Request.of(release.activate, version_of("crashing"), ReleaseOptions(60))
    assert not rpc.execute(request, job.Caller(sleep=cancel))["is_active"]
    assert node.running == {"db", "old"}


def test_a_later_version_gets_new_directories_and_networks_without_a_restart_of_other_services(node):
    activate(version_of())
    version = version_of("new", [node.folder / "cache"])
    version.compose["networks"]["extra"] = {"name": "shop_extra"}
    assert activate(version).is_active
    assert node.journal == ["db", "old", "new"]


def test_a_failed_rollback_is_reported_with_both_causes(node):
    activate(version_of())
    node.start_errors += [AppError("compose", "second"), AppError("compose", "first")]
    result = activate(version_of("new"))
    assert result.error == "first"
    assert "second" in result.outcome


@pytest.mark.parametrize("image", ["unhealthy", "crashing"])
def test_a_first_version_stays_although_it_fails(node, image):
    result = activate(version_of(image))
    assert result.error
    assert result.is_active
    assert node.app.installed() == version_of(image)
    assert "db" in node.running


@pytest.mark.parametrize(
    ("first", "status_now", "may_retry", "rolls_back"),
    [
        ("unhealthy", "Up (unhealthy)", True, False),
        ("unhealthy", "Up (unhealthy)", False, True),
        ("slow", "Up", True, True),
        ("old", "Up (unhealthy)", True, True),
    ],
)
def test_only_a_version_that_has_never_worked_is_not_returned_to(node, first, status_now, may_retry, rolls_back):
    activate(version_of(first))
    node.containers["web"]["Status"] = status_now
    release.activate(version_of("crashing"), ReleaseOptions(NO_WAIT, may_retry=may_retry))
    assert node.app.installed() == version_of(first if rolls_back else "crashing")


def test_a_replaced_file_restarts_its_reader_and_a_changed_network_all_services(node):
    activate(with_upload(node, "old"))
    version = with_upload(node, "old")
    activate(version)
    assert node.journal[2:] == ["old"]
    version.compose["networks"]["default"]["internal"] = True
    activate(version)
    assert node.journal[3:] == ["db", "old"]


@pytest.mark.parametrize("link", ["etc", "volumes"])
def test_nothing_is_created_behind_a_link_that_leaves_the_folder(node, tmp_path, link):
    outside = tmp_path / "outside"
    outside.mkdir()
    version = with_upload(node, "old")
    (node.folder / link).symlink_to(outside)
    assert not activate(version).is_active
    assert not list(outside.iterdir())


def test_a_link_that_appears_later_fails_the_check_of_the_mounts(node, tmp_path):
    activate(version_of())
    control.check_requirements("shop")
    (node.folder / "volumes").rename(tmp_path / "outside")
    (node.folder / "volumes").symlink_to(tmp_path / "outside")
    with pytest.raises(Failure):
        control.check_requirements("shop")


def test_a_rollback_does_not_follow_a_link_of_the_failed_version(node, tmp_path):
    old = with_upload(node, "old")
    activate(old)
    activate(with_upload(node, "new"))
    (node.folder / "etc").rename(tmp_path / "outside")
    (node.folder / "etc").symlink_to(tmp_path / "outside")
    release.roll_back(old, [], NO_WAIT, checkpoint="")
    assert (tmp_path / "outside/config").read_text() == "new"


def test_an_uninstalled_app_leaves_its_data_outside_the_pool_and_no_password(node):
    activate(version_of(replicate=AUTO))
    node.add_volume("plain", {naming.APP_LABEL: "shop"})
    node.add_volume("blog_db", {naming.APP_LABEL: "blog"}, {"o": "bind", "device": "/mnt/blog"})
    node.add_volume("shop_db", {naming.APP_LABEL: "shop"}, {"o": "bind", "device": f"{node.folder}/volumes/db"})
    node.add_container("orphan", Status="Up", Labels={naming.APP_LABEL: "shop", naming.SERVICE_LABEL: "gone"})
    release.uninstall("shop")
    assert not Path(naming.gate_of("shop")).exists()
    assert not node.containers
    assert not node.live_volume.exists()
    assert not list(node.root.rglob("compose.json"))
    assert list(node.volumes) == ["plain", "blog_db"]
    assert node.journal == ["db", "old"]


def on_network(name, is_external, **settings):
    version = version_of(service={"networks": {"mqtt": settings}})
    version.compose["name"] = name
    version.compose["networks"]["mqtt"] = {"name": "mqtt", "external": is_external}
    return version


def test_a_missing_network_is_created_and_the_app_that_defines_it_later_is_told(node):
    client = on_network("shop", is_external=True)
    assert preflight.inspect(client).new_networks == ["mqtt"]
    activate(client)
    assert not preflight.inspect(client).new_networks
    assert "network mqtt" in str(preflight.inspect(on_network("broker", is_external=False)).problems)


@pytest.mark.parametrize("has_owner", [False, True])
def test_no_bridge_stands_in_for_the_network_of_another_app_or_of_a_fixed_address(node, has_owner):
    settings = {} if has_owner else {"ipv4_address": "192.168.1.53"}
    if has_owner:
        install(on_network("broker", is_external=False))
    assert "network mqtt" in activate(on_network("shop", is_external=True, **settings)).error
    assert not node.networks


# -- stop and start ----------------------------------------------------------------------------------------


def test_a_stopped_service_stays_stopped_until_the_owner_starts_it(node):
    activate(version_of())
    assert not control.read_state("shop").is_stopped
    assert control.read_state("shop").should_answer
    control.stop("shop", ["web"])
    assert Path(naming.gate_of("shop")).exists()
    assert not control.read_state("shop").should_answer
    assert node.running == {"db"}
    assert control.read_state("shop").is_stopped
    departure.begin("shop", "b")
    assert not node.running
    assert not Path(naming.gate_of("shop")).exists()
    departure.cancel("shop")
    control.await_ready("shop", NO_WAIT)
    assert node.running == {"db"}
    control.stop("shop", ["db"])
    control.start("shop", ["web"], NO_WAIT)
    assert node.running == {"old"}
    assert node.app.data_state().stopped == ["db"]


def test_a_restart_does_not_repeat_a_finished_job(node):
    activate(version_of("job"))
    control.start("shop", [], NO_WAIT)
    assert node.journal == ["db", "job"]
    control.start("shop", [], NO_WAIT, restart=True)
    assert node.journal == ["db", "job", "db"]


def test_an_unknown_app_or_service_and_a_start_that_is_not_ready_are_errors(node):
    with pytest.raises(Failure, match="shop"):
        control.stop("shop", [])
    activate(version_of("slow"))
    with pytest.raises(Failure, match="cache"):
        control.stop("shop", ["cache"])
    with pytest.raises(StillStarting):
        control.await_ready("shop", NO_WAIT)


def test_without_its_lease_an_app_neither_starts_nor_writes(node):
    version = version_of(replicate=AUTO)
    activate(version)
    node.has_lease = False
    control.stop("shop", [])
    assert not node.app.data_state().stopped
    with pytest.raises(Failure, match="lease"):
        control.await_ready("shop", NO_WAIT)
    assert not node.running
    assert "lease" in control.read_state("shop").problem
    assert "lease" in str(preflight.inspect(version).problems)


def cancel(seconds):
    raise Cancelled


@pytest.mark.parametrize(
    "create_request",
    [
        lambda: rpc.Request.of(release.activate, version_of("new"), ReleaseOptions(NO_WAIT)),
        lambda: rpc.Request.of(release.roll_back, version_of("older"), [], NO_WAIT, ""),
        lambda: rpc.Request.of(release.uninstall, "shop"),
        lambda: rpc.Request.of(storage.delete, "shop"),
        lambda: rpc.Request.of(control.stop, "shop", []),
        lambda: rpc.Request.of(control.start, "shop", [], NO_WAIT),
        lambda: rpc.Request.of(departure.begin, "shop", "b"),
        lambda: rpc.Request.of(departure.finish, "shop", []),
        lambda: rpc.Request.of(release.receive, version_of(), ReleaseOptions(NO_WAIT)),
        lambda: rpc.Request.of(control.await_ready, "shop", NO_WAIT),
    ],
)
def test_each_change_waits_for_the_lock_of_the_app(node, create_request):
    activate(version_of())
    with node.app.locked(), pytest.raises(Cancelled):
        rpc.execute(create_request(), job.Caller(sleep=cancel))
    assert node.running == {"db", "old"}


@pytest.mark.parametrize(("kind", "expected"), [("busy", Cancelled), ("refused", ReplicationError)])
def test_a_call_of_the_replication_daemon_waits_only_for_a_busy_app(node, monkeypatch, kind, expected):
    def refuse(*arguments):
        raise ReplicationError(kind, "not now")

    monkeypatch.setattr(replicas, "call", refuse)
    with pytest.raises(expected):
        rpc.execute(rpc.Request.of(control.call_replica, "shop", "copy", {}), job.Caller(sleep=cancel))


def test_a_service_that_exits_cleanly_when_it_is_stopped_is_no_finished_job(node):
    activate(version_of())
    departure.begin("shop", "b")
    node.containers["db"]["Status"] = "Exited (0)"
    node.containers["db"]["details"]["FinishedAt"] = datetime.now(timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
    departure.cancel("shop")
    control.await_ready("shop", NO_WAIT)
    assert node.running == {"db", "old"}


def test_nothing_starts_while_a_backup_has_paused_the_app(node):
    activate(version_of())
    node.containers["db"]["State"] = "paused"
    assert control.read_state("shop").is_busy
    with pytest.raises(Cancelled):
        App("shop", sleep=cancel).start(version_of("new"))
    assert "new" not in node.journal


def test_a_caller_that_does_not_wait_is_refused_the_lock(node):
    with node.app.locked(), pytest.raises(AppError), App("shop", sleep=cancel).locked(wait=False):
        pass


@pytest.mark.parametrize("text", ["{", "1", '{"stopped": 1}'])
def test_a_damaged_state_file_does_not_keep_an_app_from_starting(node, text):
    files.write(str(node.folder / runtime.STATE_FILE), text)
    assert activate(version_of()).is_active


def test_a_start_creates_external_networks_and_disposable_directories_but_no_external_volume(node, tmp_path):
    version = version_of(binds=[tmp_path / "cache"], service={"labels": {service_data.LABEL: service_data.DISPOSABLE}})
    version.compose["volumes"]["media"] = {"name": "media", "external": True}
    version.compose["networks"]["proxy"] = {"name": "proxy", "external": True}
    assert "media" in activate(version).error
    node.add_volume("media")
    assert activate(version).is_active
    (tmp_path / "cache").rmdir()
    departure.cancel("shop")
    control.await_ready("shop", NO_WAIT)
    assert (tmp_path / "cache").exists()
    assert list(node.networks) == ["proxy"]


def test_a_node_refuses_an_invalid_name(node):
    assert not activate(version_of(service={"container_name": "web\nlisten"})).is_active


@pytest.mark.parametrize("writer", ["another app", "an external volume"])
def test_a_link_is_not_followed_in_a_directory_that_a_container_can_write(node, tmp_path, writer):
    media = tmp_path / "media"
    media.mkdir()
    (tmp_path / "private").mkdir()
    (media / "photos").symlink_to(tmp_path / "private")
    (tmp_path / "photos").symlink_to(media / "photos")
    version = version_of(binds=[tmp_path / "photos"])
    assert not list(gate.violations(node.app, version))
    if writer == "another app":
        blog = version_of(binds=[media])
        blog.compose["name"] = "blog"
        install(blog)
    else:
        node.add_volume("media", options={"type": "none", "o": "bind", "device": str(media)})
        version.compose["volumes"]["media"] = {"name": "media", "external": True}
    assert any(str(media) in str(violation) for violation in gate.violations(node.app, version))


def test_only_the_running_supervisor_joins_the_network_of_an_app_until_it_is_removed(node):
    common = {"Labels": {naming.SUPERVISOR_LABEL: "shop"}, "HostConfig": {"NetworkMode": "default"}}
    node.add_container("former", State="exited", Mounts=[{"Source": "/"}], **common)
    node.add_container("impostor", State="running", Mounts=[{"Source": "/mnt"}], **common)
    node.add_container("supervisor", State="running", Mounts=[{"Source": "/"}], **common)
    activate(version_of(forwards=[Forward("web", 80)]))
    members = [name for name in node.containers if "shop_default" in node.networks_of(name)]
    assert members == ["supervisor", "db", "web"]
    release.uninstall("shop")
    assert list(node.networks_of("supervisor")) == ["bridge"]


def test_an_app_is_removed_while_the_swarm_removes_its_supervisor(node, monkeypatch):
    common = {"Labels": {naming.SUPERVISOR_LABEL: "shop"}, "HostConfig": {"NetworkMode": "default"}}
    node.add_container("supervisor", State="running", Mounts=[{"Source": "/"}], **common)
    activate(version_of(forwards=[Forward("web", 80)]))
    engine = docker_api.engine

    def refuse_to_disconnect(method, path, body=None):
        if path.endswith("/disconnect"):
            del node.containers["supervisor"]
            raise AppError("engine", "Container supervisor is marked for removal")
        return engine(method, path, body)

    monkeypatch.setattr(docker_api, "engine", refuse_to_disconnect)
    release.uninstall("shop")
    assert node.containers == {}


@pytest.mark.parametrize("error", ["denied", ""])
def test_a_pull_that_brings_no_image_fails_before_any_container_changes(node, monkeypatch, error):
    monkeypatch.setattr(image_pull, "pull", lambda *arguments: error)
    activate(version_of())
    with pytest.raises(AppError):
        images.pull(version_of("absent"))
    assert not activate(version_of("absent")).is_active
    assert node.journal == ["db", "old"]


def test_a_container_from_a_tag_that_has_just_moved_is_removed_before_it_starts(node, monkeypatch, tmp_path):
    def create(_app, _version, *arguments):
        assert "--no-start" in arguments
        node.add_container("web", Labels={naming.APP_LABEL: "shop", naming.SERVICE_LABEL: "web"}, ImageID="newer")
        node.containers["web"].update(State="created", Status="Created")

    activate(version_of())
    monkeypatch.setattr(layout, "IMAGE_TAGS", str(tmp_path / "tags"))
    monkeypatch.setattr(docker_api, "image", lambda name: {"Id": "pinned"})
    monkeypatch.setattr(runtime.App, "compose", create)
    with pytest.raises(AppError):
        node.app.start(version_of("web@sha256:1"))
    assert list(node.containers) == ["db"]


def test_an_app_waits_for_a_tag_that_another_app_holds(node, monkeypatch, tmp_path):
    def cancel(_seconds):
        raise Cancelled

    activate(version_of())
    monkeypatch.setattr(layout, "IMAGE_TAGS", str(tmp_path))
    with open(tags.lock_file("docker.io/library/web:latest"), "w") as lock:
        assert files.try_lock(lock)
        with pytest.raises(Cancelled):
            runtime.App("shop", sleep=cancel).start(version_of("web@sha256:1"))
    assert node.running == {"db", "old"}


def test_the_pull_policy_never_asks_no_registry(node, monkeypatch):
    monkeypatch.delattr(image_pull, "pull")
    with pytest.raises(AppError):
        images.pull(version_of("absent", service={"pull_policy": "never"}))


def test_an_image_for_another_architecture_is_refused_unless_its_service_names_a_platform(node, monkeypatch):
    monkeypatch.setattr(docker_api, "image", lambda name: {"Id": name, "Config": {}, "Architecture": name})
    monkeypatch.setattr(docker_api, "engine", lambda *_: {"Arch": "arm64"})
    service = {"image": "amd64", "labels": {}, "volumes": []}
    with pytest.raises(Refused) as caught:
        images.pull(AppVersion({"name": "shop", "services": {"web": service}}))
    assert caught.value.kind == registry_errors.NO_PLATFORM
    for change in ({"platform": "linux/amd64"}, {"image": "arm"}):
        images.pull(AppVersion({"name": "shop", "services": {"web": service | change}}))


def test_a_pull_reports_the_volumes_and_tcp_ports_of_an_image(node, monkeypatch):
    config = {"Volumes": {"/data": {}}, "ExposedPorts": {"80/tcp": {}, "53/udp": {}}}
    monkeypatch.setattr(docker_api, "image", lambda name: {"Id": name, "Config": config})
    assert images.pull(version_of())["old"] == images.ImageFacts(["/data"], [80])


def test_an_error_of_the_engine_is_not_taken_for_an_absent_volume(node, monkeypatch):
    response = SimpleNamespace(status=500, message="disk error", data=None)
    monkeypatch.setattr(docker_api.local_api, "request", lambda *arguments: response)
    with pytest.raises(AppError, match="disk error"):
        storage.plain_volumes(version_of())


@pytest.mark.parametrize(
    ("output", "kind"),
    [
        ("container db is unhealthy", "unhealthy"),
        ("Error response from daemon: failed to bind host port: address already in use", "engine"),
        ("no such file", "compose"),
    ],
)
def test_a_failure_of_compose_is_classified(node, monkeypatch, output, kind):
    monkeypatch.setattr(App, "run", lambda *arguments: (1, output))
    with pytest.raises(AppError) as failure:
        REAL_COMPOSE(node.app, version_of(), "up")
    assert failure.value.kind == kind


# -- readiness ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("open_port", "is_ready"), [(80, True), (81, False)])
def test_a_routed_service_must_listen_on_its_port(node, open_port, is_ready):
    node.open_ports.add(open_port)
    error = activate(version_of(forwards=[Forward("web", 80)])).error
    assert ("web" in error) != is_ready
    assert "db" not in error


def test_a_port_is_probed_on_the_address_of_the_container(node, monkeypatch):
    monkeypatch.setattr(readiness, "_accepts", REAL_ACCEPTS)
    activate(version_of())
    node.containers["web"]["NetworkSettings"]["Networks"]["shop_default"] = {"IPAddress": "127.0.0.1"}
    with socket.create_server(("127.0.0.1", 0)) as server:
        version = version_of(forwards=[Forward("web", server.getsockname()[1])])
        Startup(node.app, version, WaitPolicy(NO_WAIT)).wait()
    with pytest.raises(StillStarting):
        Startup(node.app, version, WaitPolicy(NO_WAIT)).wait()


def test_a_stopped_service_does_not_hide_one_that_is_not_ready(node):
    activate(version_of("slow"))
    control.stop("shop", ["db"])
    with pytest.raises(StillStarting):
        control.await_ready("shop", NO_WAIT)


def test_a_crash_loop_fails_at_once_if_no_other_service_is_starting(node):
    activate(version_of())
    probe = readiness.Readiness(node.app, version_of(), ["db", "web"]).probe
    node.containers["web"].update(State="restarting", RestartCount=1)
    with pytest.raises(NotYet):
        probe()
    node.containers["web"]["RestartCount"] += readiness.CRASH_LOOP_RESTARTS
    with pytest.raises(Failure, match="keeps restarting"):
        probe()


def test_a_first_version_with_a_dependency_that_is_still_unhealthy_counts_as_slow(node):
    node.start_errors.append(AppError("unhealthy", "web"))
    assert activate(version_of("unhealthy")).is_active


@pytest.mark.parametrize(
    ("protocol", "age", "details", "open_ports", "is_ready"),
    [
        ("udp", 0, {}, [], False),
        ("udp", 20, {}, [], True),
        ("tcp", 20, {}, [], False),
        ("tcp", 70, {}, [], True),
        ("tcp", 0, {}, [80], True),
        ("tcp", 0, {"Health": {}}, [], True),
    ],
)
def test_a_service_without_a_sign_of_life_must_run_for_a_while(node, protocol, age, details, open_ports, is_ready):
    version = version_of(service={"ports": [{"target": 80, "protocol": protocol}]})
    activate(version)
    started = datetime.fromtimestamp(time.time() - age, timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
    node.containers["web"]["details"].update(details, StartedAt=started)
    node.containers["web"]["ExposedPorts"] = {"80/tcp": {}}
    node.open_ports.update(open_ports)
    assert activate(version).is_starting != is_ready


@pytest.mark.parametrize("case", ["has lost its address", "is on the host network", "has restarted", "restarts now"])
def test_an_open_port_does_not_make_a_crashing_service_ready(node, case):
    """The port may be that of another program of the node, or open only for a moment."""
    version = version_of(service={"network_mode": "host"} if "host" in case else {})
    activate(version)
    web = node.containers["web"]
    web["ExposedPorts"] = {"1883/tcp": {}}
    node.open_ports.add(1883)
    web["details"]["StartedAt"] = "2999-01-01T00:00:00Z"  # young, however slow this test is
    web["details"]["Restarting"] = case == "restarts now"
    web["RestartCount"] = int(case == "has restarted")
    if case == "has lost its address":
        node.networks_of("web").clear()
    with pytest.raises(StillStarting):
        Startup(node.app, version, WaitPolicy(NO_WAIT)).wait()


def test_a_service_may_crash_until_the_others_have_been_ready_for_a_while(node, monkeypatch):
    version = version_of()
    activate(version)
    probe = readiness.Readiness(node.app, version, ["db", "web"]).probe
    node.containers["web"]["State"] = "restarting"
    steps = [
        (100, 50, "Up", NotYet),
        (200, 54, "Up", NotYet),
        (300, 55, "Up (health: starting)", NotYet),
        (329, 55, "Up", NotYet),
        (331, 55, "Up", Failure),
    ]
    for now, restarts, database, expected in steps:
        monkeypatch.setattr(readiness, "time", SimpleNamespace(monotonic=lambda now=now: now, time=time.time))
        node.containers["web"]["RestartCount"] = restarts
        node.containers["db"]["Status"] = database
        with pytest.raises((NotYet, Failure)) as raised:
            probe()
        assert isinstance(raised.value, expected)


@pytest.mark.parametrize(
    ("kind", "timeout", "starts"), [("unhealthy", 60, True), ("unhealthy", 0, True), ("compose", 60, False)]
)
def test_compose_runs_again_only_for_a_dependency_that_has_recovered(node, kind, timeout, starts):
    node.start_errors.append(AppError(kind, "db"))
    assert bool(release.activate(version_of(), ReleaseOptions(timeout)).error) != starts


# -- data --------------------------------------------------------------------------------------------------


def test_the_volume_of_a_compose_project_is_adopted_also_after_an_interrupted_copy(node):
    node.add_volume("shop_db")
    assert preflight.inspect(version_of()).has_data
    (node.folder / ".adopting").mkdir(parents=True)
    (node.folder / "volumes").mkdir()
    activate(version_of())
    assert (node.folder / "volumes/db/rows").read_text() == "shop_db"
    assert "shop_db" not in node.volumes


def test_a_volume_is_kept_if_the_folder_has_data_too(node):
    volume = node.add_volume("shop_db")
    (node.folder / "volumes/db/newer").mkdir(parents=True)
    assert "shop_db" in activate(version_of()).error
    assert (volume / "rows").exists()
    assert (node.folder / "volumes/db/newer").exists()


def test_a_volume_is_kept_if_its_copy_is_incomplete(node, monkeypatch):
    def fail_halfway(app, command, description):
        Path(command[-1]).mkdir()
        return 1, "no space"

    monkeypatch.setattr(App, "run", fail_halfway)
    volume = node.add_volume("shop_db")
    assert not activate(version_of()).is_active
    assert (volume / "rows").exists()


def test_exactly_the_announced_data_is_deleted(node, tmp_path):
    activate(version_of(binds=[tmp_path / "photos"], replicate=AUTO))
    copies = [node.folder.with_name("shop.kept")]
    others = [node.folder.with_name(name) for name in ("shop2", "shop2.kept")]
    for path in copies + others:
        path.mkdir()
    node.add_volume("labelled", {dockerd.STACK_NAME: "shop"})
    node.add_volume("share", {dockerd.STACK_NAME: "shop"}, {"type": "nfs"})
    node.add_volume("shop_2_db", {dockerd.STACK_NAME: "shop_2"})

    paths = {str(path) for path in (node.folder, node.live_volume.parent, *copies)}
    assert storage.find("shop").keys() == paths | {"labelled"}
    assert storage.find("shop")["labelled"] > 0
    storage.delete("shop")

    assert not storage.find("shop")
    assert not node.containers
    assert list(node.volumes) == ["share", "shop_2_db"]
    assert sorted(node.folder.parent.iterdir()) == others
    assert (tmp_path / "photos").exists()


def test_a_volume_in_use_fails_the_deletion(node, monkeypatch):
    monkeypatch.setattr(storage, "VOLUME_TIMEOUT", NO_WAIT)
    node.pool = None
    node.add_volume("shop_db", {dockerd.STACK_NAME: "shop"})
    node.add_container("other", Mounts=[{"Name": "shop_db"}])
    with pytest.raises(Failure, match="in use"):
        storage.delete("shop")


# -- preflight ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("policy", "content", "is_sent"),
    [
        (ALWAYS, "written by the app", True),
        (UNLESS_MODIFIED, "as sent", True),
        (UNLESS_MODIFIED, "written by the app", False),
        (ONCE, "as sent", False),
        (ONCE, None, True),
    ],
)
def test_a_changed_file_of_the_project_does_not_replace_what_the_app_has_written(node, policy, content, is_sent):
    path = str(node.folder / "config")
    files.write(path, "as sent")
    node.app.update_data_state(sent={path: files.sha256(path)})
    files.remove(path)
    if content:
        files.write(path, content)
    report = preflight.inspect(version_of(files={path: ProjectFile(policy, "changed")}))
    assert (path in report.files_to_send) == is_sent
    assert (path in report.kept_files) != is_sent


def test_lost_data_is_a_problem_but_a_new_path_is_not(node, tmp_path):
    activate(version_of())
    shutil.rmtree(node.folder / "volumes/db")
    report = preflight.inspect(version_of(binds=[tmp_path / "photos"]))
    (problem,) = report.problems
    assert f"{node.folder}/volumes/db" in problem
    assert report.new_paths == [str(tmp_path / "photos")]


def test_a_disk_is_recorded_and_required_until_the_owner_has_moved_its_data(node, tmp_path, monkeypatch):
    photos = tmp_path / "ssd/photos"
    node.mounted += ["/", str(photos.parent)]
    monkeypatch.setattr("os.path.ismount", lambda path: path in node.mounted)
    version = version_of(binds=[photos])
    disks = preflight.inspect(version).disks
    assert disks == {str(photos): str(photos.parent)}
    activate(version_of(binds=[photos], disks=disks))
    node.mounted.pop()
    assert preflight.inspect(version).problems
    (photos / "1.jpg").touch()
    assert not preflight.inspect(version).problems


@pytest.mark.parametrize(
    "cause",
    [
        lambda node: node.add_container("web-1", Labels={"com.docker.compose.project": "shop"}),
        lambda node: node.add_container("store"),
        lambda node: node.add_container("other", Mounts=[{"Name": node.add_volume("shop_db").name}]),
        lambda node: node.add_volume("shop_db", {naming.APP_LABEL: "blog"}),
        lambda node: node.add_volume("shop_db", options={"o": "bind", "device": "/etc"}),
        lambda node: (node.root / "ttyUSB0").unlink(),
        lambda node: node.volumes.pop("media"),
        lambda node: setattr(node, "pool", None),
        lambda node: setattr(node, "pool", PoolState("the pool is full")),
    ],
)
def test_a_conflict_or_a_missing_requirement_is_a_problem(node, cause):
    device = node.root / "ttyUSB0"
    device.touch()
    node.add_container("unrelated")
    node.add_volume("media")
    service = {"container_name": "store", "devices": [str(device)]}
    version = version_of(service=service, replicate=AUTO).without_settings()
    version.compose["volumes"]["media"] = {"name": "media", "external": True}
    assert not preflight.inspect(version).problems
    cause(node)
    assert preflight.inspect(version).problems


@pytest.mark.parametrize(("mounted", "is_refused"), [(["/", "/run"], True), (["/", "/run", "/run/media/usb"], False)])
def test_data_is_not_created_in_memory_in_place_of_a_disk(node, monkeypatch, mounted, is_refused):
    monkeypatch.setattr("os.path.ismount", lambda path: path in mounted)
    assert bool(preflight.inspect(version_of(binds=["/run/media/usb/photos"])).problems) == is_refused


def test_a_port_is_a_conflict_unless_the_app_itself_holds_it(node):
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        version = version_of(service={"ports": [{"published": port, "host_ip": "127.0.0.1"}]})
        assert preflight.inspect(version).problems
        node.add_container("web", Labels={naming.APP_LABEL: "shop"}, Ports=[{"PublicPort": port, "Type": "tcp"}])
        assert not preflight.inspect(version).problems


def test_the_containers_that_share_data_or_a_network_depend_on_the_app(node, tmp_path):
    photos = tmp_path / "media/photos"
    network = {"Networks": {"shop_default": {}}}
    node.add_container("network", NetworkSettings=network)
    node.add_container("own", NetworkSettings=network, Labels={naming.APP_LABEL: "shop"})
    node.add_container("supervisor", NetworkSettings=network, Labels={naming.SUPERVISOR_LABEL: "shop"})
    node.add_container("volume", Mounts=[{"Name": "shop_db"}])
    for name, path in {"above": photos.parent, "below": photos / "2020", "beside": f"{photos}2", "root": "/"}.items():
        node.add_container(name, Mounts=[{"Source": str(path)}])
    node.add_container("folder", Mounts=[{"Source": f"{node.folder}/parent/media"}])
    assert preflight.inspect(version_of(binds=[photos])).dependents == ["above", "below", "folder", "network", "volume"]


@pytest.mark.parametrize(("kind", "is_share"), [("nfs4", True), ("ext4", False)])
def test_a_node_reports_the_paths_on_network_shares(node, monkeypatch, kind, is_share):
    monkeypatch.setattr(preflight, "_mount_point", lambda path: "/mnt/nas")
    monkeypatch.setattr(preflight.mounts, "known", lambda pid="self": {"/mnt/nas": kind})
    assert bool(preflight.inspect(version_of(binds=["/mnt/nas/films"])).shares) == is_share


@pytest.mark.parametrize(("name", "absent"), [("SUPERVISOR_SCRIPT", "/nonexistent"), ("COMPOSE_PLUGINS", [])])
def test_a_node_needs_the_supervisor_and_compose(node, monkeypatch, name, absent):
    monkeypatch.setattr(preflight, name, absent)
    assert preflight.inspect(version_of()).problems


def test_the_pool_is_not_recorded_as_a_disk(node, monkeypatch):
    activate(version_of(replicate=AUTO))
    monkeypatch.setattr("os.path.ismount", lambda path: path in ("/", str(node.folder)))
    assert not preflight.inspect(version_of()).disks


def test_dockers_complaint_about_a_removed_container_is_no_line_of_the_apps_log(monkeypatch):
    complaint = SimpleNamespace(returncode=1, stdout="", stderr="can not get logs from container which is dead")
    monkeypatch.setattr(App, "containers", lambda _: [{"Id": "1", "Labels": {naming.SERVICE_LABEL: "web"}}])
    monkeypatch.setattr(logs.process, "run", lambda *_: complaint)
    assert logs.last_lines("shop", ["web"]) == {}


def test_a_taken_port_names_the_app_that_has_it(monkeypatch):
    with socket.create_server(("", 0)) as server:
        port = server.getsockname()[1]
        blog = {"Labels": {naming.APP_LABEL: "blog"}, "Ports": [{"PublicPort": port, "Type": "tcp"}]}
        monkeypatch.setattr(docker_api, "containers", lambda label: [blog] if label == naming.APP_LABEL else [])
        monkeypatch.setattr(preflight.interface, "addresses", list)
        version = version_of(service={"ports": [{"published": str(port), "target": 80}]})
        (conflict,) = preflight.port_conflicts(version)
    assert str(port) in conflict and "blog" in conflict
