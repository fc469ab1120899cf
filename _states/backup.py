"""Manage a node's backup setup: restic, the files in /etc/rpiomega/backup and, on the master, the repositories.

Secrets are read from the node's pillar and never appear in an SLS file, a return value or a log. All states support
``test=True``.
"""

import os

from omega.apps.data import backup_guard
from omega.apps.run import requirements, runtime
from omega.backup import config_files, install, repositories
from omega.repository import backup_disk, restic, restic_release
from omega.system import apt, layout, pillar
from omega.system import files as core_files
from omega.system.errors import Failure

FOLDER = layout.BACKUP_CONFIG


def _ret(name, comment):
    return {"name": name, "result": True, "changes": {}, "comment": comment}


def _failed(ret, comment, changes=None):
    return {**ret, "result": False, "changes": changes or {}, "comment": str(comment)}


def _pending(ret, comment):
    return {**ret, "result": None, "comment": comment}


@core_files.disk_errors_returned
def restic_installed(
    name, version=restic_release.NEWEST_TESTED, sha256=None, mirror="", program=install.PROGRAM, stamp=install.STAMP
):
    """Ensure that restic is installed: the distribution's package if it is recent enough, else the vendor's binary.

    :param name: state name; not used
    :param version: version of the vendor's binary
    :param sha256: {architecture (amd64, arm64, arm): SHA-256 of the .bz2 file}, for a version unknown to the formula
    :param mirror: base URL of a mirror of the vendor's releases; empty for GitHub
    :param program: path for the vendor's binary; a file that this state did not install is kept as a copy
    :param stamp: file that records which binary this state installed

    .. code-block:: yaml

        backup.restic:
          backup.restic_installed:
            - version: 0.20.0
    """
    ret = _ret(name, "restic is installed")
    try:
        facts = install.gather_facts(program, stamp)
        if not facts.packaged and not facts.offered and not __opts__["test"]:
            apt.update()  # a new node has no package lists
            facts = install.gather_facts(program, stamp)
        install_plan = install.plan(version, sha256 or {}, mirror, facts)
        if not install_plan.changes:
            return ret
        ret["changes"] = install_plan.changes
        if __opts__["test"]:
            return _pending(ret, f"would install restic: {', '.join(install_plan.changes.values())}")
        install.apply(install_plan, program, stamp)
    except (install.InstallError, apt.AptError) as error:
        return _failed(ret, f"restic: {error}")
    return {**ret, "comment": f"restic: {', '.join(install_plan.changes.values())}"}


@core_files.disk_errors_returned
def configured(name=FOLDER, settings=None):
    """Ensure that this node's repository URLs, credentials and settings are written to a directory.

    The master also gets the maintenance credentials for all repositories.

    :param name: the directory; it gets mode 0700, and its files 0600
    :param settings: the site's ``backup`` section merged over the defaults, without secrets
    :return: state return; ``changes`` maps each path to written, mode or removed

    .. code-block:: yaml

        backup.files:
          backup.configured:
            - name: /etc/rpiomega/backup
            - settings: {keep: {daily: 7}}
    """
    ret = _ret(name, f"{name} is up to date")
    if __opts__["test"] and (settings or {}).get("disk") and "backup" not in pillar.secrets(__pillar__):
        return _pending(ret, f"would write {name}, once the master has this site file")
    try:
        desired = config_files.render(
            __opts__["id"], pillar.site(__pillar__), pillar.secrets(__pillar__), settings or {}
        )
    except Failure as error:
        return _failed(ret, error)
    if not __opts__["test"]:
        core_files.remove_tree(layout.BACKUP_LOAN)  # left by an interrupted `rpiomega replace`
    ret["changes"] = config_files.diff(name, desired)
    if not ret["changes"]:
        return ret
    if __opts__["test"]:
        return _pending(ret, f"would change {len(ret['changes'])} files in {name}")
    config_files.apply(name, desired, ret["changes"])
    return {**ret, "comment": f"changed {len(ret['changes'])} files in {name}"}


