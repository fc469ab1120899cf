"""What an import asks of a registry, and what it refuses before it stops an original."""

import app_site
import pytest
import yaml

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1"], tmp_path_factory.mktemp("workstation"), strangers=["old"]) as site:
        yield site


def start_original(site, name, architecture=""):
    site.registry.publish(name, architecture, Labels={"app": name})
    service = {
        "image": f"{site.registry.host}/{name}",
        "command": ["/usr/bin/sleep", "infinity"],
        "stop_signal": "SIGKILL",
        "restart": "always",
        "volumes": ["/usr/bin:/usr/bin:ro", "/usr/lib:/usr/lib:ro", "./data:/data"],
    }
    script = f"mkdir -p /srv/{name}/data; cd /srv/{name}; cat > compose.yaml; docker compose up --detach"
    site.strangers["old"].run(script, yaml.safe_dump({"services": {"main": service}}))
    site.registry.pulls.clear()


def bring_in(site, name, *options, code=0):
    address = site.strangers["old"].daemon.address
    return site.rpiomega("import", address, name, "--yes", "--allow=all", *options, code=code).output


def test_a_dry_run_and_the_import_cost_one_pull_and_a_refusal_is_named(site):
    start_original(site, "counted")
    for status in (429, 403, 503):
        site.registry.failures["counted"] = status
        output = bring_in(site, "counted", "--dry-run", code=1)
        assert f"HTTP {status}" in output
        assert "push it" not in output
    site.registry.failures.clear()

    bring_in(site, "counted", "--dry-run")
    assert site.registry.pulls["counted"] == 0
    bring_in(site, "counted")
    assert site.registry.pulls["counted"] == 1
    assert site.master.docker.inspect_container("counted-main-1")["State"]["Running"]


def test_the_original_of_an_image_for_another_architecture_is_not_stopped(site):
    start_original(site, "foreign", "s390x")
    before = site.strangers["old"].docker.inspect_container("foreign-main-1")["State"]
    assert "s390x" in bring_in(site, "foreign", code=1)
    assert site.strangers["old"].docker.inspect_container("foreign-main-1")["State"] == before


def test_a_device_file_is_refused_in_the_dry_run(site):
    start_original(site, "unbound")
    site.strangers["old"].run("mknod /srv/unbound/data/null c 1 3")
    assert "mknod" in bring_in(site, "unbound", "--dry-run", code=1)
