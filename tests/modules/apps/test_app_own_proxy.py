"""`import` and `deploy` read the owner's proxy on a real engine. The site has no ingress, so these are dry runs."""

import app_site
import pytest
import yaml
from app_project import Project

pytestmark = pytest.mark.long

SERVERS = """
server { listen 80; server_name blog.example.org; auth_basic on; auth_basic_user_file conf.d/users;
    location / { proxy_pass http://blog:8000; } }
server { listen 80; server_name wiki.example.org; location / { auth_request /sso; proxy_pass http://wiki; } }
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


def start_plain(site, name, **settings):
    """Start a project under plain Compose, on the network `proxy`."""
    project = Project(site, name)
    service = project.service("sleep infinity & wait", container_name=name, networks=["proxy"], **settings)
    del service["network_mode"]
    content = {"services": {"main": service}, "volumes": {"data": {}}, "networks": {"proxy": {"external": True}}}
    site.master.run(
        f"mkdir -p /srv/{name}; cd /srv/{name}; cat > compose.yaml; docker compose up -d", yaml.dump(content)
    )


def test_import_asks_about_the_proxy_and_shows_both_answers(site):
    site.master.run("docker network create proxy; mkdir -p /srv/front/conf.d")
    site.master.path("/srv/front/conf.d/sites.conf").write_text(SERVERS)
    site.master.path("/srv/front/conf.d/users").write_text(f"anna:{HASH}\n")
    start_plain(site, "front", ports=["80:80"], volumes=["./conf.d:/etc/nginx/conf.d:ro"])
    start_plain(site, "blog")
    start_plain(site, "wiki", ports=["8082:80"])

    assert "--proxy" in site.rpiomega("import", "pi1", "--yes", "--allow=all", code=2).output
    assert not (site.folder / "apps").exists()

    replaced = site.rpiomega("import", "pi1", "--dry-run", answer="ingress").output
    assert "https://blog.local" in replaced
    assert "wiki.local" not in replaced
    assert "network:proxy" not in replaced
    assert HASH not in replaced

    kept = site.rpiomega("import", "pi1", "blog", "--dry-run", "--proxy", f"{site.subnet}.201").output
    assert "network:proxy" in kept
    assert "blog.local" not in kept

    site.master.run("docker kill front")  # its login still counts
    assert "https://blog.local" in site.rpiomega("import", "pi1", "--dry-run", "--proxy=ingress").output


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
