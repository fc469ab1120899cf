"""A restored home keeps the current authorized keys, and its symlinks cannot redirect writes."""

import pytest

from omega.backup.restore import ssh_keys


@pytest.fixture
def homes(tmp_path):
    for name in ("now", "made"):
        (tmp_path / name / ".ssh").mkdir(parents=True)
    (tmp_path / "made/.ssh/authorized_keys").write_text("saved")
    return tmp_path


def test_a_current_key_is_added_once(homes):
    (homes / "now/.ssh/authorized_keys").write_text("saved\n\nnew\n")
    assert len(ssh_keys.merge(str(homes / "now"), str(homes / "made"))) == 1
    assert (homes / "made/.ssh/authorized_keys").read_text() == "saved\nnew\n"
    assert ssh_keys.merge(str(homes / "now"), str(homes / "made")) == []


def test_a_symlinked_home_gets_the_key_at_its_target(homes):
    (homes / "now/.ssh/authorized_keys").write_text("new")
    (homes / "staging").mkdir()
    (homes / "staging/made").symlink_to("made")
    ssh_keys.merge(str(homes / "now"), str(homes / "staging/made"))
    assert (homes / "made/.ssh/authorized_keys").read_text() == "saved\nnew\n"
    (homes / "staging/none").symlink_to("none")
    assert ssh_keys.merge(str(homes / "now"), str(homes / "staging/none")) == []


@pytest.mark.parametrize("where", ["now/.ssh/authorized_keys", "made/.ssh/authorized_keys", "made/.ssh"])
def test_symlinks_cannot_redirect_writes_to_other_users_files(homes, where):
    (homes / "secret").write_text("root only\n")
    (homes / "now/.ssh/authorized_keys").write_text("new\n")
    target = homes / where
    if target.is_dir():
        (target / "authorized_keys").unlink()
        target.rmdir()
    else:
        target.unlink()
    target.symlink_to(homes / "secret")
    assert ssh_keys.merge(str(homes / "now"), str(homes / "made")) == []
    assert (homes / "secret").read_text() == "root only\n"


def test_restoring_only_authorized_keys_keeps_the_current_key(homes):
    (homes / "now/.ssh/authorized_keys").write_text("new\n")
    ssh_keys.merge(str(homes / "now/.ssh/authorized_keys"), str(homes / "made/.ssh/authorized_keys"))
    assert (homes / "made/.ssh/authorized_keys").read_text() == "saved\nnew\n"


def test_a_symlink_replaces_homes_only_if_its_target_has_all_of_them(homes):
    """/home -> /mnt/ssd/home on a new card, whose disk is not there yet, or was too small."""
    homes = homes / "card"
    (homes / "home/pi/.ssh").mkdir(parents=True)
    (homes / "home/pi/.ssh/authorized_keys").write_text("new")
    (homes / "made").symlink_to("ssd")
    assert "does not exist" in ssh_keys.lockout_risk(str(homes / "home"), str(homes / "made"))
    assert "does not exist" in ssh_keys.lockout_risk(str(homes / "home/pi"), str(homes / "made"))
    assert ssh_keys.lockout_risk(str(homes), str(homes / "made")) == "", "nobody logs in there"
    (homes / "ssd").mkdir()
    assert "no pi" in ssh_keys.lockout_risk(str(homes / "home"), str(homes / "made"))
    (homes / "ssd/pi").mkdir()
    assert ssh_keys.lockout_risk(str(homes / "home"), str(homes / "made")) == ""
