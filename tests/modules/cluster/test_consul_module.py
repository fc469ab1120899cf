"""The execution module `consul`, loaded as a minion loads it, against a real server."""

import base64
import inspect
import io
import json
import logging
import os
import stat
import tarfile
import threading
import time
import uuid

import pytest
from consul_server import eventually
from salt.exceptions import SaltInvocationError

from omega.cluster.consul import acl, snapshot
from omega.cluster.consul.client import ConsulError
from omega.cluster.swarm import record

# Salt 3007's module had these too, with this order of the first arguments.
FORMER = {"list", "get", "put", "delete", "session_create", "session_list", "session_destroy", "session_info"}
OURS = {
    *("txn", "lock", "unlock", "elect", "leader", "resign", "session_renew"),
    *("servers", "snapshot_save", "snapshot_restore", "snapshot_rotate", "rotate_node_token", "recover_peers"),
}


# -- shape -------------------------------------------------------------------------------------------------


def test_all_former_and_own_functions_are_loaded_and_documented(salt):
    loaded = {name.partition(".")[2] for name in salt if name.startswith("consul.")}
    assert loaded == FORMER | OURS
    for name in loaded:
        function = salt[f"consul.{name}"]
        first = list(inspect.signature(function).parameters)
        own = [f":param {parameter}:" for parameter in first if parameter not in ("consul_url", "token")]
        assert [text for text in (*own, ":return:", "CLI Example:") if text not in function.__doc__] == [], name
        if name in FORMER:
            order = ["consul_url", "key", "token"] if name == "get" else ["consul_url", "token"]
            assert first[: len(order)] == order, name


@pytest.mark.parametrize("name", ["get", "put", "delete", "session_create"])
def test_missing_argument_is_an_invocation_error(salt, name):
    with pytest.raises(SaltInvocationError):
        salt[f"consul.{name}"]()


def test_salts_pub_arguments_are_ignored(consul, name):
    consul("put", key=name, __pub_jid="20260101000000000000", __pub_user="root")


NUMBERS = {
    "put": {"key": "x", "cas": "abc"},
    "put flags": {"key": "x", "cas": 0, "flags": "abc"},
    "delete": {"key": "x", "cas": "abc"},
    "snapshot_save": {"path": "/none/x", "timeout": "abc"},
    "snapshot_restore": {"path": "/none/x", "timeout": "abc", "force": True},
    "snapshot_rotate": {"path": "/none/x", "keep": "abc"},
    "snapshot_rotate timeout": {"path": "/none/x", "timeout": "abc"},
    "recover_peers": {"timeout": "abc"},
}


@pytest.mark.parametrize("call", NUMBERS)
def test_a_non_numeric_argument_is_an_invocation_error(salt, call):
    with pytest.raises(SaltInvocationError, match="'abc'"):
        salt[f"consul.{call.split()[0]}"](**NUMBERS[call])


def test_url_and_token_come_from_pillar_too(load_modules, consul_server):
    modules = load_modules({"consul": {"url": consul_server.url, "token": consul_server.token}})
    assert modules["consul.put"](key="test/from-pillar")["res"]


def test_url_and_token_as_arguments_in_the_former_order(load_modules, consul_server):
    modules = load_modules()
    assert modules["consul.put"](consul_server.url, consul_server.token, "test/former", "1")["res"]
    assert modules["consul.get"](consul_server.url, "test/former", consul_server.token, raw=True)["data"] == "1"


def test_a_missing_library_gives_an_install_hint(load_modules, configuration, monkeypatch):
    from omega.cluster.consul import client as consul_client

    def missing():
        raise consul_client.ConsulError("missing", "py-consul is missing: install it")

    monkeypatch.setattr(consul_client, "load_library", missing)
    modules = load_modules(**configuration)
    assert "consul.get" not in modules
    assert "py-consul is missing" in modules.missing_fun_string("consul.get")


