"""`rpiomega up` gives a new board exactly the packages that its states would install, with the same precautions."""

import re
import shutil
from pathlib import Path

import formula_minion
import pytest
import salt.loader
import yaml

from rpiomega.setup import packages
from rpiomega.site.load import parse

NODES = {
    "pi1": {"address": "192.168.1.11", "roles": ["master", "manager"]},
    "pi2": {"address": "192.168.1.12", "roles": ["manager"]},
    "pi3": {"address": "192.168.1.13", "roles": ["manager"]},
    "pi4": {"address": "192.168.1.14"},
}
EVERYTHING = {
    "ingress": {"address": "192.168.1.9"},
    "backup": {"disk": "/mnt/usb"},
    "monitoring": {"alerts": {"ntfy": "ntfy-url"}},
    "replication": {"size": "1G"},
}
SMALL_BOARD = {"nodes": {"pi1": NODES["pi1"]}, "monitoring": {"history": False, "alerts": {"ntfy": "ntfy-url"}}}
SECRETS = {"backup": {"server": {}}, "alerts": {}}
# Docker depends on it.
IMPLIED = {"nftables"}
# Installed only on a board without another NTP client, and on one with Wi-Fi. The boards' images have both.
DEPENDS_ON_THE_BOARD = {"systemd-timesyncd", "iw"}


def site_with(settings):
    settings = {"cluster": "omega", "nodes": NODES, **settings}
    return parse(yaml.safe_dump({"rpiomega": settings}), Path("site.sls"), files=False), settings


@pytest.fixture(scope="module")
def highstate(tmp_path_factory, machine_grains):
    """highstate(settings, node, deputy) returns the chunks of a blank board with Debian 13."""
    root = tmp_path_factory.mktemp("minion")
    shutil.copytree(formula_minion.ROOT / "salt", root / "salt", ignore=shutil.ignore_patterns("_*"))
    # The probes at render time would otherwise look at this machine.
    for path in [*root.rglob("*.sls"), *root.rglob("*.jinja")]:
        text = re.sub(r"salt\['file\.\w+_exists'\]", "{}.get", path.read_text())
        path.write_text(text.replace("'docker compose version'", "'false'"))

    def highstate(settings, name, deputy):
        opts = formula_minion.options(root)
        debian = {"os": "Debian", "oscodename": "trixie"}
        opts.update(id=name, grains={**machine_grains, **debian, "id": name}, file_roots={"base": [str(root / "salt")]})
        opts["pillar"] = {"rpiomega": settings, "rpiomega_secrets": SECRETS, "rpiomega_deputy": deputy}
        chunks = salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))["state.show_lowstate"]()
        assert all(isinstance(chunk, dict) for chunk in chunks), chunks
        return chunks

    return highstate


def installed_by(chunks):
    names = set()
    for chunk in chunks:
        function = f"{chunk['state']}.{chunk['fun']}"
        if function == "pkg.installed":
            names.update(chunk.get("pkgs", [chunk["name"]]))
        elif function == "docker_engine.installed":
            names.update(chunk["packages"])
        elif function == "backup.restic_installed":
            names.add("restic")
    return names - IMPLIED - DEPENDS_ON_THE_BOARD


@pytest.mark.parametrize(
    ("settings", "name"),
    [
        ({}, "pi1"),
        ({"swarm": {"enabled": False}, "upgrades": {"security": False}}, "pi1"),
        (EVERYTHING, "pi1"),
        (EVERYTHING, "pi2"),
        (EVERYTHING, "pi4"),
        (SMALL_BOARD, "pi1"),
    ],
    ids=["plain", "no swarm or updates", "master", "deputy", "worker", "small board"],
)
def test_the_selection_is_that_of_the_states(highstate, settings, name):
    site, settings = site_with(settings)
    chunks = highstate(settings, name, site.monitoring_deputy)
    selected = packages.preinstall(site, site.nodes[name])
    assert {*selected.packages, *selected.docker.packages} == installed_by(chunks)

    drop_ins = {chunk["name"] for chunk in chunks if chunk.get("source") == "salt://packages/files/unused-unit.conf"}
    if site.upgrades.security:
        drop_ins |= {chunk["name"] for chunk in chunks if chunk["__id__"] == "upgrades.config"}
    assert {drop_in.path for drop_in in selected.drop_ins.values()} == drop_ins
    (repository,) = (chunk for chunk in chunks if chunk["__id__"] == "docker.repository")
    assert selected.docker.uris["trixie"] == repository["uri"]


def test_no_state_trusts_the_package_lists_of_a_blank_board(highstate):
    """Salt judges them by the mtime of their directory, which is recent if the board's clock is that of its image."""
    site, settings = site_with(EVERYTHING)
    chunks = highstate(settings, "pi4", site.monitoring_deputy)
    before_docker = chunks[: [chunk["__id__"] for chunk in chunks].index("docker.repository")]
    trusting = [chunk for chunk in chunks if "cache_valid_time" in chunk]
    assert "upgrades.package" in [chunk["__id__"] for chunk in trusting]
    assert [chunk["__id__"] for chunk in trusting if chunk in before_docker] == []


def test_the_sites_own_packages_are_left_to_their_state_which_starts_their_daemons():
    site, _ = site_with({**EVERYTHING, "packages": {"extra": ["haproxy"], "roles": {"master": ["prometheus"]}}})
    selected = packages.preinstall(site, site.master)
    assert not {"haproxy", "prometheus"} & {*selected.packages, *selected.drop_ins}


def test_a_site_with_a_package_cache_downloads_through_it_and_debians_docker_is_left_to_its_state():
    site, _ = site_with({"cache": {"packages": True}})
    assert packages.preinstall(site, site.master) is None
    site, _ = site_with({"docker": {"source": "distribution"}})
    assert packages.preinstall(site, site.master).docker is None
