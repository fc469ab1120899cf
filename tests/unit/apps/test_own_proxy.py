"""The owner's proxy: what counts as one, which routes the ingress takes, and that no login gets lost."""

import fnmatch
import io
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

from omega.apps.records.record_store import AppRecord, AppRoutes
from omega.system import compose_file, routes
from rpiomega.apps.deploy import proxy as question
from rpiomega.apps.project import app, behind_proxy, compose, ingress, literal_values, names
from rpiomega.apps.project.compose import Project
from rpiomega.apps.proxy import handover, overrides, recognition, served
from rpiomega.apps.proxy.container import ProjectService
from rpiomega.apps.proxy.handover import Household
from rpiomega.errors import BadInput
from rpiomega.remote.session import Session

ANNA = "anna:$apr1$abcdefgh$0123456789abcdefghijk."
OPEN = [{"name": "blog", "port": 8000}]
WITH_LOGIN = [{"name": "blog", "port": 8000, "basic_auth": ANNA}]
NO_NAME = "none"
UNTOUCHED = None
WEB_PORTS = [{"published": "80", "target": 80}, {"published": "443", "target": 443}]
ROUTER = "traefik.http.routers.blog"
LABELS = {f"{ROUTER}.rule": "Host(`blog.example.org`)", "traefik.http.services.blog.loadbalancer.server.port": "8000"}
SERVER = "server {{ listen 80; server_name blog.example.org; {} location / {{ {} proxy_pass http://blog:8000; }} }}"
LOGIN = 'auth_basic "Only # us"; auth_basic_user_file /etc/nginx/users;'
OTHER_NAMES = ("blog_main_1", "blog.proxy", "172.18.0.5")  # of Compose 1, with its network, and from Docker's pool
TWO_SERVERS = "upstream both { server spare:8000 backup; server blog:8000; }"
CONDITIONAL_PASS = "if ($request_method = GET) { proxy_pass http://blog:8000; }"


def container(name, files=None, **service):
    """Return the only service of a project on the network `proxy`. `files`: {path in the container: text}."""
    files = files or {}
    volumes = [{"type": "bind", "source": path, "target": path} for path in files]
    service = {"container_name": name, "networks": {"proxy": None}, "volumes": volumes, **service}
    model = {"name": name, "services": {"main": service}, "networks": {"proxy": {"name": "proxy", "external": True}}}

    def read(pattern):
        return {path: text for path, text in files.items() if fnmatch.fnmatch(path, pattern)}

    return ProjectService(
        Project([Path("compose.yaml")], model, {}, "", []), "main", {path: path for path in files}, read
    )


def household(image, files, labels=None, others=(), **settings):
    """Return (the proxy, its household), with the app `blog`."""
    blog = container("blog", labels=labels or {}, ports=[{"published": "8081", "target": 8000}])
    containers = [container("front", files, **{"image": image, "ports": WEB_PORTS, **settings}), blog, *others]
    proxies = recognition.find(containers)
    return proxies[0], Household(containers, addresses=["192.168.1.5"], taken={"pi1": "a node"}, proxies=proxies)


