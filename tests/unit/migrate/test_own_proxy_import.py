"""`import` and the old host's proxies: those that it cannot read, and the comparison with the one that runs.

The requests are real. Local servers stand in for the proxy and the app, and a fake for the cluster.
"""

import fnmatch
import http.server
import threading
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from omega.apps.migrate import proxy_probe, survey
from omega.system import small_files
from rpiomega.apps.deploy import facts, listing
from rpiomega.apps.project.compose import Project
from rpiomega.migrate import proxy_check
from rpiomega.migrate.candidate import Candidate, OldHost
from rpiomega.migrate.proxy import ProxyImport

ADDRESS = "192.168.1.5"
SITE = "/etc/nginx/conf.d/blog.conf"
SERVER = "server {{ listen 80; server_name blog.example.org; {} location / {{ proxy_pass http://blog:8000; }} }}"
LOGIN = "auth_basic on; auth_basic_user_file /users;"
LABELS = {"traefik.http.routers.blog.rule": "Host(`blog.local`)"}
WITHHELD = {"x-ingress": "none", "x-ingress-labels": False}
PAGE = (200, {}, "<title>Blog</title>")
CHALLENGE = (401, {"WWW-Authenticate": 'Basic realm="on"'}, "")


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        status, headers, body = self.server.page if self.headers["Host"].startswith("blog.") else (404, {}, "")
        if self.path in self.server.guarded:
            status, headers, body = CHALLENGE
        self.send_response(status)
        for name, value in {"Content-Type": "text/html", **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body.encode())


@pytest.fixture(scope="module")
def servers():
    servers = {name: http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) for name in ("proxy", "app")}
    for server in servers.values():
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    yield servers
    for server in servers.values():
        server.shutdown()
        server.server_close()


def reported(name, image, port, labels=(), network="proxy", mounts=()):
    settings = {f"Config.Labels.{key}": [value] for key, value in dict(labels).items()}
    mounts = [survey.Mount(path, False, path) for path in mounts]
    fields = {"settings": settings, "networks": {network: []}, "ports": [f"{port}/tcp"], "mounts": mounts}
    return survey.OriginalContainer(name, "running", "main", image, exposed=[8000], **fields)


def candidate(name, image, port, labels=(), network="proxy", mounts=()):
    service = {"image": image, "container_name": name, "labels": dict(labels), "networks": {network: None}}
    service["ports"] = [{"published": str(port), "target": port}]
    model = {"name": name, "services": {"main": service}, "networks": {network: {"name": network, "external": True}}}
    original = survey.Original(name, "/srv", [], [], [reported(name, image, port, labels, network, mounts)])
    return Candidate(original, project=Project([Path("compose.yaml")], model, {}, "", []))


@pytest.fixture
def settle(servers, monkeypatch):
    """settle(candidates) returns {project: the keys that its service gets}."""
    monkeypatch.setattr(facts, "taken_names", lambda *_: {})

    def settle(candidates, loose=(), login="", proxy=PAGE, app=PAGE, address=ADDRESS, guarded=(), more=()):
        files = {SITE: SERVER.format(login), "/users": "anna:$apr1$abcdefgh$0123456789abcdefghijk.", **dict(more)}
        servers["proxy"].guarded, servers["app"].guarded = guarded, ()
        servers["proxy"].page, servers["app"].page = proxy, app

        def request(machine, item):
            assert (machine, item.address, item.container) in (("pi1", ADDRESS, ""), ("old", "", "blog"))
            server = servers["app" if item.container else "proxy"]
            if not server.page or item.scheme == "https":
                return proxy_probe.PageAnswer()
            local = replace(item, address="127.0.0.1", container="", port=server.server_port)
            return proxy_probe.request_pages([local])[0]

        def query(machine, function, argument):
            if function is small_files.read:
                return {path: text for path, text in files.items() if fnmatch.fnmatch(path, argument)}
            return [request(machine, item) for item in argument]

        site = SimpleNamespace(ingress=SimpleNamespace(address="192.168.1.9", domain=""), addresses={}, remote=())
        cluster = SimpleNamespace(session=SimpleNamespace(site=site), site=site, swarm=None, manager="pi1", query=query)
        cluster.placement = SimpleNamespace(node_id=lambda node: node)
        host = OldHost("old", survey.Survey([], list(loose)), is_node=False, address=address)
        names = [item.name for item in candidates]
        remaining, _ = ProxyImport(cluster, host, "ingress", {}, is_in_place=False).settle(candidates, [], names)
        return {item.name: item.override.get("services", {}).get("main", {}) for item in remaining}

    return settle


