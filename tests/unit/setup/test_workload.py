"""What a board already runs: `init` and `up` name it, refuse what is in the cluster's way, and start it again."""

import json
import subprocess
from dataclasses import replace

import pytest
from click.testing import CliRunner

from omega.cluster import unmanaged
from omega.cluster.membership import Membership
from omega.cluster.workload import Listener, Workload, parse
from omega.system import process
from rpiomega.commands.cli import main
from rpiomega.setup import workload
from rpiomega.setup.preflight import refusals
from rpiomega.site import load
from rpiomega.site.schema import Site


def container(name, started, project="", port=0, label="", auto_remove=False):
    ports = {"80/tcp": [{"HostIp": ip, "HostPort": str(port)} for ip in ("0.0.0.0", "::")] if port else None}
    fields = {"name": f"/{name}", "started": started, "ports": ports, "auto_remove": auto_remove}
    return json.dumps({**fields, "project": project, "labels": [label]})


OUTPUT = f"""\
LISTEN 0      128    0.0.0.0:22   0.0.0.0:* users:(("sshd",pid=1,fd=6))
LISTEN 0      4096   0.0.0.0:8080 0.0.0.0:* users:(("docker-proxy",pid=2,fd=7))
LISTEN 0      4096         *:443        *:* users:(("caddy",pid=3,fd=7))
{container("torrent", "3")}
{container("blog-web-1", "1", "blog", 8080, "rpiomega.backup")}
{container("shell", "2", auto_remove=True)}
{container("shop-web-1", "4", "shop", 8081, "rpiomega.app")}
{container("task", "5", label="com.docker.swarm.service.name")}
live-restore=false
network=blog_default
172.18.0.0/16 dev br-0123456789ab proto kernel scope link src 172.18.0.1
"""


def refused(found, node="m", **sections):
    nodes = {
        "m": {"name": "m", "address": "192.168.1.10", "roles": ["master", "manager"]},
        "w": {"name": "w", "address": "192.168.1.11"},
    }
    site = Site.model_validate({"cluster": "home", "nodes": nodes, "ingress": {"address": "192.168.1.9"}, **sections})
    return node in refusals(site, {node: Membership(start=[node], workload=found)})


def test_ports_belong_to_the_owners_projects_and_programs():
    assert workload.taken_ports(parse(OUTPUT)) == {"443/tcp": "caddy", "8080/tcp": "blog"}
    assert not refused(parse(OUTPUT))


def test_only_the_owners_containers_are_started_again_in_their_order(monkeypatch):
    started = []
    monkeypatch.setattr(process, "run", lambda command, _: started.append(command[-1]) or process.Result(0))
    assert unmanaged.start_again(parse(OUTPUT).containers) == []
    assert started == ["blog-web-1", "torrent"]


@pytest.mark.parametrize(
    ("port", "node", "sections", "expected"),
    [
        (80, "m", {}, False),
        (8300, "m", {}, True),
        (5489, "m", {}, True),
        (9090, "m", {}, False),
        (9090, "m", {"monitoring": {}}, True),
        (9090, "w", {"monitoring": {}}, False),
        (5000, "m", {"cache": {"images": True}}, True),
        (5000, "w", {"cache": {"images": True}}, False),
    ],
)
def test_a_taken_port_is_refused_where_the_cluster_needs_it(port, node, sections, expected):
    assert refused(Workload(listeners=[Listener(port, "other")]), node, **sections) == expected


@pytest.mark.parametrize(
    ("change", "remedy"),
    [
        ({"has_live_restore": True}, {"docker": {"daemon": {"live-restore": False}}}),
        ({"subnets": ["172.27.0.0/16"]}, {"swarm": {"default_addr_pool": ["10.127.0.0/16"]}}),
        ({"networks": ["traefik-public"]}, {"ingress": {}}),
    ],
)
def test_an_engine_that_would_fail_the_states_is_refused_until_the_site_file_fits(change, remedy):
    found = replace(parse(OUTPUT), **change)
    assert refused(found)
    assert not refused(found, **remedy)


@pytest.mark.parametrize("output", [OUTPUT, '{"name": 1}'], ids=["valid", "garbage"])
def test_init_names_the_projects_and_the_command_that_imports_them(tmp_path, monkeypatch, output):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(workload, "run_script", lambda *_: subprocess.CompletedProcess([], 0, output))
    result = CliRunner().invoke(main, ["init", "--host=10.0.0.10", "--network=10.0.0.0/24"])
    assert result.exit_code == 0, result.output
    assert {word in result.output for word in ("blog", "443", "rpiomega import pi@10.0.0.10")} == {output == OUTPUT}


def test_init_chooses_another_pool_for_a_board_with_ten_networks(tmp_path, monkeypatch):
    output = OUTPUT.replace("172.18.", "172.27.")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(workload, "run_script", lambda *_: subprocess.CompletedProcess([], 0, output))
    assert CliRunner().invoke(main, ["init", "--host=10.0.0.10", "--network=10.0.0.0/24"]).exit_code == 0
    site = load(tmp_path / "site.sls")
    assert list(workload.conflicts(site, site.master, parse(output))) == []