def taken_over(*arguments, **settings):
    """Return the keys that the service of `blog` gets."""
    proxy, home = household(*arguments, **settings)
    plan = handover.take_over(proxy, home)
    assert ANNA not in repr([question.describe(plan), *plan.warnings()])
    assert all(outcome.url or outcome.remark for outcome in plan.outcomes)
    return plan.settings.get(home.containers[1], {})


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (SERVER.format("", "proxy_set_header Host $host; # deny all;\n"), OPEN),
        (SERVER.format(LOGIN, ""), WITH_LOGIN),
        (SERVER.format("", LOGIN), WITH_LOGIN),
        (LOGIN + SERVER.format("", ""), WITH_LOGIN),
        (SERVER.format(LOGIN, "auth_basic off;"), OPEN),
        (SERVER.format("", "include /etc/nginx/login;"), WITH_LOGIN),
        (SERVER.format(LOGIN, "") + "server { server_name blog.example.org; return 404; }", WITH_LOGIN),
        (SERVER.format("if ($scheme = http) { return 301 https://$host$request_uri; }", ""), OPEN),
        ("upstream a { server blog:8000; }" + SERVER.format("", "").replace("//blog:8000", "//a"), OPEN),
        (SERVER.format(LOGIN, "").replace("blog:8000", "192.168.1.5:8081"), WITH_LOGIN),
        (SERVER.format(LOGIN, "").replace("blog:8000", "192.168.1.99:8081"), NO_NAME),
        (SERVER.format(LOGIN, "").replace("blog:8000", "$backend"), NO_NAME),
        (SERVER.format(LOGIN, "").replace("blog:8000", "Blog:8000"), WITH_LOGIN),
        (SERVER.format(LOGIN, "").replace("blog:8000", "192.168.1.5:8081/inner/"), NO_NAME),
        *((SERVER.format(LOGIN, "").replace("//blog", f"//{host}"), NO_NAME) for host in OTHER_NAMES),
        (SERVER.format(LOGIN, "").replace("blog:8000", "removed:9000"), UNTOUCHED),
        (TWO_SERVERS + SERVER.format(LOGIN, "").replace("blog:8000", "both"), NO_NAME),
        (SERVER.format(LOGIN, "").replace("proxy_pass http://blog:8000;", CONDITIONAL_PASS), NO_NAME),
        (SERVER.format(LOGIN, "").replace("blog.example", "pi1.example"), NO_NAME),
        (SERVER.format(LOGIN.replace("users", "missing"), ""), NO_NAME),
        (SERVER.format(LOGIN.replace("users", "sha512"), ""), NO_NAME),
        (SERVER.format("auth_request /check;", ""), NO_NAME),
        (SERVER.format("", "allow 10.0.0.0/8; deny all;"), NO_NAME),
        ("deny 10.0.0.7;" + SERVER.format("", ""), NO_NAME),
        (SERVER.format("ssl_verify_client on;", ""), NO_NAME),
        (SERVER.format("include /snippets/authelia.conf;", ""), NO_NAME),
        (SERVER.format("location /admin { return 403; }", ""), NO_NAME),
        (SERVER.format(f"location /admin {{ {LOGIN} proxy_pass http://blog:8000; }}", ""), NO_NAME),
        (SERVER.format("", "").replace("listen 80", "listen 127.0.0.1:80"), NO_NAME),
        (SERVER.format("", "") + SERVER.format("auth_request /a;", "").replace("blog.ex", "admin.ex"), NO_NAME),
        (SERVER.format("", "") + "server {", NO_NAME),
        (SERVER.format("", 'proxy_set_header Remote-User "";'), NO_NAME),
        (SERVER.format("", "proxy_method GET;"), NO_NAME),
        (SERVER.format("ssl_reject_handshake on;", ""), NO_NAME),
        (SERVER.format("", "").replace("listen 80", "listen 80 proxy_protocol"), NO_NAME),
        (SERVER.format("location /admin { return 302 https://sso.example.org$request_uri; }", ""), NO_NAME),
        (SERVER.format("location ~ /(admin|.well-known/acme-challenge) { deny all; }", ""), NO_NAME),
        ("server { listen 80; server_name blog.example.org; return 403; }" + SERVER.format("", ""), NO_NAME),
        ("modsecurity on;" + SERVER.format("", ""), NO_NAME),
        ("map $a $b { default 1; } gzip on; log_format a b;" + SERVER.format("", ""), OPEN),
        (SERVER.format("location /api { proxy_pass http://other; }", ""), UNTOUCHED),
        (SERVER.format("", "").replace(":8000", ":8000/inner/"), UNTOUCHED),
    ],
)
def test_nginx(text, expected):
    files = {"/etc/nginx/conf.d/blog.conf": text, "/etc/nginx/users": f"# ours\n{ANNA}:a comment\n"}
    files |= {"/etc/nginx/login": LOGIN, "/etc/nginx/sha512": "anna:$6$salt$hash"}
    assert taken_over("nginx:1", files).get("x-ingress") == expected


@pytest.mark.parametrize(
    ("access", "expected"),
    [
        ("", OPEN),
        ('auth_basic "A"; auth_basic_user_file /data/access/1; satisfy all;', WITH_LOGIN),
        ("allow 192.168.1.0/24; deny all; satisfy any;", NO_NAME),
    ],
)
def test_nginx_proxy_manager(access, expected):
    host = f"""map $scheme $hsts_header {{ https "max-age=1; preload"; }}
        server {{ set $forward_scheme http; set $server "blog"; set $port 8000; listen [::]:443 ssl;
            server_name blog.example.org www.blog.example.org; include conf.d/include/force-ssl.conf;
            location / {{ {access} include conf.d/include/proxy.conf; }}
            include /data/nginx/custom/server_proxy[.]conf; }}"""
    files = {"/data/nginx/proxy_host/1.conf": host, "/data/access/1": ANNA}
    assert taken_over("jc21/nginx-proxy-manager:2", files)["x-ingress"] == expected


@pytest.mark.parametrize(("line", "expected"), [("#", OPEN), ("", NO_NAME)])
def test_swag(line, expected):
    site = f"""server {{ listen 443 ssl; server_name blog.*; location / {{
        {line}include /config/nginx/authelia.conf;
        set $app blog; set $proto http; proxy_pass $proto://$app:8000; }} }}"""
    main = "http { include /etc/nginx/mime.types; include /config/nginx/proxy-confs/*.subdomain.conf; }"
    files = {"nginx.conf": main, "proxy-confs/blog.subdomain.conf": site, "authelia.conf": "auth_request /authelia;"}
    files = {f"/config/nginx/{name}": text for name, text in files.items()}
    assert taken_over("lscr.io/linuxserver/swag", files)["x-ingress"] == expected


