"""Build the images of a compose file on a manager, and push them to the registry on the master."""

from __future__ import annotations

import base64
import contextlib
import copy
import dataclasses
import re
import shutil
import tempfile
import threading
from collections import Counter
from typing import IO, Any

from omega.core import built_images, process
from rpiomega.actions import states
from rpiomega.actions.managers import connect_manager
from rpiomega.apps import context
from rpiomega.apps.compose import Project, checking
from rpiomega.errors import NodeError, Refused, about_node
from rpiomega.node.steps.registry import CollectImages, EnableRegistry
from rpiomega.remote import boundary
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import JOB_TIMEOUT, Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError, classify, shell

STATES = ["firewall", "registry"]
NOT_BUILT = "not-built-yet"
LOCK = "/run/rpiomega-build.lock"
_PUSHED = re.compile(r"^([0-9a-f]{12}): digest: (sha256:[0-9a-f]{64}) ", re.MULTILINE)
# Build arguments that can be passed in the Docker CLI's environment, without changing its behaviour or the shell's.
_EXPORTABLE = re.compile(r"(?!(?:PATH|HOME|IFS|TMPDIR)$|DOCKER_|BUILDX_|BUILDKIT_|LD_)[A-Za-z_][A-Za-z0-9_]*")


class Builds:
    """The builds of one deployment.

    :raises BadInput: a `build` section is invalid
    """

    def __init__(self, session: Session, project: Project):
        self.session, self.project, self.stack = session, project, project.name
        self.specs: dict[str, context.BuildSpec] = {}
        self._tags: dict[str, str] = {}
        for name, service in project.model["services"].items():
            if "build" in service:
                subject = f"{project.source}: service {name}"
                with checking(subject):
                    context.check_name(self.stack, subject)
                    context.check_name(name, subject)
                    self.specs[name] = context.parse(
                        service["build"], project.folder, subject, project.variables.values
                    )

    def run(self) -> Project:
        """Build and push the images, and return the project with an image in place of each `build`.

        A dry run builds nothing, and uses the tag NOT_BUILT.

        :raises Refused: ``build_failed``, ``push_failed``, or as `choose_builder`
        """
        if not self.session.dry_run:
            self._prepare_registry()
        builder, node, architecture = choose_builder(self.session)
        model = copy.deepcopy(self.project.model)
        for name, spec in self.specs.items():
            if self.session.dry_run:
                self.session.say(f"would build {name} on {builder} ({architecture})")
                version = NOT_BUILT
            else:
                self.session.say(f"building {name} on {builder} ({architecture})")
                self._tags[name], digest = self._build(builder, node, spec, self._repository("push", name))
                version = f"{self._tags[name]}@{digest}"
            use_image(model["services"][name], f"{self._repository('pull', name)}:{version}", architecture)
        return dataclasses.replace(self.project, model=model)

    def collect(self) -> None:
        """Delete the stack's old images. Call this after the deployment has become healthy."""
        if self.specs:
            collect_images(self.session, self.stack, self._tags)

    def _prepare_registry(self) -> None:
        session, master = self.session, self.session.master()
        if master.step(EnableRegistry()):
            return
        session.say("setting up the registry for built images on the master")
        with about_node(session.site.master.name):
            states.apply_states(master, [*STATES, "backup"])  # the backups now include the images

        def apply(row: Row) -> None:
            states.apply_states(session.node(row.name, row, wait=0), STATES)

        others = [name for name in session.site.nodes if name != session.site.master.name]
        errors = session.run(others, apply).errors if others else {}
        for name, error in errors.items():
            session.warn(f"warning: {name} cannot use built images until the next `rpiomega apply`: {error.message}")
        master.step(EnableRegistry(ready=True))

    def _repository(self, access: str, service: str) -> str:
        return f"{self.session.site.master.address}:{built_images.PORTS[access]}/{self.stack}/{service}"

    def _build(self, builder: str, node: Node, spec: context.BuildSpec, repository: str) -> tuple[str, str]:
        """Build and push an image, and return (tag, digest). The tag is the beginning of the image's ID."""
        exported = {name: value for name, value in spec.args.items() if _EXPORTABLE.fullmatch(name)}
        options = [f"--file={spec.dockerfile}", f"--label={built_images.LABEL}=true", *spec.options]
        for name, value in spec.args.items():
            options.append(f"--build-arg={name}" if name in exported else f"--build-arg={name}={value}")
        # The values may be secret, so they precede the archive on standard input instead of being in the command.
        exports = "\n".join(shell("export", f"{name}={value}") for name, value in exported.items())
        script = f"""
            set -e
            exec 2>&1 9>{LOCK}
            flock --nonblock 9 || {{ echo 'Waiting for another build'; flock 9; }}
            read -r exports
            (
                eval "$(echo "$exports" | base64 -d)"
                # An attestation contains the time of the build, so each build would have a new ID.
                export BUILDX_NO_DEFAULT_ATTESTATIONS=1
                exec {shell("docker", "build", "--force-rm", f"--tag={repository}", *options, "-")}
            )
            image={shell(repository)}:$(docker image inspect --format '{{{{.Id}}}}' {shell(repository)} | cut -c 8-19)
            docker tag {shell(repository)} "$image"
            trap 'docker image rm "$image" >/dev/null' EXIT
            echo "Pushing $image"
            DOCKER_CONFIG={built_images.PUSH_CONFIG} docker push "$image"
            docker image prune --force --filter label={built_images.LABEL} >/dev/null || true
        """
        with tempfile.TemporaryFile() as stdin:
            stdin.write(base64.b64encode(exports.encode()) + b"\n")
            context.write_archive(spec, stdin)
            stdin.seek(0)
            code, output = self._stream(node, script, stdin)
        pushed = _PUSHED.findall(output)
        if not code and pushed:
            return pushed[-1][0], pushed[-1][1]
        cause = process.last_line(output)
        if f"Pushing {repository}:" in output:
            hint = "run `rpiomega apply`, and check the master's free space with `rpiomega doctor`"
            raise Refused("push_failed", f"{builder} cannot push the image: {cause}", hint, spec.subject)
        hint = "see the output above; the running version is unchanged"
        raise Refused("build_failed", f"the build failed on {builder}: {cause}", hint, spec.subject)

    def _stream(self, node: Node, script: str, stdin: IO[bytes]) -> tuple[int, str]:
        """Run a script as root and print its output as it arrives; return (exit code, output). Raise SshError."""
        remote = node.remote
        ssh = remote.start(remote.as_root(script))

        def send() -> None:
            assert ssh.stdin
            with contextlib.suppress(OSError, ValueError), ssh.stdin:  # the script has exited, and reports why
                shutil.copyfileobj(stdin, ssh.stdin)

        threading.Thread(target=send, daemon=True).start()
        output, lines = boundary.Output(ssh, remote.at, JOB_TIMEOUT, boundary.MAX_JOB_BYTES), []
        try:
            for line in output.lines():
                lines.append(line.decode(errors="replace").rstrip())
                self.session.say(f"  {lines[-1]}")
        finally:
            output.abort()
            remote.ended(ssh)
        stderr = output.stderr.decode(errors="replace")
        if ssh.returncode == 255:
            raise classify(stderr, remote.at, self.session.pool.settings)
        return ssh.returncode, "\n".join([*lines, stderr])


