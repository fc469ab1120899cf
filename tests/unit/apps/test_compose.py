"""Reading a project with the real Compose, and its conversion to an app or a stack."""

import io
import json
import os
import subprocess
import tarfile
from pathlib import Path

import pytest
import yaml

from omega.apps.model import naming
from omega.apps.model.version import ALWAYS, ONCE, UNLESS_MODIFIED, AppVersion, Forward
from omega.apps.records import record_store
from omega.stacks.files import Files
from omega.stacks.routing import Routing
from omega.system import compose_file, routes
from rpiomega.apps.project import app, compose, ingress, stack
from rpiomega.errors import BadInput

DATA = "/srv/rpiomega-data/shop"


@pytest.fixture
def project(tmp_path, monkeypatch):
    """project(service, top, files, **options) loads ./compose.yaml, whose service `web` has these YAML entries."""
    folder = tmp_path / "Shop"
    folder.mkdir()
    (tmp_path / "user").mkdir()
    monkeypatch.chdir(folder)
    monkeypatch.setenv("HOME", str(tmp_path / "user"))

    def load(service="", top="", files=None, environment=None, **options):
        text = f"services:\n  web: {{image: nginx, {service}}}\n{top}"
        for name, content in {"compose.yaml": text, **(files or {})}.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(content)
        return compose.load(environment={"PWD": str(folder), "N": "2", **(environment or {})}, **options)

    return load


def version(project, **volumes):
    """Return the app of a project that has no problem. `volumes`: those that each image declares."""
    converted = app.convert(project)
    assert converted.problems == []
    return converted.version.with_images({}, volumes)


def test_compose_reads_extends_include_overrides_profiles_and_variables(project):
    files = {
        "base.yaml": "services: {base: {environment: {A: base, B: '$$x {{ y }}', C: $FROM_FILE}}}",
        "more/compose.yaml": "services: {db: {image: postgres}, debug: {image: busybox, profiles: [tools]}}",
        "compose.override.yaml": "services: {web: {environment: {A: override}}}",
        ".env": "FROM_FILE=c$N",
    }
    loaded = project("extends: {file: base.yaml, service: base}", "include: [more/compose.yaml]", files)
    assert (loaded.name, sorted(loaded.services)) == ("shop", ["db", "web"])
    on_node = AppVersion.from_text(version(loaded).to_text())
    assert on_node.services["web"]["environment"] == {"A": "override", "B": "$x {{ y }}", "C": "c2"}


@pytest.mark.parametrize("service", ["command: '${UNSET:?}'", "secrets: [undefined]", "imgae: a", "a: ["])
def test_what_compose_rejects_is_bad_input(project, service):
    with pytest.raises(BadInput) as refusal:
        project(service)
    assert "compose.yaml" in str(refusal.value)


@pytest.mark.parametrize(
    ("service", "top", "is_stack"),
    [
        ("deploy: {replicas: 1, resources: {limits: {memory: 1g}}}, privileged: true", "", False),
        ("networks: [proxy]", "networks: {proxy: {external: true}}", False),
        ("deploy: {replicas: $N}", "", True),
        ("deploy: {mode: global}", "", True),
        ("deploy: {placement: {constraints: [node.role == worker]}}", "", True),
        ("networks: [back]", "networks: {back: {driver: overlay}}", True),
        ("networks: [mesh]", "networks: {mesh: {external: true}}", True),
    ],
)
def test_only_a_file_that_was_written_for_swarm_is_a_stack(project, service, top, is_stack):
    assert bool(compose.swarm_features(project(service, top), ["mesh"])) == is_stack


@pytest.mark.parametrize(
    ("mount", "path", "policy"),
    [
        ("./new:/d", f"{DATA}/project/new", None),
        ("./full:/d", f"{DATA}/project/full", ONCE),
        ("$PWD/full:/d", f"{DATA}/project/full", ONCE),
        ("./full:/d:ro", f"{DATA}/files/project%2Ffull", ALWAYS),
        ("./full/app.conf:/d", f"{DATA}/project/full/app.conf", UNLESS_MODIFIED),
        ("~/media:/d", f"{DATA}/home/media", None),
        ("../shared:/d", f"{DATA}/parent/shared", None),
        ("/mnt/ssd/:/d", "/mnt/ssd", None),
        ("named:/d", f"{DATA}/volumes/named", None),
        ("/d", f"{DATA}/volumes/web_d", None),
    ],
)
def test_the_data_of_an_app_is_in_its_folder(project, mount, path, policy):
    converted = version(project(f"volumes: ['{mount}']", "volumes: {named: {}}", {"full/app.conf": "a"}))
    assert list(converted.paths()) == [path]
    assert {name: file.policy for name, file in converted.files.items()} == ({path: policy} if policy else {})
    binds = [mount for mount in converted.services["web"]["volumes"] if mount.get("source") == path]
    assert not any(mount["bind"]["create_host_path"] for mount in binds)


