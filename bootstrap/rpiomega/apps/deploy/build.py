"""Build the images of a compose file on a manager, or copy them there, and push them to the registry on the master."""

from __future__ import annotations

import base64
import contextlib
import re
import shutil
import tempfile
import threading
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import IO, Any

from omega.apps.images import imported
from omega.apps.images.built_registry import CollectImages, EnableRegistry
from omega.apps.images.images import ImageOutline
from omega.apps.migrate.rsync import CopyPass
from omega.apps.model import built_images, image_names
from omega.system import process
from rpiomega.apps.cluster import SshCluster
from rpiomega.apps.project import context
from rpiomega.apps.project.compose import Project
from rpiomega.errors import BadInput, NodeError, Refused
from rpiomega.remote import boundary, states
from rpiomega.remote.bulk import Row
from rpiomega.remote.managers import connect_manager
from rpiomega.remote.node import JOB_TIMEOUT, Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError, classify, shell

STATES = ["firewall", "registry"]
NOT_BUILT = "not-built-yet"
LOCK = "/run/rpiomega-build.lock"
_PUSHED = re.compile(r"^([\w-]*[0-9a-f]{12}): digest: (sha256:[0-9a-f]{64}) ", re.MULTILINE)
# Build arguments that can be passed in the Docker CLI's environment, without changing its behaviour or the shell's.
_EXPORTABLE = re.compile(r"(?!(?:PATH|HOME|IFS|TMPDIR)$|DOCKER_|BUILDX_|BUILDKIT_|LD_)[A-Za-z_][A-Za-z0-9_]*")


def always_pulls(service: dict[str, Any]) -> bool:
    """Return whether a service's `pull_policy` asks for the current image at each deployment."""
    return str(service.get("pull_policy")).startswith(("always", "daily", "weekly", "every_"))


@dataclass(frozen=True)
class ImageCopy:
    """An image that an import takes from its `host`, by its `id` there. `cluster` reaches that host."""

    cluster: SshCluster
    host: str
    id: str
    outline: ImageOutline

    def load_on(self, node: str, tag: str) -> None:
        """Give a node the image, under this tag. Raise NodeError."""
        copy_pass = CopyPass(self.id, tag, size=self.outline.size)
        self.cluster.relay(self.host, node, copy_pass, (imported.SEND, imported.RECEIVE))


class Builds:
    """Which services of a project are built, and how.

    :param pull: pull newer base images
    :param forced: the services to build even if a registry has their `image`, or an import has copied it
    :param copied: the services whose image an import has copied, or is about to
    :param unavailable: the images that no registry has
    :ivar optional: {service: its image} of those that, as in Compose, are built only if that image is unavailable
    :ivar problems: of the invalid `build` sections
    """

    def __init__(
        self,
        project: Project,
        pull: bool = False,
        forced: Collection[str] = (),
        copied: Collection[str] = (),
        unavailable: Collection[str] = (),
    ) -> None:
        self.project = project
        self.specs: dict[str, context.BuildSpec] = {}
        self.problems: list[str] = []
        self._pull = pull
        self._forced = forced
        self._copied = copied
        self._unavailable = unavailable
        self.optional: dict[str, str] = {}
        for name, service in project.services.items():
            is_kept = name in copied and name not in forced and not pull
            if "build" not in service or is_kept:
                continue
            if name not in forced and self._may_be_pulled(service):
                self.optional[name] = service["image"]
                continue
            try:
                self.specs[name] = context.parse(service["build"], f"service {name}", pull)
            except BadInput as error:
                self.problems.append(str(error))

    def _may_be_pulled(self, service: dict[str, Any]) -> bool:
        if "image" not in service or service.get("pull_policy") in ("build", "never"):
            return False
        return service["image"] not in self._unavailable

    def without(self, unavailable: Collection[str]) -> Builds:
        """Return the builds that are needed if no registry has these images."""
        return Builds(self.project, self._pull, self._forced, self._copied, unavailable)

    @property
    def imported(self) -> list[str]:
        """The services that run the image of their import. Only a build replaces it, or a tag that `pull` finds."""
        built = self.users
        return [name for name in self._copied if name not in built and not self._is_pulled_again(name)]

    def _is_pulled_again(self, name: str) -> bool:
        service = self.project.services[name]
        return self._pull and self._may_be_pulled(service) and "@" not in service["image"]

    @property
    def unbuilt_images(self) -> dict[str, str]:
        """{service: its image} of the services that are neither among the `users` nor `imported`."""
        own = {*self.users, *self.imported}
        services = self.project.services
        return {name: service["image"] for name, service in services.items() if name not in own}

    @property
    def users(self) -> dict[str, str]:
        """{service: the service that builds its image}. A service may use the `image` that another builds."""
        services = self.project.services
        builders = {services[name]["image"]: name for name in self.specs if "image" in services[name]}
        shared = {name: builders[entry["image"]] for name, entry in services.items() if entry.get("image") in builders}
        return shared | {name: name for name in self.specs}