# -- keys --------------------------------------------------------------------------------------------------


def test_a_boolean_may_be_a_string_from_a_template(consul, refused, name):
    """ "False" is true for Python: `delete` took the whole subtree with it."""
    for key in (name, f"{name}/below"):
        consul("put", key=key, value="v")
    assert len(consul("get", key=name, recurse="False")) == 1
    assert len(consul("get", key=name, recurse="True")) == 2
    assert consul("get", key=name, raw="False", decode="false")[0]["Value"] == base64.b64encode(b"v").decode()
    consul("delete", key=name, recurse="False")
    assert consul("list", key=name) == [f"{name}/below"]
    consul("delete", key=name, recurse="true")
    refused("list", key=name)


def test_values_are_stored_as_they_are(consul, name):
    """The former module stored the text with quotes around it."""
    for value, stored in (("Hello there", "Hello there"), (5, "5"), ({"a": [1]}, '{"a": [1]}'), ("", "")):
        consul("put", key=name, value=value)
        assert consul("get", key=name, raw=True) == stored


def test_get_gives_base64_unless_decoded(consul, name):
    consul("put", key=f"{name}/a", value="x", flags=42)
    item = consul("get", key=f"{name}/a")[0]
    assert (item["Key"], base64.b64decode(item["Value"]), item["Flags"]) == (f"{name}/a", b"x", 42)
    consul("put", key=f"{name}/b", value="y")
    items = consul("get", key=name, recurse=True, decode=True)
    assert [item["Value"] for item in items] == ["x", "y"]
    assert consul("list", key=name) == [f"{name}/a", f"{name}/b"]


@pytest.mark.parametrize("reading", ["get", "get decode", "get raw", "get recurse", "txn get", "txn get-tree"])
def test_the_swarm_join_token_is_never_returned(consul, reading):
    token, key = "SWMTKN-1-not-to-be-cached", "rpiomega/swarm/worker-token"
    consul("put", key=key, value={"token": token})
    way, _, more = reading.partition(" ")
    if way == "txn":
        answer = consul("txn", ops=[{"verb": more, "key": key}])
    else:
        answer = consul("get", key=key, **dict.fromkeys(more.split(), True))
    text = json.dumps(answer)
    assert token not in text
    assert base64.b64encode(json.dumps({"token": token}).encode()).decode() not in text
    hidden = "[join token]"
    assert hidden in text or base64.b64encode(hidden.encode()).decode() in text


def test_missing_key(refused, name):
    assert refused("get", key=name)["data"] == "Key not found."
    assert refused("list", key=name)["kind"] == "not_found"


def test_put_with_cas(consul, refused, name):
    consul("put", key=name, value="1", cas=0)
    assert refused("put", key=name, value="2", cas=0)["kind"] == "conflict"
    index = consul("get", key=name)[0]["ModifyIndex"]
    consul("put", key=name, value="2", cas=index, flags=7)
    assert refused("put", key=name, value="3", cas=index, flags=7)["kind"] == "conflict"
    assert consul("get", key=name, raw=True) == "2"
    assert consul("get", key=name)[0]["Flags"] == 7


def test_put_acquire_fails_while_another_session_holds_it(consul, refused, name):
    """The former module reported success here."""
    first, second = (consul("session_create", name=name, ttl="60s", lockdelay=0) for _ in range(2))
    consul("put", key=name, value="first", acquire=first)
    answer = refused("put", key=name, value="second", acquire=second)
    assert first in answer["message"]
    assert consul("get", key=name, raw=True) == "first"
    assert refused("put", key=name, value="second", release=second)["kind"] == "conflict"
    consul("put", key=name, value="first", release=first)
    consul("put", key=name, value="second", acquire=second)


