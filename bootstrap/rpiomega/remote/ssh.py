"""SSH connections through the system's OpenSSH, so the user's configuration, agent and jump hosts apply."""

from __future__ import annotations

import contextlib
import io
import os
import re
import select
import shlex
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any, NoReturn

from omega.system.files import replacing
from omega.system.polling import TimedOut, until
from rpiomega.errors import NodeError, Stopped
from rpiomega.remote import boundary, persistent, ssh_config
from rpiomega.remote.ssh_config import NO_MULTIPLEXING, Settings
from rpiomega.remote.ssh_errors import SshError, classify, classify_jump, most_relevant
from rpiomega.revision import ClusterVersions

__all__ = ["Pool", "Remote", "Settings", "SshError", "classify", "shell"]

CONNECT_TIMEOUT = 8
REUSE_TIMEOUT = 2  # seconds for the connection of an earlier command to answer, before a new one replaces it
BUSY_TIMEOUT = 60  # seconds for the handshake with a board that has accepted the connection, but responds slowly
COMMAND_TIMEOUT = 300  # seconds for a login or a short command; keepalives detect a dead board much sooner
# ssh's messages when ConnectTimeout expires after the TCP connection was established (OpenSSH: kex.c, packet.c).
HANDSHAKE_TIMED_OUT = re.compile(rb"timed out during banner exchange|Connection to \S+ port \d+ timed out")
# In ssh's debug log (OpenSSH: sshconnect2.c, input_userauth_pk_ok).
ACCEPTED_KEY = re.compile(r"^debug1: Server accepts key: .* (SHA256:[A-Za-z0-9+/]{43})", re.MULTILINE)
# Seconds between keepalives, and how many may go unanswered. A busy board replies within this minute.
ALIVE_INTERVAL, ALIVE_COUNT = 10, 6
PAUSE = 1.0
STDERR = 2
MAX_LOGIN_BYTES = 1 << 20  # of `Remote.ask`
MAX_OUTPUT_BYTES = 96 << 20  # of `Remote.run`; the largest is the master's archive
MAX_DOWNLOAD_BYTES = 1 << 30
NO_HOST_KEYS_WARNING = (
    "ssh_config stores no host keys for {at} (UserKnownHostsFile), so a different machine at that address would go "
    "unnoticed; set users.known_hosts in the site file"
)


def shell(*words: str) -> str:
    """Quote and join words into a command for a remote POSIX shell."""
    return shlex.join(words)


def _copy_stderr(process: subprocess.Popen[bytes]) -> None:
    """Copy a process's standard error to this program's, which ssh makes non-blocking after `2>&1`."""
    assert process.stderr
    while chunk := os.read(process.stderr.fileno(), 1 << 16):
        while chunk:
            select.select([], [STDERR], [])
            with contextlib.suppress(BlockingIOError):
                chunk = chunk[os.write(STDERR, chunk) :]