PRIVATE = "allow 192.168.0.0/16; allow 10.0.0.0/8; allow 172.16.0.0/12; deny all;"
TO_BLOG = "proxy_pass http://blog:8000;"
ADDS_SLASH = "location /blog { return 301 $scheme://$host/blog/; }"
OWN_SITE = r"""root /www; location / { try_files $uri /index.php; } location ~ /\.ht { deny all; }
    location ~ ^(.+\.php)(.*)$ { if (!-f $document_root$fastcgi_script_name) { return 404; } fastcgi_pass php:9000; }"""


@pytest.mark.parametrize(
    ("in_server", "in_location", "expected"),
    [
        ("", "if ($http_user_agent ~ TV) { add_header A b; }", OPEN),
        ("", "if ($http_user_agent ~ TV) { add_header A b; return 403; }", NO_NAME),
        ("", "if ($http_x_key != 1) { set $app nothing; }", NO_NAME),
        ("", "proxy_set_header X-Token $http_x_token;", OPEN),
        ("", "proxy_set_header X-Token $http_x_other;", NO_NAME),
        ("", "proxy_set_header Referer '';", UNTOUCHED),
        (LOGIN, "proxy_set_header Referer '';", NO_NAME),
        (f"location /metrics {{ {PRIVATE} {TO_BLOG} }}", "", OPEN),
        (f"location /metrics {{ deny 10.0.0.7; {PRIVATE} {TO_BLOG} }}", "", NO_NAME),
        (f"location /metrics {{ {PRIVATE.replace('/16', '/24')} {TO_BLOG} }}", "", NO_NAME),
        (f"{ADDS_SLASH} location /blog/ {{ {TO_BLOG} }}", "", OPEN),
        (ADDS_SLASH, "", NO_NAME),
        (r"location ~ \.php$ { fastcgi_pass php:9000; }", "", NO_NAME),
    ],
)
def test_only_the_harmless_form_of_an_idiom_is_no_login(in_server, in_location, expected):
    files = {"/etc/nginx/conf.d/blog.conf": SERVER.format(in_server, in_location), "/etc/nginx/users": ANNA}
    assert taken_over("nginx:1", files).get("x-ingress") == expected


def test_the_table_names_a_restriction_that_a_public_route_would_lose():
    proxy, home = household("nginx:1", {"/etc/nginx/conf.d/blog.conf": SERVER.format("", PRIVATE)})
    (outcome,) = handover.take_over(proxy, home).outcomes
    assert outcome.url
    assert "public" in outcome.remark


@pytest.mark.parametrize(
    ("site", "in_location", "expected"),
    [
        (OWN_SITE, "", UNTOUCHED),
        (OWN_SITE, "rewrite /blog(.*) $1 break; proxy_set_header X-Script-Name /blog;", UNTOUCHED),
        (OWN_SITE, "rewrite ^/blog/admin(.*) /denied break;", NO_NAME),
        (OWN_SITE, LOGIN, NO_NAME),
        (OWN_SITE, "auth_request /authelia;", NO_NAME),
        (f"{OWN_SITE} location /blog/admin {{ try_files $uri =404; }}", "", NO_NAME),
        ("location / { deny all; }", "", NO_NAME),
    ],
)
def test_an_app_in_a_subfolder_has_no_login_from_the_site_around_it(site, in_location, expected):
    text = f"server {{ listen 443 ssl; {site} {ADDS_SLASH} location ^~ /blog/ {{ {in_location} {TO_BLOG} }} }}"
    files = {"/config/nginx/site-confs/default.conf": text, "/etc/nginx/users": ANNA}
    assert taken_over("lscr.io/linuxserver/swag", files).get("x-ingress") == expected


@pytest.mark.parametrize(("cost", "is_taken"), [("05", True), ("10", True), ("11", False), ("14", False)])
def test_a_login_that_only_caddys_cache_makes_fast_is_neither_taken_nor_left_open(cost, is_taken):
    hashed = f"$2a${cost}${'a' * 53}"
    text = f"blog.lan {{\nbasic_auth {{\nanna {hashed}\n}}\nreverse_proxy blog:8000\n}}"
    proxy, home = household("caddy:2", {"/etc/caddy/Caddyfile": text})
    plan = handover.take_over(proxy, home)
    assert (plan.settings[home.containers[1]]["x-ingress"] != NO_NAME) == is_taken
    assert ("htpasswd" not in plan.outcomes[0].remark) == is_taken


