"""The fence, with a process that stands in for a container. The fault row R4 has real ones."""

import json
import signal
import subprocess

from omega.apps.model import naming
from omega.apps.run import local_names
from omega.replication import fence
from omega.system import layout


def test_the_fence_closes_a_gate_with_certificates_and_kills_its_container(tmp_path, monkeypatch):
    monkeypatch.setattr(layout, "APP_RUNTIME", str(tmp_path))
    monkeypatch.setattr(layout, "APP_DATA", str(tmp_path))
    monkeypatch.setattr(local_names, "CA", __file__)
    monkeypatch.setattr(fence, "BUNDLES", [tmp_path])
    gate, bundle = tmp_path / "diary/gate", tmp_path / "moby/1"
    for folder in (gate, bundle):
        folder.mkdir(parents=True)
    local_names.write_certificates("diary")
    config = {"mounts": [{"source": naming.gate_of("diary")}], "process": {"args": []}}
    (bundle / "config.json").write_text(json.dumps(config))
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as container:
        (bundle / "init.pid").write_text(str(container.pid))
        assert not fence.fence("diary")
        assert container.wait(30) == -signal.SIGKILL
    assert not gate.exists() and fence.fence("diary"), "a bundle without a process does not count"
