"""The lock files from which the nodes install Python packages: exact versions with hashes. `make lock` writes them."""

from __future__ import annotations

import re

from rpiomega import paths

FOLDER = paths.FORMULA / "salt" / "rpiomega" / "locks"


def read(name: str) -> str:
    """Return the text of a lock file: ``salt-3008``, ``build`` or ``onedir``."""
    return (FOLDER / f"{name}.txt").read_text(encoding="utf-8")


def salt_versions() -> dict[str, str]:
    """Return release -> locked point release, such as ``{"3008": "3008.4"}``."""
    texts = [path.read_text(encoding="utf-8") for path in sorted(FOLDER.glob("salt-*.in"))]
    return {release: version for text in texts for version, release in re.findall(r"(?m)^salt==((\d+)\.\d+)", text)}


def salt_version(version: str) -> str | None:
    """Return the point release that pip installs for the site's `salt.version`, or None if no lock file has it."""
    return next((locked for release, locked in salt_versions().items() if version in (release, locked)), None)


def missing_salt(version: str) -> tuple[str, str]:
    """Return (cause, hint) for a `salt.version` without a lock file."""
    locked = ", ".join(salt_versions().values())
    return (
        f"Salt {version} cannot be installed with pip: there are lock files only for {locked}",
        "set salt.version to one of these, or lock another version with `make lock` (`rpiomega help nodes upgrade`)",
    )
