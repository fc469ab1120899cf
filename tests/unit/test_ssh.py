"""SSH against a real server: each failure is classified and has a hint."""

import dataclasses
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import claims
import pytest
import yaml
from click.testing import CliRunner

from omega.core import apt_rules, layout
from omega.core.polling import until
from rpiomega.commands import cli
from rpiomega.errors import NodeError, Stopped
from rpiomega.health.verify import checks
from rpiomega.node.steps.clock import Clock
from rpiomega.node.steps.keys import ReadFingerprint, ReadKeys
from rpiomega.node.steps.sources import Sources
from rpiomega.provision import prepare
from rpiomega.remote import agent, ssh, ssh_config
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Settings, SshError, classify, shell

HERE = "127.0.0.1"


def refusal(remote, timeout=0.0):
    """Return the error a connection ends in."""
    with pytest.raises(SshError) as caught:
        remote.connect(timeout)
    return caught.value


def test_run_passes_stdin_and_returns_bytes(sshd, pool):
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    assert remote.connect(0) == HERE
    result = remote.run('cat; echo "it\'s" >&2; exit 3', stdin=b"\0\xff")
    assert (result.returncode, result.stdout, result.stderr) == (3, b"\0\xff", b"it's\n")


@pytest.mark.parametrize(
    ("folder", "name"),
    [
        ("new", "b"),
        ("new folder", "two  words"),
        ("it's", '"quoted"'),
        ("$(touch escaped)", "`touch escaped`; touch escaped"),
        ("-rf", "--help"),
        ("$HOME", "*"),
        ("a\nb", "\\n"),
        ("größe", "~"),
    ],
)
def test_upload_and_download_preserve_content_and_privacy(sshd, pool, tmp_path, folder, name):
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    remote.connect(0)
    source, there, back = tmp_path / "a", tmp_path / folder / name, tmp_path / "c"
    source.write_bytes(bytes(range(256)) * 1000)
    remote.upload(source, str(there))
    assert there.stat().st_mode & 0o077 == 0
    remote.take(str(there), back)
    assert back.read_bytes() == source.read_bytes()
    assert not list(there.parent.iterdir())
    assert not list(tmp_path.rglob("escaped")) and not os.path.exists(os.path.expanduser("~/escaped"))


@pytest.mark.parametrize(
    "word", ["", " ", "-n", "it's", '"', "$(id)", "`id`", "a\nb", "\\", "*", "!x", "~", "é", ";id"]
)
def test_arguments_arrive_unchanged_also_through_sudo(sshd, pool, word):
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    remote.connect(0)
    done = remote.run(remote.as_root(shell("printf", "%s|", word, "end")))
    assert done.stdout.decode() == f"{word}|end|"


def test_a_board_that_still_boots_is_waited_for(sshd, pool):
    said = []

    def hear(line):
        said.append(line)
        if not sshd.process:
            sshd.start()

    remote = pool(sshd.settings()).remote([HERE], hear)
    assert remote.connect(20) == HERE
    assert "waiting for SSH at 127.0.0.1" in said[0]


def test_an_ssh_server_that_is_slow_to_respond_is_waited_for(sshd, pool, monkeypatch):
    monkeypatch.setattr(ssh, "CONNECT_TIMEOUT", 2)
    sshd.start()
    sshd.process.send_signal(signal.SIGSTOP)  # the kernel still accepts connections
    try:
        remote = pool(sshd.settings()).remote([HERE], lambda line: sshd.process.send_signal(signal.SIGCONT))
        assert remote.connect(0) == HERE
    finally:
        sshd.process.send_signal(signal.SIGCONT)


def test_a_board_that_only_accepts_the_connection_is_busy_not_unreachable(sshd, pool, monkeypatch):
    monkeypatch.setattr(ssh, "CONNECT_TIMEOUT", 2)
    monkeypatch.setattr(ssh, "BUSY_TIMEOUT", 2)
    with socket.create_server((HERE, sshd.port)):
        assert refusal(pool(sshd.settings()).remote([HERE])).kind == "busy"


def test_the_second_destination_is_tried_when_the_first_is_silent(sshd, pool):
    sshd.start()
    remote = pool(sshd.settings()).remote(["no-such-host.invalid", HERE])
    assert remote.connect(0) == HERE


def test_closed_port_is_reported_as_refused(sshd, pool):
    error = refusal(pool(sshd.settings()).remote([HERE]))
    assert error.kind == "refused"
    assert HERE in error.message
    assert "enable SSH" in error.hint


