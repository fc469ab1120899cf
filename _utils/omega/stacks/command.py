"""Run `docker stack deploy` for one stack, as a dry run or for real, and translate its errors."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any

from omega.board.site import plain_yaml
from omega.cluster.swarm import hints
from omega.cluster.swarm.api import Engine, SwarmError
from omega.stacks import check
from omega.stacks.files import Compose, Files
from omega.stacks.proxy import Mutation, Rewrite, recording, rewriting
from omega.system import process
from omega.system.mask import HIDDEN

TIMEOUT = 300  # seconds; resolving digests at a registry can be slow
RESOLVE = ("always", "changed", "never")
# Values of `env` that are not redacted, such as a port or a replica count. A longer number may be a PIN or a key.
_PLAIN = re.compile(r"(?is).{0,3}|true|false|\d{4,5}")


class StackCommand:
    """
    `docker stack deploy` of one stack.

    :param name: the stack's name
    :param env: values for `${NAME}`, passed in the process environment, which only root can read
    :param prune: remove services that are no longer in the files
    :param resolve_image: one of RESOLVE
    :param with_registry_auth: send the registry credentials of `home` to the nodes
    :param docker: name or path of the Docker CLI
    :param home: the directory that contains .docker/config.json
    :param private_values: texts to redact, like the values of `env`
    :param contents: {name: content} of the files that inline compose content refers to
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
        *,
        private_values: Iterable[str] = (),
        contents: Mapping[str, bytes] | None = None,
    ) -> None:
        if resolve_image not in RESOLVE:
            raise SwarmError("refused", f"resolve_image {resolve_image!r}: must be one of {', '.join(RESOLVE)}")
        self.name = name
        self.binary = docker
        self.home = home
        self.files: Files  # set by `prepare_files`
        self.env = {str(key): _env_value(value) for key, value in (env or {}).items()}
        self._private_values = [*self.env.values(), *private_values]
        self._contents = contents or {}
        self._options = ["--resolve-image", resolve_image]
        if prune:
            self._options.append("--prune")
        if with_registry_auth:
            self._options.append("--with-registry-auth")

    def prepare_files(self, compose: Compose, folder: str, fetch: Callable[[str, str], str]) -> None:
        """Create private copies of the compose files. The arguments are those of `omega.stacks.files.Files`."""
        self.files = Files(compose, folder, fetch, self.home)
        for name, content in self._contents.items():
            self.files.add(name, content)

    def dry_run(self, engine: Engine) -> tuple[list[Mutation], Iterator[str]]:
        """
        Return (the mutations that a deployment would send, warnings).

        :raises SwarmError: "refused" if the CLI rejects the files, or the stack cannot work in this swarm
        """
        while True:
            with recording(engine.base_url) as (address, mutations, unknown):
                code, output = self._run(address)
            if not code:
                break
            if unknown:
                cause = f"this Docker CLI sends {', '.join(unknown)}, which the dry run does not support"
                raise self._refused(f"{cause}; use another version")
            if not self.files.fetch_missing(output):
                raise self._failed(output)
        problems = check.problems(mutations, engine.services(), self.files)
        if problems:
            raise self._refused(self.redact("; ".join(problems)))
        return mutations, self._warnings(mutations, output)

    def deploy(self, address: str, rewrite: Rewrite) -> None:
        """
        Deploy the stack.

        :param address: the engine's socket
        :param rewrite: transforms each service and network before the engine receives it
        :raises SwarmError: "refused" if the CLI fails, possibly after partial changes; "timeout"
        """
        with rewriting(address, rewrite, TIMEOUT) as proxy:
            code, output = self._run(proxy)
        if code:
            raise self._failed(output)

    def _warnings(self, mutations: list[Mutation], output: str) -> Iterator[str]:
        names = hints.unsupported_options(output)
        if names:
            yield f"stack {self.name}: Docker ignores these unsupported options: {', '.join(names)}"
        for warning in hints.warnings(output):
            yield f"stack {self.name}: docker: {self.redact(self.files.restore_paths(warning))}"
        for secret in self.files.secrets_from_master(mutations):
            yield (
                f"stack {self.name}: secret {secret} is on the master's file server, which every node can read; "
                "create it with "
                "`docker secret create` and set `external: true`, or use an absolute path on the managers"
            )

    def _refused(self, message: str) -> SwarmError:
        return SwarmError("refused", f"stack {self.name}: {message}")

    def _failed(self, output: str) -> SwarmError:
        line = hints.failure(output)
        shown = self.redact(self.files.restore_paths(line))
        named = ", ".join(self.files.shown)
        return self._refused(f"docker stack deploy: {shown}; {hints.for_deployment(line)} ({named})")

    def _run(self, address: str) -> tuple[int, str]:
        """Run the command; return (exit code, its warnings or errors)."""
        binary = shutil.which(self.binary)
        if not binary:
            raise SwarmError("refused", f"{self.binary} is not installed: apply the state docker")
        argv = [binary, "stack", "deploy", *self._options]
        for path in self.files.paths:
            argv += ["--compose-file", path]
        # Compose files may use these variables. `env` can override them; otherwise omega.stacks.check detects
        # their use.
        shell = {"HOME": self.files.home, "PWD": self.files.working}
        fixed = {
            "PATH": os.environ.get("PATH", os.defpath),
            "DOCKER_HOST": address,
            "DOCKER_CONFIG": os.path.join(self.home, ".docker"),
        }
        result = process.run([*argv, self.name], TIMEOUT, env={**shell, **self.env, **fixed}, cwd=self.files.working)
        if result.returncode == process.TIMED_OUT:
            hint = "check that the registries are reachable, or set `resolve_image: never`"
            cause = f"docker stack deploy timed out after {TIMEOUT} s"
            raise SwarmError("timeout", cause, hint, f"stack {self.name}")
        return result.returncode, result.stderr or (result.stdout if result.returncode else "")

    def redact(self, value: Any) -> Any:
        """Return a string or decoded JSON with the potentially secret values of `env` replaced."""
        return redacted(value, self._private_values)


def redacted(value: Any, private_values: Collection[str]) -> Any:
    """Return a string or decoded JSON in which these values are hidden, unless they are too plain for a secret."""
    if isinstance(value, dict):
        return {key: redacted(item, private_values) for key, item in value.items()}
    if isinstance(value, list):
        return [redacted(item, private_values) for item in value]
    if not isinstance(value, str):
        return value
    for secret in sorted(private_values, key=len, reverse=True):
        if not _PLAIN.fullmatch(secret):
            value = value.replace(secret, HIDDEN)
    return value


def _env_value(value: object) -> str:
    return "" if value is None else plain_yaml.text(value)
