"""What a backup learns from Docker."""

from unittest import mock

import docker
import pytest

from omega.backup import facts, plan
from omega.backup.settings import BackupSettings


@pytest.mark.parametrize("error", [docker.errors.APIError("The swarm does not have a leader."), TimeoutError()])
def test_a_manager_without_a_leader_saves_the_data_of_its_containers(tmp_path, monkeypatch, error):
    (tmp_path / "photo.jpg").write_text("")
    monkeypatch.setattr(facts, "installed_versions", lambda **_: [])
    monkeypatch.setattr(facts, "mounted", lambda: {"/": "ext4"})
    client = mock.Mock()
    client.info.return_value = {"DockerRootDir": str(tmp_path), "Swarm": {"ControlAvailable": True}}
    client.api.services.side_effect = error
    client.api.volumes.return_value = {"Volumes": [{"Name": "photos", "Driver": "local", "Mountpoint": str(tmp_path)}]}
    mount = {"Type": "volume", "Name": "photos", "Destination": "/photos"}
    client.api.containers.return_value = [{"Id": "1", "State": "running", "Mounts": [mount]}]

    groups = plan.plan(facts.gather(client, []), BackupSettings("pi1")).groups

    assert str(tmp_path) in [path for group in groups for path in group.paths]