@pytest.mark.parametrize("source", ["/etc/timezone", "/etc/localtime", "/run/dbus", "/dev/ttyUSB0", "/tmp/transcode"])
def test_docker_may_create_no_source_of_a_mount_not_even_through_volumes_from(project, source):
    loaded = project(f"volumes: ['{source}:/d']")
    loaded.model["services"]["sidecar"] = {"image": "nginx", "volumes_from": ["web:ro"]}
    services = version(loaded).services
    for service in services.values():
        creates = {mount["target"]: mount["bind"]["create_host_path"] for mount in service["volumes"]}
        assert creates == {"/d": False, "/.rpiomega": False}
    assert all(mount["read_only"] for mount in services["sidecar"]["volumes"])


def test_a_volume_that_only_the_image_declares_is_kept(project):
    converted = version(project("volumes: ['./a:/a'], tmpfs: [/run]"), nginx=["/a/", "/run", "/var/cache"])
    assert sorted(converted.paths()) == [f"{DATA}/project/a", f"{DATA}/volumes/web_var-cache"]


def test_a_changed_file_changes_only_the_service_that_mounts_it(project):
    def services(text):
        return version(project("volumes: ['./a.conf:/a:ro']", "  db: {image: postgres}", {"a.conf": text})).services

    old, new = services("1"), services("2")
    assert [name for name in old if old[name] != new[name]] == ["web"]


def test_the_archive_keeps_owners_and_modes(project):
    loaded = project("volumes: ['./db:/d']", files={"db/file": "a"})
    Path("db/file").chmod(0o640)
    app.write_archive(app.convert(loaded).sources, stream := io.BytesIO())
    with tarfile.open(fileobj=io.BytesIO(stream.getvalue())) as archive:
        member = archive.getmember(f"{naming.staged_name(f'{DATA}/project/db')}/file")
    assert (member.mode, member.uid) == (0o640, Path("db/file").stat().st_uid)


@pytest.mark.parametrize(
    ("convert", "named"),
    [
        (app.convert, ["/var/lib/docker/volumes", "network_mode"]),
        (stack.convert, ["/var/lib/docker/volumes", "network_mode", "devices", "port 81", "Shop/data"]),
    ],
)
def test_all_problems_come_at_once(project, convert, named):
    mounts = "volumes: ['/var/lib/docker/volumes/a/_data:/a', './data:/b']"
    other = "devices: [/dev/zero], ports: ['127.0.0.1:81:81'], network_mode: none, x-ingress: {name: a, port: 80}"
    loaded = project(f"{mounts}, {other}")
    with pytest.raises(BadInput) as refusal:
        compose.refuse(loaded, convert(loaded).problems)
    notes = refusal.value.__notes__
    assert (len(notes), [text for text in named if not any(text in note for note in notes)]) == (len(named), [])


def test_routes_move_to_the_supervisor(project):
    labels = "labels: ['traefik.http.routers.b.rule=Host(`b.local`)']"
    routed = ingress.Routes(project("x-ingress: {name: a, port: 80}", f"  b: {{image: b, {labels}}}"), {"b": [90, 91]})
    assert (routed.problems, routed.forwards) == ([], [Forward("b", 90), Forward("web", 80)])
    assert routed.extension == [{"name": "a", "port": 10001}]
    assert routed.labels["traefik.http.services.shop-b.loadbalancer.server.port"] == "10000"
    assert ingress.Routes(project(labels), {}).problems


def test_a_taken_name_is_a_problem_and_a_misspelled_key_a_note(project):
    loaded = project("x-ingress: {name: pi, port: 80}", "  b: {image: b, x-ingres: {name: b, port: 80}, x-other: 1}")
    assert len(list(ingress.problems(loaded, {"pi": "a node"}))) == 1
    assert ["x-ingres " in note for note in ingress.notes(loaded)] == [True]


