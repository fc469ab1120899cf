"""What a new workstation needs: a restic, and a kit that says where rpiomega comes from."""

import bz2
import hashlib
import subprocess

import pytest

from omega.repository import restic_release
from rpiomega.backup import kit, restic_program
from rpiomega.errors import NodeError


@pytest.mark.parametrize(
    ("system", "machine", "asset", "pins"),
    [
        ("Linux", "aarch64", "linux_arm64", restic_release.SHA256[restic_release.NEWEST_TESTED]),
        ("Darwin", "arm64", "darwin_arm64", restic_release.DARWIN_SHA256),
    ],
)
def test_an_old_restic_is_replaced_by_the_pinned_release(tmp_path, monkeypatch, system, machine, asset, pins):
    monkeypatch.setattr("platform.system", lambda: system)
    monkeypatch.setattr("platform.machine", lambda: machine)
    version = restic_release.NEWEST_TESTED
    (tmp_path / "restic").write_text("#!/bin/sh\necho restic 0.14.0\n")
    (tmp_path / "restic").chmod(0o755)
    release = tmp_path / f"v{version}/restic_{version}_{asset}.bz2"
    release.parent.mkdir()
    release.write_bytes(bz2.compress(f"#!/bin/sh\necho restic {version}\n".encode()))
    monkeypatch.setattr(restic_release, "RELEASES", tmp_path.as_uri())
    monkeypatch.setenv("PATH", str(tmp_path))  # without apt
    monkeypatch.setenv("RPIOMEGA_CACHE", str(tmp_path / "cache"))
    monkeypatch.delenv("RPIOMEGA_RESTIC", raising=False)
    with pytest.raises(NodeError, match="SHA-256"):
        restic_program.path()
    monkeypatch.setitem(pins, "arm64", hashlib.sha256(release.read_bytes()).hexdigest())
    program = restic_program.path()
    assert version in subprocess.check_output([program], text=True)
    release.unlink()
    assert restic_program.path() == program


@pytest.mark.parametrize(
    ("remote", "cloned"),
    [
        ("https://me:hunter2@example.org/r.git", "https://example.org/r.git"),
        ("https://hunter2@example.org/r.git?token=hunter2", "https://example.org/r.git"),
        ("ssh://git:hunter2@example.org/r.git", "ssh://git@example.org/r.git"),
        ("git@example.org:r.git", "git@example.org:r.git"),
        ("/home/me/r", "rpiomega.bundle"),
        ("", "rpiomega.bundle"),
    ],
)
def test_the_kit_says_where_rpiomega_comes_from_without_credentials(tmp_path, remote, cloned):
    git = ["git", "-C", str(tmp_path), "-c", "user.name=t", "-c", "user.email=t@example.org"]
    for step in (
        ["init"],
        ["commit", "--allow-empty", "-m", "t"],
        *[["remote", "add", "origin", remote]] * bool(remote),
    ):
        subprocess.run([*git, *step], check=True, capture_output=True)
    lines = kit.install_instructions(checkout=tmp_path)
    assert f"git clone {cloned} rpiomega" in lines
    assert subprocess.check_output([*git, "rev-parse", "HEAD"], text=True).strip() in lines
    assert "hunter2" not in lines
