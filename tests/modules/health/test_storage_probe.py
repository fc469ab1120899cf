"""The probe of a manager's storage, on a real file system in a mount namespace."""

import os
import subprocess
import threading

import pytest

from omega.health.monitoring import probes
from omega.system import layout
from omega.system.polling import until

# A frozen file system would outlast its namespace, and keep its loop device.
NAMESPACE = """
truncate --size 64M image
mkfs.ext4 -q image
mkdir card
mount -o loop image card
echo ready
cat
fsfreeze --unfreeze card 2>/dev/null
"""


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Runs a command beside the mount point `card`, which has all folders of the node."""
    if os.geteuid():
        pytest.skip("needs root")
    pipe = subprocess.PIPE
    with subprocess.Popen(["unshare", "-m", "sh", "-ec", NAMESPACE], cwd=tmp_path, stdin=pipe, stdout=pipe) as shell:
        assert shell.stdout.readline() == b"ready\n"
        for name in ("DOCKER_CONFIG", "DEFAULT_DOCKER_ROOT", "APP_VERSIONS", "APP_DATA", "POOL", "POOL_IMAGE"):
            monkeypatch.setattr(layout, name, f"/proc/{shell.pid}/cwd/card/{name}")
        yield lambda script: subprocess.check_call(["nsenter", "-m", "-w", f"-t{shell.pid}", "sh", "-c", script])


@pytest.mark.parametrize("fault", ["mount -o remount,ro card", "fallocate --length 40M card/log"])
def test_a_read_only_or_full_card_fails(run, fault):
    run("head -c 1M /dev/zero > card/POOL_IMAGE")
    assert not probes.storage()
    run(fault)
    assert probes.storage()


def test_the_probe_hangs_while_the_card_is_frozen(run):
    run("fsfreeze --freeze card")
    probe = threading.Thread(target=probes.storage, daemon=True)
    probe.start()

    def is_blocked():
        with open(f"/proc/self/task/{probe.native_id}/stat", encoding="ascii") as stat:
            return ") D " in stat.read()

    until(is_blocked, 10, "the probe to block", pause=0.01)
    run("fsfreeze --unfreeze card")
    probe.join()