@pytest.mark.parametrize(
    ("service", "key", "expected"),
    [
        ("environment: [N, UNSET, A=$$x=]", "environment", "{N: '2', A: $$x=}"),
        ("deploy: {resources: {limits: {cpus: 0.5}}}", "deploy", "{resources: {limits: {cpus: '0.5'}}}"),
        ("ports: ['0.0.0.0:53:54/udp']", "ports", "[{mode: ingress, published: 53, target: 54, protocol: udp}]"),
        ("extra_hosts: ['a:10.0.0.1']", "extra_hosts", "['a:10.0.0.1']"),
        ("x-ingress: {name: 'shop$N', port: 80}", "x-ingress", "{name: shop2, port: 80}"),
    ],
)
def test_a_stack_gets_the_types_of_its_file_format(project, service, key, expected):
    assert stack.convert(project(service)).compose["services"]["web"][key] == yaml.safe_load(expected)


@pytest.mark.parametrize("kind", ["configs", "secrets"])
def test_the_name_of_a_stacks_config_or_secret_follows_its_content(project, kind):
    def name(definition):
        loaded = project(f"{kind}: [key]", f"{kind}: {{key: {definition}}}", {"key.txt": "2"})
        return stack.convert(loaded).compose[kind]["key"]["name"]

    assert name("{file: key.txt}") == name("{environment: N}")
    assert name("{file: key.txt}") != name("{file: compose.yaml}")
    assert record_store.is_versioned(name("{file: key.txt}"), "shop")
    assert name("{external: true, name: theirs}") == "theirs"


def test_variables_that_a_stacks_diff_could_show_are_private(project):
    loaded = project("hostname: h, command: [$PASSWORD]", environment={"PASSWORD": "hunter2"})
    assert stack.convert(loaded).private_values == ["hunter2"]


@pytest.mark.parametrize("name", ["uptime-kuma", "vaultwarden", "grafana"])
def test_an_example_is_an_app_with_the_name_that_its_comment_promises(name):
    path = Path(__file__).parents[3] / "examples" / name / "compose.yaml"
    loaded = compose.load([path], environment={"ADMIN_PASSWORD": "two"})
    assert compose.swarm_features(loaded) == []
    entries = ingress.Routes(loaded, {}).extension
    routing = Routing(name, {"supervisor": entries}, {"ingress": {"address": "192.168.1.20"}})
    (host,) = routes.hosts(routing.routed({"Name": f"{name}_supervisor", "TaskTemplate": {}}))
    assert f"https://{host}" in path.read_text()


def test_an_optional_dependency_whose_profile_is_off_does_not_reach_the_node(project):
    optional = "{condition: service_started, required: false}"
    others = "  db: {image: db}\n  stats: {image: stats, profiles: [stats]}"
    converted = version(project(f"depends_on: {{db: {optional}, stats: {optional}}}, links: ['stats:s']", others))
    assert list(converted.services["web"]["depends_on"]) == ["db"]
    assert compose.converted_problems(converted.to_text()) == []
    del converted.compose["services"]["db"]
    assert compose.converted_problems(converted.to_text())


# None begins with a line break, which the command `config` of Compose 2.26 drops.
AWKWARD_VALUES = [
    *("🏠 é", "a\x85b", "a \u2028 b", "\x7f\x1b\x9f\ufeff\uffff", "\\ud83c", "'\"\\", "$a $$ ${b}"),
    *("a\r\nb\n", "a\n  indented\nless", "\ta\nb", "=", "<<", "0b_", "2001-13-45", "010", "1.10", "no", "null", ""),
]
AWKWARD_SERVICE = {
    "environment": {f"V{number}": value for number, value in enumerate(AWKWARD_VALUES)},
    "labels": {"a$b": "$", "🏠": "🏠"},
    "command": AWKWARD_VALUES,
}