class Builder:
    """The manager that builds the images of one deployment. Creating it raises as `choose_builder`.

    :param target: the node that will run them; by default, any node of the most common architecture
    :param deployed: the services of the version that the deployment replaces
    :param copies: of an import, by service
    :ivar architecture: of the images
    """

    def __init__(
        self,
        session: Session,
        builds: Builds,
        target: str = "",
        deployed: Mapping[str, dict[str, Any]] | None = None,
        copies: Mapping[str, ImageCopy] | None = None,
    ) -> None:
        self.session = session
        self.builds = builds
        self.architecture = ""
        self._target = target
        self._deployed = deployed or {}
        self._copies = copies or {}
        self._tags: dict[str, str] = {}
        if builds.specs:
            self._name, self._node, self.architecture = choose_builder(session, target)
        elif self._copies:  # any architecture will do
            self._name, self._node = connect_manager(session)

    def describe(self) -> list[str]:
        """Return the lines of a dry run."""
        return [f"would build {name} on {self._name}" for name in self.builds.specs]

    def assume(self) -> dict[str, str]:
        """Return the result of `run` for a dry run: the images of the deployed services, or the tag NOT_BUILT."""
        images = {}
        for name, built_by in ({name: name for name in self.builds.imported} | self.builds.users).items():
            unbuilt = f"{self._repository('pull', built_by)}:{NOT_BUILT}"
            images[name] = self._deployed[name]["image"] if name in self._deployed else unbuilt
        return images

    def run(self) -> dict[str, str]:
        """Build or copy the images, and push them; return {service: image}, also of the `Builds.imported`.

        :raises Refused: ``build_failed``, ``push_failed``
        :raises NodeError: a copy has failed
        """
        if self.builds.specs or self._copies:
            self._prepare_registry()
        kept = [name for name in self.builds.imported if name not in self._copies]
        images = {name: self._deployed[name]["image"] for name in kept} | self._copy_all()
        for name, spec in self.builds.specs.items():
            self.session.say(f"building {name} on {self._name}")
            images[name] = self._build(name, spec)
        for name, image in images.items():
            repository = context.repository(self.builds.project.name, name)
            self._tags[repository.partition("/")[2]] = image_names.split_tag(image)[1]
        return images | {name: images[built_by] for name, built_by in self.builds.users.items()}

    def collect(self) -> None:
        """Delete the project's old images. Call this after the deployment has become healthy."""
        if not self.builds.specs and not self._copies:
            return
        pushed = list(self._copies)
        if self._name == self._target:
            # `docker image prune --all` leaves an image in use only one of its names, maybe not the one that runs.
            pushed += self.builds.specs
        if pushed:
            remote = self._node.remote
            names = [self._repository("push", name) for name in pushed]
            remote.run(remote.as_root(shell("docker", "image", "rm", *names)))
        collect_images(self.session, self.builds.project.name, self._tags)

    def _prepare_registry(self) -> None:
        session = self.session
        master = self.session.master()
        if master.step(EnableRegistry()):
            return
        session.say("setting up the registry for built images on the master")
        # The backups now include the images.
        states.apply_on_node(session, session.site.master.name, [*STATES, "backup"])

        def apply(row: Row) -> None:
            states.apply_states(session.node(row.name, row, wait=0), STATES)

        others = [name for name in session.site.nodes if name != session.site.master.name]
        errors = session.run(others, apply).errors if others else {}
        for name, error in errors.items():
            session.warn(f"warning: {name} cannot use built images until the next `rpiomega apply`: {error.message}")
        master.step(EnableRegistry(ready=True))

    def _repository(self, access: str, service: str) -> str:
        registry = f"{self.session.site.master.address}:{built_images.PORTS[access]}"
        return f"{registry}/{context.repository(self.builds.project.name, service)}"

    def _copy_all(self) -> dict[str, str]:
        """Bring each image of an import to the manager once, and push it; return {service: image}."""
        on_manager = {copy.id: copy.id for copy in self._copies.values() if copy.host == self._name}
        images = {}
        for name, copy in self._copies.items():
            self.session.say(f"copying the image of {name} from {copy.host} to the master's registry")
            repository = self._repository("push", name)
            if copy.id not in on_manager:
                copy.load_on(self._name, f"{repository}:latest")
                on_manager[copy.id] = repository
            script = shell("docker", "tag", on_manager[copy.id], repository)
            prefix = imported.tag_prefix(self.builds.project.services[name])
            images[name] = self._push(name, script, lambda _: None, prefix)
        return images

    def _build(self, service: str, spec: context.BuildSpec) -> str:
        """Build and push the image of a service, and return its name for the nodes."""
        repository = self._repository("push", service)
        exported = {name: value for name, value in spec.args.items() if _EXPORTABLE.fullmatch(name)}
        options = [f"--file={spec.dockerfile}", f"--label={built_images.LABEL}=true", *spec.options]
        for name, value in spec.args.items():
            options.append(f"--build-arg={name}" if name in exported else f"--build-arg={name}={value}")
        # The values may be secret, so they precede the archive on standard input instead of being in the command.
        exports = "\n".join(shell("export", f"{name}={value}") for name, value in exported.items())
        source = spec.context if isinstance(spec.context, str) else "-"
        script = f"""
            read -r exports
            (
                eval "$(echo "$exports" | base64 -d)"
                # An attestation contains the time of the build, so each build would have a new ID.
                export BUILDX_NO_DEFAULT_ATTESTATIONS=1
                exec {shell("docker", "build", "--force-rm", f"--tag={repository}", *options, "--", source)}
            )
        """
        with tempfile.TemporaryFile() as stdin:
            stdin.write(base64.b64encode(exports.encode()) + b"\n")
            if source == "-":
                context.write_archive(spec, stdin)
            stdin.seek(0)
            return self._push(service, script, lambda sink: shutil.copyfileobj(stdin, sink))

    def _push(self, service: str, create: str, write: Callable[[IO[bytes]], object], prefix: str = "") -> str:
        """Create and push the image of a service, and return its name for the nodes.

        :param create: a script that gives the image the name of the service's repository
        :param write: writes that script's standard input
        :param prefix: of the tag, which ends with the beginning of the image's ID
        """
        repository = self._repository("push", service)
        script = f"""
            set -e
            exec 2>&1 9>{LOCK}
            flock --nonblock 9 || {{ echo 'Waiting for another build'; flock 9; }}
            {create}
            # Docker does not sync, and after a power cut each later build would reuse layers with empty files.
            sync
            id=$(docker image inspect --format '{{{{.Id}}}}' {shell(repository)} | cut -c 8-19)
            image={shell(f"{repository}:{prefix}")}$id
            docker tag {shell(repository)} "$image"
            trap 'docker image rm "$image" >/dev/null' EXIT
            echo "Pushing $image"
            DOCKER_CONFIG={built_images.PUSH_CONFIG} docker push "$image"
            docker image prune --force --filter label={built_images.LABEL} >/dev/null || true
        """
        code, output = stream(self.session, self._node, script, write)
        pushed = _PUSHED.findall(output)
        if not code and pushed:
            tag, digest = pushed[-1]
            return f"{self._repository('pull', service)}:{tag}@{digest}"
        cause = process.last_line(output)
        subject = f"service {service}"
        if f"Pushing {repository}:" in output:
            hint = "run `rpiomega apply`, and check the master's free space with `rpiomega doctor`"
            raise Refused("push_failed", f"{self._name} cannot push the image: {cause}", hint, subject)
        hint = "see the output above; the running version is unchanged"
        raise Refused("build_failed", f"the build failed on {self._name}: {cause}", hint, subject)


