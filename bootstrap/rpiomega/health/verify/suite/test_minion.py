"""Checks of the state `minion`."""

import pytest


def test_the_job_queues_are_in_memory(host, site):
    if not host.file("/etc/salt/minion.d/rpiomega.conf").exists:
        pytest.skip("this node has no minion")
    queues = site["minion"]["queues"]
    file_system = host.run("stat --file-system --format=%%T %s/", queues).stdout.strip()
    assert file_system == "tmpfs", f"{queues} is {f'on {file_system}' if file_system else 'missing'}"