def test_an_unknown_name_keeps_its_own_cause_after_the_timeout(sshd, pool):
    error = refusal(pool(sshd.settings()).remote(["no-such-host.invalid"]), timeout=0.1)
    assert error.kind == "unreachable"
    assert error.kind == "unreachable" and "resolve" in error.message


@pytest.mark.parametrize(
    ("known", "key", "kind", "said"),
    [
        (True, "key", "refused", "the jump host jump does not reach board: Connection refused"),
        (True, "none", "auth", "the jump host jump refuses the key login"),
        (False, "key", "host key", "no host key of the jump host jump is known"),
    ],
)
def test_a_failure_behind_a_jump_host_has_its_own_cause(sshd, pool, tmp_path, known, key, kind, said):
    """With a shared connection ssh says only that it was closed."""
    sshd.start()
    (tmp_path / "config").write_text(
        f"Host jump\n HostName {HERE}\n Port {sshd.port}\n IdentityFile {tmp_path}/{key}\n"
        f" UserKnownHostsFile {tmp_path}/{'others' if known else 'none'}\n"
        f" StrictHostKeyChecking {'accept-new' if known else 'yes'}\n"
        f"Host board\n HostName {HERE}\n Port {claims.free_port()}\n ProxyJump jump\n"
    )
    settings = dataclasses.replace(sshd.settings(config=tmp_path / "config"), port=22)
    error = refusal(pool(settings).remote(["board"]))
    assert (error.kind, said in error.message) == (kind, True), error


def test_silent_proxy_exit_is_not_reported_as_unreachable(sshd, pool, tmp_path):
    (tmp_path / "config").write_text("Host board\n ProxyCommand false\n")
    settings = dataclasses.replace(sshd.settings(config=tmp_path / "config"), port=22)
    remote = pool(settings).remote(["board"])
    assert refusal(remote).kind == "silent"


def test_renamed_board_is_reconnected(sshd, pool, monkeypatch):
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    remote.connect(0)
    assert prepare.renamed(remote, "pi1") is remote, "it is reached by its address"
    monkeypatch.setattr(remote, "at", "raspberrypi.local")
    monkeypatch.setattr(remote, "run", lambda script: SimpleNamespace(stdout=b"10.0.0.2 50000 127.0.0.1 22\n"))
    monkeypatch.setattr(remote, "moved", lambda *names: remote.pool.remote(list(names), remote.log))
    assert prepare.renamed(remote, "pi1").at == HERE


def test_wrong_user_is_refused_at_once_and_reported(sshd, pool):
    sshd.start()
    began = time.monotonic()
    error = refusal(pool(sshd.settings(user="nobody-here")).remote([HERE]), timeout=30)
    assert time.monotonic() - began < 10
    assert error.kind == "auth"
    assert "nobody-here" in error.message
    assert "rpiomega help admins" in error.hint


def test_a_changed_host_key_stops_everything_and_names_the_file(sshd, pool):
    sshd.start()
    pool(sshd.settings()).remote([HERE]).connect(0)  # known from now on
    sshd.stop()
    sshd.new_host_key()
    sshd.start()
    error = refusal(pool(sshd.settings()).remote([HERE]), timeout=30)
    assert error.kind == "host key"
    hint = re.search(r"`(ssh-keygen -R .*)`", error.hint)[1]
    assert f"-f {sshd.folder}/known_hosts" in hint
    subprocess.run(shlex.split(hint), check=True, capture_output=True)
    assert pool(sshd.settings()).remote([HERE]).connect(0) == HERE


def test_refused_takes_precedence_over_unreachable(sshd, pool):
    error = refusal(pool(sshd.settings()).remote(["no-such-host.invalid", HERE]))
    assert error.kind == "refused"
    assert error.kind == "refused" and "127.0.0.1" in error.message and "no-such-host.invalid" in error.message
    assert "enable SSH" in error.hint


def login_with(sshd, pool, monkeypatch, key, agent=""):
    """Return the error for a login with a key."""
    sshd.start()
    monkeypatch.setenv("SSH_AUTH_SOCK", agent)
    config = sshd.folder / "config"
    config.write_text(f"IdentityFile {sshd.folder}/none\n")
    return refusal(pool(sshd.settings(identity=key, config=config)).remote([HERE]))


def test_a_key_that_others_can_read_is_reported(sshd, pool, monkeypatch):
    (sshd.folder / "key").chmod(0o644)
    error = login_with(sshd, pool, monkeypatch, sshd.folder / "key")
    assert error.kind == "auth" and f"{sshd.folder}/key: bad permissions" in error.message


