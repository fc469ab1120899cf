"""Existing files that override ours are found with each program's own parser, and reported."""

import os
import sys
from pathlib import Path

import pytest

from omega.agent.board import Board
from omega.agent.files import File
from omega.agent.step import Diff
from omega.board.salt import salt_config, salt_onedir, service
from omega.board.salt.master import Master
from omega.board.salt.minion import CONF, Minion
from omega.board.salt.salt_onedir import AptRepository
from omega.board.sources import ConfigureSources
from omega.system import dropin, layout
from omega.system.errors import Failure

FINGER = ":".join(["ab"] * 32)
MINION = {"id": "pi1", "master": "192.168.1.10", "master_finger": FINGER, "kind": "onedir"}


@pytest.fixture
def board(tmp_path):
    """A board's directory, with the Python that runs Salt where the packages have it."""
    board = Board(str(tmp_path))
    put(board, salt_onedir.PYTHON, f'#!/bin/sh\nexec "{sys.executable}" "$@"\n')
    os.chmod(board.path(salt_onedir.PYTHON), 0o755)
    put(board, "/etc/salt/minion", "# all comments\n")
    return board


def put(board, path, text):
    """Write a file of the board."""
    Path(board.path(path)).parent.mkdir(parents=True, exist_ok=True)
    Path(board.path(path)).write_text(text, encoding="utf-8")


@pytest.fixture
def started(board, monkeypatch):
    """Replace systemd; return the list of the units that a step starts."""
    units = []
    monkeypatch.setattr(service, "ensure", lambda board, unit: units.append(unit))
    monkeypatch.setattr(board, "wait", lambda *args: None)
    return units


def test_an_overridden_minion_is_refused_and_not_started(board, started):
    put(board, "/etc/salt/minion.d/zz-old.conf", "master: 10.9.9.9\n")
    step = Minion(**MINION).on(board)
    for action in (step.apply, step.check):
        with pytest.raises(Failure, match=f"master of {CONF} .*10.9.9.9"):
            action()
    assert started == []


def test_files_read_before_ours_do_not_override_it(board, started):
    main = "master: 10.9.9.9\nmaster_type: failover\nhash_type: md5\nfile_client: local\nappend_domain: lan\n"
    put(board, "/etc/salt/minion", f"{main}verify_master_pubkey_sign: True\n")
    put(board, "/etc/salt/minion.d/masterless.conf", "file_client: local\n")
    put(board, "/etc/salt/minion_id", "another\n")
    Minion(**MINION).on(board).apply()
    assert started == ["salt-minion.service"]


@pytest.mark.parametrize(
    "path, text, key",
    [
        ("/etc/salt/master.d/a.conf", "file_roots: {base: [/srv/salt]}\n", "file_roots"),
        ("/etc/salt/master", "fileserver_backend: [gitfs]\n", "fileserver_backend"),
    ],
)
def test_a_master_setting_that_hides_the_formula_is_refused(board, started, path, text, key):
    put(board, path, text)
    with pytest.raises(Failure, match=key):
        Master(kind="onedir").on(board).apply()
    assert started == []


UNSAFE = {
    "auto_accept": "True",
    "open_mode": "True",
    "autosign_file": "/etc/salt/autosign.conf",
    "autosign_grains_dir": "/etc/salt/autosign_grains",
    "file_recv": "True",
    "pillar_opts": "True",
    "peer": "{'.*': ['.*']}",
    "peer_run": "{'.*': ['.*']}",
    "on_demand_ext_pillar": "[cmd_json]",
}


@pytest.mark.parametrize(
    ("path", "key"),
    [
        ("/etc/salt/master", "auto_accept"),
        ("/etc/salt/master.d/a.conf", "open_mode"),
        ("/etc/salt/master.d/zz.conf", "peer"),
    ],
)
def test_a_master_setting_that_trusts_minions_is_refused(board, started, path, key):
    put(board, path, f"{key}: {UNSAFE[key]}\n")
    os.makedirs(board.path(layout.SECRETS))
    step = Master(kind="onedir", managers=["pi1"]).on(board)
    for action in (step.apply, step.check):
        with pytest.raises(Failure, match=key):
            action()
    assert started == []


