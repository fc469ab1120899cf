"""The registry for built images. Everything except `renew_service_logins` runs on the master."""

from __future__ import annotations

import functools
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from omega.agent.board import Board
from omega.agent.step import Diff, Step
from omega.apps.data.model import LIFETIME
from omega.apps.images import registry
from omega.apps.model import built_images, image_names
from omega.apps.run import docker_api
from omega.system import dockerd, files, formats, layout, local_api, process, swarm_conflicts, systemctl
from omega.system.errors import Failure
from omega.system.files import discard_tree, remove_tree

# The storage layout is documented in registry/storage/paths.go of github.com/distribution/distribution.
REPOSITORIES = f"{built_images.STORAGE}/docker/registry/v2/repositories"
READY = f"{built_images.STORAGE}/ready"  # the state `registry` has been applied on the nodes
HISTORY = f"{built_images.STORAGE}/deployed/{{}}.json"  # of a stack: {service: [current tag, earlier tags]}
PUSH_UNIT = "rpiomega-registry@push"
COLLECT_TIMEOUT = 1800  # seconds
UPDATE_TIMEOUT = 60


@dataclass
class EnableRegistry(Step[bool]):
    """Makes the pillar include the registry's secrets. Returns whether the nodes have been set up.

    :param ready: record that the nodes have been set up
    """

    step_name = "registry"

    ready: bool = False

    def check(self) -> Diff:
        return Diff([f"create {path}" for path in self._missing()])

    def apply(self) -> None:
        for path in self._missing():
            files.rewrite(self.board.path(path), "", 0o600)

    def result(self) -> bool:
        return self.board.exists(READY)

    def _missing(self) -> list[str]:
        markers = [f"{layout.SECRETS}/{built_images.ENABLED}"]
        if self.ready:
            markers.append(READY)
        return [path for path in markers if not self.board.exists(path)]


@dataclass
class CollectImages(Step[None]):
    """Deletes a stack's images, except for each service's last two, and those that a checkpoint may need.

    :param deployed: service -> the tag that is now running; empty for a stack that was removed
    :param with_imported: also delete the images that an import has copied, which may have no other copy
    """

    step_name = "images"

    stack: str
    deployed: dict[str, str]
    with_imported: bool = False

    def check(self) -> Diff:
        diff = Diff([f"delete image {self.stack}/{tag.parents[2].name}:{tag.name}" for tag in self._expired()])
        if self._history() != self._recorded():
            diff.add(f"record the deployed images of {self.stack}")
        return diff

    def apply(self) -> None:
        files.rewrite(self.board.path(HISTORY.format(self.stack)), formats.BUILT_IMAGES.dumps(self._history()))
        expired = self._expired()
        if not expired:
            return
        hint = f"on the master: sudo journalctl -u {PUSH_UNIT}"
        # The garbage collector would delete the layers of a push in progress. Pulls continue.
        systemctl.must("stop", PUSH_UNIT, hint=hint, finish=True)
        try:
            for tag in expired:
                _delete(tag)
            collect = ["docker-registry", "garbage-collect", f"{built_images.CONFIG}/push.yml"]
            process.must(collect, "the next deployment tries again", timeout=COLLECT_TIMEOUT)
        finally:
            systemctl.must("start", PUSH_UNIT, hint=hint, finish=True)

    def _recorded(self) -> dict[str, list[str]]:
        path = HISTORY.format(self.stack)
        return dict(formats.BUILT_IMAGES.loads(self.board.read(path) or "{}", path))

    def _history(self) -> dict[str, list[str]]:
        recorded = self._recorded()
        return {name: self._kept(name, [tag, *recorded.get(name, [])]) for name, tag in self.deployed.items()}

    def _kept(self, service: str, deployed: list[str]) -> list[str]:
        """Return the first two of some tags, newest first, and each whose successor is younger than a checkpoint."""
        tags = list(dict.fromkeys(deployed))
        folder = Path(self.board.path(REPOSITORIES), self.stack, service, "_manifests/tags")
        count = 2
        while count < len(tags) and _pushed(folder / tags[count - 1]) > (time.time() - LIFETIME) * 1e9:
            count += 1
        return tags[:count]

    def _expired(self) -> list[Path]:
        """Return the directories of the tags to delete."""
        history = self._history()
        expired = []
        for tag in sorted(Path(self.board.path(REPOSITORIES), self.stack).glob("*/_manifests/tags/*")):
            if tag.name.startswith(built_images.IMPORTED) and not self.with_imported:
                continue
            kept = history.get(tag.parents[2].name, [])
            # A tag that was pushed after the deployed one belongs to a deployment that is still running.
            is_newer = bool(kept) and _pushed(tag) > _pushed(tag.with_name(kept[0]))
            if tag.name not in kept and not is_newer:
                expired.append(tag)
        return expired


def delete_pull_password(board: Board) -> bool:
    """Delete the pull password, so that the next pillar has a new one. Return whether the cluster has a registry."""
    remove_tree(board.path(f"{layout.SECRETS}/registry/pull.password"))
    return board.exists(f"{layout.SECRETS}/{built_images.ENABLED}")


def renew_service_logins() -> None:
    """On a manager: give its login to the services that have a built image. Swarm restarts no running task for that."""
    tasks = docker_api.engine("GET", "/tasks")
    for service in docker_api.engine("GET", "/services"):
        own_tasks = [task for task in tasks if task["ServiceID"] == service["ID"]]
        if image_names.is_built(_image_of(service)) and not _has_finished(own_tasks):
            swarm_conflicts.retry(functools.partial(_send_login, service["ID"]))


def _image_of(service: dict[str, Any]) -> str:
    return str(service["Spec"]["TaskTemplate"].get("ContainerSpec", {}).get("Image", ""))


def _has_finished(tasks: list[dict[str, Any]]) -> bool:
    """Return whether a service is a job, which an update would run again. Its next deployment sends the login."""
    if any(task["DesiredState"] in ("ready", "running") for task in tasks):
        return False
    return any("complete" in (task["Status"]["State"], task["DesiredState"]) for task in tasks)


def _send_login(service_id: str) -> None:
    service = docker_api.engine("GET", f"/services/{service_id}")
    name = service["Spec"]["Name"]
    login = registry.own_logins().get(image_names.login_key(_image_of(service)))
    if not login:
        raise Failure(f"this manager has no login for the image of {name}", "rpiomega apply")
    path = f"/services/{service_id}/update?version={service['Version']['Index']}"
    headers = registry.auth_header(login)
    response = local_api.request(dockerd.SOCKET, "POST", path, UPDATE_TIMEOUT, service["Spec"], headers=headers)
    if response.status >= 400:
        raise Failure(f"Docker did not update {name}: {response.message}", "rpiomega status")


def _pushed(tag: Path) -> int:
    """Return the time of a tag's last push, in nanoseconds since 1970; 0 if the push was not completed."""
    link = tag / "current/link"
    return link.stat().st_mtime_ns if link.exists() else 0


def _delete(tag: Path) -> None:
    """Delete a tag, and its manifests unless another tag has them.

    `garbage-collect --delete-untagged` is not used: before release 3 it breaks image indexes (distribution#3178).
    """
    digests = [path.name for path in tag.glob("index/sha256/*")]
    remove_tree(tag)
    for digest in digests:
        if not any(tag.parent.glob(f"*/index/sha256/{digest}")):
            discard_tree(tag.parents[1] / "revisions/sha256" / digest)
