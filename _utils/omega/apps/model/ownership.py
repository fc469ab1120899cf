"""
Whose a path is. Checkpoints, restores, moves, imports, backups, placement and permissions ask here. Pure functions.

The narrowest writable mount owns a path. A path that several apps or people write is a library, which no command
rewinds. The master's records give `claims_of`; `omega.apps.data.scope` adds what only a node can see.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from omega.apps.model import naming
from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion
from omega.system.service_data import DISPOSABLE, SHARED, within

# How a path is used, besides DISPOSABLE.
OWN = "own"  # it belongs to the version that wrote it, and returns with that version
LIBRARY = "library"


@dataclass(frozen=True)
class Claim:
    """
    Somebody writes to a path, and to all below it.

    :param app: "" for people, other programs and the cluster
    :param use: OWN, LIBRARY or DISPOSABLE
    :param reason: why it is a LIBRARY, as a clause
    :param is_inner_library: a disk or a file server's share, which a restore of the mount above it completes
    """

    path: str
    app: str
    use: str
    reason: str = ""
    is_inner_library: bool = False

    def describe(self) -> str:
        """Return a clause that says why a command for another app, or a rewind, leaves the path alone."""
        return self.reason or f"it belongs to {self.app}"


def claims_of(version: AppVersion) -> list[Claim]:
    """Return the claims of an app's folder and writable mounts, with their links unresolved."""
    app = version.name
    claims = [Claim(naming.folder_of(app), app, OWN)]
    for path, use in version.paths().items():
        if use == DISPOSABLE:
            claims.append(Claim(path, app, DISPOSABLE))
        elif use == SHARED:
            claims.append(Claim(path, app, LIBRARY, "it is labelled as shared"))
        elif use == "data" and version.uses.get(path) == LIBRARY:
            claims.append(Claim(path, app, LIBRARY, "it is a library"))
        elif use == "data":
            claims.append(Claim(path, app, OWN))
    return claims


def labelled_uses(version: AppVersion) -> dict[str, str]:
    """Return {path: OWN or LIBRARY} according to labels such as ``rpiomega.data: library:/photos``."""
    uses = {}
    for service in version.services:
        mounted = version.mounted_by(service, (OWN, LIBRARY))
        uses.update({path: use for path, use in mounted.items() if use in (OWN, LIBRARY)})
    return uses


def owner_of(path: str, claims: Sequence[Claim]) -> Claim:
    """Return the claim that decides about a path. Its `app` is "" if nobody writes there, or several do."""
    covering = [claim for claim in claims if within(path, claim.path)]
    if not covering:
        return Claim(path, "", LIBRARY, "no app writes there")
    narrowest = max((claim.path for claim in covering), key=len)
    rivals = [claim for claim in covering if claim.path == narrowest]
    for claim in rivals:
        if not claim.app:
            return claim
    apps = sorted({claim.app for claim in rivals})
    if len(apps) > 1:
        return Claim(narrowest, "", LIBRARY, f"{' and '.join(apps)} write there")
    return min(rivals, key=lambda claim: (LIBRARY, OWN, DISPOSABLE).index(claim.use))


def writers_of(path: str, claims: Sequence[Claim]) -> set[str]:
    """Return the apps that mount exactly this path for data that is not disposable."""
    return {claim.app for claim in claims if claim.path == path and claim.use != DISPOSABLE}


def uses_of(path: str, claims: Sequence[Claim]) -> set[str]:
    """
    Return how the apps that mount exactly this path use it.

    A backup needs this instead of `owner_of`: no command rewinds what two apps write, but both must still be paused.
    """
    return {claim.use for claim in claims if claim.path == path} - {DISPOSABLE}


def own_trees(app: str, claims: Sequence[Claim]) -> list[Tree]:
    """Return all that a checkpoint or a restore of an app may replace. A tree precedes those below it."""
    paths = sorted({claim.path for claim in claims})
    own = [path for path in paths if _is_own(app, owner_of(path, claims))]
    others = [path for path in paths if path not in own]
    trees: list[Tree] = []
    for path in own:
        if not any(tree.covers(path) for tree in trees):
            trees.append(Tree(path).without(others))
    return trees


def library_trees(app: str, claims: Sequence[Claim]) -> list[Tree]:
    """Return the libraries that an app writes to, each without the paths in it that have another claim."""
    paths = [claim.path for claim in claims]
    mounted = sorted({claim.path for claim in claims if claim.app == app and claim.use != DISPOSABLE})
    return [Tree(path).without(paths) for path in mounted if owner_of(path, claims).use == LIBRARY]


def read_only_trees(paths: Iterable[str], claims: Sequence[Claim]) -> list[Tree]:
    """Return the libraries that an app only reads, without what is some app's own data, or has another claim."""
    claimed = [claim.path for claim in claims]
    return [Tree(path).without(claimed) for path in sorted(paths) if owner_of(path, claims).use == LIBRARY]


def paths_left(app: str, claims: Sequence[Claim]) -> dict[str, str]:
    """Return {path: the reason} for all that an app can write, but that is neither its own nor disposable."""
    mounted = [claim.path for claim in claims if claim.app == app and claim.use != DISPOSABLE]
    left = {}
    for path in sorted({claim.path for claim in claims}):
        owner = owner_of(path, claims)
        is_reachable = any(within(path, mount) for mount in mounted)
        if is_reachable and (owner.app != app or owner.use == LIBRARY):
            left[path] = owner.describe()
    return left


def all_claims(versions: Iterable[AppVersion]) -> list[Claim]:
    """Return the claims of several apps."""
    return [claim for version in versions for claim in claims_of(version)]


def _is_own(app: str, owner: Claim) -> bool:
    return owner.app == app and owner.use == OWN
