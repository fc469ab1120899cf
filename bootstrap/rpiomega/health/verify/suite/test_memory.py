"""Checks of the state `memory`."""

import pytest


@pytest.mark.hint("rpiomega apply {node}")
def test_ssh_and_docker_have_reserved_memory(host):
    for unit in ("system.slice", "ssh.service", "docker.service"):
        assert host.run(f"systemctl show --value --property=MemoryMin {unit}").stdout.strip() != "0", f"{unit} has none"
