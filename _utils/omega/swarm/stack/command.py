"""The docker command of one stack: what it would do, and its failures in one line with the next step."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from typing import Any

from omega.core import plain_yaml
from omega.core.mask import HIDDEN
from omega.swarm.api import Change, Engine, SwarmError
from omega.swarm.stack import check, hints
from omega.swarm.stack.files import Compose, Files
from omega.swarm.stack.proxy import Noted, rehearsal, rewriting

TIMEOUT = 300  # seconds; asking a registry for digests may take long
RESOLVE = ("always", "changed", "never")
# Values of `env` that are shown: such as a port or a number of replicas. A longer number may be a PIN or a key.
_PLAIN = re.compile(r"(?is).{0,3}|true|false|\d{4,5}")


class Command:
    """
    `docker stack deploy` of one stack.

    :param name: the stack's name
    :param env: mapping of values for `${NAME}`; they go by the command's environment, which only root can read
    :param prune: True: services that the files do not name are removed
    :param resolve_image: one of RESOLVE
    :param with_registry_auth: True: the nodes get the registry login of `home`
    :param docker: the docker command, a name or a path
    :param home: folder with .docker/config.json
    :raises SwarmError: "refused" for an unknown `resolve_image`
    """

    def __init__(
        self,
        name: str,
        env: dict[str, Any] | None = None,
        prune: bool = False,
        resolve_image: str = "changed",
        with_registry_auth: bool = False,
        docker: str = "docker",
        home: str = "/root",
    ) -> None:
        if resolve_image not in RESOLVE:
            raise SwarmError("refused", f"resolve_image {resolve_image!r}: must be one of {', '.join(RESOLVE)}")
        self.name, self.binary, self.home = name, docker, home
        self.files: Files  # set by `lay_out`
        self.env = {str(key): _text(value) for key, value in (env or {}).items()}
        self._options = ["--resolve-image", resolve_image]
        self._options += ["--prune"] if prune else []
        self._options += ["--with-registry-auth"] if with_registry_auth else []

    def lay_out(self, compose: Compose, folder: str, fetch: Callable[[str, str], str]) -> None:
        """Make private copies of the compose files; arguments as of omega.swarm.stack.files.Files."""
        self.files = Files(compose, folder, fetch, self.home)

    def rehearse(self, engine: Engine) -> tuple[list[Noted], Iterator[str]]:
        """
        Return (list of Noted that the command would send, iterator of warnings).

        :raises SwarmError: "refused" for what the command refuses or what cannot work in this swarm, with the next step
        """
        while True:
            with rehearsal(engine.base_url) as (address, noted, unknown):
                code, said = self._run(address)
            if not code:
                break
            if unknown:
                cause = f"this docker command sends {', '.join(unknown)}, which cannot be rehearsed"
                raise self._refused(f"{cause}; use another release of it")
            if not self.files.fetch_missing(said):
                raise self._failed(said)
        found = check.problems(noted, engine.services(), self.files)
        if found:
            raise self._refused(self.hidden("; ".join(found)))
        return noted, self._warnings(noted, said)

    def deploy(self, address: str, rewrite: Change) -> None:
        """
        Deploy.

        :param address: the engine's, for DOCKER_HOST
        :param rewrite: takes the decoded spec of each service, returns the one that the engine gets
        :raises SwarmError: "refused" if the command fails, which may have done a part; "timeout"
        """
        with rewriting(address, rewrite, TIMEOUT) as through:
            code, said = self._run(through)
        if code:
            raise self._failed(said)

    def _warnings(self, noted: list[Noted], said: str) -> Iterator[str]:
        names = hints.remarks(said)
        if names:
            yield f"stack {self.name}: docker leaves out what it does not support in a stack: {', '.join(names)}"
        for warning in hints.warnings(said):
            yield f"stack {self.name}: docker: {self.hidden(self.files.readable(warning))}"
        for secret in self.files.secrets_of_master(noted):
            yield (
                f"stack {self.name}: secret {secret} is a file of the master, which every node can read; make it with "
                "`docker secret create` and write `external: true`, or give an absolute path on the managers"
            )

    def _refused(self, said: str) -> SwarmError:
        return SwarmError("refused", f"stack {self.name}: {said}")

    def _failed(self, said: str) -> SwarmError:
        line = hints.failure(said)
        shown = self.hidden(self.files.readable(line))
        named = ", ".join(self.files.shown)
        return self._refused(f"docker stack deploy: {shown}; {hints.of_deployment(line)} ({named})")

    def _run(self, address: str) -> tuple[int, str]:
        """Run the command; return (exit code, its warnings or errors)."""
        binary = shutil.which(self.binary)
        if not binary:
            raise SwarmError("refused", f"{self.binary} is not installed: apply the state docker")
        argv = [binary, "stack", "deploy", *self._options]
        for path in self.files.paths:
            argv += ["--compose-file", path]
        # A shell has these variables. `env` may replace them; if not, omega.swarm.stack.check finds their values.
        shell = {"HOME": self.files.home, "PWD": self.files.working}
        own = {
            "PATH": os.environ.get("PATH", os.defpath),
            "DOCKER_HOST": address,
            "DOCKER_CONFIG": os.path.join(self.home, ".docker"),
        }
        try:
            done = subprocess.run(
                [*argv, self.name],
                env={**shell, **self.env, **own},
                cwd=self.files.working,
                capture_output=True,
                text=True,
                errors="replace",
                timeout=TIMEOUT,
                check=False,
                stdin=subprocess.DEVNULL,
            )
        except subprocess.TimeoutExpired:
            hint = "see whether its registries answer, or set `resolve_image: never`"
            cause = f"docker stack deploy took over {TIMEOUT} s"
            raise SwarmError("timeout", cause, hint, f"stack {self.name}") from None
        return done.returncode, done.stderr or (done.stdout if done.returncode else "")

    def hidden(self, value: Any) -> Any:
        """`value`, a text or what JSON has, without the values of `env` that may be secret."""
        if isinstance(value, dict):
            return {key: self.hidden(item) for key, item in value.items()}
        if isinstance(value, list):
            return [self.hidden(item) for item in value]
        if not isinstance(value, str):
            return value
        for secret in sorted(self.env.values(), key=len, reverse=True):
            if not _PLAIN.fullmatch(secret):
                value = value.replace(secret, HIDDEN)
        return value


def _text(value: object) -> str:
    return "" if value is None else plain_yaml.text(value)
