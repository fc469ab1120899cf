"""Checks of the state `image_cache`, and its use by the Docker Engine of every node."""

import pytest

from rpiomega.health.verify.suite.desired import image_cache_url


@pytest.fixture
def url(site):
    """The URL of the master's image cache."""
    if not site["cache"]["images"]:
        pytest.skip("the site has cache.images: false")
    return image_cache_url(site)


def test_the_image_cache_is_the_first_mirror(docker_info, url):
    mirrors = docker_info["RegistryConfig"]["Mirrors"] or ["none"]
    assert mirrors[0].rstrip("/") == url, f"the first mirror is {mirrors[0]}"


@pytest.mark.hint("on the master: sudo journalctl -u docker-registry; it exits if its upstream registry is unreachable")
def test_the_image_cache_responds(host, node, site, url):
    if "master" not in node["roles"]:
        pytest.skip("only the master has the image cache")
    if not site["cache"]["image"]:
        assert host.service("docker-registry").is_enabled, "docker-registry is not enabled"
    script = f"import urllib.request as r; print(r.urlopen('{url}/v2/', timeout=60).status)"
    result = host.run("python3 -I -c %s", script)
    assert result.stdout.strip() == "200", f"{url} returns {(result.stderr.strip() or 'nothing').splitlines()[-1]}"
