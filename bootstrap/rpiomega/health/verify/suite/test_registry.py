"""Checks of the state `registry`, and its use by the Docker Engine of every node."""

import pytest

from rpiomega.health.verify.suite.desired import registry_url


@pytest.fixture
def registry(site):
    """The address of the master's registry."""
    if not site["cache"]["images"]:
        pytest.skip("the site has cache.images: false")
    return registry_url(site)


def test_the_registry_is_the_first_mirror(docker_info, registry):
    mirrors = docker_info["RegistryConfig"]["Mirrors"] or ["none"]
    assert mirrors[0].rstrip("/") == registry, f"the first mirror is {mirrors[0]}"


@pytest.mark.hint("on the master: sudo journalctl -u docker-registry; it exits if its upstream registry is unreachable")
def test_the_registry_responds(host, node, site, registry):
    if "master" not in node["roles"]:
        pytest.skip("only the master has the registry")
    if not site["cache"]["image"]:
        assert host.service("docker-registry").is_enabled, "docker-registry is not enabled"
    script = f"import urllib.request as r; print(r.urlopen('{registry}/v2/', timeout=60).status)"
    result = host.run("python3 -c %s", script)
    assert result.stdout.strip() == "200", f"{registry} returns {(result.stderr.strip() or 'nothing').splitlines()[-1]}"