CADDY_LOGIN = f"basic_auth {{\n{ANNA.replace(':', ' ')}\n}}\n"
PASS = "reverse_proxy blog:8000\n"
WILDCARD = "*.example.org {{\n{}@a host blog.example.org\nhandle @a {{\n{}}}\nhandle {{\nabort\n}}\n}}"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"{{\nemail a@b\n}}\nblog.{{$DOMAIN}} {{\nencode gzip # fast\n{PASS}}}", OPEN),
        (f"blog.example.org\n{CADDY_LOGIN}{PASS}", WITH_LOGIN),
        (f"(login) {{\n{CADDY_LOGIN}}}\nhttps://blog.example.org {{\nimport login\n{PASS}}}", WITH_LOGIN),
        ("(to) {\nreverse_proxy {args[0]}\n}\nblog.lan {\nimport to blog:8000\n}", OPEN),
        (WILDCARD.format("", PASS), OPEN),
        (WILDCARD.format(CADDY_LOGIN, PASS), WITH_LOGIN),
        (WILDCARD.format("forward_auth authelia:9091\n", PASS), NO_NAME),
        (f"blog.lan {{\nimport unknown\n{PASS}}}", NO_NAME),
        (f"blog.lan {{\n{CADDY_LOGIN.replace('{', '/admin/* {')}{PASS}}}", NO_NAME),
        (f"blog.lan {{\nhandle /admin/* {{\n{CADDY_LOGIN}}}\n{PASS}}}", NO_NAME),
        ("blog.lan {\n@home remote_ip 10.0.0.0/8\nreverse_proxy @home blog:8000\n}", NO_NAME),
        ("blog.lan {\n@key header X-Key 1\nreverse_proxy @key blog:8000\n}", NO_NAME),
        (f"blog.lan {{\ntls {{\nclient_auth {{\nmode require\n}}\n}}\n{PASS}}}", NO_NAME),
        (f"{{\ndefault_bind 127.0.0.1\n}}\nblog.lan {{\n{PASS}}}", NO_NAME),
        (f"{{\nservers {{\nlistener_wrappers {{\nproxy_protocol\n}}\n}}\n}}\nblog.lan {{\n{PASS}}}", NO_NAME),
        (f"blog.lan:8443 {{\n{PASS}}}", NO_NAME),
        (f"blog.lan/admin* {{\nrespond 403\n}}\nblog.lan {{\n{PASS}}}", NO_NAME),
        (f"blog.lan {{\nhandle /admin* {{\n}}\nhandle {{\n{PASS}}}\n}}", NO_NAME),
        ("blog.lan {\nreverse_proxy blog:8000 {\nheader_up -Remote-User\n}\n}", NO_NAME),
        ("blog.lan {\nreverse_proxy blog:8000 {\nheader_up Host {host}\n}\n}", OPEN),
        (f"blog.lan {{\nhandle_path /blog/* {{\n{PASS}}}\n}}", UNTOUCHED),
    ],
)
def test_caddy(text, expected):
    environment = {"DOMAIN": "example.org"} if "DOMAIN" in text else {}
    settings = taken_over("caddy:2", {"/etc/caddy/Caddyfile": text}, environment=environment)
    assert settings.get("x-ingress") == expected


@pytest.mark.parametrize(
    ("more", "expected"),
    [({}, OPEN), ({"caddy.basic_auth.anna": ANNA[5:]}, WITH_LOGIN), ({"caddy.1_forward_auth": "a:1"}, NO_NAME)],
)
def test_caddy_docker_proxy(more, expected):
    labels = {"caddy": "blog.example.org", "caddy.reverse_proxy": "{{upstreams 8000}}", **more}
    assert taken_over("lucaslorentz/caddy-docker-proxy:2", {}, labels)["x-ingress"] == expected


DYNAMIC = f"""http:
  middlewares:
    login: {{basicAuth: {{users: ['{ANNA}']}}}}
    listed: {{basicAuth: {{usersFile: /users}}}}
    sso: {{forwardAuth: {{address: 'http://authelia'}}}}
    headers: {{headers: {{stsSeconds: 1}}}}
    hosts: {{headers: {{allowedHosts: [a]}}}}
    user: {{headers: {{customRequestHeaders: {{Remote-User: ''}}}}}}
    both: {{chain: {{middlewares: [headers, login]}}}}
"""
OWN_LOGIN = {"traefik.http.middlewares.own.basicauth.users": ANNA}
OWN_LIST = {"traefik.http.middlewares.own.ipallowlist.sourcerange": "10.0.0.0/8"}


@pytest.mark.parametrize(
    ("middlewares", "more", "static", "expected", "keeps_labels"),
    [
        ("", {}, "", OPEN, True),
        ("own", OWN_LOGIN, "", WITH_LOGIN, True),
        ("own", OWN_LIST, "", NO_NAME, True),
        ("headers@file", {}, "", OPEN, False),
        ("login@file", {}, "", WITH_LOGIN, False),
        ("listed@file", {}, "", WITH_LOGIN, False),
        ("both@file", {}, "", WITH_LOGIN, False),
        ("", {}, "login@file", WITH_LOGIN, False),
        ("", {}, "sso@file", NO_NAME, False),
        ("sso@file", {}, "", NO_NAME, False),
        ("hosts@file", {}, "", NO_NAME, False),
        ("", {}, "user@file", NO_NAME, False),
        ("headers@file", {f"{ROUTER}.rule": "Host(`blog.lan`) && Method(`GET`)"}, "", NO_NAME, False),
        ("nowhere@file", {}, "", NO_NAME, False),
        ("", {f"{ROUTER}.entrypoints": "vpn"}, "", NO_NAME, False),
    ],
)
def test_traefik_with_labels(middlewares, more, static, expected, keeps_labels):
    labels = {**LABELS, f"{ROUTER}.middlewares": middlewares, **more}
    command = ["--providers.file.directory=/rules", f"--entryPoints.websecure.http.middlewares={static}"]
    settings = taken_over("traefik:v3", {"/rules/a.yml": DYNAMIC, "/users": ANNA}, labels, command=command)
    assert (settings["x-ingress"], ingress.LABELS_KEY not in settings) == (expected, keeps_labels)