def behind_nginx():
    return [candidate("front", "nginx", 80, mounts=[SITE, "/users"]), candidate("blog", "blog", 8081)]


@pytest.mark.parametrize(
    ("answers", "is_named"),
    [
        ({}, True),
        ({"login": LOGIN, "proxy": CHALLENGE}, True),
        ({"proxy": (302, {"Location": "http://a/setup"}, ""), "app": (302, {"Location": "/setup"}, "")}, True),
        ({"proxy": CHALLENGE}, False),
        ({"proxy": (403, {}, "")}, False),
        ({"proxy": (200, {}, "<title>Sign in</title>")}, False),
        ({"proxy": (302, {"Location": "/sso"}, ""), "app": (302, {"Location": "/setup"}, "")}, False),
        ({"login": LOGIN, "proxy": (403, {}, "")}, False),
        ({"proxy": None}, False),
        ({"proxy": None, "app": None}, False),
        ({"address": "127.0.0.1"}, False),
    ],
    ids=str,
)
def test_an_app_gets_a_name_only_if_the_running_proxy_gives_the_same(settle, answers, is_named):
    name = settle(behind_nginx(), **answers)["blog"]["x-ingress"]
    assert (name != "none") == is_named


@pytest.mark.parametrize(("ingress", "answer"), [("192.168.1.9", "192.168.1.21"), ("", "")])
def test_an_app_behind_a_kept_proxy_gets_its_urls(monkeypatch, ingress, answer):
    def query(_machine, _function, pattern):
        return {SITE: SERVER.format("")} if fnmatch.fnmatch(SITE, pattern) else {}

    monkeypatch.setattr(facts, "taken_names", lambda *_: {})
    site = SimpleNamespace(ingress=SimpleNamespace(address=ingress, domain=""))
    cluster = SimpleNamespace(session=SimpleNamespace(site=site), swarm=None, query=query)
    host = OldHost("old", survey.Survey([]), is_node=False, address=ADDRESS)
    front, blog = behind_nginx()
    ProxyImport(cluster, host, answer, {}, is_in_place=False).settle([front, blog], [], ["front", "blog"])
    assert blog.override["services"]["main"]["x-behind-proxy"] == {"app": "front", "urls": ["http://blog.example.org"]}


NGINX = SERVER.format("location PATH { proxy_pass http://blog:8000; }")
CADDY = "blog.example.org {\n reverse_proxy blog:8000\n PART\n}"
CADDYFILE = "/etc/caddy/Caddyfile"


@pytest.mark.parametrize(
    ("image", "file", "text", "path"),
    [
        ("nginx", SITE, NGINX.replace("PATH", "/admin/"), "/admin/"),
        ("nginx", SITE, NGINX.replace("PATH", "= /büro"), "/b%C3%BCro"),
        ("nginx", SITE, NGINX.replace("PATH", "~* ^/admin/.+"), "/admin/"),
        ("caddy", CADDYFILE, CADDY.replace("PART", "reverse_proxy /admin/* blog:8000"), "/admin/"),
        ("caddy", CADDYFILE, CADDY.replace("PART", "handle /admin* {\n reverse_proxy blog:8000\n }"), "/admin"),
        ("caddy", CADDYFILE, CADDY.replace("PART", "@a path /x /admin\n reverse_proxy @a blog:8000"), "/admin"),
    ],
)
def test_each_routed_path_is_compared(settle, image, file, text, path):
    def name(guarded):
        candidates = [candidate("front", image, 80, mounts=[file]), candidate("blog", "blog", 8081)]
        return settle(candidates, more={file: text}, guarded=guarded)["blog"]["x-ingress"]

    assert name([]) == [{"name": "blog", "port": 8000}]
    assert name([path]) == "none"


def test_so_is_that_of_a_router(settle):
    labels = {**LABELS, "traefik.http.routers.admin.rule": "Host(`blog.local`) && PathPrefix(`/admin`)"}
    candidates = [candidate("front", "traefik", 80), candidate("blog", "blog", 8081, labels)]
    assert settle(candidates, guarded=["/admin"])["blog"] == WITHHELD