def test_delete(consul, refused, name):
    for key in (f"{name}/a", f"{name}/b"):
        consul("put", key=key, value="x")
    index = consul("get", key=f"{name}/a")[0]["ModifyIndex"]
    assert refused("delete", key=f"{name}/a", cas=index - 1)["kind"] == "conflict"
    consul("delete", key=f"{name}/a", recurse=False, cas=index)
    assert consul("list", key=name) == [f"{name}/b"]
    consul("delete", key=name, recurse=True)
    refused("get", key=name, recurse=True)


# -- sessions, locks, election -----------------------------------------------------------------------------


def test_session_lifecycle(consul, refused, salt, name):
    session = consul("session_create", name=name, ttl="60s", behavior="delete", lockdelay="5s")
    shown = consul("session_info", session=session)[0]
    assert (shown["Name"], shown["TTL"], shown["Behavior"]) == (name, "60s", "delete")
    assert shown["LockDelay"] == 5e9
    assert session in salt["consul.session_list"](return_list=True)
    assert session in [entry["ID"] for entry in consul("session_list")]
    consul("session_renew", session=session)
    consul("session_destroy", session=session)
    assert refused("session_info", session=session)["kind"] == "not_found"
    assert refused("session_renew", session=session)["kind"] == "lost"


def test_lock_is_exclusive_fenced_and_released(consul, refused, name):
    first = consul("lock", key=name, ttl=60)
    answer = refused("lock", key=name, ttl=60)
    assert (answer["kind"], answer["holder"]) == ("conflict", "pi1")
    assert refused("unlock", key=name, session=str(uuid.uuid4()))["kind"] == "lost"
    guard = [
        {"verb": "check-session", "key": name, "session": first["session"]},
        {"verb": "check-index", "key": name, "index": first["fence"]},
        {"verb": "set", "key": name + "/out", "value": "x"},
    ]
    assert consul("txn", ops=guard)[-1]["key"] == name + "/out"
    consul("unlock", key=name, session=first["session"])
    second = consul("lock", key=name, name="other", ttl=60)
    assert second["fence"] > first["fence"]
    assert refused("txn", ops=guard)["kind"] == "conflict", "the old holder is fenced off"
    assert consul("leader", key=name) == "other"
    consul("unlock", key=name, session=second["session"])


def test_unlocking_the_wrong_key_keeps_the_sessions_locks(consul, refused, name):
    held = consul("lock", key=name, ttl=60)
    assert refused("unlock", key=f"{name}-other", session=held["session"])["kind"] == "lost"
    assert consul("session_info", session=held["session"])
    assert consul("leader", key=name) == "pi1"
    consul("unlock", key=name, session=held["session"])
    assert refused("session_info", session=held["session"])["kind"] == "not_found"


def test_refused_lock_leaves_no_session(consul, refused, salt, name):
    held = consul("lock", key=name, ttl=60)
    before = set(salt["consul.session_list"](return_list=True))
    refused("lock", key=name, ttl=60)
    assert set(salt["consul.session_list"](return_list=True)) <= before  # others' sessions may end
    consul("unlock", key=name, session=held["session"])


def test_lock_waits_within_its_timeout(consul, refused, name):
    held = consul("lock", key=name, ttl=60)
    start = time.monotonic()
    refused("lock", key=name, ttl=60, wait=1)
    assert 1 <= time.monotonic() - start < 6
    consul("unlock", key=name, session=held["session"])


@pytest.mark.long
def test_a_lock_acquired_after_waiting_has_its_full_ttl(consul, name):
    """Regression: the session predated the wait and expired seconds later, so the lock had two holders."""
    held = consul("lock", key=name, ttl=10, lock_delay=0)
    timer = threading.Timer(12, consul, ("unlock",), {"key": name, "session": held["session"]})
    renewals = [threading.Timer(at, consul, ("session_renew",), {"session": held["session"]}) for at in (4, 8)]
    for one in (*renewals, timer):
        one.start()
    second = consul("lock", key=name, name="other", ttl=10, wait=60)
    began = time.monotonic()
    while time.monotonic() - began < 8:
        assert consul("leader", key=name) == "other"
        time.sleep(0.5)
    consul("unlock", key=name, session=second["session"])


