"""The packages of a new node's states, which `rpiomega up` installs in the same run of apt as Salt.

Each run of apt reads all package lists and fires dpkg's triggers, which takes a board far longer than a small package.
This is only a shortcut: the states install what is left out here, and report why it cannot be installed.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Optional

from omega.agent.board import Board
from omega.agent.files import File, apply_all
from omega.board import apt_repository
from omega.board.docker import packages as docker_packages
from omega.system import apt, apt_sources, layout, openpgp, vendor
from omega.system.errors import Failure

SPACE_MB = 2500  # for Salt, Docker and the others, with their downloads
DOCKER_SOURCES = f"{apt_sources.PARTS}/docker.sources"
DOCKER_KEY = f"{apt_sources.KEYRINGS}/docker.asc"


@dataclass(frozen=True)
class VendorDocker:
    """Docker from its own repository, as salt/docker/repository.sls and install.sls describe it.

    :param uris: code name of a distribution -> the repository for it
    :param also: other locations of the same packages; see `omega.system.apt_sources.replace`
    :param packages: the first is the engine
    :param conflicting: the packages of other engines
    :param version: docker.version of the site file
    """

    uris: dict[str, str]
    key_url: str
    fingerprint: str
    also: list[str]
    packages: list[str]
    conflicting: list[str]
    version: str


@dataclass(frozen=True)
class DropIn:
    """A file that keeps a package idle until its state runs, and records that rpiomega has installed it."""

    path: str
    text: str


@dataclass(frozen=True)
class Preinstall:
    """What a node's states will install.

    :param packages: name -> the oldest version that will do, or ""
    :param drop_ins: package -> its drop-in
    """

    packages: dict[str, str]
    drop_ins: dict[str, DropIn]
    docker: Optional[VendorDocker] = None


def docker_repository(board: Board, docker: VendorDocker) -> apt_repository.Repository | None:
    """Return Docker's repository. None leaves Docker to its states, as on a board that has an engine already."""
    codename = board.release().get("VERSION_CODENAME", "")
    uri = docker.uris.get(codename)
    if not uri or board.has("dockerd") or apt.statuses([*docker.packages, *docker.conflicting]):
        return None
    stanza = apt_sources.stanza(uri, codename, ["stable"], [board.architecture()], DOCKER_KEY)
    try:
        key = vendor.signing_key(docker.key_url, docker.fingerprint.replace(" ", "").upper())
    except Failure as error:
        board.log(f"leaving Docker to its states: {error}")
        return None
    change = apt_sources.replace(
        apt_repository.read_sources(board), DOCKER_SOURCES, stanza, [uri], DOCKER_KEY, docker.also, board.exists
    )
    return apt_repository.Repository({DOCKER_KEY: openpgp.armored(key)}, change)


def prepare(board: Board, desired: Preinstall, with_docker: bool) -> list[str]:
    """Write the drop-ins of the missing packages that apt offers, and return those as ``name`` or ``name=version``.

    :param with_docker: `docker_repository` has been added
    """
    docker = desired.docker if with_docker else None
    missing = apt.missing(list(desired.packages))
    queried = missing + docker.packages if docker else missing
    try:
        state = docker_packages.query(queried)
        engine = _engine_packages(docker, state) if docker else []
    except Failure as error:
        board.log(f"leaving the packages to their states: {error}")
        return []

    names = []
    for name in missing:
        versions = state["offered"].get(name)
        if versions and max(map(vendor.parse_version, versions)) >= vendor.parse_version(desired.packages[name]):
            names.append(name)
    drop_ins = [drop_in for name, drop_in in desired.drop_ins.items() if name in names]
    apply_all(board, [File(drop_in.path, drop_in.text) for drop_in in drop_ins])
    if engine:
        File(layout.DOCKER_HELD, "[]\n").apply(board)  # so that `rpiomega reset` removes Docker again
    return [*engine, *names]


def _engine_packages(docker: VendorDocker, state: dict[str, Any]) -> list[str]:
    """Return Docker's packages in the site's version; none if apt does not offer it. The state holds them later."""
    if not docker_packages.is_available(docker.packages[0], docker.version, state):
        return []
    plan = docker_packages.plan(docker.packages, [], docker.version, state)
    return [f"{name}={version}" if version else name for name, version in plan.install.items()]
