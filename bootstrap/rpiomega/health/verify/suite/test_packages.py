"""Checks of the state `packages`."""

import pytest

PROXY = "/usr/local/lib/rpiomega/apt-cache-proxy"


@pytest.fixture
def cache(site):
    """The address of the master's package cache."""
    if not site["cache"]["packages"]:
        pytest.skip("the site has cache.packages: false")
    master = next(entry for entry in site["nodes"].values() if "master" in entry["roles"])
    return f"http://{master['address']}:{site['cache']['packages_port']}"


def test_all_configured_packages_are_installed(host, site, node):
    expected = site["packages"]["development"] + site["packages"]["extra"] + node["packages"]
    for role in node["roles"]:
        expected = expected + site["packages"]["roles"].get(role, [])
    missing = [package for package in expected if not host.package(package).is_installed]
    assert missing == [], f"not installed: {', '.join(missing)}"


def test_apt_detects_the_package_cache(host, cache):
    actual = host.check_output("apt-config dump Acquire::http::Proxy-Auto-Detect")
    assert f'"{PROXY}"' in actual, "Acquire::http::Proxy-Auto-Detect is not set"
    result = host.run(f"{PROXY} http://deb.debian.org/")
    # Without an answer apt works without the cache. The check of the master reports that the cache is broken.
    assert result.rc == 0, f"{PROXY} exited with {result.rc}, which apt treats as an error"
    assert result.stdout.strip() in ("", cache), f"{PROXY} prints {result.stdout.strip()}"


@pytest.mark.hint("on the master: sudo systemctl restart apt-cacher-ng")
def test_the_package_cache_responds(host, node, cache):
    if "master" not in node["roles"]:
        pytest.skip("only the master has the cache")
    assert host.service("apt-cacher-ng").is_enabled, "apt-cacher-ng is not enabled"
    assert host.check_output(PROXY) == cache, f"no response from {cache}"