def test_the_doctor_finds_every_unsafe_master_setting(board, started):
    assert salt_config.unsafe_master_settings(board) == [], "the board is not a master"
    Master(kind="onedir", managers=["pi1"]).on(board).apply()
    assert salt_config.unsafe_master_settings(board) == []
    put(board, "/etc/salt/master.d/zz.conf", "".join(f"{key}: {value}\n" for key, value in UNSAFE.items()))
    assert set(salt_config.unsafe_master_settings(board)) == set(UNSAFE)


def test_later_master_directories_and_other_settings_are_accepted(board, started, monkeypatch):
    put(board, "/etc/salt/master.d/zz.conf", "file_roots: {base: [/srv/salt]}\nworker_threads: 9\nuser: salt\n")
    put(board, "/etc/salt/master", "file_roots: {base: [/srv/other]}\nfileserver_backend: [gitfs, roots]\n")
    step, owners = Master(kind="onedir", managers=["pi-1"]).on(board), []
    monkeypatch.setattr(step, "_create_secrets_folder", owners.append)
    step.apply()
    assert (started, owners) == (["salt-master.service"], ["salt"])


@pytest.mark.skipif(os.geteuid() != 0, reason="changes the owner of files")
@pytest.mark.parametrize("name", ["monitoring/ntfy-url", "b2/photos", "dashboard.password"])
def test_a_secret_that_was_written_with_sudo_is_given_to_the_masters_user(board, started, monkeypatch, name):
    monkeypatch.setattr(salt_config, "check_effective", lambda *_: {"user": "nobody", "fileserver_backend": ["roots"]})
    monkeypatch.setattr(service, "check", lambda *_: Diff())
    monkeypatch.setattr(service, "check_program", lambda *_: None)
    step = Master(kind="onedir").on(board)
    step.apply()
    assert not step.check()

    secret = f"{layout.SECRETS}/{name}"
    put(board, secret, "secret")
    assert step.check()
    step.apply()
    assert Path(board.path(secret)).owner() == "nobody"
    assert not step.check()


@pytest.mark.parametrize("step", [Minion(**MINION), Master(kind="onedir")], ids=["minion", "master"])
def test_a_step_starts_salt_once_to_read_its_configuration(board, started, monkeypatch, step):
    queries = []
    monkeypatch.setattr(salt_config, "check_effective", lambda *arguments: queries.append(arguments) or {})
    monkeypatch.setattr(Master, "_create_secrets_folder", lambda *_: os.makedirs(board.path(layout.SECRETS)))
    step.on(board).check()
    step.apply()
    step.check()  # as `verify` does
    assert len(queries) == 1


@pytest.mark.parametrize("kind", ["pip", "onedir"])
def test_salt_is_restarted_whatever_its_exit_code_and_the_minion_starts_after_the_master(board, kind):
    (*_, minion), (*_, master) = (
        service.unit_files(board, kind, f"{name}.service", "Salt", name) for name in ("salt-minion", "salt-master")
    )
    assert {"Restart=always", "After=salt-master.service"} <= set(minion.text.splitlines())
    assert "Restart=always" in master.text and "After=" not in master.text


def test_units_and_links_of_pip_salt_are_removed_for_the_packages(board):
    unit, link = "/etc/systemd/system/salt-minion.service", board.path("/usr/local/bin/salt-call")
    put(board, unit, service.unit_text("Salt minion", "salt-minion"))
    os.makedirs(os.path.dirname(link))
    os.symlink("/opt/rpiomega/salt/bin/salt-call", link)
    assert f"remove {unit}" in Minion(**MINION).on(board).check().lines
    repository = {"uri": "http://salt", "key_url": "http://salt/key", "fingerprint": "AB"}
    lines = salt_onedir.Onedir(board, "3008", False, AptRepository(**repository)).check().lines
    assert any(line.startswith("remove the link /usr/local/bin/salt-call") for line in lines)
    put(board, unit, "[Service]\nExecStart=/usr/bin/salt-minion\n")
    assert f"remove {unit}" not in Minion(**MINION).on(board).check().lines, "the owner's"


# -- apt and systemd's files -------------------------------------------------------------------------------


def lost(board, path):
    """Return (key, effective value, file that sets it) for each overridden setting of our file."""
    return [(item.key, item.value, item.file) for item in dropin.overrides(path, board.root)]


