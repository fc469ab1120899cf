"""`rpiomega backup init` against a fake B2, with the real board program on a directory."""

import contextlib
import pathlib
import resource
import threading

import backup_master
import pytest
from backup_master import init, refusal
from click.testing import CliRunner

from omega.backup import backup_kit
from omega.backup.backup_secrets import BackupSecrets
from omega.repository.b2.client import B2Error
from rpiomega.backup.init import BackupSetup
from rpiomega.commands import cli
from rpiomega.errors import NodeError, Refused
from rpiomega.remote import reach
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import SshError
from rpiomega_lab.b2 import server

pytestmark = pytest.mark.cluster

WRITES = ("b2_create", "b2_update", "b2_delete", "b2_hide", "upload")


@pytest.fixture
def service():
    with server.running() as found:
        yield found


@pytest.fixture
def board(tmp_path):
    return backup_master.Board(tmp_path / "root")


@contextlib.contextmanager
def refused(kind):
    with pytest.raises(Refused) as caught:
        yield caught
    assert caught.value.kind == kind


def tree(board):
    return {str(path): path.read_bytes() for path in sorted(board.folder.rglob("*")) if path.is_file()}


def key_names(service):
    return sorted(key.name for key in service.simulator.all_application_keys)


@pytest.mark.parametrize("dry_run", [True, False])
def test_an_unbootstrapped_master_is_refused_before_any_change(service, board, dry_run):
    (board.root / "etc/rpiomega/secrets").rmdir()
    with pytest.raises(NodeError, match="/etc/rpiomega/secrets") as caught:
        init(service, board, dry_run=dry_run)
    assert "rpiomega bootstrap" in caught.value.hint
    assert (key_names(service), service.simulator.bucket_name_to_bucket) == ([], {})


def test_init_is_idempotent(service, board):
    assert init(service, board)
    bucket = service.simulator.bucket_name_to_bucket["omega-backup"]
    assert bucket.bucket_info == {"rpiomega-cluster": "omega"}
    assert bucket.lifecycle_rules == [{"fileNamePrefix": "hosts/", "daysFromHidingToDeleting": 30}]
    capabilities = {
        key.name: (set(key.capabilities), key.name_prefix_or_none) for key in service.simulator.all_application_keys
    }
    reads = {"listBuckets", "listAllBucketNames", "listFiles", "readFiles"}
    assert capabilities == {
        "rpiomega-omega-node-pi1": (reads | {"writeFiles"}, "hosts/pi1/"),
        "rpiomega-omega-node-pi2": (reads | {"writeFiles"}, "hosts/pi2/"),
        "rpiomega-omega-maintenance": (reads | {"writeFiles"}, "hosts/"),
        "rpiomega-omega-reader": (reads, "hosts/"),
    }
    modes = {path.relative_to(board.folder).as_posix(): path.stat().st_mode & 0o777 for path in board.folder.rglob("*")}
    assert {mode for name, mode in modes.items() if (board.folder / name).is_file()} == {0o600}
    assert {mode for name, mode in modes.items() if (board.folder / name).is_dir()} == {0o700}
    assert len((board.folder / "recovery").read_text().split()) == 12
    before = tree(board)
    service.requests.clear()
    lines = []
    assert not init(service, board, lines)
    assert lines == []
    assert tree(board) == before
    assert [call for call in service.requests if call.startswith(WRITES)] == []


def test_a_dry_run_lists_all_changes_and_writes_nothing(service, board):
    lines = []
    assert init(service, board, lines, dry_run=True)
    assert any("omega-backup" in line for line in lines)
    assert sum("rpiomega-omega-" in line for line in lines) == 4
    assert [call for call in service.requests if call.startswith(WRITES)] == []
    assert tree(board) == {}


def test_a_run_interrupted_before_secret_delivery_is_resumed(service, board, monkeypatch):
    whole = board.start
    calls = []

    def lost(script, **more):
        calls.append(script)
        if len(calls) == 2:
            raise SshError("timeout", "connection lost", "try again")
        return whole(script, **more)

    monkeypatch.setattr(board, "start", lost)
    with pytest.raises(SshError):
        init(service, board)
    assert len(key_names(service)) == 4
    stale = {key.application_key_id for key in service.simulator.all_application_keys}
    assert init(service, board)
    assert len(key_names(service)) == len(set(key_names(service))) == 4
    now = {key.application_key_id: key.key for key in service.simulator.all_application_keys}
    assert not stale & set(now)
    for name in ("nodes/pi1/key", "nodes/pi2/key", "maintenance", "reader"):
        key_id, key = board.key(name)
        assert now[key_id] == key
    assert not init(service, board)


