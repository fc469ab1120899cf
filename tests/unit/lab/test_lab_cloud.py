"""The files of a lab with `--cloud`: host keys, the stand-ins' process and rpiomega's cache."""

import subprocess

import pytest

from rpiomega import paths
from rpiomega_lab import state
from rpiomega_lab.cloud import apis


@pytest.fixture
def lab(tmp_path, monkeypatch):
    monkeypatch.setattr(state, "ROOT", tmp_path)
    monkeypatch.setenv("RPIOMEGA_CACHE", str(tmp_path / "cache"))
    lab = state.Lab("demo", nodes=1, subnet="192.168.140.0/24", cloud=True, vps=True, internet="198.18.1.0/24")
    lab.save()
    return lab


def test_up_keeps_the_host_keys_of_instances_and_replaces_those_of_the_vps(lab):
    lab.known_hosts.write_text(f"198.18.1.16 ssh-ed25519 instance\n{lab.vps_address} ssh-ed25519 old\n")
    for _ in range(2):
        state.write_ssh(lab, {"vps": ["ssh-ed25519 new"]})
    expected = [f"{lab.vps_address} ssh-ed25519 new", "198.18.1.16 ssh-ed25519 instance", "vps ssh-ed25519 new"]
    assert sorted(lab.known_hosts.read_text().splitlines()) == expected


def test_down_does_not_kill_a_process_that_has_reused_the_pid(lab):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as other:
        (lab.folder / "cloud.pid").write_text(f"{other.pid}\n")
        apis.stop(lab)
    assert other.returncode == 0


@pytest.mark.parametrize("had_stand_ins", [True, False])
def test_down_removes_cached_addresses_only_if_the_lab_had_stand_ins(lab, had_stand_ins):
    addresses = paths.cache() / "cloud" / "demo.json"
    addresses.parent.mkdir(parents=True)
    addresses.write_text("{}")
    if had_stand_ins:
        (lab.folder / "cloud.pid").write_text("0\n")
    apis.stop(lab)
    assert addresses.exists() is not had_stand_ins
