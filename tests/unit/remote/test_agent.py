"""The agent behind a real sshd: its launcher, its cache, and the jobs of one command."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest

from omega.agent import handover
from omega.agent.call import Call
from omega.board.clock import Clock
from omega.board.salt.keys import read_fingerprint, read_minion_keys
from omega.board.sources import ConfigureSources
from omega.system import apt, layout
from omega.system.polling import until
from rpiomega.errors import NodeError, Stopped
from rpiomega.remote import agent, persistent
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Pool, Settings, SshError

HERE = "127.0.0.1"


def test_agent_runs_and_reports_events(sshd, pool):
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    remote.connect(0)
    events = []
    done = Node(remote, events.append).steps([Call.of(read_fingerprint)])
    assert done[read_fingerprint].status == "ok"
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
    assert Node(remote).steps([Call.of(read_fingerprint)])[read_fingerprint].status == "ok"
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
        Node(remote).steps([Call.of(read_fingerprint)])


def test_a_failing_step_is_an_error_with_step_cause_and_hint(sshd, pool):
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    remote.connect(0)
    with pytest.raises(NodeError) as caught:
        Node(remote).steps([ConfigureSources(ca="no certificate")], dry_run=True)
    assert (caught.value.step, caught.value.hint) == ("sources", "give a PEM file")


@pytest.mark.parametrize("earlier_jobs", [0, 1])
def test_cancel_stops_the_agent_and_leaves_no_file(sshd, pool, earlier_jobs):
    sshd.start()
    connections = pool(sshd.settings())
    remote = connections.remote([HERE])
    remote.connect(0)
    for _ in range(earlier_jobs):
        Node(remote).query(read_fingerprint)
    waiting = threading.Event()

    def on_event(event):
        if event["event"] == "log" and "waiting for the minions' keys" in event["text"]:
            waiting.set()

    failures = []

    def work():
        try:
            steps = [Call.of(read_minion_keys, {"nobody": "aa"}, 60)]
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
    node.query(read_fingerprint)
    bytecode = {path: path.stat().st_ino for path in agent_cache.rglob("*.pyc")}
    monkeypatch.setattr(agent, "zipapp", lambda: pytest.fail("the agent was sent again"))
    node.remote.end_master()
    node.query(read_fingerprint)
    assert any(path.name.startswith("keys.") for path in bytecode)
    assert all(path.stat().st_ino == inode for path, inode in bytecode.items())
    assert not any(path.stat().st_mode & 0o022 for path in [agent_cache, *agent_cache.rglob("*")])


@pytest.fixture
def extend_agent(monkeypatch):
    """Return a function that appends code to the module of `read_fingerprint`, in the agents that start afterwards."""
    sources = agent._sources()
    monkeypatch.setattr(agent, "zipapp", agent.zipapp.__wrapped__)
    monkeypatch.setattr(agent, "_digest", agent._digest.__wrapped__)

    def extend(code):
        keys = sources["omega/board/salt/keys.py"] + code.encode()
        monkeypatch.setattr(agent, "_sources", lambda: {**sources, "omega/board/salt/keys.py": keys})

    return extend


def test_each_version_of_the_agent_runs_its_own_code_and_old_versions_are_removed(node, agent_cache, extend_agent):
    for version in "abcde":
        extend_agent(f"def read_fingerprint(): return '{version}'")
        assert node.query(read_fingerprint) == version
        node.remote.end_master()
    assert len(list(agent_cache.iterdir())) == 3


# The step returns the process that has imported it, and how many jobs its own process remembers.
TRACED_STEP = """
import os
IMPORTER, JOBS = os.getpid(), []
def read_fingerprint(board):
    JOBS.append(board)
    return f"{IMPORTER} {len(JOBS)}"
"""


def traced_job(node):
    return tuple(map(int, node.query(read_fingerprint).split()))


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
    extend_agent(f"import os\nsaltkeys.seen_by_master = lambda *_: (open('{runs}', 'ab', 0).write(b'x'), os.abort())")
    node.query(read_fingerprint)
    with pytest.raises(SshError):
        node.query(read_minion_keys, {"a": ""}, 0)
    assert runs.read_text() == "x"


def test_concurrent_first_jobs_share_one_copy_of_the_agent(node, agent_cache):
    with ThreadPoolExecutor() as workers:
        list(workers.map(lambda _: node.query(read_fingerprint), range(4)))
    assert len(list(agent_cache.iterdir())) == 1


def test_a_job_runs_although_the_agent_cannot_be_cached(node, agent_cache):
    agent_cache.touch()
    assert node.steps([Call.of(read_fingerprint)], dry_run=True)[read_fingerprint].status == "ok"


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
    assert all(line.startswith(f"noninteractive {' '.join(apt.APT[1:])} ") for line in asked)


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


@pytest.fixture
def command(sshd, monkeypatch, extend_agent):
    """Return a function that runs the TRACED_STEP as an everyday command. The paths of `tmp_path` would be too long."""
    sshd.start()
    extend_agent(TRACED_STEP)

    def run(job=traced_job):
        with Pool(sshd.settings(), persistent_folder=persistent.folder()) as pool:
            remote = pool.remote([HERE])
            remote.connect(0)
            return job(Node(remote))

    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        monkeypatch.setattr(persistent, "FOLDER", Path(folder, "sockets"))
        monkeypatch.setattr(layout, "AGENT_CACHE", f"{folder}/agents")
        run(lambda node: node.remote.run("true"))  # the first login changes known_hosts, and so the socket's name
        yield run
        persistent.stop_all()
        for idle in idle_agents():
            idle.kill()


def idle_agents():
    """Return the agents that wait for a command."""
    listening = [each for each in psutil.net_connections("unix") if each.laddr.startswith(layout.AGENT_CACHE)]
    return [psutil.Process(each.pid) for each in listening if each.pid and os.path.exists(each.laddr)]


def await_idle_agent():
    (idle,) = until(idle_agents, 10, "an agent to wait for the next command", pause=0.02)
    return idle


def test_the_next_command_gets_the_agents_imports_but_not_its_state(command):
    importer, _ = command()
    for _ in range(2):
        await_idle_agent()
        assert command() == (importer, 1)


def test_only_root_reaches_an_idle_agent(command):
    command()
    await_idle_agent()
    (socket,) = Path(layout.AGENT_CACHE).glob(f"*/{handover.SOCKET_NAME}")
    until(lambda: socket.stat().st_mode & 0o077 == 0, 10, "a private socket")
    assert socket.stat().st_uid == 0


@pytest.mark.parametrize("fault", ["new login", "killed"])
def test_an_idle_agent_is_replaced(command, fault):
    first, _ = command()
    idle = await_idle_agent()
    if fault == "killed":
        idle.kill()
    else:
        persistent.stop_all()
    second, _ = command()
    assert second != first
    assert await_idle_agent() != idle
    assert command()[0] == second


def test_a_job_that_kills_an_inherited_agent_fails_and_is_not_repeated(command, extend_agent, tmp_path):
    runs = tmp_path / "runs"
    extend_agent(f"import os\nsaltkeys.seen_by_master = lambda *_: (open('{runs}', 'ab', 0).write(b'x'), os.abort())")
    command(lambda node: node.query(read_fingerprint))
    await_idle_agent()
    with pytest.raises(SshError, match="exited with code 134"):
        command(lambda node: node.query(read_minion_keys, {"a": ""}, 0))
    assert runs.read_text() == "x"
