"""Reading a Compose project, and its conversion to a stack."""

import base64
from pathlib import Path

import pytest
import yaml

from omega.core import routes, stack_record
from omega.swarm.stack.routing import Routing
from rpiomega.apps import compose, convert
from rpiomega.apps.variables import Variables
from rpiomega.errors import BadInput

DATA = "/srv/rpiomega-data/shop"


@pytest.fixture
def project(tmp_path, monkeypatch):
    """project(service, top, files, **options) loads ./compose.yaml, whose service `web` has these YAML entries."""
    folder = tmp_path / "Shop"
    folder.mkdir()
    monkeypatch.chdir(folder)

    def load(service="", top="", files=None, environment=None, **options):
        text = f"services:\n  web: {{image: nginx, {service}}}\n{top}"
        for name, content in {"compose.yaml": text, **(files or {})}.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(content)
        return compose.load(environment={"PWD": str(folder), "N": "2", **(environment or {})}, **options)

    return load


def web(project):
    return convert.convert(project).compose["services"]["web"]


def test_a_misspelled_ingress_extension_is_reported(project):
    (note,) = convert.convert(project("x-ingres: {name: shop, port: 80}, x-other: 1")).notes
    assert "x-ingres " in note


def test_the_ingress_extension_reaches_the_manager(project):
    service = web(project("x-ingress: {name: 'shop$N', port: 80}"))
    assert service["x-ingress"] == {"name": "shop2", "port": 80}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("$A-${A}", "a-a"),
        ("$$A $ 5$", "$A $ 5$"),
        ("${EMPTY:-x}|${EMPTY-x}|${UNSET-x}", "x||x"),
        ("${A:+x}|${EMPTY:+x}|${EMPTY+x}|${UNSET+x}", "x||x|"),
        ("${UNSET:-${ALSO:-$A}}!", "a!"),
        ("${A:-${UNSET}}${A:?why}", "aa"),
    ],
)
def test_interpolation(text, expected):
    assert Variables({"A": "a", "EMPTY": ""}).interpolate(text, "") == expected


@pytest.mark.parametrize("text", ["$UNSET", "${UNSET}", "${EMPTY:?}", "${EMPTY", "${1}", "${EMPTY/a/b}"])
def test_a_missing_variable_or_invalid_syntax_is_refused(text):
    with pytest.raises(BadInput):
        Variables({"EMPTY": ""}).interpolate(text, "")


@pytest.mark.parametrize(
    ("service", "key", "expected"),
    [
        ("restart: no", "deploy", "{restart_policy: {condition: none}}"),
        ("restart: unless-stopped", "deploy", "{restart_policy: {condition: any}}"),
        ("restart: 'on-failure:3'", "deploy", "{restart_policy: {condition: on-failure, max_attempts: 3}}"),
        ("x-note: 1, privileged: false", "deploy", "{}"),
        ("mem_limit: 1g, cpus: 0.5", "deploy", "{resources: {limits: {memory: 1g, cpus: '0.5'}}}"),
        ("deploy: {replicas: $N, labels: [a=b]}", "deploy", "{replicas: 2, labels: {a: b}}"),
        ("depends_on: {db: {condition: service_healthy}}", "deploy", "{update_config: {failure_action: continue}}"),
        ("environment: {A: yes, B: true, mode: $N}", "environment", "{A: 'yes', B: 'true', mode: '2'}"),
        ("environment: [N, UNSET, A=$$x=]", "environment", "{N: '2', A: $$x=}"),
        ("container_name: front", "networks", "{default: {aliases: [front]}}"),
        ("network_mode: host, container_name: front", "networks", "{host: {}}"),
        ("network_mode: host, ports: [80]", "ports", "[]"),
        ("ports: [22:22]", "ports", "[{published: 22, target: 22, protocol: tcp}]"),
        ("ports: ['0.0.0.0:53:54/udp']", "ports", "[{published: 53, target: 54, protocol: udp}]"),
        ("ports: [80-81]", "ports", "[{target: 80, protocol: tcp}, {target: 81, protocol: tcp}]"),
        ("ports: [{published: '8', target: 9, name: a}]", "ports", "[{published: 8, target: 9, protocol: tcp}]"),
        ("shm_size: 1mb", "volumes", "[{type: tmpfs, target: /dev/shm, tmpfs: {size: 1048576}}]"),
        ("tmpfs: /run", "volumes", "[{type: tmpfs, target: /run}]"),
        ("volumes: ['/mnt:/m:ro,z']", "volumes", "[{type: bind, source: /mnt, target: /m, read_only: true}]"),
        ("volumes: ['./db/:/d']", "volumes", f"[{{type: bind, source: {DATA}/db, target: /d}}]"),
        ("volumes: ['$PWD/db:/d']", "volumes", f"[{{type: bind, source: {DATA}/db, target: /d}}]"),
        ("user: 1000", "user", "'1000'"),
    ],
)
def test_translation(project, service, key, expected):
    assert web(project(service))[key] == yaml.safe_load(expected)


