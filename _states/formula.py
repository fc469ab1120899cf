"""
Keep the formula on the Salt master at a branch or tag of its git remote.

A revision is activated only if it descends from the active one, is signed (if the site requires that), and renders for
every node. It is checked out next to the active revision and activated by an atomic rename: see
`omega.board.formula.releases`.
"""

import sys

import salt.config

from omega.board.formula import checks, finish, render, served
from omega.board.formula.releases import Releases, tip
from omega.system import git, process, systemctl


def followed(
    name,
    remote,
    rev,
    signers=None,
    allow_rewrite=False,
    master_config="/etc/salt/master",
    master_service="salt-master",
):
    """
    Ensure that the master's formula is at the tip of a remote branch or tag.

    With ``test=True`` the new revision is fetched and checked, but not activated.

    :param name: path of the formula in the master's file_roots; a symlink
    :param remote: the repository's git URL
    :param rev: branch or tag
    :param signers: public keys (ssh allowed-signers lines or armored OpenPGP keys), one of which must have signed the
        commit; empty: signatures are not checked, and an ``http://`` or ``git://`` remote is refused
    :param allow_rewrite: accept a revision that does not descend from the active one
    :param master_config: the master's configuration file; the revision is rendered with its roots
    :param master_service: the master's systemd unit. If modules changed, the minions sync them once no job is running,
        and this unit is restarted; empty: do neither
    :return: a state result; ``changes`` maps ``name`` to the ``{old, new}`` commits. If a check fails, the active
        revision is unchanged

    .. code-block:: yaml

        repo.formula:
          formula.followed:
            - name: /srv/rpiomega/formula
            - remote: https://example.com/rpiomega.git
            - rev: main
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": ""}
    releases = Releases(name)
    old = releases.head()
    if not old:
        return {
            **ret,
            "result": False,
            "comment": f"{name} is not a git checkout; run `rpiomega bootstrap` for the master",
        }
    try:
        # The scheduled update runs despite errors in the site file (salt/repo/init.sls).
        if git.needs_signers(remote) and not signers:
            raise git.FormulaError(*git.UNVERIFIED)
        checks.no_local_edits(name)
        new, ref = tip(remote, rev)
        if new == old:
            if signers:
                git.check_signature(name, old, signers)
            return {**ret, "comment": f"{name} is at {old[:12]}, the tip of {rev} at {remote}"}
        with releases.locked():
            new = releases.fetch(remote, ref)
            checks.history(releases, new, rev, allow_rewrite)
            if signers:
                git.check_signature(releases.store, new, signers)
            path = releases.check_out(new)
            checks.renders(name, path, new, master_config)
            changes = {name: {"old": old, "new": new}}
            if __opts__["test"]:
                return {**ret, "result": None, "changes": changes, "comment": f"would switch {name} to {new[:12]}"}
            moved = releases.switch(path, new, rev)
    except git.FormulaError as error:
        return {**ret, "result": False, "comment": f"{error} ({name} stays at {old[:12]})"}
    except (git.GitFailed, OSError) as error:
        return {**ret, "result": False, "comment": f"{name} cannot be updated: {error}; check `df` on the master"}
    comment = f"{name} switched to {new[:12]}"
    if moved:
        comment += f"; the first checkout is kept at {moved}"
    served.clear_cache(salt.config.master_config(master_config)["cachedir"])
    if master_service and _modules_changed(releases.store, old, new):
        comment += f"; {_schedule_finish(master_service, master_config, new)}"
    return {**ret, "changes": changes, "comment": comment}


def _modules_changed(store, old, new):
    """Return whether the modules of two revisions differ; also True if git cannot compare them."""
    try:
        git.run(store, "diff", "--quiet", old, new, "--", *render.MODULE_FOLDERS)
    except git.GitFailed:
        return True
    return False


def _schedule_finish(service, master_config, commit):
    """
    Start a transient unit that syncs modules and restarts `service` once all jobs have finished. Return a comment.
    """
    unit = f"--unit=rpiomega-formula-{commit[:12]}"
    script = [sys.executable, "-I", finish.__file__, master_config, service]
    if process.run(systemctl.transient(script, unit), 60).returncode:
        return f"old modules are still loaded: restart {service}, then run `salt '*' state.apply rpiomega.modules`"
    return f"once no job is running, minions sync their modules and {service} restarts"
