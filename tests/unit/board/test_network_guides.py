"""The projects of docs/how-to/popular-apps.md and names.md can be deployed as these guides say.

tests/lab/test_app_address_lab.py runs dnsmasq and a WireGuard server.
"""

import dataclasses
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from omega.system import files
from rpiomega import site as sites
from rpiomega.apps import replication
from rpiomega.apps.project import app, compose, ingress, permissions

ROOT = Path(__file__).parents[3]
SITE = """\
rpiomega:
  cluster: home
  network: {gateway: 192.168.1.1}
  nodes:
    a: {address: 192.168.1.11, roles: [master, manager]}
    b: {address: 192.168.1.12, roles: [manager]}
    c: {address: 192.168.1.13, roles: [manager]}
  ingress: {address: 192.168.1.20}
  replication: {size: 8G}
"""
# What the Compose file of wg-easy 15 asks of a node: github.com/wg-easy/wg-easy.
WG_EASY = {
    "services": {
        "wg-easy": {
            "image": "wg-easy:15",
            "container_name": "wg-easy",
            "cap_add": ["NET_ADMIN", "SYS_MODULE"],
            "ports": ["51820:51820/udp", "51821:51821/tcp"],
            "volumes": ["keys:/etc/wireguard", "/lib/modules:/lib/modules:ro"],
            "sysctls": ["net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"],
            "networks": {"wg": {"ipv4_address": "10.42.42.42"}},
        }
    },
    "volumes": {"keys": {}},
    "networks": {
        "wg": {"enable_ipv6": True, "ipam": {"config": [{"subnet": "10.42.42.0/24"}, {"subnet": "fdcc:ad94::/64"}]}}
    },
}
WG_EASY_OVERRIDE = ROOT / "examples/vpn/compose.override.yaml"


def load(folder):
    return compose.load([folder / "compose.yaml"], environment={"PATH": os.environ["PATH"]})


def assert_deploys_replicated(project, guide, heading):
    """Assert that a project may be replicated, and wants exactly the permissions that a guide's section allows."""
    site_file = project.folder / "site.sls"
    site_file.write_text(SITE)
    site = sites.load(site_file)
    conversion = app.convert(project)
    version = dataclasses.replace(conversion.version, replicate="auto")
    assert conversion.problems == []
    assert list(ingress.problems(project, {})) == []
    assert list(replication.problems(site, version, None)) == []

    text = (ROOT / "docs/how-to" / guide).read_text()
    section = re.split(r"\n##+ ", re.split(rf"\n##+ {heading}\n", text)[1])[0]
    wanted = permissions.wanted(project, conversion.compose, site, False, {})
    assert set(wanted) == set(re.findall(r"--allow=(\S+)", section))


@pytest.mark.parametrize(
    ("example", "guide", "heading"),
    [
        ("pihole-replicated", "popular-apps.md", "Pi-hole for DNS and DHCP"),
        ("dnsmasq", "popular-apps.md", "dnsmasq"),
        ("tailscale", "names.md", "Tailscale"),
    ],
)
def test_an_example_can_be_replicated_with_the_permissions_of_its_guide(example, guide, heading, tmp_path):
    folder = shutil.copytree(ROOT / "examples" / example, tmp_path / example)
    template = folder / ".env.example"
    if template.exists():
        (folder / ".env").write_text(template.read_text().replace("=\n", "=filled-in\n"))
    assert_deploys_replicated(load(folder), guide, heading)


def test_wg_easy_can_be_replicated_with_our_override_and_its_page_gets_the_name(tmp_path):
    (tmp_path / "compose.yaml").write_text(yaml.safe_dump(WG_EASY))
    paths = [tmp_path / "compose.yaml", WG_EASY_OVERRIDE]
    project = compose.load(paths, name="vpn", environment={"PATH": os.environ["PATH"]})
    assert_deploys_replicated(project, "names.md", "WireGuard")
    assert [route["name"] for route in ingress.Routes(project, {}).extension] == ["vpn"]


def test_wg_easy_starts_with_iptables_nft(tmp_path):
    (tmp_path / "sbin").mkdir()
    for program in ("iptables", "ip6tables"):
        (tmp_path / "sbin" / program).symlink_to(f"{program}-legacy")
        (tmp_path / "sbin" / f"{program}-nft").write_text(f"{program} with nf_tables\n")
    files.write(str(tmp_path / "bin/dumb-init"), "#!/bin/sh\ncat sbin/iptables sbin/ip6tables\n", 0o755)
    *shell, script = yaml.safe_load(WG_EASY_OVERRIDE.read_text())["services"]["wg-easy"]["command"]
    script = script.replace("$$", "$").replace("/usr/", f"{tmp_path}/")
    output = subprocess.check_output([*shell, script], cwd=tmp_path, text=True)
    assert output.splitlines() == ["iptables with nf_tables", "ip6tables with nf_tables"]