def test_a_number_from_the_command_line_is_a_valid_key(consul, name):
    """Salt makes numbers of texts that look like them."""
    consul("put", key=2024, value="x")
    assert consul("get", key=2024, raw=True) == "x"
    consul("delete", key=2024)


def test_election_one_leader_who_stays_until_it_resigns(consul, refused, name):
    first = consul("elect", key=name, name="pi1")
    assert (first["elected"], first["leader"]) == (True, "pi1")
    assert consul("elect", key=name, name="pi1") == first, "standing again keeps the office"
    other = consul("elect", key=name, name="pi2")
    assert (other["elected"], other["leader"]) == (False, "pi1")
    assert consul("leader", key=name) == "pi1"
    refused("resign", key=name, name="pi2")
    consul("resign", key=name, name="pi1")
    assert consul("leader", key=name) is None
    second = consul("elect", key=name, name="pi2")
    assert second["elected"]
    assert second["fence"] > first["fence"]
    consul("resign", key=name, name="pi2")


def test_election_candidate_is_the_minion(consul, name):
    assert consul("elect", key=name)["leader"] == "pi1"
    consul("resign", key=name)


def test_elect_and_the_swarm_bootstrap_take_part_in_the_same_election(consul, consul_server):
    store = record.SwarmStore(consul_server.client(), "pi2")
    with store.hold(wait=0) as bootstrap:
        assert consul("leader", key=record.LOCK) == "pi2"
        assert consul("elect", key=record.LOCK)["elected"] is False
    elected = consul("elect", key=record.LOCK)
    assert elected["fence"] > bootstrap.fence
    with pytest.raises(ConsulError) as caught, store.hold(wait=0):
        raise AssertionError("two leaders")
    assert caught.value.kind == "timeout"
    consul("resign", key=record.LOCK)


def test_election_keeps_its_ttl_and_lock_delay_and_leaves_no_thread(consul, name):
    session = consul("elect", key=name, ttl=30, lock_delay=20)["session"]
    assert f"renew {name}" not in [thread.name for thread in threading.enumerate()]
    info = consul("session_info", session=session)[0]
    assert (info["TTL"], info["LockDelay"]) == ("30s", 20e9)
    consul("session_destroy", session=session)
    during_delay = consul("elect", key=name, name="pi2")
    assert (during_delay["elected"], during_delay["leader"]) == (False, None)


@pytest.mark.parametrize("function", ["elect", "lock"])
def test_an_unavailable_consul_or_a_bad_ttl_is_not_reported_as_a_lost_election(refused, name, function):
    assert refused(function, key=name, consul_url="http://127.0.0.1:1")["kind"] == "unreachable"
    assert refused(function, key=name, ttl=0)["kind"] == "bad_request"


# -- snapshots ---------------------------------------------------------------------------------------------


def test_snapshot_rotation_keeps_the_mode_of_an_existing_directory(consul, tmp_path):
    tmp_path.chmod(0o755)
    info = consul("snapshot_rotate", path=str(tmp_path))
    assert [str(path) for path in tmp_path.iterdir()] == [info["path"]]
    assert tmp_path.stat().st_mode & 0o777 == 0o755
    assert os.stat(info["path"]).st_mode & 0o777 == 0o600


def test_snapshot_is_private_verified_and_restored_only_by_force(consul, refused, name, tmp_path):
    path = str(tmp_path / "consul.snap")
    consul("put", key=name, value="before")
    info = consul("snapshot_save", path=path)
    assert info["size"] == os.path.getsize(path)
    assert info["index"] > 0
    assert stat.S_IMODE(os.stat(path).st_mode) == 0o600
    consul("put", key=name, value="after")
    assert "force=True" in refused("snapshot_restore", path=path)["message"]
    assert consul("get", key=name, raw=True) == "after"
    consul("snapshot_restore", path=path, force=True)
    assert eventually(lambda: consul("get", key=name, raw=True), lambda value: value == "before")


