"""The admins' keys: the state, the guards against a lockout and an outdated copy, and `site add --from`."""

import os
import runpy
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml
from click.testing import CliRunner
from public_keys import public_key

from omega.board import authorized_keys
from omega.board.formula.installation import SITE_FILES
from omega.cluster.membership import Membership
from omega.system import layout
from rpiomega import paths
from rpiomega.commands.cli import main
from rpiomega.errors import NodeError, Refused
from rpiomega.remote import admins, known_hosts
from rpiomega.remote.session import Session
from rpiomega.setup import apply, fetch_site, preflight
from rpiomega.site import SiteError, document, load
from rpiomega.site.load import parse

ALICE = public_key("alice@laptop")
BOB = public_key("bob@desktop")
LOST = public_key("alice@lost")
NODES = {"pi1": {"address": "127.0.0.1", "roles": ["master", "manager"]}}


def site_text(**sections):
    return yaml.safe_dump({"rpiomega": {"cluster": "home", "nodes": NODES, "network": {"manage": False}, **sections}})


def site_with(authorized, revoked):
    return parse(site_text(users={"authorized_keys": authorized, "revoked_keys": revoked}), Path("site.sls"))


@pytest.mark.parametrize("key_type", ["ed25519", "ecdsa", "rsa"])
def test_init_lists_the_owners_key_which_has_opensshs_fingerprint(tmp_path, monkeypatch, key_type):
    monkeypatch.setenv("HOME", str(tmp_path))
    key = tmp_path / f".ssh/id_{key_type}"
    key.parent.mkdir()
    subprocess.run(["ssh-keygen", "-q", "-t", key_type, "-N", "", "-C", "Zoë: #1", "-f", key], check=True)
    CliRunner().invoke(main, ["init", "--host=192.168.1.5", f"--site={tmp_path}"])
    (listed,) = load(tmp_path / "site.sls").users.authorized_keys
    assert authorized_keys.fingerprint(listed) == known_hosts.fingerprint(key)


@pytest.fixture
def key_file(tmp_path, monkeypatch):
    user = SimpleNamespace(pw_dir=str(tmp_path), pw_uid=os.getuid(), pw_gid=os.getgid())
    monkeypatch.setattr("pwd.getpwnam", lambda _name: user)
    (tmp_path / ".ssh").mkdir()
    return tmp_path / ".ssh/authorized_keys"


def run_state(authorized, revoked, test=False):
    module = runpy.run_path(str(paths.FORMULA / "_states/admin_keys.py"), {"__opts__": {"id": "pi1", "test": test}})
    return module["managed"]("pi", authorized, revoked)


def test_the_state_revokes_every_line_of_a_key_and_keeps_unlisted_keys(key_file):
    before = f'# {ALICE}\n{LOST} renamed\r\nfrom="10.0.0.1",command="a b" {LOST}\n{BOB}'
    key_file.write_text(before)
    assert run_state([ALICE], [LOST], test=True)["result"] is None
    assert key_file.read_bytes() == before.encode()

    (warning,) = run_state([ALICE], [LOST])["warnings"]
    assert BOB in warning
    assert key_file.read_text() == f"# {ALICE}\n{BOB}\n{ALICE}\n"
    assert key_file.stat().st_mode & 0o777 == 0o600
    assert run_state([ALICE], [LOST])["changes"] == {}


@pytest.mark.parametrize("authorized", [[], [LOST], [ALICE[:60]]], ids=["none", "revoked", "cut off"])
def test_neither_the_workstation_nor_salt_revokes_the_last_key(key_file, authorized):
    with pytest.raises(SiteError):
        site_with(authorized, [LOST])
    key_file.write_text(LOST)
    assert run_state(authorized, [LOST])["result"] is False
    assert key_file.read_text() == LOST


@pytest.mark.parametrize(
    ("authorized", "revoked", "is_refused"),
    [
        ([ALICE], [LOST], True),
        ([ALICE, BOB, LOST], [], True),
        ([ALICE, BOB], [], True),
        ([ALICE], [LOST, BOB], False),
        ([f"{ALICE} renamed", BOB, public_key("carol")], [LOST], False),
    ],
)
def test_an_outdated_copy_neither_drops_nor_reinstates_a_key(authorized, revoked, is_refused):
    served = site_text(users={"authorized_keys": [ALICE, BOB], "revoked_keys": [LOST]})
    conflicts = preflight.refusals(site_with(authorized, revoked), {"pi1": Membership([], site=served)})
    assert any(conflict.site_wide for conflict in conflicts.values()) is is_refused


