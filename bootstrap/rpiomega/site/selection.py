"""The sites that are registered on this workstation, and the choice of one for a command.

A site file names the hosts that get the owner's SSH login and secrets. A file is therefore used only if the owner has
named or registered it, never because it is in the current folder.
"""

from __future__ import annotations

import fnmatch
import os
import re
from dataclasses import dataclass, field
from pathlib import Path

from omega.system import files, formats
from rpiomega import paths
from rpiomega.errors import BadInput

FILE_NAME = "site.sls"
CHECKOUT_SITE = paths.FORMULA / "pillar" / FILE_NAME  # where masterless Salt reads it; a wheel has none
FETCHED = "fetched"  # the folder, beside the site file, for the files that it names
NAME = re.compile(r"[\w-]*")  # any other value of --site is a path
KIT_PREFIX = "rpiomega-kit-"  # of the files of a recovery kit; the cluster's name follows
# The secrets that commands or the documentation put into the current folder, and SSH keys.
SECRET_FILES = (f"{KIT_PREFIX}*", "kit.txt", "*.age", ".env", "/restored/", "network-config", "id_*", "!id_*.pub")
IGNORE_HEADING = "# Secrets of rpiomega"


@dataclass
class RegisteredSites:
    """The content of sites.json: the absolute path of each site file by name, and the name of the current site."""

    sites: dict[str, Path] = field(default_factory=dict)
    current: str = ""

    @classmethod
    def read(cls) -> RegisteredSites:
        """Return the registered sites. Raise BadInput if their file is damaged."""
        path = paths.registered_sites()
        try:
            data = formats.SITE_LIST.loads(path.read_bytes(), str(path))
            return cls({name: Path(file) for name, file in data["sites"].items()}, data["current"])
        except FileNotFoundError:
            return cls()
        except (ValueError, KeyError, TypeError, AttributeError):
            raise BadInput(f"{path} is damaged", "delete it, then run `rpiomega site add FOLDER`") from None

    def write(self) -> None:
        """Save the sites atomically."""
        path = paths.registered_sites()
        data = {"current": self.current, "sites": {name: str(file) for name, file in sorted(self.sites.items())}}
        files.write(str(path.resolve()), formats.SITE_LIST.dumps(data, indent=2) + "\n", 0o600)

    def file(self, name: str) -> Path:
        """Return the site file of a site. Raise BadInput if the name is not registered."""
        if name not in self.sites:
            known = f"the sites are {', '.join(self.sites)}" if self.sites else "no site is registered"
            hint = "write a folder as ./FOLDER, or register it with `rpiomega site add FOLDER`"
            raise BadInput(f"there is no site {name}: {known}", hint)
        return self.sites[name]

    def name_of(self, file: Path) -> str:
        """Return the name under which a site file is registered, or ""."""
        return next((name for name, path in self.sites.items() if path == _absolute(file)), "")

    def require_free(self, name: str, file: Path, hint: str) -> None:
        """Raise BadInput with `hint` if the name belongs to another site file that still exists."""
        other = self.sites.get(name)
        if other and other != _absolute(file) and other.exists():
            raise BadInput(f"site {name} is already registered: {other}", f"{hint}, or run `rpiomega site rm {name}`")


def register(name: str, file: Path, hint: str) -> None:
    """Register a site file under its only name, and make it the current site. Errors: see `require_free`."""
    registered = RegisteredSites.read()
    file = _absolute(file)
    registered.require_free(name, file, hint)
    others = {other: path for other, path in registered.sites.items() if path != file}
    RegisteredSites(others | {name: file}, name).write()


def named(value: str) -> Path:
    """Return the site file for a value of --site: a registered name, a folder or a file. Raise BadInput."""
    return RegisteredSites.read().file(value) if NAME.fullmatch(value) else file_at(Path(value))


def file_at(path: Path) -> Path:
    """Return the site file for the path of a site's folder or file, which need not exist."""
    is_folder = path.is_dir() if path.exists() else not path.suffix
    return path / FILE_NAME if is_folder else path


def default() -> tuple[Path | None, str]:
    """Return the site file for a command without --site, or None; and a note if the choice may surprise.

    The site in whose folder the command runs comes first, then the current site. The file pillar/site.sls in the
    checkout of the running code counts as a site whose folder is the checkout, and is the last resort.
    """
    registered = RegisteredSites.read()
    here = Path.cwd()
    current = registered.sites.get(registered.current)
    by_folder = {file.parent: file for file in [*registered.sites.values(), current] if file}
    fallback = by_folder.setdefault(CHECKOUT_SITE.parents[1], CHECKOUT_SITE) if CHECKOUT_SITE.is_file() else None
    # A site in the home folder would otherwise hide the current site nearly everywhere.
    folders = [here, *(parent for parent in here.parents if parent != Path.home().resolve())]
    file = next((by_folder[folder] for folder in folders if folder in by_folder), current or fallback)
    if current and file != current:
        return file, f"note: using this folder's site, {file}, instead of the current site {registered.current}"
    if file and (here / FILE_NAME).is_file() and here != file.parent:
        return file, f"note: using {file}; ./{FILE_NAME} is not registered (`rpiomega site add`)"
    return file, ""


def ignore_in_git(folder: Path, patterns: tuple[str, ...] = SECRET_FILES) -> None:
    """Append the patterns that it lacks to the .gitignore of a folder."""
    path = folder / ".gitignore"
    text = path.read_text(encoding="utf-8", errors="replace") if path.exists() else ""
    if missing := [pattern for pattern in patterns if pattern not in text.splitlines()]:
        with path.open("a", encoding="utf-8") as stream:
            if text and not (IGNORE_HEADING in text and text.endswith("\n")):
                print(file=stream)
            if IGNORE_HEADING not in text:
                print(IGNORE_HEADING, file=stream)
            print(*missing, sep="\n", file=stream)


def relative_path(folder: Path, path: Path) -> str:
    """Return a path relative to a site's folder, which is given without links; "" for a path outside of it."""
    absolute = Path(os.path.abspath(path))
    for parent in reversed((absolute, *absolute.parents)):  # a link may lead to the folder
        if Path(os.path.realpath(parent)) == folder:
            return str(absolute.relative_to(parent))
    return ""


def has_own_secrets(folder: Path, path: Path) -> bool:
    """Return whether a path is a site's folder, or one of the site's secrets in it, such as the recovery kit."""
    if not path.is_relative_to(folder):
        return False
    patterns = [pattern.strip("/") for pattern in (*SECRET_FILES, FETCHED, ".git") if pattern != ".env"]
    return path == folder or any(fnmatch.fnmatch(path.relative_to(folder).parts[0], pattern) for pattern in patterns)


def _absolute(file: Path) -> Path:
    """Resolve the links in the folder only: the paths in a site file are relative to the folder of its name."""
    return file.parent.resolve() / file.name
