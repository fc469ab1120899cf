"""A backup reads a task's secrets from its mount namespace. The process and its mounts are real; Docker is not."""

import base64
import subprocess
from unittest.mock import Mock

import pytest

from omega.backup import container_config

# As Docker does it: the secret is a file of a tmpfs, bound to its target. `cat` lasts until its input is closed.
TASK = """
mkdir store scratch && touch 'db password'
mount -t tmpfs none store && mount -t tmpfs none scratch
printf hunter2 > store/secret && chmod 440 store/secret
mount --bind store/secret 'db password'
echo ready && exec cat
"""


@pytest.fixture
def task(tmp_path, monkeypatch):
    """A Docker client whose one container is a process with the mounts of `TASK`."""
    unshare = ["unshare", "--map-root-user", "--mount"]
    if subprocess.run([*unshare, "true"], capture_output=True, check=False).returncode:
        pytest.skip("needs a mount namespace")
    command = [*unshare, "sh", "-ec", TASK]
    with subprocess.Popen(command, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"ready\n"
        monkeypatch.setattr(container_config, "pid_of", lambda info: process.pid)
        info = {"Name": "/db", "Image": "sha256:0", "Config": {"Image": "postgres"}, "HostConfig": {}, "Mounts": []}
        yield Mock(**{"api.inspect_container.return_value": info})


def test_a_description_has_the_secrets_of_the_task(task, tmp_path):
    described = {entry["target"]: entry for entry in container_config.describe(task, "db")["files"]}
    secret = described[f"{tmp_path}/db password"]
    assert base64.b64decode(secret["content"]) == b"hunter2"
    assert secret["mode"] & 0o777 == 0o440
    assert f"{tmp_path}/scratch" not in described