@pytest.mark.parametrize(
    ("service", "named"),
    [
        ("ports: ['127.0.0.1:80:80']", "127.0.0.1"),
        ("ports: ['[::1]:80:80']", "::1"),
        ("ports: ['80-90:80']", "ports"),
        ("devices: [/dev/ttyUSB0]", "devices"),
        ("privileged: true", "privileged"),
        ("extends: {service: base}", "extends"),
        ("network_mode: 'service:vpn'", "service:vpn"),
        ("networks: {default: {ipv4_address: 10.0.0.2}}", "ipv4_address"),
        ("image: null", "build"),
        ("restart: sometimes", "sometimes"),
        ("secrets: [undefined]", "undefined"),
        ("volumes: ['./full:/d']", "./full"),
        ("volumes: ['./missing.conf:/d:ro']", "./missing.conf"),
        ("volumes: ['../elsewhere:/d']", "../elsewhere"),
        ("volumes: ['./empty.json:/d']", "empty.json"),
        ("command: $UNSET", "UNSET"),
    ],
)
def test_a_refusal_names_the_file_the_service_and_the_cause(project, service, named):
    with pytest.raises(BadInput) as refusal:
        web(project(service, files={"full/PG_VERSION": "17", "empty.json": ""}))
    assert all(text in str(refusal.value) for text in ("compose.yaml", "web", named))
    assert refusal.value.hint


def test_invalid_yaml_is_not_quoted(project):
    with pytest.raises(BadInput) as refusal:
        project(top="x-password: hunter2: [")
    assert "line 3" in str(refusal.value)
    assert "hunter2" not in str(refusal.value)


def test_the_name_comes_from_the_option_the_variable_the_file_or_the_directory(project):
    variable = {"COMPOSE_PROJECT_NAME": "b"}
    assert project(top="name: c", environment=variable, name="a").name == "a"
    assert project(top="name: c", environment=variable).name == "b"
    assert project(top="name: c").name == "c"
    assert project().name == "shop"


def test_the_precedence_of_variables_and_env_files(project):
    files = {".env": "N=1\nA=a$N\nB='${literal}'", "web.env": "C=$A\nD=file"}
    loaded = project("env_file: web.env, environment: {D: $N, B: $B}", files=files)
    assert web(loaded)["environment"] == {"B": "$${literal}", "C": "a2", "D": "2"}


def test_the_override_file_is_merged(project):
    override = "services: {web: {command: [b], environment: {B: 2}, ports: [81], volumes: ['/b:/d']}}"
    base = "command: [a], environment: [A=1], ports: [80], volumes: ['/a:/d']"
    service = web(project(base, files={"compose.override.yaml": override}))
    assert (service["command"], service["environment"]) == (["b"], {"A": "1", "B": "2"})
    assert [port["target"] for port in service["ports"]] == [80, 81]
    assert [mount["source"] for mount in service["volumes"]] == ["/b"]


def test_only_services_of_active_profiles_are_deployed(project):
    debug = "  debug: {image: busybox, profiles: [tools]}"
    assert list(project(top=debug).model["services"]) == ["web"]
    assert list(project(top=debug, profiles=["tools"]).model["services"]) == ["web", "debug"]


def test_a_service_that_must_complete_is_not_restarted_after_its_success(project):
    loaded = project(top="  app: {image: a, depends_on: {web: {condition: service_completed_successfully}}}")
    assert web(loaded)["deploy"] == {"restart_policy": {"condition": "on-failure"}}


def test_local_files_become_configs(project):
    files = {"a.conf": "a", "html/css/b.css": "b", "html/.gitkeep": ""}
    stack = convert.convert(project("volumes: ['./a.conf:/etc/a', './html:/www:ro']", files=files))
    sent = {
        config["target"]: base64.b64decode(stack.files[stack.compose["configs"][config["source"]]["file"]])
        for config in stack.compose["services"]["web"]["configs"]
    }
    assert sent == {"/etc/a": b"a", "/www/css/b.css": b"b"}
    assert stack.compose["services"]["web"]["volumes"] == []


@pytest.mark.parametrize("kind", ["configs", "secrets"])
def test_the_name_of_a_config_or_secret_follows_its_content(project, kind):
    def name(definition):
        loaded = project(f"{kind}: [key]", f"{kind}: {{key: {definition}}}", {"key.txt": "2"})
        return convert.convert(loaded).compose[kind]["key"]["name"]

    assert name("{file: key.txt}") == name("{environment: N}") == name("{content: '2'}") != name("{content: '3'}")
    assert stack_record.is_versioned(name("{file: key.txt}"), "shop")
    assert name("{external: true, name: theirs}") == "theirs"


def test_a_bridge_network_becomes_an_overlay_network(project):
    stack = convert.convert(project("networks: [back]", "networks: {back: {driver: bridge, internal: true}}"))
    assert stack.compose["networks"] == {"back": {"internal": True}}


def test_variables_that_a_diff_could_show_are_private(project):
    loaded = project("image: 'a:$TAG', command: [$PASSWORD]", environment={"TAG": "1.27.3", "PASSWORD": "hunter2"})
    assert convert.convert(loaded).private_values == ["hunter2"]


@pytest.mark.parametrize("app", ["uptime-kuma", "vaultwarden", "miniflux", "grafana"])
def test_an_example_app_converts_and_has_the_name_that_its_comment_promises(app, tmp_path, monkeypatch):
    folder = Path(__file__).parents[2] / "examples" / app
    monkeypatch.chdir(folder)
    environment = {"DB_PASSWORD": "one", "ADMIN_PASSWORD": "two", "MONITORING_NODE": "pi2"}
    stack = convert.convert(compose.load(environment=environment))
    converted = tmp_path / "compose.yml"
    converted.write_text(yaml.safe_dump(stack.compose))
    routing = Routing(app, [str(converted)], {"ingress": {"address": "192.168.1.20"}})
    (host,) = routes.hosts(routing.routed({"Name": f"{app}_app", "TaskTemplate": {}}))
    assert f"https://{host}" in (folder / "compose.yaml").read_text()