SITES = {
    "nginx": {"/etc/nginx/conf.d/blog.conf": SERVER.format("", "")},
    "caddy": {"/etc/caddy/Caddyfile": f"blog.lan {{\n{PASS}}}"},
    "traefik": {},
}


@pytest.mark.parametrize("program", SITES)
@pytest.mark.parametrize(
    "settings",
    [
        {"ports": [{"published": "80", "target": 80, "host_ip": "127.0.0.1"}]},
        {"ports": [WEB_PORTS[0], {**WEB_PORTS[1], "host_ip": "100.64.0.7"}]},
        {"command": ["sh", "-c", "start"]},
        {"entrypoint": ["/start"]},
        {"build": {"context": "."}},
        {"image": "someone/{}"},
        {"environment": {"DOCKER_MODS": "crowdsec"}},
        {"extra_hosts": ["blog=192.168.1.7"]},
        {"links": ["other:blog"]},
        {"files": {"/docker-entrypoint.d/login.sh": ""}},
    ],
    ids=str,
)
def test_a_proxy_whose_container_is_not_all_understood_gives_no_name(program, settings):
    labels = LABELS if program == "traefik" else {}
    assert taken_over(program, SITES[program], labels, environment={"TZ": "UTC"}, restart="always")["x-ingress"] == OPEN
    settings = dict(settings)
    files = SITES[program] | settings.pop("files", {})
    keys = taken_over(settings.pop("image", "{}").format(program), files, labels, **settings)
    assert keys["x-ingress"] == NO_NAME
    assert (keys.get(ingress.LABELS_KEY) is False) == bool(labels)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("--api.dashboard --providers.docker --entrypoints.web.address :80 --log.level=INFO", OPEN),
        ("--entrypoints.web.address=127.0.0.1:80", NO_NAME),
        ("--entrypoints.web.address=:8000", NO_NAME),
        ("--entrypoints.web.http.tls.options=clients@file", NO_NAME),
        ("--providers.docker.constraints=Label(`a`,`b`)", NO_NAME),
        ("--providers.redis", NO_NAME),
        ("--configFile=/in/the/image.yml", NO_NAME),
    ],
)
def test_traefiks_own_options(options, expected):
    keys = taken_over("traefik", {}, LABELS, command=options.split())
    assert (keys["x-ingress"], ingress.LABELS_KEY in keys) == (expected, expected == NO_NAME)


def test_a_router_without_a_host_name_guards_all_names():
    guard = {"traefik.http.routers.a.rule": "PathPrefix(`/admin`)", "traefik.http.routers.a.service": "noop@internal"}
    keys = taken_over("traefik", {}, LABELS, [container("guard", labels=guard)])
    assert keys == {"x-ingress": NO_NAME, ingress.LABELS_KEY: False}


def multiplying_snippets(content):
    snippets = [f"(s{level}) {{\n" + content.format(f"s{level + 1}") + "}\n" for level in range(9)]
    return "".join(snippets) + "(s9) {\nlog\n}\nblog.lan {\nimport s0 word\n}"


@pytest.mark.parametrize(
    ("image", "path", "text"),
    [
        ("caddy", "/etc/caddy/Caddyfile", "a {\n" * 10_000 + "}\n" * 10_000),
        ("caddy", "/etc/caddy/Caddyfile", multiplying_snippets("import {0}\n" * 30)),
        ("caddy", "/etc/caddy/Caddyfile", multiplying_snippets("import {0} " + "{{args[0]}}" * 30 + "\n")),
        ("nginx", "/etc/nginx/nginx.conf", "a {" * 10_000 + "}" * 10_000),
        ("nginx", "/etc/nginx/nginx.conf", "include nginx.conf;"),
        ("nginx", "/etc/nginx/nginx.conf", "server {" + "location /a { proxy_pass http://blog; }" * 20_000 + "}"),
        ("nginx", "/etc/nginx/nginx.conf", "".join(f"include {number}*;" for number in range(2000))),
        ("traefik", "/traefik.yml", "[" * 10_000),
        ("traefik", "/traefik.toml", "a = " + "[" * 10_000),
    ],
    ids=range(9),
)
def test_a_configuration_past_a_limit_is_refused(image, path, text):
    with pytest.raises(BadInput, match="the limit of"):
        question.require_readable([household(image, {path: text})[0]])


def test_a_container_that_the_old_traefik_ignored_gets_no_route():
    settings = taken_over("traefik", {}, LABELS, command=["--providers.docker.exposedByDefault=false"])
    assert settings == {ingress.LABELS_KEY: False}


def test_traefik_with_one_file_for_everything():
    text = f"""providers: {{file: {{filename: /traefik.yml}}}}\n{DYNAMIC}
  routers: {{blog: {{rule: 'Host(`blog.lan`)', service: blog, middlewares: [login]}}}}
  services: {{blog: {{loadBalancer: {{servers: [url: 'http://blog:8000']}}}}}}"""
    assert taken_over("traefik", {"/traefik.yml": text})["x-ingress"] == WITH_LOGIN


