"""`lab up` with VPNs, other checkouts, existing images, an edited site file, and unsupported Docker setups."""

import json
import subprocess
from types import SimpleNamespace

import pytest
import yaml

from rpiomega_lab import engine, image, lifecycle, machine, network, sitefile
from rpiomega_lab.engine import LabError
from rpiomega_lab.state import Lab


class Container:
    def __init__(self, *networks):
        self.removed = False
        self.attrs = {"NetworkSettings": {"Networks": dict.fromkeys(networks)}}

    def remove(self, **_):
        self.removed = True


def client(*containers, **info):
    listed = SimpleNamespace(list=lambda **_: [*containers])
    return SimpleNamespace(containers=listed, info=lambda: info, networks=SimpleNamespace(list=list))


@pytest.mark.parametrize(("route", "counts"), [("0.0.0.0/1", False), ("128.0.0.0/1", False), ("192.168.0.0/16", True)])
def test_a_full_tunnel_vpn_does_not_block_the_labs_subnets(monkeypatch, route, counts):
    routes = SimpleNamespace(stdout=json.dumps([{"dst": "default"}, {"dst": route}]))
    monkeypatch.setattr(subprocess, "run", lambda *_, **__: routes)
    assert bool(network._used_subnets(client())) is counts


@pytest.mark.parametrize("info", [{"SecurityOptions": ["name=rootless"]}, {"OperatingSystem": "Docker Desktop"}])
def test_an_engine_whose_containers_cannot_be_reached_is_refused(info):
    with pytest.raises(LabError, match="docker context use default"):
        engine.check_routable(client(**info))
    engine.check_routable(client(OperatingSystem="Debian GNU/Linux 13 (trixie)", SecurityOptions=None))


def test_another_checkouts_lab_is_not_taken_over(tmp_path, monkeypatch):
    monkeypatch.setattr("rpiomega_lab.state.ROOT", tmp_path)
    with pytest.raises(LabError, match="rpiomega lab down --name demo"):
        lifecycle._check_ownership(client(Container()), Lab("demo"))
    lifecycle._check_ownership(client(), Lab("demo"))


def test_ctrl_c_removes_the_build_containers():
    builder = Container()
    with pytest.raises(KeyboardInterrupt), image.builders_removed_on_error(client(builder)):
        raise KeyboardInterrupt
    assert builder.removed


@pytest.mark.parametrize(("networks", "kept"), [(["bridge"], False), (["bridge", "rpiomega-other"], True)])
def test_purge_keeps_the_download_cache_that_another_lab_uses(tmp_path, monkeypatch, networks, kept):
    monkeypatch.setenv("RPIOMEGA_CACHE", str(tmp_path))
    cache, data, messages = Container(*networks), Container(), []
    docker = client()
    docker.containers.get = lambda name: cache
    docker.volumes = SimpleNamespace(get=lambda name: data)
    docker.images = SimpleNamespace(list=lambda **_: [])
    removed = lifecycle.purge(docker, messages.append)
    assert (cache.removed, data.removed, "download cache" in removed) == (not kept,) * 3
    assert [line.endswith(": other") for line in messages] == ([True] if kept else [])


def test_up_keeps_the_owners_edits_of_the_site_file(tmp_path, monkeypatch):
    monkeypatch.setattr("rpiomega_lab.state.ROOT", tmp_path)
    lab = Lab("demo", subnet="192.168.140.0/24")
    lab.save()
    sitefile.write(lab, {"image": "consul:1"})
    site = yaml.safe_load(lab.site_file.read_text())["rpiomega"]
    site |= {"backup": {"bucket": "mine"}, "swarm": {"spec": {"task_history": 3}}}
    site["nodes"]["rpiomega-2"]["roles"] = ["worker"]
    del site["nodes"]["rpiomega-3"]
    text = "# my comment\n" + yaml.safe_dump({"rpiomega": site})
    lab.site_file.write_text(text)

    sitefile.write(lab, {"image": "consul:1"})
    assert lab.site_file.read_text() == text

    lab.nodes = 4
    sitefile.write(lab, {"image": "consul:2"})
    site["consul"]["image"] = "consul:2"
    site["nodes"]["rpiomega-4"] = {"host": "192.168.140.14", "address": "192.168.140.114", "roles": ["worker"]}
    assert yaml.safe_load(lab.site_file.read_text()) == {"rpiomega": site}

    lab.site_file.unlink()
    sitefile.write(lab, {"image": "consul:2"})
    assert list(yaml.safe_load(lab.site_file.read_text())["rpiomega"]["nodes"]) == lab.node_names()


@pytest.fixture
def bring_up(tmp_path, monkeypatch):
    """`lifecycle.bring_up` on an amd64 host, for a lab of two containers. It checks the lab, and starts nothing."""
    monkeypatch.setattr("rpiomega_lab.state.ROOT", tmp_path)
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    monkeypatch.setattr(engine, "connect", client)
    monkeypatch.setattr(lifecycle, "up", lambda client, lab, report: machine.check_supported(lab) or lab)
    monkeypatch.delenv("RPIOMEGA_CONSUL", raising=False)
    Lab("demo", nodes=2, subnet="192.168.140.0/24", salt="pip").save()
    return lambda nodes, **options: lifecycle.bring_up(print, "demo", nodes, None, **options)


def test_only_new_nodes_become_machines(bring_up):
    bring_up(3, vm=True, arch="arm64").save()
    assert bring_up(3, vm=True, arch="arm64").machines == {"rpiomega-3": "arm64"}
    lab = bring_up(4, vm=True)
    assert lab.machines == {"rpiomega-3": "arm64", "rpiomega-4": "amd64"}

    sitefile.write(lab, repositories={"docker": {"uri": "http://192.168.140.4"}})
    nodes = yaml.safe_load(lab.site_file.read_text())["rpiomega"]["nodes"]
    assert [name for name, node in nodes.items() if "docker" in node] == ["rpiomega-3"]


@pytest.mark.parametrize(
    ("nodes", "options"),
    [(2, {"vm": True}), (3, {"arch": "arm64"}), (3, {"vm": True, "arch": "arm64", "salt": "onedir"})],
)
def test_machines_that_cannot_be_created_are_refused(bring_up, nodes, options):
    with pytest.raises(LabError):
        bring_up(nodes, **options)


@pytest.mark.parametrize(
    ("arch", "flag", "device", "expected"),
    [
        ("amd64", "vmx", True, "kvm"),
        ("amd64", "svm", True, "kvm"),
        ("amd64", "hypervisor", True, "tcg"),
        ("amd64", "vmx", False, "tcg"),
        ("arm64", "vmx", True, "tcg"),
    ],
)
def test_kvm_is_used_only_with_hardware_virtualisation(tmp_path, monkeypatch, arch, flag, device, expected):
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    monkeypatch.setattr(machine, "KVM", tmp_path if device else tmp_path / "absent")
    monkeypatch.setattr(machine, "CPU_INFO", tmp_path / "cpuinfo")
    machine.CPU_INFO.write_text(f"flags : fpu {flag} sse2\n")
    assert machine.accelerator(arch) == expected