@pytest.mark.parametrize(
    ("secure", "plain", "is_same"),
    [
        ((200, 200), (301, 301), True),
        ((200, 200), (404, 200), True),
        ((401, 401), (301, 401), True),
        ((403, 200), (301, 301), False),
        ((401, 404), (404, 404), False),
        ((403, 404), (404, 404), False),
    ],
    ids=str,
)
def test_a_redirect_or_a_default_page_on_port_80_does_not_hide_a_login(secure, plain, is_same):
    def answer(status):
        return proxy_probe.PageAnswer(status, "/" if status == 301 else "")

    route = SimpleNamespace(is_native=False, users=())
    pairs = [(answer(proxy), answer(app)) for proxy, app in (secure, plain)]
    assert (proxy_check.compare(route, pairs) == "") == is_same


@pytest.mark.parametrize(("answer", "expected"), [(PAGE, {}), (CHALLENGE, WITHHELD)])
def test_so_do_traefiks_labels(settle, answer, expected):
    candidates = [candidate("front", "traefik", 80), candidate("blog", "blog", 8081, LABELS)]
    assert settle(candidates, proxy=answer)["blog"] == expected


@pytest.mark.parametrize(("earlier", "is_named"), [("[{name: blog, port: 8000}]", True), ("none", False)])
def test_an_interrupted_import_keeps_its_result_for_an_app_that_it_has_stopped(
    settle, tmp_path, monkeypatch, earlier, is_named
):
    monkeypatch.setattr(listing, "site_folder", lambda _: tmp_path)
    (tmp_path / "override.yaml").write_text(f"services: {{main: {{x-ingress: {earlier}}}}}")
    front, blog = behind_nginx()
    blog.original = replace(blog.original, handover=object())
    blog.files = SimpleNamespace(override_path="override.yaml")
    assert (settle([front, blog], app=None)["blog"]["x-ingress"] != "none") == is_named


@pytest.mark.parametrize("port", [443, 8443])
@pytest.mark.parametrize("kind", ["docker run", "unreadable project", "refused project"])
def test_a_traefik_that_cannot_be_read_is_still_a_proxy(settle, kind, port):
    front = candidate("front", "traefik:v3", port, network="another")
    blog = candidate("blog", "blog", 8081, LABELS)
    if kind == "docker run":
        assert settle([blog], loose=front.original.containers)["blog"] == WITHHELD
        return
    front.problems.append("refused")
    if kind == "unreadable project":
        front.project = None
    assert settle([front, blog])["blog"] == WITHHELD


def test_the_labels_stay_with_a_traefik_on_other_ports(settle):
    front = candidate("front", "traefik", 8443)
    front.project.services["main"]["command"] = ["--entryPoints.websecure.http.middlewares=sso@file"]
    assert settle([front, candidate("blog", "blog", 8081, LABELS)]) == {"front": {}, "blog": WITHHELD}


def test_labels_whose_traefik_is_out_of_sight_are_not_served(settle):
    assert settle([candidate("blog", "blog", 8081, LABELS)]) == {"blog": {"x-ingress-labels": False}}


@pytest.mark.parametrize(("image", "elsewhere"), [("someone/gate", {}), ("haproxy", {"x-ingress": "none"})])
def test_an_unknown_image_on_port_80_may_guard_what_it_reaches(settle, image, elsewhere):
    apps = [candidate("blog", "blog", 8081), candidate("wiki", "wiki", 8082, network="wiki")]
    assert settle([candidate("front", image, 80), *apps]) == {
        "front": {},
        "blog": {"x-ingress": "none"},
        "wiki": elsewhere,
    }


def test_the_labels_of_a_container_from_docker_run_count(settle):
    router = {"rule": "Host(`blog.local`) && PathPrefix(`/admin`)", "middlewares": "sso@file"}
    gate = reported("gate", "gate", 9000, {f"traefik.http.routers.a.{key}": value for key, value in router.items()})
    candidates = [candidate("front", "traefik", 80), candidate("blog", "blog", 8081, LABELS)]
    assert settle(candidates, loose=[gate])["blog"] == WITHHELD