@pytest.mark.parametrize("path", ["/etc/apt/apt.conf", "/etc/apt/apt.conf.d/99proxy", "/etc/apt/apt.conf.d/90a.conf"])
def test_a_proxy_that_overrides_the_sites_is_reported(board, path):
    put(board, path, 'Acquire { http { Proxy "http://old:3142"; }; };\n')
    put(board, "/etc/apt/apt.conf.d/99proxy.bak", 'Acquire::http::Proxy "http://unread:1";\n')
    step = ConfigureSources(apt_proxy="http://cache:3142").on(board)
    assert step.check()
    step.apply()
    with pytest.raises(Failure) as refused:
        step.verify()
    assert f"it is http://old:3142 instead of http://cache:3142 ({path} sets it)" in refused.value.message
    os.unlink(board.path(path))
    step.verify()


def test_apts_lists_are_compared_item_by_item(board):
    path = "/etc/apt/apt.conf.d/60rpiomega-upgrades"
    put(board, path, 'APT::Periodic::Unattended-Upgrade "1";\nUnattended-Upgrade::Package-Blacklist { "salt-"; };\n')
    put(board, "/etc/apt/apt.conf.d/50unattended-upgrades", 'Unattended-Upgrade::Package-Blacklist { "vim"; };\n')
    assert lost(board, path) == []
    put(board, "/etc/apt/apt.conf.d/99mine", "#clear Unattended-Upgrade::Package-Blacklist;\n")
    assert lost(board, path) == [("Unattended-Upgrade::Package-Blacklist::", "", "/etc/apt/apt.conf.d/99mine")]


@pytest.mark.parametrize("folder", ["etc", "run", "usr/lib"])
def test_a_later_file_of_systemd_is_reported(board, folder):
    path = "/etc/systemd/journald.conf.d/zz-rpiomega.conf"
    put(board, "/etc/systemd/journald.conf", "[Journal]\nStorage=none\n")
    put(board, path, "# Written by rpiomega\n[Journal]\nStorage=persistent\nSystemMaxUse=50M\n")
    put(board, "/etc/systemd/journald.conf.d/40-rpi.conf", "[Journal]\nStorage=volatile\n")
    assert lost(board, path) == []
    later = f"/{folder}/systemd/journald.conf.d/zzz.conf"
    put(
        board,
        later,
        "# /etc/systemd/journald.conf is the main file\n[Journal]\n  Storage = volatile\n;SystemMaxUse=1\n",
    )
    assert lost(board, path) == [("Storage", "volatile", later)]
    os.makedirs(board.path("/etc/systemd/journald.conf.d"), exist_ok=True)
    put(board, later, "[Journal]\nSystemMaxUse=\n")
    assert lost(board, path) == [("SystemMaxUse", "", later)]


def test_time_servers_accumulate_unless_a_file_resets_the_list(board):
    path = "/etc/systemd/timesyncd.conf.d/zz-rpiomega.conf"
    put(board, "/etc/systemd/timesyncd.conf", "[Time]\n")
    put(board, path, "[Time]\nNTP=10.0.0.1 10.0.0.2\n")
    put(board, "/etc/systemd/timesyncd.conf.d/zzz.conf", "[Time]\nNTP=10.0.0.9\n")
    assert lost(board, path) == []
    put(board, "/etc/systemd/timesyncd.conf.d/zzz.conf", "[Time]\nNTP=\nNTP=10.0.0.9\n")
    assert lost(board, path) == [("NTP", "10.0.0.9", "/etc/systemd/timesyncd.conf.d/zzz.conf")]


def test_chronys_directory_counts_where_its_main_file_names_it(board):
    path = "/etc/chrony/sources.d/rpiomega.sources"
    put(board, path, "server 10.0.0.1 iburst\n")
    put(board, "/etc/chrony/chrony.conf", "# sourcedir /etc/chrony/sources.d\npool 2.debian.pool.ntp.org iburst\n")
    assert lost(board, path) == [("sourcedir /etc/chrony/sources.d", "", "/etc/chrony/chrony.conf")]
    put(board, "/etc/chrony/chrony.conf", "  SourceDir /etc/chrony/sources.d\n")
    assert lost(board, path) == []


def test_absent_drop_in_has_no_overrides(board):
    assert lost(board, "/etc/apt/apt.conf.d/80rpiomega-proxy") == []
    assert not File("/etc/nothing", None).diff(board)