def test_a_new_machine_gets_all_admins_keys_but_no_revoked_key(tmp_path):
    (tmp_path / "own.pub").write_text(f"{LOST}\n{BOB}\n")
    users = {"authorized_keys": [ALICE], "revoked_keys": [LOST], "identity": "own"}
    site = parse(site_text(users=users), tmp_path / "site.sls", files=False)
    assert admins.first_boot_keys(site, tmp_path) == [ALICE, BOB]


@pytest.mark.parametrize("text", ["-----BEGIN OPENSSH PRIVATE KEY-----\n", "no key\n", None])
def test_a_file_without_a_public_key_is_refused(tmp_path, text):
    if text:
        (tmp_path / "own.pub").write_text(text)
    with pytest.raises(NodeError, match=r"own\.pub"):
        admins.read_keys(tmp_path / "own.pub")


@pytest.fixture
def master(machines):
    return machines("pi1", "127.0.0.1", mark=("home", "pi1"))


def test_the_key_of_the_current_login_is_not_revoked(master, pool, tmp_path):
    connections = pool(master.settings())
    remote = connections.remote([master.address])
    remote.connect(0)
    preflight.check_master(site_with([ALICE], [LOST]), remote)

    site = site_with([ALICE], admins.own_keys(tmp_path / "key"))
    all_nodes = preflight.Preflight(site, connections, 0)
    all_nodes.open({"pi1": print})
    for check in (lambda: preflight.check_master(site, remote), lambda: all_nodes.passed("pi1")):
        with pytest.raises(Refused) as refused:
            check()
        assert refused.value.kind == "own_key"


def serve(master, text):
    for path, content in {
        layout.MASTER_CONFIG: "",
        layout.SITE_FILE: text,
        f"{SITE_FILES}/sources.ca_bundle": "CA",
        f"{layout.SITE_FOLDER}/pillar/mail.sls": "mail: secret",
    }.items():
        file = master.folder / f"root{path}"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(content)


@pytest.fixture
def fetch(master, tmp_path):
    """Return a function that fetches the master's site into the folder `new`, and returns the site file."""
    config = tmp_path / "ssh_config"
    config.write_text(f"UserKnownHostsFile {tmp_path}/own_hosts\n")

    def fetch(**options):
        request = fetch_site.FetchRequest("root@127.0.0.1", identity=tmp_path / "key", port=master.port, **options)
        with Session(tmp_path / "new/site.sls", ssh_config=config) as session:
            fetch_site.fetch_site(session, request)
        return session.site_file

    return fetch


def test_a_fetched_site_works_and_has_no_path_that_the_master_chose(master, fetch, tmp_path):
    secret = tmp_path / ".secret"
    secret.write_text("private")
    users = {"admin": "root", "port": master.port, "identity": "/other/laptop", "known_hosts": str(secret)}
    served = "# A comment.\n" + site_text(users=users, sources={"ca_bundle": str(secret)})
    serve(master, served)
    site_file = fetch()

    strict = tmp_path / "strict"
    strict.write_text("StrictHostKeyChecking yes\n")
    with Session(site_file, ssh_config=strict, wait=0) as session:
        session.master()
        assert (site_file.parent / session.site.sources.ca_bundle).read_text() == "CA"
    assert secret.read_text() == "private"
    assert (site_file.parent / "pillar/mail.sls").read_text() == "mail: secret"
    text = site_file.read_text()
    assert text.startswith("# A comment.")
    assert document.same_settings(text, served)
    assert apply.changed_keys(document.settings(served), document.settings(text), apply.BOOTSTRAP_KEYS) == []


def test_only_a_master_is_asked_and_only_force_replaces_an_edited_copy(master, fetch):
    def refusal(**options):
        with pytest.raises(Refused) as refused:
            fetch(**options)
        return refused.value.kind

    assert refusal() == "not_master"
    serve(master, site_text())
    before = fetch().read_text()
    serve(master, site_text(cluster="other"))
    assert refusal(force=True) == "other_cluster"
    serve(master, site_text(users={"authorized_keys": [BOB]}))
    assert refusal() == "differs"
    site_file = fetch(force=True)
    assert load(site_file).users.authorized_keys == [BOB]
    assert site_file.with_name("site.sls.old").read_text() == before


@pytest.mark.parametrize(
    "users",
    [
        "",
        "users: {}",
        "users:\n    port: 22",
        "users: {<<: {identity: theirs}}",
        "users: {identity: &path theirs, known_hosts: *path}",
        "users: {known_hosts: &path theirs, identity: *path}",
        "users:\n    identity: >-\n      theirs\n    port: 22",
    ],
)
def test_a_path_is_replaced_however_the_yaml_is_written(users):
    text = f"rpiomega:\n  cluster: home\n  {users}\n"
    values = {"users.identity": "mine"}
    edited = document.with_values(text, values)
    assert document.flatten(document.settings(edited)) == document.flatten(document.settings(text)) | values