def test_corrupt_snapshot_is_never_sent(consul, refused, name, tmp_path):
    path = tmp_path / "consul.snap"
    consul("snapshot_save", path=str(path))
    content = path.read_bytes()
    path.write_bytes(content[: len(content) // 2])
    assert refused("snapshot_restore", path=str(path), force=True)["kind"] == "bad_request"
    assert refused("snapshot_restore", path=str(tmp_path / "none"), force=True)["kind"] == "not_found"
    assert refused("snapshot_save", path=str(tmp_path / "none" / "x"))["kind"] == "bad_request"


def test_snapshot_whose_content_was_changed_is_never_sent(consul, refused, tmp_path):
    path, changed = tmp_path / "consul.snap", tmp_path / "changed.snap"
    consul("snapshot_save", path=str(path))
    with tarfile.open(path, "r:gz") as old, tarfile.open(changed, "w:gz") as new:
        for member in old.getmembers():
            content = old.extractfile(member).read()
            if member.name == "state.bin":
                content = content[:-1] + bytes([content[-1] ^ 1])
            new.addfile(member, io.BytesIO(content))
    answer = refused("snapshot_restore", path=str(changed), force=True)
    assert answer["kind"] == "bad_request"
    assert "state.bin" in answer["message"]


def test_an_archive_with_a_directory_instead_of_a_file_is_corrupt(tmp_path):
    with tarfile.open(tmp_path / "odd.snap", "w:gz") as archive:
        folder = tarfile.TarInfo("SHA256SUMS")
        folder.type = tarfile.DIRTYPE
        archive.addfile(folder)
    with pytest.raises(ConsulError, match="SHA256SUMS"):
        snapshot.inspect(str(tmp_path / "odd.snap"))


def test_a_token_that_cannot_be_written_is_one_line_and_changes_nothing(
    load_modules, configuration, consul_server, tmp_path
):
    (tmp_path / "consul").write_text("a file where a folder belongs")
    site = {"cluster": "omega", "nodes": {"pi1": {"address": "10.0.0.1", "roles": ["master", "manager"]}}}
    secrets = {"management_token": configuration["consul.token"]}
    salt = load_modules({"rpiomega": site, "rpiomega_secrets": secrets}, **configuration)
    before = len(acl.list_tokens(consul_server.client()))
    answer = salt["consul.rotate_node_token"]("pi1", secrets=str(tmp_path))
    assert (answer["res"], answer["success"]) == (False, False)
    assert str(tmp_path / "consul") in answer["message"]
    assert len(acl.list_tokens(consul_server.client())) == before


# -- secrets -----------------------------------------------------------------------------------------------


def test_no_token_in_any_return_log_or_error(salt, consul_server, name, tmp_path, caplog, short_retries):
    """Calls every function with a valid and a wrong token: no result or log contains a secret."""
    caplog.set_level(logging.DEBUG)
    wrong = str(uuid.uuid4())
    arguments = {
        **dict.fromkeys(("key", "name", "node", "session"), name),
        "ttl": "60s",
        "ops": [{"verb": "get", "key": name}],
        "value": "v",
        "path": str(tmp_path / "snapshot"),
    }
    answers = []
    for function in sorted(FORMER | OURS):
        accepted = inspect.signature(salt[f"consul.{function}"]).parameters
        given = {key: value for key, value in arguments.items() if key in accepted}
        answers += [function, salt[f"consul.{function}"](**given)]
        if "token" in accepted:
            answers += [salt[f"consul.{function}"](token=wrong, **given)]
    text = json.dumps(answers) + caplog.text
    secrets = {consul_server.token, wrong}
    assert not [secret for secret in secrets if secret in text]
    assert len(text) > 5000