def test_an_immutable_bucket_gets_its_retention_after_an_interruption(service, board, monkeypatch):
    service.faults.add("capped", on="b2_update_bucket", times=1)
    with pytest.raises(B2Error):
        init(service, board, immutable=7)
    bucket = service.simulator.bucket_name_to_bucket["omega-backup"]
    assert bucket.default_retention.mode.value is None
    init(service, board, immutable=7)
    assert (bucket.default_retention.mode.value, bucket.default_retention.period.duration) == ("compliance", 7)
    assert bucket.bucket_info == {"rpiomega-cluster": "omega"}
    assert not init(service, board, immutable=7)


def test_a_new_node_gets_its_key_and_nothing_else_changes(service, board):
    init(service, board)
    before = tree(board)
    lines = []
    init(service, board, lines, names=("pi1", "pi2", "pi3"))
    after = tree(board)
    assert {name for name in after if after[name] != before.get(name)} == {str(board.folder / "nodes/pi3/key")}
    assert len(lines) == 2


def test_a_key_deleted_in_the_console_is_recreated(service, board):
    init(service, board)
    key_id, _ = board.key("nodes/pi2/key")
    service.control("revoke", key_id=key_id)
    service.simulator.all_application_keys = [
        key for key in service.simulator.all_application_keys if key.application_key_id != key_id
    ]
    init(service, board)
    assert board.key("nodes/pi2/key")[0] != key_id
    assert not init(service, board)


def test_rotation_replaces_every_key_and_keeps_the_passphrase(service, board):
    init(service, board)
    before, phrase = tree(board), (board.folder / "recovery").read_text()
    init(service, board, rotate=True)
    after = tree(board)
    assert (board.folder / "recovery").read_text() == phrase
    assert sum(after[name] != before[name] for name in before) == 4
    assert len(key_names(service)) == 4
    assert not init(service, board)


@pytest.mark.parametrize(
    ("given", "kind"),
    [
        ({"info": {}}, "foreign_bucket"),
        ({"info": {"rpiomega-cluster": "sigma"}}, "other_cluster"),
    ],
)
def test_a_foreign_bucket_is_refused(service, board, given, kind):
    simulator = service.simulator
    token = simulator.authorize_account("", service.key_id, service.key)["authorizationToken"]
    simulator.create_bucket(simulator.API_URL, token, service.key_id, "omega-backup", "allPrivate", given["info"])
    with refused(kind):
        init(service, board)
    assert (key_names(service), tree(board)) == ([], {})


def test_a_bucket_name_owned_by_another_account_is_refused(service, board):
    service.simulator.taken.add("omega-backup")
    with refused("name_taken"):
        init(service, board)
    assert (key_names(service), tree(board)) == ([], {})


def test_other_settings_are_refused_and_changed_only_on_request(service, board):
    init(service, board)
    bucket = service.simulator.bucket_name_to_bucket["omega-backup"]
    with refused("settings_differ") as caught:
        init(service, board, hidden_days=60, immutable=9)
    assert "\n" not in str(caught.value)
    assert bucket.lifecycle_rules[0]["daysFromHidingToDeleting"] == 30
    init(service, board, hidden_days=60, immutable=9, change_bucket=True)
    assert bucket.lifecycle_rules[0]["daysFromHidingToDeleting"] == 60
    assert bucket.default_retention.mode.value == "compliance"


def test_a_key_with_missing_capabilities_is_refused_before_any_change(service, board):
    simulator = service.simulator
    token = simulator.authorize_account("", service.key_id, service.key)["authorizationToken"]
    made = simulator.create_key(
        simulator.API_URL, token, service.key_id, ["listBuckets", "writeBuckets"], "weak", None, None, None
    )
    with refused("admin_key"):
        init(service, board, key=(made["applicationKeyId"], made["applicationKey"]))
    with pytest.raises(B2Error, match="Application Keys"):
        init(service, board, key=(service.key_id, "wrong"))
    assert service.simulator.bucket_name_to_bucket == {}


def test_the_masters_secrets_of_another_bucket_are_not_mixed(service, board):
    init(service, board)
    with refused("other_bucket"):
        init(service, board, bucket="omega-other")
    assert list(service.simulator.bucket_name_to_bucket) == ["omega-backup"]


def test_a_deleted_bucket_is_recreated_only_on_request(service, board):
    init(service, board)
    with server.running() as other, refused("other_account"):
        init(other, board)
    assert other.simulator.bucket_name_to_bucket == {}