def test_invalid_key_file_is_reported(sshd, pool, monkeypatch):
    (sshd.folder / "mine").write_text("no key\n")
    (sshd.folder / "mine").chmod(0o600)
    error = login_with(sshd, pool, monkeypatch, sshd.folder / "mine")
    assert error.kind == "auth" and f"{sshd.folder}/mine" in error.message


def test_encrypted_key_requires_the_agent(sshd, pool, monkeypatch):
    key = sshd.folder / "key"
    subprocess.run(["ssh-keygen", "-q", "-p", "-P", "", "-N", "secret", "-f", key], check=True, capture_output=True)
    error = login_with(sshd, pool, monkeypatch, key)
    assert error.kind == "auth" and "ssh-add" in error.hint
    socket, askpass = str(sshd.folder / "agent"), sshd.folder / "secret"
    askpass.write_text("#!/bin/sh\necho secret\n")
    askpass.chmod(0o700)
    agent = subprocess.Popen(["ssh-agent", "-D", "-a", socket], stdout=subprocess.DEVNULL)
    try:
        deadline = time.monotonic() + 10
        while not os.path.exists(socket) and time.monotonic() < deadline:
            time.sleep(0.02)
        ask = {**os.environ, "SSH_AUTH_SOCK": socket, "SSH_ASKPASS": str(askpass), "SSH_ASKPASS_REQUIRE": "force"}
        subprocess.run(["ssh-add", key], env=ask, check=True, capture_output=True)
        monkeypatch.setenv("SSH_AUTH_SOCK", socket)
        assert pool(sshd.settings()).remote([HERE]).connect(0) == HERE
        error = refusal(pool(sshd.settings(user="nobody-here")).remote([HERE]))
        assert error.kind == "auth" and "nobody-here" in error.message
    finally:
        agent.kill()
        agent.wait()


def test_a_login_penalty_has_its_own_error():
    said = "kex_exchange_identification: Connection closed by remote host\n"  # OpenSSH 10, PerSourcePenalties
    error = classify(said, HERE, Settings("pi"))
    assert error.kind == "lost"
    assert "closes the connection before the login" in error.message
    assert "after failed logins" in error.hint


def test_lost_connection_is_classified(sshd, pool, tmp_path):
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    remote.connect(0)
    running = tmp_path / "running"

    def cut():
        deadline = time.monotonic() + 15
        while not running.exists() and time.monotonic() < deadline:
            time.sleep(0.05)
        sshd.cut()

    threading.Thread(target=cut).start()
    with pytest.raises(SshError) as caught:
        remote.run(f"touch {running}; sleep 20", timeout=25)
    assert caught.value.kind == "lost"


def test_a_hung_command_is_terminated(sshd, pool):
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    remote.connect(0)
    with pytest.raises(SshError, match="did not answer within 1 s"):
        remote.run("sleep 30", timeout=1)


def test_agent_runs_and_reports_events(sshd, pool):
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    remote.connect(0)
    events = []
    done = Node(remote, events.append).steps([ReadFingerprint()])
    assert done[ReadFingerprint].status == "ok"
    assert events[0]["python"].startswith("3.")
    assert [event["event"] for event in events][-2:] == ["start", "done"]


def test_login_script_output_is_ignored(sshd, pool, monkeypatch):
    sshd.start()
    connections = pool(sshd.settings())
    remote = connections.remote([HERE])
    remote.connect(0)
    timeout = threading.Timer(20, connections.cancel)
    timeout.start()
    monkeypatch.setattr(agent, "LAUNCHER", "\nprintf '\\033]0;pi\\007'" + agent.LAUNCHER)
    assert Node(remote).steps([ReadFingerprint()])[ReadFingerprint].status == "ok"
    timeout.cancel()


def test_agent_startup_time_is_not_counted_as_clock_offset(sshd, pool, monkeypatch):
    """Python is installed first, or the board is slow."""
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    remote.connect(0)
    monkeypatch.setattr(agent, "LAUNCHER", "\nsleep 2" + agent.LAUNCHER)
    assert abs(Node(remote).step(Clock(), dry_run=True)) < 1.5