class Pool:
    """The SSH connections of one run of the program. Their control sockets are in a private folder.

    :param versions: the clusters on which the run may work; see `rpiomega.remote.reach.BoardConnection.connect`
    :param persistent_folder: holds the control sockets instead, and their connections outlive the run
    """

    def __init__(
        self,
        settings: Settings,
        warn: Callable[[str], None] = lambda text: None,
        versions: ClusterVersions = ClusterVersions.ANY,
        persistent_folder: Path | None = None,
    ):
        if not shutil.which("ssh"):
            raise NodeError("the ssh command is missing on this machine", "install openssh-client")
        self.settings = settings
        self.versions = versions
        self.refusal: NodeError | None = None  # see `refuse`
        # Short, because a socket's path must fit in 104 bytes on macOS, whose $TMPDIR alone takes half of that.
        self.folder = tempfile.mkdtemp(prefix="rpo-", dir="/tmp")
        self.persistent_folder = persistent_folder
        # The sockets of earlier runs, until their first use.
        self.inherited = set(map(str, persistent_folder.iterdir())) if persistent_folder else set()
        self.sockets: dict[tuple[str, ...], str] = {}  # see `Remote.control_path`
        self.stop = threading.Event()
        self.known_hosts_lock = threading.Lock()
        self.idle: dict[str, subprocess.Popen[bytes]] = {}  # by control path; see `Remote.set_aside`
        self.located: dict[str, Remote] = {}  # by node, until it has its address; see `rpiomega.remote.locate`
        self.identified: dict[str, Remote] = {}  # by node; see `rpiomega.remote.reach.connected`
        self.is_free: dict[str, Future[bool]] = {}  # by address; see `rpiomega.remote.reach.probe_addresses`
        self._remotes: list[Remote] = []
        self._owners: dict[tuple[str, ...], dict[str, list[str]]] = {}
        self._warn = warn
        self._warned = set[str]()
        self._warn_lock = threading.Lock()

    def remote(
        self,
        destinations: list[str],
        log: Callable[[str], None] = lambda line: None,
        alias: str = "",
        via: dict[str, str] | None = None,
    ) -> Remote:
        """Return a Remote for a machine at one of `destinations`, which are tried in order.

        :param alias: the known_hosts name whose host key the machine must present
        :param via: destination -> the host whose ssh_config settings (port, jump host, key) apply to it
        """
        return self.add(Remote(self, destinations, log, alias=alias, via=via or {}))

    def add(self, remote: Remote) -> Remote:
        """Register a Remote, so that `close` closes it with the others; return it."""
        self._remotes.append(remote)
        return remote

    @property
    def private_hosts(self) -> Path:
        """Return the path of this run's own known_hosts, for destinations whose host keys ssh_config does not store."""
        return Path(self.folder, "known_hosts")

    def owner(self, line: tuple[str, ...]) -> dict[str, list[str]]:
        """Return `ssh_config.effective` for an ssh command line, cached."""
        if line not in self._owners:
            self._owners[line] = ssh_config.effective(list(line))
        return self._owners[line]

    def environment(self) -> dict[str, str]:
        """Return the environment for ssh, for all destinations whose command line has been built."""
        return ssh_config.environment(list(self._owners.values()))

    def warn(self, text: str) -> None:
        """Report something about the whole run to the user, once."""
        with self._warn_lock:
            if text in self._warned:
                return
            self._warned.add(text)
        self._warn(text)

    def cancel(self) -> None:
        """Cancel all running commands. A board first completes any operation that must not be interrupted."""
        self.stop.set()
        for remote in self._remotes:
            remote.hang_up(read_only=True)

    def refuse(self, refusal: NodeError) -> NoReturn:
        """Stop the run as Ctrl-C does, and have the session raise `refusal` at its end.

        If it were raised here, many callers would take the node for unreachable, and go on without it.
        """
        self.refusal = refusal
        self.cancel()
        raise Stopped

    def rest(self, seconds: float) -> None:
        """Sleep; raise Stopped if the user stops meanwhile."""
        if self.stop.wait(seconds):
            raise Stopped

    def close(self) -> None:
        """End all commands and the connections that are not persistent, and remove the private folder."""
        ends = {}
        for remote in self._remotes:
            remote.kill()
            if remote.at:
                ends[remote.control_path(remote.at)] = remote  # several Remotes may share one connection
        while self.idle:
            boundary.abort(self.idle.popitem()[1])
        if not self.persistent_folder:
            with ThreadPoolExecutor() as workers:
                list(workers.map(Remote.end_master, ends.values()))
        shutil.rmtree(self.folder, ignore_errors=True)

    def __enter__(self) -> Pool:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@dataclass
