"""Install the formula's Python code for the programs that run outside Salt: daemons, timers and the dashboard."""

import os

from omega.board.formula import library

ARCHIVE = "rpiomega-package.zip"  # in the minion's cache; salt/rpiomega/modules.sls has usually downloaded it


def installed(name, source, digest):
    """
    Ensure that a folder has the library of the master's package. A damaged library is replaced too.

    :param name: the folder
    :param source: the package's ``salt://`` URL
    :param digest: the digest of its library; both are in the pillar key ``rpiomega_package``

    .. code-block:: yaml

        /usr/local/lib/rpiomega:
          rpiomega_library.installed:
            - source: {{ pillar.rpiomega_package.source }}
            - digest: {{ pillar.rpiomega_package.library | json }}
    """
    if not digest:
        return _result(name, False, "The master could not read the formula's code: see its log, then apply again")
    previous = library.installed_digest(name)
    if previous == digest:
        return _result(name, True, "The library is up to date")
    changes = {"library": {"old": previous, "new": digest}}
    if __opts__["test"]:
        return _result(name, None, "Would install the library", changes)
    try:
        files = _fetch(source, digest)
        if not files:
            hint = "on the master, check `df -h`, delete it from /var/cache/salt/master/rpiomega, and apply again"
            return _result(name, False, f"{source} is missing or damaged: {hint}")
        library.install(files, name)
    except OSError as error:
        return _result(name, False, f"Cannot install the library: {error}; check `df -h` and `dmesg`, then apply again")
    return _result(name, True, "Installed the library", changes)


def _fetch(source, digest):
    """Return the library's files, or {}. Download the package only if the cache lacks this version."""
    archive = os.path.join(__opts__["cachedir"], ARCHIVE)
    if files := library.read(archive, digest):
        return files
    __salt__["cp.get_file"](source, archive, saltenv="base")
    return library.read(archive, digest)


def _result(name, result, comment, changes=None):
    return {"name": name, "result": result, "comment": comment, "changes": changes or {}}
