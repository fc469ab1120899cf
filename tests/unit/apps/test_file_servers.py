"""What a node shares, according to the real testparm and net. `exportfs` is a stand-in with the real one's output."""

import os
import shutil

import pytest

from omega.apps.data import file_servers
from omega.system.errors import Failure

EXPORTS = r"""/srv/nfs/my\040films  192.168.1.0/24(sync,wdelay,hide,no_subtree_check,sec=sys,rw,secure,root_squash)
/srv/nfs/scans  *(sync,wdelay,hide,no_subtree_check,sec=sys,ro,secure,root_squash,no_all_squash)
"""


@pytest.fixture
def install(tmp_path, monkeypatch):
    folder = tmp_path / "bin"
    folder.mkdir()
    real = {name: shutil.which(name) for name in ("testparm", "net")}
    monkeypatch.setenv("PATH", str(folder))
    monkeypatch.setattr(file_servers, "SYSTEM_PROGRAMS", str(tmp_path / "sbin"))

    def install(name, script):
        (folder / name).write_text(f"#!/bin/sh\n{script.format_map(real)}\n")
        (folder / name).chmod(0o755)

    return install


@pytest.fixture
def samba(install, tmp_path):
    configuration = tmp_path / "smb.conf"
    install("smbd", "exit 1")
    install("testparm", f'exec {{testparm}} "$@" {configuration}')
    install("net", f'exec {{net}} --configfile={configuration} "$@"')
    return configuration


def test_a_node_without_file_servers_shares_nothing(install):
    assert file_servers.shares() == {}


def test_samba_is_asked_about_includes_synonyms_and_variables(samba, tmp_path):
    samba.write_text(f"[global]\ninclude = {tmp_path}/more.conf\n[scans]\nPath=/srv/scans/user-%U/in\n")
    (tmp_path / "more.conf").write_text('[media]\n directory = "/srv/my media/"\n; path = /srv/old\n')
    assert file_servers.shares() == {"/srv/my media": "Samba", "/srv/scans": "Samba"}


@pytest.mark.skipif(os.geteuid() != 0, reason="Samba accepts only a folder of user shares that belongs to root")
def test_a_users_share_counts(samba, tmp_path):
    folder = tmp_path / "usershares"
    folder.mkdir()
    folder.chmod(0o1770)
    samba.write_text(f"[global]\nusershare path = {folder}\n")
    (folder / "photos").write_text(f"#VERSION 2\npath={tmp_path}\ncomment=\nusershare_acl=S-1-1-0:F\nguest_ok=n\n")
    assert file_servers.shares() == {str(tmp_path): "Samba"}


def test_a_configuration_that_samba_cannot_read_is_not_taken_for_no_shares(samba):
    samba.write_text("[media\npath = /srv/media\n")
    with pytest.raises(Failure, match="testparm"):
        file_servers.shares()


def test_a_setting_that_samba_only_criticizes_blocks_nothing(samba):
    samba.write_text("[global]\nunix password sync = yes\n[media]\npath = /srv/media\n")
    assert file_servers.shares() == {"/srv/media": "Samba"}


def test_the_nfs_server_is_asked(install):
    install("exportfs", f"printf %s '{EXPORTS}'")
    assert file_servers.shares() == {"/srv/nfs/my films": "NFS", "/srv/nfs/scans": "NFS"}


def test_the_servers_are_found_with_the_path_of_a_cron_job(samba, install, tmp_path):
    samba.write_text("[media]\npath = /srv/media\n")
    install("exportfs", "echo /srv/nfs '*(rw)'")
    (tmp_path / "sbin").mkdir()
    for name in ("smbd", "exportfs"):
        (tmp_path / "bin" / name).rename(tmp_path / "sbin" / name)
    assert file_servers.shares() == {"/srv/media": "Samba", "/srv/nfs": "NFS"}