def use_image(service: dict[str, Any], image: str, architecture: str) -> None:
    """Replace a service's `build` with an image, and keep the service on nodes of that image's architecture.

    Docker's own platform filter is not enough: it is empty for 32-bit ARM, and with `resolve_image: never`.
    """
    del service["build"]
    service["image"] = image
    placement = service.setdefault("deploy", {}).setdefault("placement", {})
    placement.setdefault("constraints", []).append(f"node.platform.arch == {architecture}")


def choose_builder(session: Session) -> tuple[str, Node, str]:
    """Return (name, connection, architecture) of a manager with the architecture that most nodes at home have.

    :raises Refused: ``no_manager``; ``no_builder`` if the managers of that architecture are unreachable
    """
    first, node = connect_manager(session)
    columns = "{{.Description.Hostname}} {{.Description.Platform.Architecture}}"
    listed = node.remote.run(node.remote.as_root(f"docker node inspect --format '{columns}' $(docker node ls -q)"))
    reported = dict(re.findall(r"^(\S+) (\w+)$", listed.stdout.decode(errors="replace"), re.MULTILINE))
    counts = Counter(reported[name] for name in session.site.home_nodes if name in reported)
    # The choice does not depend on which managers are up, so an outage never moves a service to other nodes.
    managers = [manager.name for manager in session.site.managers if manager.name in reported]
    if not managers:
        cause = process.last_line(listed.stderr)
        raise Refused("no_manager", f"cannot list the swarm's nodes: {cause}", "rpiomega status", first)
    architecture = max((reported[name] for name in managers), key=lambda name: counts[name])
    candidates = [name for name in managers if reported[name] == architecture]
    if first in candidates:
        return first, node, architecture
    for name in candidates:
        with contextlib.suppress(SshError):
            return name, session.node(name, wait=0), architecture
    cause = f"no manager of the architecture {architecture} is reachable: {', '.join(candidates)}"
    raise Refused("no_builder", cause, "rpiomega status")


def collect_images(session: Session, stack: str, deployed: dict[str, str]) -> None:
    """Run the step `CollectImages`. A failure is only a warning, because the stack itself is not affected."""
    try:
        session.master().step(CollectImages(stack, deployed))
    except NodeError as error:
        session.warn(f"warning: the old images of {stack} were not deleted: {error.message}")