def test_traefik_with_files():
    routers = """[http.routers.blog]\nrule = "Host(`blog.lan`)"\nservice = "blog"\nmiddlewares = ["login"]
        [[http.services.blog.loadBalancer.servers]]\nurl = "http://blog:8000"\n"""
    files = {"/etc/traefik/traefik.yml": "providers: {file: {directory: /rules}}"}
    files |= {"/rules/a.yml": DYNAMIC, "/rules/b.toml": routers}
    assert taken_over("traefik", files)["x-ingress"] == WITH_LOGIN


@pytest.mark.parametrize("service", ["blog", "blog@docker", "in-file@file", "implicit"])
def test_a_login_protects_the_traefik_service_that_its_router_names(service):
    router = {f"{ROUTER}.rule": "Host(`blog.lan`)", f"{ROUTER}.middlewares": "sso@file", f"{ROUTER}.service": service}
    in_file = "http: {services: {in-file: {loadBalancer: {servers: [url: 'http://blog:8000']}}}}"
    files = {"/rules/a.yml": DYNAMIC, "/rules/b.yml": in_file}
    labels = {"traefik.http.services.blog.loadbalancer.server.port": "8000"}
    others = [container("routers", labels=router)]
    settings = taken_over("traefik", files, labels, others, command=["--providers.file.directory=/rules"])
    assert settings.get("x-ingress") == NO_NAME


def test_a_proxy_that_stays_keeps_its_labels_and_the_ingress_offers_no_way_around_its_login():
    proxy, home = household("traefik", {}, {**LABELS, f"{ROUTER}.middlewares": "login@file"})
    files = overrides.keeping(proxy, home, "192.168.1.21").files
    assert files["front"] == {"x-address": "192.168.1.21"}
    assert files["blog"] == {"services": {"main": {"x-ingress": NO_NAME, ingress.LABELS_KEY: False}}}


@pytest.mark.parametrize(
    ("client", "is_tied"),
    [
        ({"environment": {"URL": "https://blog.example.org", "TITLE": "my blog"}}, False),
        ({"environment": {"FEED": "http://blog/feed"}}, True),
        ({"environment": {"SOURCE": "blog"}}, True),
        ({"command": ["--from=blog:8000"]}, True),
        ({"files": {"/app/settings.yaml": "feed:\n  host: blog\n"}}, True),
    ],
)
def test_the_network_of_a_replaced_proxy_ties_only_apps_that_name_each_other(client, is_tied):
    others = [container("reader", **client), container("wiki")]
    result = overrides.replacing(*household("traefik", {}, others=others))
    assert result.dropped == "front"
    untied = {name for name, file in result.files.items() if "networks" in file}
    assert untied == ({"wiki"} if is_tied else {"blog", "reader", "wiki"})


# -- one project, read by the real Compose -------------------------------------------------------------------

ONE_FILE = f"""
services:
  traefik: {{image: 'traefik:v3', ports: ['80:80', '443:443'], volumes: ['certificates:/acme']}}
  blog: {{image: blog, depends_on: [traefik], labels: {LABELS}}}
  admin:
    image: admin
    ports: ['8082:80']
    labels: {{traefik.http.routers.a.rule: 'Host(`a.example.org`)', traefik.http.routers.a.middlewares: login@file}}
volumes: {{certificates: {{}}}}
"""


@pytest.fixture
def load(tmp_path):
    def load(text, **files):
        files = {"compose.yaml": text, **files}
        for name, content in files.items():
            (tmp_path / name).write_text(content)
        return compose.load([tmp_path / name for name in files if name.endswith(".yaml")], "home", environment={})

    return load


def named_services(project):
    """Return the services that the ingress serves, or to which `deploy` may give a name."""
    plan = names.plan_name(project, names.NameFacts())
    routed = {name for name in project.services if ingress.is_routed(plan.project, name)}
    return routed | {candidate.service for candidate in plan.candidates}


def test_the_question_needs_a_terminal_and_the_ingress_then_gets_the_labels(load, monkeypatch):
    project = load(ONE_FILE)
    with pytest.raises(question.Undecided) as undecided:
        question.settle(project, "", {}, "")
    with pytest.raises(BadInput, match="--proxy ADDRESS"):
        undecided.value.ask(Session())
    assert question.settle(project, "", {}, "", is_decided=True).project.services.keys() == project.services.keys()

    stdin = io.StringIO("yes\ningress\n")
    stdin.isatty = lambda: True
    monkeypatch.setattr(sys, "stdin", stdin)
    outcome = question.settle(project, undecided.value.ask(Session()), {}, "")
    project = outcome.project
    assert (sorted(project.services), project.model["volumes"]) == (["admin", "blog"], {})
    assert ingress.traefik_labels(project, "blog") == LABELS
    guarded = question.guard_logins(outcome, {}, "")
    assert named_services(guarded.project) == {"blog"}
    assert "admin" in "".join(guarded.warnings)
    assert compose.converted_problems(app.convert(project).version.to_text()) == []