def test_a_key_of_the_owner_is_not_replaced(service, board):
    init(service, board)
    simulator = service.simulator
    token = simulator.authorize_account("", service.key_id, service.key)["authorizationToken"]
    mine = simulator.create_key(simulator.API_URL, token, service.key_id, ["listFiles"], "mine", None, None, None)
    (board.folder / "reader").write_text(f"key_id: {mine['applicationKeyId']}\nkey: {mine['applicationKey']}\n")
    before = tree(board)
    with refused("foreign_key"):
        init(service, board)
    assert tree(board) == before
    (board.folder / "reader").unlink()
    init(service, board)
    assert board.key("reader")[0] != mine["applicationKeyId"]


def test_the_board_overwrites_files_only_on_request(service, board):
    init(service, board)
    before = tree(board)
    wrong = BackupSecrets({"maintenance": "key_id: other\nkey: secret\n"}, {"maintenance": "not that one"})
    with pytest.raises(NodeError, match="/maintenance") as caught:
        Node(board).steps([wrong])
    assert "secret" not in caught.value.message.partition(backup_kit.FOLDER)[2].partition("/maintenance")[2]
    with pytest.raises(NodeError, match="/other"):
        Node(board).steps([BackupSecrets({"../other": "x"})])
    assert tree(board) == before


def test_no_secret_is_in_argv_output_or_logs(service, board, tmp_path, monkeypatch, caplog):
    caplog.set_level("DEBUG")
    seen, done = set(), threading.Event()

    def watch():
        while not done.wait(0.02):
            for path in pathlib.Path("/proc").glob("[0-9]*"):
                for name in ("cmdline", "environ"):
                    try:
                        seen.add((path / name).read_bytes())
                    except OSError:
                        continue

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        done_init = command(service, board, tmp_path, monkeypatch, "init", f"{service.key_id}\n{service.key}\n")
        shown = command(service, board, tmp_path, monkeypatch, "kit", "", "--out", str(tmp_path / "kit.txt"))
    finally:
        done.set()
        watcher.join()
    assert (done_init.exit_code, shown.exit_code) == (0, 0), done_init.output + shown.output
    secrets = [key.key for key in service.simulator.all_application_keys]
    secrets += [service.key, (board.folder / "recovery").read_text().strip()]
    texts = [caplog.text.encode(), done_init.output.encode(), shown.output.encode(), *seen]
    texts += [path.read_bytes() for path in tmp_path.rglob("*.log")]
    for secret in secrets:
        assert not any(secret.encode() in text for text in texts)
    assert any(b"node.pyz" in text for text in seen)  # the watcher saw the board's part
    assert {path.stat().st_mode & 0o777 for path in tmp_path.glob("kit.txt*")} == {0o600}


def command(service, board, tmp_path, monkeypatch, name, typed, *arguments):
    """Run a command as a user, with the board in the place of the master's SSH."""
    file = tmp_path / "site.sls"
    file.write_text(backup_master.text(service))

    monkeypatch.setattr(reach, "connected", lambda *_: board)
    return CliRunner().invoke(cli.main, ["backup", name, "--site", str(file), *arguments], input=typed)


@pytest.mark.parametrize(("name", "text"), [("reader", "key_id: 1"), ("bucket.json", "{"), ("bucket.json", "[]")])
def test_corrupt_secrets_fail_kit_creation_with_one_line(service, board, tmp_path, monkeypatch, name, text):
    init(service, board)
    (board.folder / name).write_text(text)
    shown = command(service, board, tmp_path, monkeypatch, "kit", "", "--out", str(tmp_path / "kit.txt"))
    assert (shown.exit_code, len(shown.output.splitlines())) == (1, 2), shown.output
    assert shown.exception.__cause__.kind == "damaged"
    assert not (tmp_path / "kit.txt").exists()


def test_init_without_input_names_the_option_and_exits_130_on_interrupt(service, board, tmp_path, monkeypatch):
    done = command(service, board, tmp_path, monkeypatch, "init", "")
    assert (done.exit_code, "--admin-key-file FILE" in done.output) == (2, True), done.output

    def interrupted(*_args, **_options):
        raise KeyboardInterrupt

    monkeypatch.setattr(BackupSetup, "run", interrupted)
    done = command(service, board, tmp_path, monkeypatch, "init", f"{service.key_id}\n{service.key}\n")
    assert (done.exit_code, done.output.strip().splitlines()[-1]) == (130, "interrupted")
    assert resource.getrlimit(resource.RLIMIT_CORE)[0] == 0  # the key is in the memory of the process


def test_a_node_key_cannot_escalate_its_privileges(service, board):
    init(service, board)
    with refused("admin_key"):
        init(service, board, key=board.key("maintenance"))
    reader = backup_master.client(service, *board.key("reader"))
    assert refusal(reader.put_object, Bucket="omega-backup", Key="hosts/pi1/x", Body=b"1") == (403, "AccessDenied")
