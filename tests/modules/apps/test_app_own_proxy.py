"""`import` and `deploy` read the owner's proxy on a real engine. The site has no ingress, so these are dry runs.

HAProxy stands in for the programs in the images of nginx and of the apps: it gives fixed answers.
"""

import os

import app_site
import pytest
import tiny_image
import yaml
from app_project import Project

HAPROXY = "/usr/sbin/haproxy"
pytestmark = [pytest.mark.long, pytest.mark.skipif(not os.path.exists(HAPROXY), reason="needs the package haproxy")]

SERVERS = """
server { listen 80; server_name blog.example.org; auth_basic on; auth_basic_user_file conf.d/users;
    location / { proxy_pass http://blog:8000; } }
server { listen 80; server_name wiki.example.org; location / { auth_request /sso; proxy_pass http://wiki; } }
server { listen 80; server_name shop.example.org; location / { proxy_pass http://shop:8000; } }
server { listen 80; server_name news.example.org; location / { proxy_pass http://news:8000; } }
"""
# The login of `news` is in none of the proxy's files.
ANSWERS = """
global
    maxconn 50
frontend all
    mode http
    timeout client 5s
    bind :80
    bind :8000
    http-request auth if { dst_port 80 } { hdr(host) blog.example.org news.example.org }
    http-request return status 200 content-type text/html string <title>Home</title>
"""
HASH = "$apr1$abcdefgh$0123456789abcdefghijk."


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1"], tmp_path_factory.mktemp("workstation")) as site:
        settings = yaml.safe_load(site.file.read_text())
        site.subnet = site.master.daemon.address.rpartition(".")[0]
        settings["rpiomega"]["ingress"] = {"address": f"{site.subnet}.200"}
        site.file.write_text(yaml.safe_dump(settings))
        yield site


def start_plain(site, name, image="app:1", volumes=(), **settings):
    """Start a project under plain Compose, on the network `proxy`."""
    volumes = ["./answers:/answers:ro", *volumes]
    service = {"image": image, "container_name": name, "networks": ["proxy"], "volumes": volumes, **settings}
    content = {"services": {"main": service}, "networks": {"proxy": {"external": True}}}
    site.master.run(f"mkdir -p /srv/{name}; cat > /srv/{name}/answers", ANSWERS)
    site.master.run(f"cd /srv/{name}; cat > compose.yaml; docker compose up -d", yaml.dump(content))


def test_import_asks_about_the_proxy_and_shows_both_answers(site):
    files = tiny_image.root(bin_haproxy=HAPROXY)
    for name in ("nginx", "app"):
        changes = ['CMD ["/bin/haproxy", "-f", "/answers"]']
        site.master.docker.import_image_from_data(files, repository=name, tag="1", changes=changes)
    site.master.run("docker network create proxy; mkdir -p /srv/front/conf.d")
    site.master.path("/srv/front/conf.d/sites.conf").write_text(SERVERS)
    site.master.path("/srv/front/conf.d/users").write_text(f"anna:{HASH}\n")
    start_plain(site, "front", "nginx:1", ["./conf.d:/etc/nginx/conf.d:ro"], ports=["80:80"])
    for name in ("blog", "shop"):
        start_plain(site, name)
    start_plain(site, "wiki", ports=["8082:80"])
    start_plain(site, "news", ports=["8083:8000"])

    assert "--proxy" in site.rpiomega("import", "pi1", "--dry-run", code=2).output
    own = site.master.daemon.address
    for options, answer in ((["--yes"], None), ([f"--proxy={own}"], None), ([], "")):
        in_place = site.rpiomega("import", "pi1", "--dry-run", *options, answer=answer).output
        assert f"keeps its routes and its ports, at {own}" in in_place
        assert "front.local" not in in_place
        assert "address:" not in in_place
    assert not (site.folder / "apps").exists()

    replaced = site.rpiomega("import", "pi1", "--dry-run", answer="ingress").output
    assert [name for name in ("blog", "shop", "wiki", "news") if f"{name}.local" in replaced] == ["blog", "shop"]
    assert "network:proxy" not in replaced
    assert HASH not in replaced

    kept = site.rpiomega("import", "pi1", "blog", "--dry-run", "--proxy", f"{site.subnet}.201").output
    assert "network:proxy" in kept
    assert "blog.local" not in kept

    site.master.run("docker kill front")
    assert ".local" not in site.rpiomega("import", "pi1", "--dry-run", "--proxy=ingress").output

    site.master.run("docker rm front; docker run -d --network proxy -p 80:80 -v /srv/front/answers:/answers nginx:1")
    assert ".local" not in site.rpiomega("import", "pi1", "--dry-run", "--proxy=ingress").output


def test_deploy_asks_about_a_traefik_in_the_same_file(site):
    app = Project(site, "home")
    site.registry.publish("traefik")
    del app.main["network_mode"]
    app.main["expose"] = ["8000"]
    app.main["labels"] = {"traefik.http.routers.a.rule": "Host(`notes.example.org`)"}
    app.compose["services"]["front"] = {"image": f"{site.registry.host}/traefik", "ports": ["80:80"]}

    assert "--proxy" in app.deploy("--yes", code=2).output
    assert "serve https://notes.local" in app.deploy("--dry-run", "--proxy=ingress").output
    assert "would serve" not in app.deploy("--dry-run", f"--proxy={site.subnet}.202").output

    own = site.master.daemon.address
    site.master.run("docker ps --quiet --filter publish=80 | xargs --no-run-if-empty docker kill")
    for options in ([f"--proxy={own}"], ["--node=pi1", "--yes"]):
        kept = app.deploy("--dry-run", *options).output
        assert "+ service front" in kept
        assert not any(text in kept for text in ("replaces port", "~ address", "would serve", "refused"))
    assert "--ingress none" in app.deploy("--dry-run", f"--proxy={own}", "--ingress=front", code=2).output