@pytest.mark.parametrize("kind", ["app", "stack"])
def test_values_reach_docker_unchanged(project, tmp_path, kind):
    override = yaml.safe_dump({"services": {"web": compose_file.escaped(AWKWARD_SERVICE)}}, default_style='"')
    loaded = project(files={"compose.override.yaml": override})
    if kind == "app":
        record = record_store.AppRecord(0, 0, version=version(loaded))
        in_pillar = record_store.apps_on({"shop": record.to_text()}, "")["shop"]
        assert AppVersion.from_text(in_pillar) == record.version
        path = tmp_path / "compose.json"
        path.write_text(in_pillar, encoding="utf-8")
    else:
        record = record_store.StackRecord(0, 0, compose=stack.convert(loaded).compose)
        path = Files(record_store.parse(record.to_text()).compose, tmp_path, fetch=None).paths[0]
    output = subprocess.check_output([*compose._program(), f"--file={path}", "config", "--format=json"])
    service = json.loads(output.replace(b"$$", b"$"))["services"]["web"]
    assert service["environment"] == AWKWARD_SERVICE["environment"]
    assert service["command"] == AWKWARD_VALUES
    assert service["labels"].items() >= AWKWARD_SERVICE["labels"].items()


def test_a_comment_may_have_another_encoding_but_a_value_may_not(project):
    Path(".env").write_text("# Küche\nA=1", encoding="latin-1")
    assert project("command: [$A]").services["web"]["command"] == ["1"]
    with pytest.raises(BadInput):
        project("command: [$TZ]", environment={"TZ": os.fsdecode(b"K\xfcche")})


def test_a_secret_from_a_variable_has_the_value_that_compose_gives_it(project):
    top = "secrets: {a: {environment: A}, b: {environment: B}}"
    loaded = project("secrets: [a, b]", top, {".env": "A='${N}🏠'\nB=$$x$N"})
    assert list(app.convert(loaded).sources.values()) == ["${N}🏠".encode(), b"$x2"]
    assert loaded.shell_variables == ["N"]


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("A=a$$b", "a$b"),
        ("A='${N}'", "${N}"),
        ("export A=x$N", "x2"),
        ("A: yaml", "yaml"),
        ("\ufeffA=1\r\n", "1"),
        ("N=3\nA=$N", "2"),
    ],
)
def test_a_variable_has_the_value_that_compose_gives_it(project, line, value):
    loaded = project("command: [$A]", files={".env": line})
    assert loaded.services["web"]["command"] == [loaded.variables["A"]] == [value]


def test_compose_reads_the_names_of_the_files_from_the_env_file(project):
    files = {".env": "KIND=other\nCOMPOSE_FILE=$KIND.yaml", "other.yaml": "services: {other: {image: a}}"}
    assert list(project(files=files).services) == ["other"]


@pytest.mark.parametrize("section", ["tasks", "models"])
@pytest.mark.parametrize("is_included", [False, True])
def test_an_unknown_section_is_refused(project, section, is_included):
    text = f"{section}: {{nightly: {{model: a}}}}"
    with pytest.raises(BadInput, match=f"section `{section}`"):
        project(top="include: [more.yaml]" if is_included else text, files={"more.yaml": text})


def test_an_anchor_may_be_defined_again_and_a_tab_may_follow_a_key(project):
    top = "  a: {image: &i one, hostname: *i}\n  b: {image: &i two, hostname: *i}\nx-own:\tvalue\t\nversion: '3'"
    services = project(top=top).services
    assert (services["a"]["hostname"], services["b"]["hostname"]) == ("one", "two")


def test_a_stack_gets_no_note_that_its_keys_need_swarm(project):
    loaded = project("deploy: {mode: global}, command: [$UNSET]")
    # Compose 5.6 adds these.
    loaded.notes.append("deploy.mode is only honored in Swarm mode")
    loaded.notes.append("deploy.labels are only applied to Swarm services")
    assert ["UNSET" in note for note in stack.notes(loaded, stack.convert(loaded))] == [True]


@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_line_ends_do_not_change_whose_path_a_mount_is(project, tmp_path, line_end):
    text = line_end.join(["# A comment", "services: {web: {image: a, volumes: ['../shared:/d']}}"])
    assert project(files={"compose.yaml": text}).local_path(f"{tmp_path}/shared") == tmp_path / "shared"


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ("services: {}".encode("utf-16"), "UTF-8"),
        (b"services:\n\tweb: {}", "line 2 is indented with a tab"),
        ("name:\xa0a\nservices: {}".encode(), "line 1 has a no-break space"),
    ],
)
def test_an_invisible_cause_is_named(tmp_path, content, cause):
    (tmp_path / "compose.yaml").write_bytes(content)
    with pytest.raises(BadInput, match=cause):
        compose.load([tmp_path / "compose.yaml"])