def test_the_nodes_address_is_the_default_answer(load, monkeypatch):
    with pytest.raises(question.Undecided, match="reverse proxy") as undecided:
        question.settle(load(ONE_FILE), "", {}, "", default="192.168.1.11")
    with pytest.raises(BadInput):
        undecided.value.ask(Session())
    assert undecided.value.ask(Session(yes=True)) == "192.168.1.11"

    stdin = io.StringIO("\n")
    stdin.isatty = lambda: True
    monkeypatch.setattr(sys, "stdin", stdin)
    assert undecided.value.ask(Session()) == "192.168.1.11"


def test_a_proxy_that_an_import_has_left_on_its_node_stays_without_a_question(load):
    project = load(ONE_FILE)
    containers = [ProjectService(project, name) for name in project.services]
    override = overrides.keeping_on_node(*recognition.find(containers), Household(containers)).files["home"]
    project = load(ONE_FILE, **{"import.yaml": compose_file.dumps(override)})
    assert not project.address
    assert question.guard_logins(question.settle(project, "", {}, ""), {}, "").keeps_ports


def test_a_proxy_at_its_own_address_keeps_its_ports_beside_a_named_service(load):
    text = ONE_FILE.replace("image: blog,", "image: blog, x-ingress: {name: blog, port: 80},")
    project = question.settle(load(f"{text}x-address: 192.168.1.21"), "", {}, "").project
    plan = names.plan_name(project, names.NameFacts(keeps_ingress_ports=question.keeps_ports(project)))
    assert len(plan.project.services["traefik"]["ports"]) == 2
    assert named_services(plan.project) == {"blog"}


def test_the_overrides_of_an_import_mean_the_same_to_compose(load):
    text = ONE_FILE + "networks: {default: {name: proxy, external: true}}"
    project = load(text)
    containers = [ProjectService(project, name) for name in project.services]
    override = overrides.replacing(*recognition.find(containers), Household(containers)).files["home"]
    project = load(text, **{"import.yaml": compose_file.dumps(override)})
    assert (sorted(project.services), named_services(project)) == (["admin", "blog"], {"blog"})
    assert project.services["admin"]["x-ingress"] == NO_NAME
    assert project.model["networks"] == {"default": {"name": "home_default"}}


@pytest.mark.parametrize(
    ("text", "is_proxy"),
    [
        ("server { listen 80; server_name shop.lan; root /www; }", False),
        ("server { listen 80; server_name shop.lan; location / { proxy_pass http://php:8000; } }", False),
        (SERVER.format("", ""), True),
    ],
)
def test_a_web_server_for_its_own_app_is_no_proxy(load, text, is_proxy):
    web = {"image": "nginx", "ports": ["80:80"], "volumes": ["./site.conf:/etc/nginx/conf.d/site.conf:ro"]}
    project = load(yaml.safe_dump({"services": {"web": web, "php": {"image": "php"}}}), **{"site.conf": text})
    assert ("web" not in question.settle(project, "ingress", {}, "").project.services) == is_proxy


def test_the_ingress_replaces_no_proxy_that_cannot_be_read(load):
    web = {"image": "caddy", "ports": ["80:80"], "volumes": ["./Caddyfile:/etc/caddy/Caddyfile:ro"]}
    project = load(yaml.safe_dump({"services": {"web": web, "php": {"image": "php"}}}), Caddyfile="#" * 3_000_000)
    with pytest.raises(BadInput, match="the limit of"):
        question.settle(project, "ingress", {}, "")


def labelled(**labels):
    return container("blog", image="blog", labels={**LABELS, **labels}, ports=[{"published": "81", "target": 80}])


@pytest.mark.parametrize(
    ("middleware", "defined", "keeps_labels"),
    [("login@file", {}, False), ("own@docker", {}, False), ("own@docker", OWN_LOGIN, True)],
)
def test_an_app_with_a_login_in_its_labels_gets_no_automatic_name(middleware, defined, keeps_labels):
    project = labelled(**{f"{ROUTER}.middlewares": middleware}).project
    assert names.plan_name(project, names.NameFacts()).candidates
    other = AppRecord(0, 0, version=SimpleNamespace(services={}), routes=AppRoutes(defined))
    outcome = question.guard_logins(question.Outcome(project), {"other": other}, "")
    guarded = outcome.project
    assert not names.plan_name(guarded, names.NameFacts()).candidates
    assert bool(ingress.traefik_labels(guarded, "main")) == keeps_labels
    assert guarded.services["main"]["labels"] == project.services["main"]["labels"]
    assert outcome.warnings


@pytest.mark.parametrize(("network", "keeps_labels"), [("proxy", False), ("another", True)])
def test_labels_on_the_network_of_the_owners_traefik_are_left_to_it(network, keeps_labels):
    version = SimpleNamespace(services={"main": {"image": "traefik:v3@sha256:1"}}, names=lambda _: {network})
    records = {"front": AppRecord(0, 0, version=version)}
    guarded = question.guard_logins(question.Outcome(labelled().project), records, "").project
    assert bool(ingress.traefik_labels(guarded, "main")) == keeps_labels


