"""The session: the options, site, SSH connections and output of one run of a command."""

from __future__ import annotations

import contextlib
import dataclasses
import fnmatch
import getpass
import socket
import sys
import time
import traceback
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import cached_property
from pathlib import Path
from typing import TextIO, TypeVar

from rich.console import Console

from omega.system.errors import Failure
from rpiomega import paths
from rpiomega.errors import BadInput, Stopped, UnknownNode, about_node
from rpiomega.output import report, terminal
from rpiomega.remote import persistent, reach
from rpiomega.remote.bulk import HEARTBEAT_INTERVAL, PROGRESS_INTERVAL, Bulk, Log, Row
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Pool, Settings, SshError
from rpiomega.revision import ClusterVersions
from rpiomega.site import Site, instances, load, selection
from rpiomega.site.board import Users
from rpiomega.site.load import unknown_node

Result = TypeVar("Result")
COMMAND_LOG = "_phases.log"  # beside the nodes' logs; a node's name cannot begin with an underscore


@dataclasses.dataclass
class Session:
    """The first argument of every action. As a context manager it closes the SSH connections on exit.

    `site`, `pool` and `log_folder` are created on first use. Assign `site` to work with a site that differs from the
    file.

    :param command: such as ``backup now``, for `command_log`; without the arguments, which may be secret
    :param site_option: `` --site SITE`` for the commands in hints; empty unless the user has named a site
    :param no_site: no site is named or registered. `site_file` is then the place for a new one, and must not be read
    :param ssh_config: replaces the user's ssh_config
    :param log_dir: replaces the default `log_folder`
    :param jobs: maximum number of nodes that `run` works on in parallel
    :param wait: seconds to wait for a node's SSH server
    :param dry_run: the action must not change anything
    :param yes: do not ask for confirmation
    :param overwrite: send the site even if that erases changes on the master, which keeps a copy
    :param as_json: standard output is reserved for the result; messages and progress go to standard error
    :param print_steps: without a terminal, print a line for each step of each node; the logs have them
    :param versions: the clusters on which the command runs; on any other, the session ends with Refused
    :param is_persistent: share the connections with other such commands, see `rpiomega.remote.persistent`
    """

    site_file: Path = Path(selection.FILE_NAME)
    site_option: str = ""
    no_site: bool = False
    ssh_config: Path | None = None
    log_dir: Path | None = None
    jobs: int = 16
    wait: float = 60.0
    dry_run: bool = False
    yes: bool = False
    overwrite: bool = False
    as_json: bool = False
    print_steps: bool = True
    command: str = ""
    versions: ClusterVersions = ClusterVersions.ANY
    is_persistent: bool = False
    _printed_at: float = dataclasses.field(default=0.0, init=False)  # on the monotonic clock
    _said_once: set[str] = dataclasses.field(default_factory=set, init=False)

    def __enter__(self) -> Session:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        refusal = None
        if "pool" in vars(self):
            self.pool.close()
            refusal = self.pool.refusal
        error = refusal or error
        if isinstance(error, Exception) and self.command and "site" in vars(self):
            self._log_error(error)
        if refusal:
            raise refusal from None

    def _log_error(self, error: Exception) -> None:
        """Record the error that ends the command, for `rpiomega doctor --report`."""
        if isinstance(error, Stopped):
            outcome = "interrupted"
        elif isinstance(error, (Failure, OSError)):
            outcome = f"failed: {error}"
        else:
            outcome = f"crashed:\n{''.join(traceback.format_exception(error)).rstrip()}"
        with contextlib.suppress(BadInput):  # there is no log folder
            self.command_log.write(outcome)

    # -- the site ------------------------------------------------------------------------------------------

    @cached_property
    def site(self) -> Site:
        """The validated site file, with the cloud nodes that are known to have an instance.

        :raises SiteError: the file is missing or invalid
        :raises BadInput: there is no site
        """
        if self.no_site:
            hint = (
                "run `rpiomega init` in a new folder, `rpiomega site add FOLDER`, or `rpiomega site use NAME`; "
                "for a cluster that already runs: `rpiomega site add --from MASTER`"
            )
            if Path(selection.FILE_NAME).is_file():  # such as a fresh clone of a site's folder
                cause = f"./{selection.FILE_NAME} is not registered as a site on this computer"
                raise BadInput(cause, "if you trust this file, run `rpiomega site add .`")
            raise BadInput("there is no current site", hint)
        return instances.located(load(self.site_file))

    @property
    def has_site_file(self) -> bool:
        """Whether there is a site, and its file exists."""
        return not self.no_site and self.site_file.exists()

    @property
    def user(self) -> str:
        """USER@HOST of the person who runs the command, for the cluster's records."""
        return f"{getpass.getuser()}@{socket.gethostname()}"

    def select(self, patterns: Iterable[str] = ()) -> list[str]:
        """Return the nodes that match names or shell patterns; all nodes if none is given.

        The master comes first: other nodes wait for it, so with a low `jobs` it must not wait for a free worker.

        :raises UnknownNode: a pattern matches no node
        """
        names = []
        for pattern in patterns:
            names += [name for name in self.site.nodes if fnmatch.fnmatchcase(name, pattern)] or [pattern]
        if problem := unknown_node(self.site, names):
            raise UnknownNode(problem)
        return sorted(dict.fromkeys(names or self.site.nodes), key=lambda name: name != self.site.master.name)

    def select_one(self, pattern: str) -> str:
        """Return the node that matches a name or shell pattern. Raise BadInput unless exactly one node matches."""
        names = self.select([pattern])
        if len(names) > 1:
            raise BadInput(f"{pattern} matches several nodes: {', '.join(names)}", "name a single node")
        return names[0]

    def select_backed_up(self, patterns: Collection[str] = ()) -> list[str]:
        """Return the result of `select` without the cloud nodes. Raise BadInput if only such nodes match."""
        selected = self.select(patterns)
        names = [name for name in selected if name in self.site.backed_up]
        if not names:
            raise BadInput(f"cloud nodes have no backups: {', '.join(selected)}", "see `rpiomega help cloud`")
        return names

    def require_backups(self) -> None:
        """Raise BadInput unless the site has a backup disk or bucket."""
        if not self.site.backup.enabled:
            cause = f"{self.site_file} has no backups: backup.disk and backup.bucket are empty"
            raise BadInput(cause, "run `rpiomega backup init --usb`, or see `rpiomega help backup`")

    def require_swarm(self) -> None:
        """Raise BadInput unless the site runs a swarm."""
        if not self.site.swarm.enabled:
            raise BadInput(f"{self.site_file} has `swarm: {{enabled: false}}`: there are no services")

    # -- nodes ---------------------------------------------------------------------------------------------

    @cached_property
    def pool(self) -> Pool:
        """The SSH connections."""
        if not self.is_persistent:
            persistent.stop_all()
        return self._new_pool(self.site.users)

    def _new_pool(self, users: Users) -> Pool:
        sockets = persistent.folder() if self.is_persistent else None
        return Pool(self.ssh_settings(users), lambda text: self.warn(f"warning: {text}"), self.versions, sockets)

    def ssh_settings(self, users: Users) -> Settings:
        """Return the login settings for the section `users` of the site file."""

        def resolved(path: str) -> Path | None:
            return (self.site_file.parent / Path(path).expanduser()).resolve() if path else None

        return Settings(users.admin, users.port, resolved(users.identity), resolved(users.known_hosts), self.ssh_config)

    def node(self, name: str, row: Row | None = None, wait: float | None = None) -> Node:
        """Connect to a node.

        :param row: the node's row in a `run`, which gets the node's events and log lines
        :param wait: seconds to wait for SSH, in place of the session's
        :raises SshError: with the node's name as `subject`
        """
        if row:
            row.start("ssh")
        if wait is None:
            wait = self.wait
        try:
            with contextlib.nullcontext() if row else self.waiting(f"{name}: waiting for SSH"):
                remote = reach.connected(self.pool, self.site, name, wait, row.log if row else lambda line: None)
        except SshError as error:
            error.subject = name
            raise
        return Node(remote, row.event if row else None, wait)

    def master(self) -> Node:
        """Connect to the Salt master. Raise SshError."""
        return self.node(self.site.master.name)

    @contextlib.contextmanager
    def host(self, name: str, user: str = "") -> Iterator[Node]:
        """Connect to any machine for the block, as `user` or else as the site's admin. Raise SshError."""
        if name in self.site.nodes and not user:
            yield self.node(name)
            return
        user = user or self.site.users.admin
        with self._new_pool(self.site.users.model_copy(update={"admin": user})) as pool:
            remote = pool.remote([name])
            try:
                with about_node(name), self.waiting(f"{name}: waiting for SSH"):
                    remote.connect(self.wait)
            except SshError as error:  # its usual hints are about the nodes of the site file
                if error.kind == "auth":
                    error.hint = f"name its user as USER@{name}, or add your key there: ssh-copy-id {user}@{name}"
                elif error.kind in ("unreachable", "refused"):
                    error.hint = f"check its name or address, and that `ssh {user}@{name}` works"
                raise
            yield Node(remote, wait=self.wait)

    def run(
        self, names: Iterable[str], work: Callable[[Row], object], *, quiet: bool = False, all_at_once: bool = False
    ) -> Bulk:
        """Call `work(row)` for each node in parallel, and show the progress. The options are those of `bulk`.

        An error on one node does not stop the others: call `check()` on the result, or read its `errors`.

        :raises Stopped: the user interrupted the run
        """
        bulk = self.bulk(names, quiet=quiet, all_at_once=all_at_once)
        if not bulk.run(work, self.pool.cancel):
            bulk.check()
        return bulk

    def run_one(self, name: str, work: Callable[[Row], Result]) -> Result:
        """Return `work(row)` for one node, with progress as for a query. Raise NodesFailed or Stopped."""
        results = []
        self.run([name], lambda row: results.append(work(row)), quiet=True).check()
        return results[0]

    def bulk(self, names: Iterable[str], *, quiet: bool = False, all_at_once: bool = False) -> Bulk:
        """Return a Bulk that has not run yet, for callers that need more control than `run` gives.

        :param quiet: for queries: show progress on standard error, and erase it afterwards; without a terminal, show
            only that of a long run
        :param all_at_once: ignore `jobs`, because the nodes wait for each other
        """
        names = list(names)
        jobs = max(len(names), 1) if all_at_once else self.jobs
        bulk = Bulk(names, self.log_folder, jobs, terminal.console(stderr=True) if quiet else self.console)
        bulk.keep_table = not quiet
        if quiet or not self.print_steps:
            bulk.print_lines = False
        return bulk

    # -- the user ------------------------------------------------------------------------------------------

    @cached_property
    def log_folder(self) -> Path:
        """The folder of the nodes' logs. Raises BadInput if it cannot be created."""
        folder = self.log_dir or paths.logs(self.site.cluster)
        try:
            folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        except OSError as error:
            raise BadInput(f"cannot create {folder}: {error.strerror}", "name another folder with --log-dir") from None
        return folder

    @cached_property
    def command_log(self) -> Log:
        """The log of the commands' phases and errors. Its first use writes the name of this command."""
        log = Log(self.log_folder / COMMAND_LOG)
        log.write(f"=== {self.command}{' --dry-run' if self.dry_run else ''}")
        return log

    @property
    def console(self) -> Console:
        """A console for tables, on the same stream as `say`."""
        return terminal.console(stderr=self.as_json)

    def say(self, *lines: str) -> None:
        """Print lines on standard output, or on standard error with `as_json`. Workers of `run` may call this."""
        self._write(sys.stderr if self.as_json else sys.stdout, lines)

    def say_once(self, line: str) -> None:
        """Print a line unless this command has already printed it, as for another app."""
        if line not in self._said_once:
            self._said_once.add(line)
            self.say(line)

    def warn(self, *lines: str) -> None:
        """Print lines on standard error."""
        self._write(sys.stderr, lines)

    def _write(self, stream: TextIO, lines: Collection[str]) -> None:
        if lines:
            self._printed_at = time.monotonic()
        report.write(stream, lines)

    @contextlib.contextmanager
    def waiting(self, activity: str, amounts: Callable[[], str] = str) -> Iterator[None]:
        """
        Print `activity` on standard error whenever the block has been silent for long. It must not ask questions.

        :param amounts: returns the progress of a copy, or ""
        """
        started = time.monotonic()
        interval = PROGRESS_INTERVAL

        def break_silence() -> None:
            nonlocal interval
            now = time.monotonic()
            if now - max(started, self._printed_at) >= interval:
                text = ": ".join(filter(None, (activity, amounts())))
                self.warn(f"{text} [{now - started:.0f} s]")
                interval = HEARTBEAT_INTERVAL

        with report.repeating(break_silence, PROGRESS_INTERVAL / 10):
            yield

    def require_confirmable(self) -> None:
        """Raise BadInput if `confirm` would have to ask and cannot. Call this before contacting any node."""
        if self.yes or self.dry_run:
            return
        if self.as_json or not sys.stdin.isatty():
            reason = "with --json" if self.as_json else "without a terminal"
            raise BadInput(f"cannot ask for confirmation {reason}", "add --yes, or --dry-run to preview the changes")

    def confirm(self, statement: str = "", hint: str = "") -> bool:
        """Return whether to make the changes: False in a dry run, True with `yes`, otherwise the user's answer.

        :param statement: what the user agrees to, unless the command has printed that
        :param hint: with `statement`, what to do without a terminal
        :raises BadInput: nobody can be asked
        """
        if self.dry_run:
            if statement:
                self.say(f"would ask: {statement}")
            return False
        if self.yes:
            return True
        if statement and not sys.stdin.isatty():
            raise BadInput(statement, hint)
        self.require_confirmable()
        return self.ask(f"{statement}\nContinue?".lstrip(), default=False)

    def ask(self, question: str, default: bool) -> bool:
        """Return the answer to a yes-or-no question. A script, which has `yes` or no terminal, gets `default`."""
        if self.yes or self.as_json or not sys.stdin.isatty():
            return default
        *context, prompt = question.split("\n")
        self.say(*context)
        answer = input(f"{report.printable(prompt)} [{'Y/n' if default else 'y/N'}] ").strip().lower()
        return answer in ("y", "yes") if answer else default


def require_board(site: Site, name: str, hint: str) -> None:
    """Raise BadInput with `hint` if a node is remote."""
    if name in site.all_nodes and site.all_nodes[name].is_remote:
        raise BadInput(f"{name} is a remote node", hint)
