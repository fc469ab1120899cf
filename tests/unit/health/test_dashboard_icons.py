"""The search for an app's own icon, against a server that plays the ingress; and the cache of its results."""

import base64
import contextlib
import http.server
import itertools
import threading
from dataclasses import replace

import dashboard_data as data
import pytest

from omega.system.polling import until
from rpiomega.health.dashboard import apps, icon_cache, icon_search, server, shortcuts

PNG = b"\x89PNG\r\n\x1a\n"
OK = b"HTTP/1.0 200 OK\r\nContent-Type: image/png\r\n\r\n"
SVG = '<svg xmlns="http://www.w3.org/2000/svg">{}</svg>'


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests.append((self.headers["Host"], self.path))
        response = self.server.responses.get(self.path, b"HTTP/1.0 404 Not Found\r\n\r\n" + PNG)
        with contextlib.suppress(OSError):
            self.wfile.writelines([response] if isinstance(response, bytes) else response)


@pytest.fixture
def ingress(monkeypatch):
    """A server with `responses` (path -> bytes, or an iterator of them), and the `requests` that it got."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as ingress:
        ingress.requests = []
        monkeypatch.setitem(icon_search.PORTS, "http", ingress.server_port)
        threading.Thread(target=ingress.serve_forever, args=(0.005,), daemon=True).start()
        yield ingress
        ingress.shutdown()


def find():
    data_url = icon_search.find("http://app.local", ["http://app.local", "http://app.example.org"], "127.0.0.1")
    return base64.b64decode(data_url.partition(",")[2])


def redirect(target):
    return f"HTTP/1.0 302 Found\r\nLocation: {target}\r\n\r\n".encode()


def test_the_best_icon_that_exists_is_found_behind_a_redirection(ingress):
    head = b"""<base href="/ui/"><LINK rel="Shortcut Icon" href=small.png><link rel=manifest href="m/app.json">
        <link rel="apple-touch-icon" sizes="57x57" href="57.png">
        <link rel="apple-touch-icon" sizes="180x180" href="180.png?a=1&amp;b=2">"""
    ingress.responses = {"/": redirect("https://app.example.org/login"), "/login": OK + head}
    ingress.responses["/ui/m/app.json"] = OK + b'{"icons": [{"src": "a b.png"}]}'
    worst_first = ["/favicon.ico", "/ui/small.png", "/apple-touch-icon.png", "/ui/m/a%20b.png", "/ui/57.png"]
    for path in [*worst_first, "/ui/180.png?a=1&b=2"]:
        ingress.responses[path] = OK + PNG + path.encode()
        assert find() == PNG + path.encode()


@pytest.mark.parametrize(
    "origin", ["//other.local", "http://127.0.0.1", "//app.local:8500", "//app.local@other.local", "file://", "//["]
)
def test_no_link_or_redirection_leads_away_from_the_app(ingress, origin):
    link = f'<link rel="icon" href="{origin}/secret">'.encode()
    ingress.responses = {"/": OK + link, "/favicon.ico": redirect(f"{origin}/secret"), "/secret": OK + PNG}
    assert find() == b""
    assert {host for host, _ in ingress.requests} == {"app.local"}


@pytest.mark.parametrize("manifest", [b"[]", b'{"icons": [1]}', b'{"icons": [{}]}', b"[" * 5000, b"\xff"], ids=len)
def test_an_invalid_manifest_is_skipped(ingress, manifest):
    ingress.responses = {"/": OK + b"<link rel=manifest href=m>", "/m": OK + manifest, "/favicon.ico": OK + PNG}
    assert find() == PNG


def test_a_loop_of_redirections_ends(ingress):
    ingress.responses = {"/": redirect("/")}
    assert (find(), len(ingress.requests)) == (b"", icon_search.MAX_REQUESTS)


def test_an_endless_image_is_skipped(ingress):
    endless = itertools.chain([OK], itertools.repeat(PNG * 1000))
    ingress.responses = {"/apple-touch-icon.png": endless, "/favicon.ico": OK + PNG}
    assert find() == PNG


def test_a_trickle_of_bytes_does_not_extend_the_timeout(ingress, monkeypatch):
    monkeypatch.setattr(icon_search, "TIMEOUT", 0.05)
    monkeypatch.setattr(icon_search, "MAX_BYTES", 1 << 22)
    ingress.responses = {"/": itertools.repeat(b"H"), "/favicon.ico": OK + PNG}
    assert find() == b""


@pytest.mark.parametrize(
    ("content", "is_accepted"),
    [
        (SVG.format('<path d="M0 0"/>'), True),
        (SVG.format("<script>alert(1)</script>"), False),
        (SVG.format('<g onload="alert(1)"/>'), False),
        (SVG.format("<foreignObject/>"), False),
        ('<!DOCTYPE svg [<!ENTITY a "b">]>' + SVG.format("&a;"), False),
        ("<html></html>", False),
    ],
)
def test_the_content_decides_what_is_an_icon(ingress, content, is_accepted):
    ingress.responses = {"/favicon.ico": OK + content.encode()}
    assert bool(find()) == is_accepted


def test_no_request_waits_for_a_search_and_only_running_apps_are_searched(monkeypatch):
    app_answers = threading.Event()
    searches = []

    def slow_search(url, _own_urls, ingress):
        searches.append((url, ingress))
        app_answers.wait(30)
        return "data:icon"

    monkeypatch.setattr(icon_search, "find", slow_search)
    client = server.create_app(server.LivePage(lambda: data.twelve_apps(["pi-4"]))).test_client()
    paths = ["/", "/icons/immich.local", "/", "/icons/immich.local", "/icons/jellyfin.local", "/icons/other.example"]
    assert [client.get(path).status_code for path in paths] == [200, 202, 200, 202, 200, 200]
    app_answers.set()
    assert until(lambda: client.get("/icons/immich.local").text, 30, "the icon", pause=0.01) == "data:icon"
    assert searches == [("https://immich.local", data.INGRESS["address"])]


@pytest.mark.parametrize(
    ("proxied", "expected"),
    [
        (["https://www.example.org", "https://example.org"], {"example": "https://example.org"}),
        (["https://admin.lan"], {"shop": "https://admin.lan"}),
        (["http://pi.lan/a", "http://pi.lan/b"], {"a": "http://pi.lan/a", "b": "http://pi.lan/b"}),
    ],
)
def test_a_tile_prefers_the_urls_at_the_owners_proxy(proxied, expected):
    local = ["https://shop.local", "https://admin.local"]
    tile = apps.Tile("shop", apps.State.RUNNING, {}, False, local, proxied=dict.fromkeys(proxied, ""))
    others = {} if "shop" in expected else {"admin": "https://admin.local"}
    assert {item.label: item.url for item in shortcuts.of_tile(tile, "", "")} == expected | others


def test_the_icon_of_a_proxied_url_comes_from_the_proxy(monkeypatch):
    snapshot = data.twelve_apps()
    services = snapshot.cluster.services
    name = next(key for key, service in services.items() if "https://immich.local" in service.urls)
    fields = {"proxied": {"https://photos.lan": "jellyfin"}, "proxy_addresses": {"jellyfin": "192.0.2.80"}}
    services[name] = replace(services[name], **fields)
    monkeypatch.setattr(icon_search, "find", lambda _url, own_urls, address: f"{own_urls} {address}")
    client = server.create_app(server.LivePage(lambda: snapshot)).test_client()
    assert 'href="https://photos.lan"' in client.get("/").text
    icon = until(lambda: client.get("/icons/photos.lan").text, 30, "the icon", pause=0.01)
    assert icon == "['https://photos.lan'] 192.0.2.80"


@pytest.mark.parametrize(("result", "lifetime"), [("icon", icon_cache.LIFETIME), ("", icon_cache.RETRY_INTERVAL)])
def test_a_result_is_kept_for_its_lifetime(result, lifetime):
    now = 0
    cache = icon_cache.IconCache(lambda: now)
    until(lambda: cache.get("app.local", lambda: result) == result, 30, "the search", pause=0.01)
    now = lifetime - 1
    assert cache.get("app.local", lambda: "new") == result
    now = lifetime
    assert cache.get("app.local", lambda: "new") is None
