"""The swarm's unlock key file is root-only in any location."""

import pytest

from omega.swarm.api import SwarmError
from omega.swarm.settings.key import Keyring


def test_a_new_key_directory_is_private_and_an_existing_one_unchanged(tmp_path):
    tmp_path.chmod(0o755)
    for path in (tmp_path / "unlock-key", tmp_path / "secrets/swarm/unlock-key"):
        Keyring(str(path)).keep("SWMKEY-1-x")
        assert path.stat().st_mode & 0o777 == 0o600
    assert tmp_path.stat().st_mode & 0o777 == 0o755
    assert (tmp_path / "secrets/swarm").stat().st_mode & 0o777 == 0o700


def test_a_write_error_does_not_include_the_key(tmp_path):
    (tmp_path / "file").touch()
    path = tmp_path / "file/unlock-key"
    with pytest.raises(SwarmError, match=f"{path}: .*keep_unlock_key") as caught:
        Keyring(str(path)).keep("SWMKEY-1-x")
    assert "SWMKEY" not in str(caught.value)