class Remote:
    """One machine over SSH."""

    pool: Pool
    destinations: list[str]
    log: Callable[[str], None]
    at: str = ""
    alias: str = ""
    via: dict[str, str] = field(default_factory=dict)
    _running: list[subprocess.Popen[bytes]] = field(default_factory=list)
    _read_only: list[subprocess.Popen[bytes]] = field(default_factory=list)  # the read-only subset

    @property
    def name(self) -> str:
        """Return the machine's name for error messages."""
        return self.at or self.destinations[0]

    @property
    def is_worker(self) -> bool:
        """Return whether the machine is a node that is neither a manager nor the master."""
        return False

    def argv(
        self, *command: str, at: str = "", timeout: float = CONNECT_TIMEOUT, options: dict[str, object] | None = None
    ) -> list[str]:
        """Return the ssh command line for a remote shell command.

        :param timeout: seconds to wait for a connection
        :param options: ssh options that override the defaults
        """
        at = at or self.at or self.destinations[0]
        config = self._owner(at)
        strict = ssh_config.value(config, "stricthostkeychecking") in ("true", "yes") or self.alias
        values: dict[str, object] = {
            "BatchMode": "yes",
            "ConnectTimeout": max(2, round(timeout)),
            "StrictHostKeyChecking": "yes" if strict else "accept-new",
            "ServerAliveInterval": ALIVE_INTERVAL,
            "ServerAliveCountMax": ALIVE_COUNT,
            "ControlMaster": "auto",
            "ControlPath": self.control_path(at),
            "ControlPersist": persistent.IDLE_TIMEOUT,
            "LogLevel": "ERROR",
            **ssh_config.overrides(config),
        }
        if self._discards_host_keys(config):
            self.pool.warn(NO_HOST_KEYS_WARNING.format(at=at))
            values["UserKnownHostsFile"] = ssh_config.path_value(self.pool.private_hosts)
        elif self.pool.settings.known_hosts:
            values["UserKnownHostsFile"] = ssh_config.path_value(self.pool.settings.known_hosts)
        if self.alias:
            values["HostKeyAlias"] = self.alias
        if self.pool.settings.identity:
            values["IdentitiesOnly"] = "yes"
        line, destination = self._line(at)
        for key, value in (values | (options or {})).items():
            line += ["-o", f"{key}={value}"]
        return [*line, "--", destination, *command]

    def control_path(self, at: str) -> str:
        """Return the path of the shared connection's socket; each alias and each entry of `via` has its own."""
        route = (at, self.via.get(at, at), self.alias)
        if route not in self.pool.sockets:  # once, because the run itself may change known_hosts
            config = self._owner(at)
            name = persistent.socket_name(route, config, self.files(config) + ssh_config.files(config, "global"))
            self.pool.sockets.setdefault(route, f"{self.pool.persistent_folder or self.pool.folder}/{name}")
        return self.pool.sockets[route]

    def _line(self, at: str) -> tuple[list[str], str]:
        """Return the first part of the ssh command line, without the options of `argv`, and the destination."""
        settings = self.pool.settings
        destination = self.via.get(at, at)
        line = ["ssh", "-T"]
        if settings.config:
            line += ["-F", str(settings.config)]
        if settings.identity:
            line += ["-o", f"IdentityFile={ssh_config.path_value(settings.identity)}"]
        if settings.port != 22:
            line += ["-p", str(settings.port)]
        line += ["-l", settings.user]
        if destination != at:
            line += ["-o", f"HostName={at.replace('%', '%%')}"]  # a link-local address has a zone
        return line, destination

    def _owner(self, at: str) -> dict[str, list[str]]:
        line, destination = self._line(at)
        return self.pool.owner((*line, "--", destination))

    def effective(self, at: str = "") -> dict[str, list[str]]:
        """Return the user's ssh_config settings for a destination, including our HostKeyAlias."""
        config = self._owner(at or self.at or self.destinations[0])
        return config | {"hostkeyalias": [self.alias]} if self.alias and at in ("", self.at) else config

    def files(self, config: dict[str, list[str]]) -> list[str]:
        """Return the files of known hosts for a destination with these settings; the first one is written to."""
        if self._discards_host_keys(config):
            return [str(self.pool.private_hosts)]
        return [str(self.pool.settings.known_hosts)] if self.pool.settings.known_hosts else ssh_config.files(config)

    def _discards_host_keys(self, config: dict[str, list[str]]) -> bool:
        own = self.pool.settings.known_hosts
        return str(own) == "/dev/null" if own else ssh_config.discards_host_keys(config)

    def moved(self, *addresses: str) -> Remote:
        """Return a Remote for the same machine at one of these addresses: the same settings, the same host key."""
        config = self.effective()
        destination = self.via.get(self.at, self.at)
        via = {} if ssh_config.fixed_proxy(config) else dict.fromkeys(addresses, destination)
        return self.pool.remote(list(addresses), self.log, alias=ssh_config.known_as(config), via=via)

    def connect(self, timeout: float) -> str:
        """Wait until the login succeeds at one of the destinations; return that destination.

        Retry for `timeout` seconds, then raise the most relevant SshError. An identity mismatch is raised immediately.
        """
        deadline = time.monotonic() + timeout
        errors: list[SshError] = []

        def answered() -> str:
            attempt_timeout = min(CONNECT_TIMEOUT, deadline - time.monotonic()) if errors else CONNECT_TIMEOUT
            errors.clear()
            at = self.answering(attempt_timeout, errors)
            if not at:
                raise most_relevant(errors)
            return at

        def rest(seconds: float) -> None:
            self.log(f"waiting for SSH at {' or '.join(self.destinations)}: {most_relevant(errors).message}")
            self.pool.rest(seconds)

        def failure(_late: TimedOut) -> SshError:
            error = most_relevant(errors)
            waited = f" (waited {timeout:.0f} s)" if timeout else ""
            return SshError(error.kind, error.message + waited, error.hint)

        self.at = until(answered, timeout, pause=PAUSE, failure=failure, sleep=rest, extend=False)
        return self.at

    def answering(self, timeout: float, errors: list[SshError]) -> str:
        """Return the first destination that accepts the login, "" if none does; append each failure to `errors`."""
        for at in self.destinations:
            try:
                self.ask("true", at, timeout)
            except SshError as failure:
                errors.append(failure)
            else:
                return at
        return ""

    def ask(self, command: str, at: str, timeout: float, options: dict[str, object] | None = None) -> str:
        """Return the output of a command at a destination. Raise SshError if the connection or the command fails."""
        result = self._login(command, at, timeout, options or {})
        if not result.returncode:
            return result.stdout.decode(errors="replace")
        stderr = result.stderr.decode(errors="replace")
        settings = self.pool.settings
        config = self._owner(at)
        error = classify(stderr, at, settings, self.alias or ssh_config.known_as(config))
        jump = ssh_config.jump(config)
        if jump and error.kind == "lost":
            # Over a shared connection ssh does not print the error of the jump host.
            again = self._login(command, at, timeout, {**(options or {}), **NO_MULTIPLEXING})
            if not again.returncode:
                return again.stdout.decode(errors="replace")
            # A ProxyCommand may exit without a message, usually because it cannot reach the board.
            silent = SshError("silent", error.message, error.hint)
            error = classify_jump(jump, again.stderr.decode(errors="replace"), at, settings) or silent
        raise error

    def _login(
        self, command: str, at: str, timeout: float, options: dict[str, object]
    ) -> subprocess.CompletedProcess[bytes]:
        """Run a short command. Wait `timeout` seconds for a connection, and longer for a board that has accepted it."""
        if "ControlPath" not in options and (reused := self._reuse(command, at, options)):
            return reused
        # A shared connection needs no login, and ConnectTimeout does not notice that its board has died.
        shared = "ControlPath" not in options and os.path.exists(self.control_path(at))
        limit = timeout + CONNECT_TIMEOUT * 2 if shared else COMMAND_TIMEOUT
        result = self._run(self.argv(command, at=at, timeout=timeout, options=options), None, limit, MAX_LOGIN_BYTES)
        # Through a proxy, a dead board causes the same message.
        if not HANDSHAKE_TIMED_OUT.search(result.stderr) or ssh_config.jump(self._owner(at)):
            return result
        self.log(f"{at} is up, but its SSH server is slow: waiting up to {BUSY_TIMEOUT} s")
        line = self.argv(command, at=at, timeout=BUSY_TIMEOUT, options=options)
        result = self._run(line, None, COMMAND_TIMEOUT, MAX_LOGIN_BYTES)
        if HANDSHAKE_TIMED_OUT.search(result.stderr):
            cause = f"{at} is up, but too busy for an SSH login within {BUSY_TIMEOUT} s"
            raise SshError("busy", cause, "try again in a few minutes; if nothing changes, power-cycle the board")
        return result

    def _reuse(self, command: str, at: str, options: dict[str, object]) -> subprocess.CompletedProcess[bytes] | None:
        """Run a short command over the connection of an earlier run. Return None if there is none, or it is dead."""
        socket = self.control_path(at)
        if socket not in self.pool.inherited:
            return None
        self.pool.inherited.discard(socket)
        with contextlib.suppress(SshError):
            result = self._run(self.argv(command, at=at, options=options), None, REUSE_TIMEOUT, MAX_LOGIN_BYTES)
            if result.returncode != 255:
                return result
        persistent.stop(socket)
        return None

    def run(
        self, script: str, stdin: bytes | None = None, timeout: float = COMMAND_TIMEOUT
    ) -> subprocess.CompletedProcess[bytes]:
        """Run a POSIX shell script on the board; return its exit code and output (bytes). Raise SshError, Stopped."""
        result = self._run(self.argv(shell("sh", "-c", script)), stdin, timeout, MAX_OUTPUT_BYTES)
        if result.returncode == 255:
            raise classify(result.stderr.decode(errors="replace"), self.at, self.pool.settings)
        return result

    def reported_address(self) -> str:
        """Return the address at which the board says that it was reached, or "". It is untrusted input."""
        # The client's address and port, then the board's (sshd(8), ENVIRONMENT).
        return "".join(self.run("echo $SSH_CONNECTION").stdout.decode(errors="replace").split()[2:3])

    def login_key(self) -> str:
        """Return the fingerprint of the key with which a new connection logs in; "" if none. Raise SshError."""
        with tempfile.NamedTemporaryFile(dir=self.pool.folder) as log:
            line = self.argv("true", timeout=BUSY_TIMEOUT, options={**NO_MULTIPLEXING, "LogLevel": "DEBUG1"})
            line[1:1] = ["-E", log.name]  # not standard error, to which the node can write
            result = self._run(line, None, COMMAND_TIMEOUT, MAX_LOGIN_BYTES)
            text = log.read(MAX_LOGIN_BYTES).decode(errors="replace")
        if result.returncode:
            raise classify(text, self.at, self.pool.settings)
        # ssh goes on to the next key if it cannot sign with an accepted key, such as one that needs a passphrase.
        accepted = ACCEPTED_KEY.findall(text)
        return accepted[-1] if accepted else ""

    def upload(self, source: Path, target: str, timeout: float = 1800) -> None:
        """Copy a file to a path only root can read."""
        folder = str(Path(target).parent)
        make = shell("mkdir", "-p", "--", folder)
        close = shell("chmod", "700", "--", folder)
        script = self.as_root(f"(umask 022; {make}) && {close} && cat > {shell(target)}")
        self.log(f"sending {source.name} ({source.stat().st_size // 1_000_000} MB) to {target}")
        with source.open("rb") as stream:
            process = self._start(self.argv(shell("sh", "-c", script)), stdin=stream)
        self._copied(process, source.name, timeout)

    def download(self, source: str, target: Path, timeout: float = 1800) -> None:
        """Copy a file of the board to `target` on this machine, atomically and with mode 0600."""
        script = self.as_root(shell("cat", "--", source))
        with replacing(str(target)) as stream:
            self._copied(self._start(self.argv(shell("sh", "-c", script))), source, timeout, stream)

    def take(self, source: str, target: Path, timeout: float = 1800) -> None:
        """Move a file of the board to `target` on this machine."""
        self.log(f"fetching {source}")
        script = self.as_root(f"{shell('cat', '--', source)} && {shell('rm', '-f', '--', source)}")
        with target.open("wb") as stream:
            self._copied(self._start(self.argv(shell("sh", "-c", script))), source, timeout, stream)

    def _copied(
        self, process: subprocess.Popen[bytes], name: str, timeout: float, target: IO[bytes] | None = None
    ) -> None:
        max_bytes = MAX_DOWNLOAD_BYTES if target else MAX_LOGIN_BYTES
        stderr = self._finish(process, target or io.BytesIO(), timeout, max_bytes).decode(errors="replace")
        if process.returncode == 255:
            raise classify(stderr, self.at, self.pool.settings)
        if "No space left" in stderr:
            raise SshError("space", f"no space left for {name}", "free some space (`df -h`)")
        if process.returncode:
            raise SshError("other", f"{name} cannot be copied: {stderr.strip() or 'no reason given'}", "see the log")

    @staticmethod
    def as_root(script: str) -> str:
        """Return a script that runs `script` as root, through sudo where the login is not root."""
        quoted = shell(f"umask 077; {script}")
        return f'if [ "$(id -u)" = 0 ]; then exec sh -c {quoted}; else exec sudo -n sh -c {quoted}; fi'

    def start(self, script: str, read_only: bool = False) -> subprocess.Popen[bytes]:
        """Start a script; return its process, whose standard input and output the caller handles.

        :param read_only: whether the script changes nothing, so that Ctrl-C may terminate it immediately
        """
        return self._start(self.argv(shell("sh", "-c", script)), stdin=subprocess.PIPE, read_only=read_only)

    def set_aside(self, process: subprocess.Popen[bytes]) -> None:
        """Keep a process of `start` that waits for input, for any Remote of this connection. One is enough."""
        self.ended(process)
        if self.pool.idle.setdefault(self._connection, process) is not process:
            boundary.abort(process)

    def resume(self, read_only: bool = False) -> subprocess.Popen[bytes] | None:
        """Return the process of `set_aside` as `start` would, or None. It may have exited meanwhile."""
        process = self.pool.idle.pop(self._connection, None)
        return self._track(process, read_only) if process else None

    @property
    def _connection(self) -> str:
        return self.control_path(self.at or self.destinations[0])

    def attach(self, command: str, *, terminal: bool) -> int:
        """Run a remote shell command with this program's standard streams.

        The output is neither limited nor escaped (docs/security.md).

        :param terminal: allocate a pseudo-terminal
        :return: the command's exit code; 255 if the connection failed
        """
        line = self.argv(command)
        if terminal:
            line[line.index("-T")] = "-t"
        # The connection keeps the standard error of a terminated ssh until the remote command ends, so it gets a pipe.
        with subprocess.Popen(line, env=self.pool.environment(), stderr=subprocess.PIPE) as process:
            try:
                _copy_stderr(process)
                code = process.wait()
            finally:
                process.terminate()  # unlike SIGKILL, this lets ssh restore the terminal's settings
        return code if code >= 0 else 128 - code

    def ended(self, process: subprocess.Popen[bytes]) -> None:
        """Forget a process the caller has waited for."""
        for known in (self._running, self._read_only):
            if process in known:
                known.remove(process)

    def _start(
        self, argv: list[str], stdin: Any = subprocess.DEVNULL, read_only: bool = False
    ) -> subprocess.Popen[bytes]:
        if self.pool.stop.is_set():
            raise Stopped
        # In a new session: Ctrl-C reaches only this program, which then ends its children in order.
        process = subprocess.Popen(
            argv,
            env=self.pool.environment(),
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )
        return self._track(process, read_only)

    def _track(self, process: subprocess.Popen[bytes], read_only: bool) -> subprocess.Popen[bytes]:
        """Let `hang_up` and `kill` reach a process; return it."""
        self._running.append(process)
        if read_only:
            self._read_only.append(process)
        if self.pool.stop.is_set():  # `cancel` may have missed a process that was still starting
            process.terminate()
            with process:
                self.ended(process)
            raise Stopped
        return process

    def _run(
        self, argv: list[str], stdin: bytes | None, timeout: float, max_bytes: int
    ) -> subprocess.CompletedProcess[bytes]:
        process = self._start(argv, stdin=subprocess.DEVNULL if stdin is None else subprocess.PIPE)
        if stdin is not None:
            boundary.send(process, stdin, close=True)
        stdout = io.BytesIO()
        stderr = self._finish(process, stdout, timeout, max_bytes)
        return subprocess.CompletedProcess(argv, process.returncode, stdout.getvalue(), stderr)

    def _finish(self, process: subprocess.Popen[bytes], target: IO[bytes], timeout: float, max_bytes: int) -> bytes:
        """Copy the standard output of a process to `target` until it exits; return the end of its standard error."""
        output = boundary.Output(process, self.at or self.destinations[0], timeout, max_bytes)
        try:
            target.writelines(output.chunks())
        except (SshError, OSError):
            output.abort()
            raise
        finally:
            self.ended(process)
        if self.pool.stop.is_set() and process.returncode:
            raise Stopped
        return output.stderr

    def hang_up(self, read_only: bool = False) -> None:
        """Close the standard input of all running commands, which ends them on the board.

        :param read_only: terminate read-only commands immediately
        """
        for process in list(self._running):
            try:
                if process.stdin and not (read_only and process in self._read_only):
                    process.stdin.close()
                else:
                    process.terminate()
            except OSError:
                pass

    def kill(self) -> None:
        """Kill the processes that still run."""
        for process in list(self._running):
            process.kill()

    def end_master(self) -> None:
        """Close the shared connection, if there is one."""
        self.pool.is_free.clear()  # the board may return at its new address
        if idle := self.pool.idle.pop(self._connection, None):
            boundary.abort(idle)
        if self.at and self.pool.persistent_folder:
            persistent.stop(self.control_path(self.at))
        elif self.at:
            line = self.argv(at=self.at)
            line[1:1] = ["-O", "exit"]
            subprocess.run(line, stdin=subprocess.DEVNULL, capture_output=True, timeout=10, check=False)