def test_cancel_before_the_agent_starts(sshd, pool, monkeypatch):
    sshd.start()
    connections = pool(sshd.settings())
    remote = connections.remote([HERE])
    remote.connect(0)
    monkeypatch.setattr(agent, "LAUNCHER", "\nsleep 2" + agent.LAUNCHER)
    threading.Timer(1, connections.cancel).start()
    with pytest.raises(Stopped):
        Node(remote).steps([ReadFingerprint()])


def test_a_failing_step_is_an_error_with_step_cause_and_hint(sshd, pool):
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    remote.connect(0)
    with pytest.raises(NodeError) as caught:
        Node(remote).steps([Sources(ca="no certificate")], dry_run=True)
    assert (caught.value.step, caught.value.hint) == ("sources", "give a PEM file")


@pytest.mark.parametrize("earlier_jobs", [0, 1])
def test_cancel_stops_the_agent_and_leaves_no_file(sshd, pool, earlier_jobs):
    sshd.start()
    connections = pool(sshd.settings())
    remote = connections.remote([HERE])
    remote.connect(0)
    for _ in range(earlier_jobs):
        Node(remote).step(ReadFingerprint(), dry_run=True)
    waiting = threading.Event()

    def on_event(event):
        if event["event"] == "log" and "waiting for the minions' keys" in event["text"]:
            waiting.set()

    failures = []

    def work():
        try:
            steps = [ReadKeys({"nobody": "aa"}, 60)]
            Node(remote, on_event).steps(steps, dry_run=True)
        except Stopped as error:
            failures.append(error)

    thread = threading.Thread(target=work)
    thread.start()
    assert waiting.wait(10)
    connections.cancel()
    thread.join(timeout=10)
    assert not thread.is_alive()
    assert failures
    with pytest.raises(Stopped):
        remote.run("true")


def test_process_cancelled_while_starting_is_terminated(pool, monkeypatch):
    pool = pool(Settings("pi"))
    start, began = subprocess.Popen, []

    def cancelled(argv, **more):
        if "-G" in argv:  # ssh reads its configuration
            return start(argv, **more)
        began.append(start(["sleep", "60"], **more))
        pool.cancel()
        return began[0]

    monkeypatch.setattr("rpiomega.remote.ssh.subprocess.Popen", cancelled)
    with pytest.raises(Stopped):
        pool.remote([HERE]).start("true")
    assert began[0].returncode


@pytest.fixture(autouse=True)
def agent_cache(tmp_path, monkeypatch):
    """The folder in which the board caches the agent."""
    monkeypatch.setattr(layout, "AGENT_CACHE", str(tmp_path / "agents"))
    return tmp_path / "agents"


def launch(path, install="no", **options):
    """Run the launcher as a board's login shell would, with commands from `path` alone."""
    script = agent.launcher(install == "yes")
    sent = b"%d\n" % len(agent.zipapp()) + agent.zipapp() + b'{"steps": []}\n'
    return subprocess.run(
        ["/bin/sh", "-c", script], input=sent, env={"PATH": str(path)}, capture_output=True, **options
    )


@pytest.fixture
def node(sshd, pool):
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    remote.connect(0)
    return Node(remote)


def test_a_repeated_job_uploads_and_compiles_nothing(node, agent_cache, monkeypatch):
    node.step(ReadFingerprint(), dry_run=True)
    bytecode = {path: path.stat().st_ino for path in agent_cache.rglob("*.pyc")}
    monkeypatch.setattr(agent, "zipapp", lambda: pytest.fail("the agent was sent again"))
    node.remote.end_master()
    node.step(ReadFingerprint(), dry_run=True)
    assert any(path.name.startswith("keys.") for path in bytecode)
    assert all(path.stat().st_ino == inode for path, inode in bytecode.items())
    assert not any(path.stat().st_mode & 0o022 for path in [agent_cache, *agent_cache.rglob("*")])


@pytest.fixture
def extend_agent(monkeypatch):
    """Return a function that appends code to the module of `ReadFingerprint`, in the agents that start afterwards."""
    sources = agent._sources()
    monkeypatch.setattr(agent, "zipapp", agent.zipapp.__wrapped__)

    def extend(code):
        keys = sources["rpiomega/node/steps/keys.py"] + code.encode()
        monkeypatch.setattr(agent, "_sources", lambda: {**sources, "rpiomega/node/steps/keys.py": keys})

    return extend


def test_each_version_of_the_agent_runs_its_own_code_and_old_versions_are_removed(node, agent_cache, extend_agent):
    for version in "abcde":
        extend_agent(f"ReadFingerprint.result = lambda self: '{version}'")
        assert node.step(ReadFingerprint(), dry_run=True) == version
        node.remote.end_master()
    assert len(list(agent_cache.iterdir())) == 3