def stream(session: Session, node: Node, script: str, write: Callable[[IO[bytes]], object]) -> tuple[int, str]:
    """Run a script as root and print its output as it arrives; return (exit code, output). Raise SshError.

    :param write: writes the script's standard input
    """
    remote = node.remote
    ssh = remote.start(remote.as_root(script))
    errors = []

    def send() -> None:
        assert ssh.stdin
        try:
            with ssh.stdin:
                write(ssh.stdin)
        except BrokenPipeError, ValueError:  # the script has exited, and reports why
            pass
        except OSError as error:
            errors.append(str(error))

    sender = threading.Thread(target=send, daemon=True)
    sender.start()
    output = boundary.Output(ssh, remote.at, JOB_TIMEOUT, boundary.MAX_JOB_BYTES)
    lines = []
    try:
        for line in output.lines():
            lines.append(line.decode(errors="replace").rstrip())
            session.say(f"  {lines[-1]}")
    finally:
        output.abort()
        remote.ended(ssh)
    sender.join()
    stderr = output.stderr.decode(errors="replace")
    if ssh.returncode == 255:
        raise classify(stderr, remote.at, session.pool.settings)
    return ssh.returncode or len(errors), "\n".join([*lines, stderr, *errors])


def choose_builder(session: Session, target: str = "") -> tuple[str, Node, str]:
    """Return (name, connection, architecture) of a manager with the architecture that most nodes at home have.

    :param target: choose this node's architecture instead; if it is a manager, choose it, and return no architecture
    :raises Refused: ``no_manager``; ``no_builder`` if the managers of that architecture are unreachable
    """
    if target and "manager" in session.site.nodes[target].roles:
        return target, session.node(target), ""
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
    architecture = reported.get(target) or max((reported[name] for name in managers), key=lambda name: counts[name])
    candidates = [name for name in managers if reported[name] == architecture]
    if first in candidates:
        return first, node, architecture
    for name in candidates:
        with contextlib.suppress(SshError):
            return name, session.node(name, wait=0), architecture
    cause = f"no manager of the architecture {architecture} is reachable: {', '.join(candidates) or 'there is none'}"
    raise Refused("no_builder", cause, "rpiomega status")


def collect_images(session: Session, stack: str, deployed: dict[str, str], with_imported: bool = False) -> None:
    """Run the step `CollectImages`. A failure is only a warning, because the stack itself is not affected."""
    try:
        session.master().step(CollectImages(context.repository(stack, "").rstrip("/"), deployed, with_imported))
    except NodeError as error:
        session.warn(f"warning: the old images of {stack} were not deleted: {error.message}")