@pytest.mark.parametrize("users", ["", "anna", "anna:plain", f"{ANNA},", [ANNA], None])
def test_a_login_without_usable_hashes_is_refused(users):
    assert not routes.problem(WITH_LOGIN[0])
    assert routes.problem({**OPEN[0], "basic_auth": users})


# -- the URLs of a proxy that stays --------------------------------------------------------------------------

CONF = "/etc/nginx/conf.d/blog.conf"
PLAIN = SERVER.format("", "")
WITH_TLS = PLAIN.replace("listen 80", "listen 443 ssl")
CADDY_SITE = "blog.example.org {\n reverse_proxy blog:8000\n}"


@pytest.mark.parametrize(
    ("image", "settings", "expected"),
    [
        ("nginx", {"files": {CONF: PLAIN}}, "http"),
        ("nginx", {"files": {CONF: PLAIN + WITH_TLS}}, "https"),
        ("nginx", {"files": {CONF: SERVER.format("auth_request /check;", "")}}, "http"),
        ("nginx", {"files": {CONF: PLAIN.replace("blog:8000", "192.168.1.5:8081")}}, "http"),
        ("nginx", {"files": {CONF: WITH_TLS}, "ports": WEB_PORTS[:1]}, ""),
        ("nginx", {"files": {CONF: PLAIN.replace("listen 80", "listen 8080")}}, ""),
        ("nginx", {"files": {CONF: PLAIN.replace("location /", "location /blog")}}, ""),
        ("nginx", {"files": {CONF: PLAIN.replace("blog.example", "*.example")}}, ""),
        (
            "swag",
            {"files": {CONF: WITH_TLS.replace("example.org", "*")}, "environment": {"URL": "example.org"}},
            "https",
        ),
        ("swag", {"files": {CONF: WITH_TLS.replace("example.org", "*")}}, ""),
        ("caddy", {"files": {"/etc/caddy/Caddyfile": CADDY_SITE}}, "https"),
        ("caddy", {"files": {"/etc/caddy/Caddyfile": f"http://{CADDY_SITE}"}}, "http"),
        ("traefik", {"files": {}, "labels": LABELS}, "http"),
        ("traefik", {"files": {}, "labels": {**LABELS, f"{ROUTER}.tls.certresolver": "le"}}, "https"),
        ("traefik", {"files": {}, "labels": LABELS, "command": ["--entrypoints.websecure.http.tls=true"]}, "https"),
    ],
)
def test_a_kept_proxys_url_has_the_scheme_that_it_serves(image, settings, expected):
    _, home = household(image, **settings)
    value = {"app": "front", "urls": [f"{expected}://blog.example.org"]}
    assert served.find(home).values == ({home.containers[1]: value} if expected else {})


BEHIND_CADDY = """
services:
  caddy: {image: caddy, ports: ['443:443'], volumes: ['./Caddyfile:/etc/caddy/Caddyfile:ro']}
  blog: {image: blog, KEY}
"""


@pytest.mark.parametrize(
    ("key", "expected"),
    [
        ("", [("https://blog.example.org", "blog", "home")]),
        ("x-behind-proxy: none", []),
        ("x-behind-proxy: {app: front, urls: ['http://a.lan/blog']}", [("http://a.lan/blog", "blog", "front")]),
    ],
)
def test_deploy_reads_the_urls_unless_the_owner_has_written_them(load, key, expected):
    project = load(BEHIND_CADDY.replace("KEY", key), Caddyfile=f"{CADDY_SITE}\n{CADDY_SITE.replace('blog', 'wiki')}")
    urls, (note,) = question.proxied_urls(project, [])
    assert [(item.url, item.service, item.proxy) for item in urls] == expected
    assert "https://wiki.example.org" in note
    assert not list(behind_proxy.problems(project, is_stack=False))


@pytest.mark.parametrize(
    "value",
    [
        "https://a.lan",
        {"app": "front"},
        {"app": "../front", "urls": []},
        {"app": "front", "urls": "https://a.lan"},
        *(
            {"app": "front", "urls": [url]}
            for url in ("https://a.lan:8443", "http://192.0.2.7", "http://a,b", "a.lan", 1)
        ),
    ],
    ids=str,
)
def test_a_url_can_name_neither_an_address_nor_a_port(value):
    project = container("blog", **{behind_proxy.KEY: value}).project
    assert list(behind_proxy.problems(project, is_stack=False))
    assert behind_proxy.urls(project, {}) == []


@pytest.mark.parametrize(("url", "may_be_secret"), [("https://blog.example.org", False), ("https://a:b@c.lan", True)])
def test_the_urls_do_not_keep_an_override_out_of_git(url, may_be_secret):
    text = yaml.safe_dump({"services": {"web": {behind_proxy.KEY: {"app": "front", "urls": [url]}}}})
    assert literal_values.are_in(text.encode()) == may_be_secret