# The step returns the process that has imported it, and how many jobs its own process remembers.
TRACED_STEP = """
import os
IMPORTER, JOBS = os.getpid(), []
def result(self):
    JOBS.append(self)
    return f"{IMPORTER} {len(JOBS)}"
ReadFingerprint.result = result
"""


def traced_job(node):
    return tuple(map(int, node.step(ReadFingerprint(), dry_run=True).split()))


def test_the_jobs_of_a_command_share_the_agents_imports_but_not_its_state(node, extend_agent):
    extend_agent(TRACED_STEP)
    importer, _ = traced_job(node)
    same_connection = node.remote.pool.remote([HERE])
    same_connection.connect(0)
    assert traced_job(node) == traced_job(Node(same_connection)) == (importer, 1)

    node.remote.pool.close()
    until(lambda: not os.path.exists(f"/proc/{importer}/fd/0"), 10, "the agent to exit")


@pytest.mark.parametrize("fault", ["killed", "deleted"])
def test_a_new_agent_replaces_an_idle_one_that_is_gone(node, agent_cache, extend_agent, fault):
    extend_agent(TRACED_STEP)
    first, _ = traced_job(node)
    if fault == "killed":
        os.kill(first, signal.SIGKILL)
    else:
        shutil.rmtree(agent_cache)
    assert traced_job(node)[0] != first


def test_a_job_that_loses_its_agent_is_not_repeated(node, extend_agent, tmp_path):
    runs = tmp_path / "runs"
    extend_agent(f"import os\nReadKeys.result = lambda self: (open('{runs}', 'ab', 0).write(b'x'), os.abort())")
    node.step(ReadFingerprint(), dry_run=True)
    with pytest.raises(SshError):
        node.step(ReadKeys({}, 0), dry_run=True)
    assert runs.read_text() == "x"


def test_concurrent_first_jobs_share_one_copy_of_the_agent(node, agent_cache):
    with ThreadPoolExecutor() as workers:
        list(workers.map(lambda _: node.step(ReadFingerprint(), dry_run=True), range(4)))
    assert len(list(agent_cache.iterdir())) == 1


def test_a_job_runs_although_the_agent_cannot_be_cached(node, agent_cache):
    agent_cache.touch()
    assert node.steps([ReadFingerprint()], dry_run=True)[ReadFingerprint].status == "ok"


def tools(folder, *names):
    """Fill a directory with links to these commands and nothing else."""
    folder.mkdir(parents=True)
    folder.chmod(0o755)
    for name in names:
        (folder / name).symlink_to(sys.executable if name == "python3" else shutil.which(name))
    return folder


def test_launcher_reports_missing_python(tmp_path):
    assert launch(tools(tmp_path / "bin", "id", "mktemp", "head", "rm")).returncode == agent.NO_PYTHON


@pytest.fixture
def without_python(tmp_path):
    """Commands of a board that has no Python but an apt-get (a stand-in), whose package lists are out of date."""
    folder = tools(tmp_path / "bin", "id", "mktemp", "head", "rm", "cat", "ln", "touch", "sh", "env")
    lists, python = tmp_path / "lists", folder / "python3"
    (folder / "apt-get").write_text(
        f"""#!/bin/sh
cat >/dev/null
echo "$DEBIAN_FRONTEND $*" >>{tmp_path}/asked
case "$*" in
  *update) touch {lists} ;;
  *"install python3") [ -e {lists} ] && ln -s {sys.executable} {python} ;;
esac
""",
        encoding="utf-8",
    )
    (folder / "apt-get").chmod(0o755)
    return folder


def test_launcher_installs_python_where_apt_works(without_python, tmp_path):
    # The stand-in reads all it is given: what was sent for Python must not go to apt-get.
    done = launch(without_python, install="yes")
    assert done.returncode == 0
    assert b'"facts"' in done.stdout
    asked = (tmp_path / "asked").read_text().splitlines()
    assert len(asked) == 3
    assert all(line.startswith(f"noninteractive {' '.join(apt_rules.APT[1:])} ") for line in asked)


def test_launcher_installs_nothing_in_a_dry_run(without_python):
    assert launch(without_python).returncode == agent.NO_PYTHON
    assert not (without_python / "python3").exists()


