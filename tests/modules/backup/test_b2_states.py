"""The B2 states, through Salt's loader and the real b2sdk, against a fake B2."""

import json
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile

import pytest

from omega.repository.b2 import files
from omega.system import files as core_files
from rpiomega.backup.account import Account
from rpiomega_lab.b2 import server as b2_server

pytestmark = pytest.mark.cluster

ROOT = pathlib.Path(__file__).resolve().parents[3]


@pytest.fixture(scope="session")
def commands():
    """The folder with the b2 command: the tests' own environment, or a new one if other users cannot reach that.

    On a node it is /usr/local/bin/b2 -> /opt/rpiomega/b2/current/bin/b2.
    """
    base = pathlib.Path(sys.base_prefix)
    if all(folder.stat().st_mode & 0o001 for folder in (base, *base.parents)):
        yield pathlib.Path(sys.executable).parent
        return
    with tempfile.TemporaryDirectory(prefix="omega-b2-") as folder:
        os.chmod(folder, 0o755)
        for command in (["/usr/bin/python3", "-m", "venv", folder], [f"{folder}/bin/pip", "install", "-q", "b2>=4.5"]):
            subprocess.run(command, check=True, capture_output=True)
        yield pathlib.Path(folder) / "bin"


@pytest.fixture
def service(monkeypatch, commands):
    monkeypatch.setenv("PATH", f"{commands}:{os.environ['PATH']}")
    with b2_server.running() as server:
        yield server


@pytest.fixture
def run(states, service):
    """Run a state as a node with the account's master key: `run("b2.authorized", "pi", test=True)`."""

    def run(state, name, test=False, account=None, **arguments):
        account = account or {"key_id": service.key_id, "key": service.key}
        pillar = {"rpiomega": {"b2": {"endpoint": service.url}}, "rpiomega_secrets": {"b2": account}}
        with states(test=test, pillar=pillar) as loaded:
            answer = loaded[state](name, **arguments)
        assert service.key not in str(answer)
        assert not any(key.key in str(answer) for key in service.simulator.all_application_keys)
        return answer

    return run


@pytest.fixture
def admin(service):
    return Account(service.key_id, service.key, service.url)


@pytest.fixture
def bucket(admin):
    return admin.call(
        "create_bucket", name="omega-backup", type="allPrivate", info={}, lifecycle_rules=[], file_lock=None
    )


def test_a_wrong_key_and_a_dead_service_have_different_errors(run, service, person, tmp_path):
    user, env_file = person[0], str(tmp_path / "b2.env")
    # The fake responds "secret key is wrong", which simulates a service that echoes the key.
    wrong = run("b2.authorized", user, env_file=env_file, account={"key_id": service.key_id, "key": "wrong"})
    assert wrong["result"] is False
    assert "secret key is (key)" in wrong["comment"]
    service.shutdown()
    service.server_close()
    dead = run("b2.authorized", user, env_file=env_file)
    assert dead["result"] is False
    assert "Connection refused" in dead["comment"]


def test_missing_credentials_give_a_hint(states, tmp_path):
    with states(pillar={"rpiomega": {}}) as loaded:
        answer = loaded["b2.authorized"]("root", env_file=str(tmp_path / "b2.env"))
    assert answer["result"] is False
    assert "b2.credentials" in answer["comment"]