@core_files.disk_errors_returned
def unconfigured(name=FOLDER):
    """Remove the files that `configured` wrote, which disables backups. The repository and local state are kept.

    :param name: the directory; unmanaged files in it are kept
    """
    ret = _ret(name, "backups are not configured")
    ret["changes"] = config_files.diff(name, {}) if os.path.isdir(name) else {}
    if not ret["changes"]:
        return ret
    if __opts__["test"]:
        return _pending(ret, f"would remove {len(ret['changes'])} files in {name}")
    config_files.apply(name, {}, ret["changes"])
    return {**ret, "comment": f"removed {len(ret['changes'])} files in {name}; the repositories are kept"}


@core_files.disk_errors_returned
def folder_protected(name, cluster):
    """Hide the backups' folder from the apps that start on this node, and fail if an app can still write to it.

    :param name: the site's ``backup.disk``
    :param cluster: the cluster's name

    .. code-block:: yaml

        backup.server.folder:
          backup.folder_protected:
            - name: /mnt/usb
            - cluster: home
    """
    ret = _ret(name, "no app can write to the backups")
    folder = backup_disk.folder(name, cluster)
    versions = runtime.versions(skip_unreadable=True)  # each start of an app checks it again
    hanging = requirements.hanging_shares()
    problems = [
        f"{version.name}: {problem}; deploy it, then apply again"
        for version in versions
        for problem in backup_guard.problems(version, folder, hanging=hanging)
    ]
    if problems:  # before the change, after which these apps would no longer start
        return _failed(ret, "\n".join(problems))
    if backup_guard.served_folder() != folder:
        ret["changes"] = {layout.BACKUP_FOLDER: "written"}
        if __opts__["test"]:
            return {**ret, "result": None, "comment": f"would hide {folder} from the apps"}
        core_files.write(layout.BACKUP_FOLDER, f"{folder}\n")
    problems = [
        f"{version.name} still sees {folder}: run `rpiomega restart {version.name}`, then apply again"
        for version in versions
        if runtime.App(version.name).reaches_backups(version, version.services)
    ]
    return _failed(ret, "\n".join(problems)) if problems else ret


@core_files.disk_errors_returned
def repositories_present(name=FOLDER, program="restic", server_timeout=0):
    """Ensure that every node has a repository that the recovery passphrase also opens. Apply this on the master.

    An existing repository is never overwritten and no key is removed. A repository that has disappeared from the
    bucket is reported instead of recreated; a blank disk gets new repositories, with a warning. A failure does not stop
    the other repositories. On a site with a disk, an unavailable target is only a warning. A repository whose
    configuration, keys and passwords are as at the last check is not opened.

    :param name: the directory that `configured` wrote
    :param program: the restic executable
    :param server_timeout: seconds to wait for the disk's server, if it is new or does not know the master's login yet
    :return: state return; ``changes`` maps each node to the change made

    .. code-block:: yaml

        backup.repositories:
          backup.repositories_present:
            - name: /etc/rpiomega/backup
    """
    ret = _ret(name, "all repositories exist")
    setup = repositories.RepositorySetup(name, program, bool(__opts__["test"]), server_timeout)
    try:
        restic.require_recent(program)
        setup.run()
    except restic.ResticError as error:
        if __opts__["test"] and error.kind in ("missing", "bad_request"):
            # A real run would have installed restic and written the files by now.
            comment = "would create missing repositories once restic and its settings are installed"
            return _pending(ret, f"{comment} ({error})")
        return _failed(ret, error)
    ret["changes"] = setup.changes
    if setup.warnings:
        ret.update(warnings=setup.warnings, comment="see the warnings")
    if setup.problems:
        return _failed(ret, "\n".join(setup.problems), {} if __opts__["test"] else ret["changes"])
    if not ret["changes"]:
        return ret
    if __opts__["test"]:
        return _pending(ret, f"would set up the repository of {', '.join(ret['changes'])}")
    return {**ret, "comment": f"set up the repository of {', '.join(ret['changes'])}"}