def test_launcher_reports_missing_sudo_rights(monkeypatch):
    assert launch("/usr/bin:/bin", user="nobody", cwd="/").returncode == agent.NO_SUDO
    with tempfile.TemporaryDirectory() as cache:
        os.chmod(cache, 0o755)
        monkeypatch.setattr(layout, "AGENT_CACHE", cache)
        assert launch("/usr/bin:/bin").returncode == 0
        assert launch("/usr/bin:/bin", user="nobody", cwd="/").returncode == agent.NO_SUDO


@pytest.mark.parametrize(
    ("code", "said", "hint"),
    [
        (agent.NO_SUDO, "sudo: a password is required", "NOPASSWD: ALL' | sudo tee /etc/sudoers.d/pi"),
        (agent.NO_SUDO, "sh: 3: sudo: not found", "as root: apt-get install sudo && echo 'pi ALL"),
        (agent.NO_SPACE, "mktemp: failed to create directory: No space left on device", "free some space"),
        (agent.NO_SPACE, "mktemp: failed to create directory: Read-only file system", "`dmesg`"),
    ],
)
def test_launcher_errors_have_matching_hints(pool, code, said, hint):
    error = agent.launch_error(code, f"a banner\n{said}\n", pool(Settings("pi")).remote([HERE]))
    assert said in error.message
    assert hint in error.hint


def test_launcher_removes_the_zipapp(tmp_path):
    scratch = tmp_path / "seen"
    folder = tools(tmp_path / "bin", "id", "head", "rm", "python3")
    (folder / "mktemp").write_text(f"#!/bin/sh\n/bin/mkdir {scratch} && echo {scratch}\n", encoding="utf-8")
    (folder / "mktemp").chmod(0o755)
    assert launch(folder).returncode == 0
    assert not scratch.exists()


GENEROUS_CONFIG = """\
ForwardAgent yes
ForwardX11 yes
GSSAPIDelegateCredentials yes
PermitLocalCommand yes
RemoteForward 2222 localhost:22
Tunnel yes
UpdateHostKeys yes
SendEnv OWNER_*
SetEnv OWNER_SET=secret
"""


@pytest.mark.parametrize("client", ["rpiomega", "testinfra", "salt-ssh"])
def test_ssh_config_lends_nothing_to_a_node(pool, tmp_path, client):
    config = tmp_path / "config"
    config.write_text(GENEROUS_CONFIG)
    remote = pool(Settings("pi", config=config)).remote([HERE])
    remote.at, line = HERE, remote.argv()
    if client == "testinfra":
        (tmp_path / "verify").write_text(checks.ssh_config(remote, "pi1"))
        line = ["ssh", "-F", str(tmp_path / "verify"), "pi1"]
    elif client == "salt-ssh":
        site = Path(__file__).parents[2] / "examples/site-seven-mixed.sls"
        entry = yaml.safe_load(CliRunner().invoke(cli.main, ["roster", "--site", str(site)]).output)["old-pi"]
        line = ["ssh", "-F", str(config), *(f"-o{option}" for option in entry.get("ssh_options", [])), HERE]
    effective = ssh_config.effective(line)
    for name in ("forwardagent", "forwardx11", "permitlocalcommand", "tunnel", "updatehostkeys"):
        assert effective[name] in (["no"], ["false"]), name
    assert "remoteforward" not in effective and "secret" not in str(effective.get("setenv"))
    if client != "salt-ssh":  # which switches GSSAPI off by itself
        assert effective.get("gssapidelegatecredentials", ["no"]) == ["no"]


def test_a_node_gets_neither_the_agent_nor_the_environment_of_the_owner(sshd, pool, tmp_path, monkeypatch):
    (tmp_path / "config").write_text(GENEROUS_CONFIG)
    with (tmp_path / "sshd_config").open("a") as config:
        config.write("AcceptEnv *\n")
    sshd.start()
    monkeypatch.setenv("OWNER_SENT", "secret")
    monkeypatch.setenv("SSH_AUTH_SOCK", str(tmp_path / "agent"))
    with subprocess.Popen(["ssh-agent", "-D", "-a", tmp_path / "agent"], stdout=subprocess.PIPE) as ssh_agent:
        try:
            ssh_agent.stdout.readline()  # printed once it listens
            remote = pool(sshd.settings(config=tmp_path / "config")).remote([HERE])
            first, multiplexed = remote.ask("env", HERE, 20), remote.ask("env", HERE, 20)
        finally:
            ssh_agent.terminate()
    assert "SSH_CONNECTION" in first
    assert not re.findall("SSH_AUTH_SOCK|OWNER_", first + multiplexed)