@pytest.mark.skipif(os.path.exists("/usr/local/bin/b2"), reason="this machine has the command")
def test_a_missing_command_fails_unless_the_same_run_would_install_it(run, states, monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
    env_file = tmp_path / "b2.env"
    assert run("b2.authorized", "root", test=True, env_file=str(env_file))["result"] is None
    failed = run("b2.authorized", "root", env_file=str(env_file))
    assert failed["result"] is False
    assert "state.apply b2" in failed["comment"]

    env_file.write_text(files.environment({"key_id": "0014", "key": "K001", "endpoint": ""}))
    taken = run("b2.deauthorized", "root", test=True, env_file=str(env_file))
    assert (taken["result"], taken["changes"], env_file.exists()) == (None, {str(env_file): "removed"}, True)
    with states(test=True, pillar={"rpiomega": {"b2": {"enabled": False}}}) as loaded:
        predicted = loaded["b2.deauthorized"]("root", env_file=str(env_file))
    with states(pillar={"rpiomega": {"b2": {"enabled": False}}}) as loaded:
        assert loaded["b2.deauthorized"]("root", env_file=str(env_file)) == predicted
    assert (predicted["result"], predicted["changes"], env_file.exists()) == (False, {}, True)
    assert f"remove {env_file}" in predicted["comment"]


@pytest.fixture
def person():
    """A user of the system with a home of their own."""
    if os.geteuid() != 0:
        pytest.skip("making a user needs root")
    name, home = f"omega-b2-{os.getpid()}", pathlib.Path(tempfile.mkdtemp(prefix="omega-b2-"))
    subprocess.run(["useradd", "--no-create-home", "--home-dir", str(home), name], check=True)
    shutil.chown(home, name, name)
    try:
        yield name, home
    finally:
        subprocess.run(["userdel", name], check=True)
        shutil.rmtree(home)


def command(home, *arguments):
    """Run the b2 command as a login shell would, with nothing but the home to go by."""
    environment = {"HOME": str(home), "PATH": os.environ["PATH"]}
    return subprocess.run(["b2", *arguments], env=environment, capture_output=True, text=True, check=False)


@pytest.mark.long
def test_a_user_and_root_get_the_account(run, service, bucket, person, tmp_path):
    user, home = person
    env_file = tmp_path / "b2.env"
    predicted = run("b2.authorized", user, test=True, env_file=str(env_file))
    assert (predicted["result"], list(home.iterdir()), env_file.exists()) == (None, [], False)
    answer = run("b2.authorized", user, env_file=str(env_file))
    assert answer["changes"] == predicted["changes"]
    account_file = home / ".config/b2/account_info"
    assert (account_file.owner(), account_file.stat().st_mode & 0o777) == (user, 0o600)
    assert env_file.stat().st_mode & 0o777 == 0o600
    assert "omega-backup" in command(home, "bucket", "list").stdout
    service.requests.clear()
    assert run("b2.authorized", user, env_file=str(env_file))["changes"] == {}
    assert service.requests == []


def test_a_new_key_reaches_the_user(run, admin, bucket, person, tmp_path):
    user, home = person
    run("b2.authorized", user, env_file=str(tmp_path / "b2.env"))
    account = admin.call(
        "create_key", name="reader", capabilities=["listFiles"], bucket_ids=[bucket["id"]], name_prefix=""
    )
    assert user in run("b2.authorized", user, account=account, env_file=str(tmp_path / "b2.env"))["changes"]
    assert "omega-backup" in command(home, "account", "get").stdout


@pytest.mark.long
def test_a_wrong_key_does_not_replace_the_users_key(run, service, bucket, person, tmp_path):
    user, home = person
    run("b2.authorized", user, env_file=str(tmp_path / "b2.env"))
    account = {"key_id": service.key_id, "key": "not-the-key"}
    assert run("b2.authorized", user, account=account, env_file=str(tmp_path / "b2.env"))["result"] is False
    assert "omega-backup" in command(home, "bucket", "list").stdout


@pytest.mark.long
def test_only_the_managed_account_is_removed(run, service, bucket, person, tmp_path):
    user, home = person
    env_file = tmp_path / "b2.env"
    run("b2.authorized", user, env_file=str(env_file))
    assert run("b2.deauthorized", user, test=True, env_file=str(env_file))["result"] is None
    assert env_file.exists()
    assert run("b2.deauthorized", user, env_file=str(env_file))["changes"] == {
        str(env_file): "removed",
        user: "deauthorized",
    }
    assert list((home / ".config/b2").iterdir()) == []
    assert run("b2.deauthorized", user, env_file=str(env_file))["changes"] == {}
    run("b2.authorized", user, env_file=str(env_file))
    env_file.write_text("B2_APPLICATION_KEY_ID=other\nB2_APPLICATION_KEY=other\n")
    assert user not in run("b2.deauthorized", user, env_file=str(env_file))["changes"]
    assert "omega-backup" in command(home, "bucket", "list").stdout


@pytest.mark.long
def test_no_secret_is_in_an_argument_list_or_environment(run, service, person, tmp_path, monkeypatch):
    """Inspects every process that the calls start."""
    seen = []
    plain = subprocess.Popen

    class Watched(plain):
        def __init__(self, arguments, **options):
            if "repository/b2/worker.py" in str(arguments):
                seen.append(str(arguments) + str(options["env"]))
            super().__init__(arguments, **options)

    monkeypatch.setattr(subprocess, "Popen", Watched)
    monkeypatch.setenv("B2_APPLICATION_KEY", service.key)
    run("b2.authorized", person[0], env_file=str(tmp_path / "b2.env"))
    assert seen
    assert not any(service.key in each for each in seen)


@pytest.mark.long
def test_no_secret_is_in_the_return_or_the_log_of_a_real_run(service, person, tmp_path):
    """`salt-call` with everything logged, the account through the ext_pillar, the endpoint through the site file."""
    secrets = tmp_path / "secrets"
    core_files.write(str(secrets / "b2/admin"), f"key_id: {service.key_id}\nkey: {service.key}\n", 0o600)
    site = {"cluster": "omega", "nodes": {"m": {"address": "10.0.0.1", "roles": ["master", "manager"]}}}
    site["b2"] = {"credentials": {"m": "admin"}, "endpoint": service.url}
    (tmp_path / "pillar").mkdir()
    (tmp_path / "pillar/top.sls").write_text("base: {'*': [site]}")
    (tmp_path / "pillar/site.sls").write_text(json.dumps({"rpiomega": site}))
    options = {"id": "m", "root_dir": str(tmp_path / "root"), "file_client": "local", "module_dirs": [str(ROOT)]}
    options["pillar_roots"] = {"base": [str(tmp_path / "pillar")]}
    options["pillar_dirs"] = [str(ROOT / "_pillar")]
    options["ext_pillar"] = [{"rpiomega": {"secrets": str(secrets)}}]
    (tmp_path / "minion").write_text(json.dumps(options))
    log = tmp_path / "log"
    salt = [pathlib.Path(sys.executable).parent / "salt-call", "-c", tmp_path, "--local", "--out=json"]
    logged = ["--log-level=trace", f"--log-file={log}", "--log-file-level=trace"]
    state = ["state.single", "b2.authorized", person[0], f"env_file={tmp_path}/b2.env"]
    done = subprocess.run([*salt, *logged, *state], capture_output=True, text=True, check=False)
    assert '"result": true' in done.stdout, done.stdout
    assert service.key in (tmp_path / "b2.env").read_text()
    assert service.key not in done.stdout + done.stderr + log.read_text()
