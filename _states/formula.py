"""
Keep the formula on the Salt master at a branch or tag of its git remote.

A revision is activated only if it descends from the active one, is signed (if the site requires that), and renders for
every node. It is checked out next to the active revision and activated by an atomic rename: see `omega.core.releases`.
"""

import sys

import salt.config

from omega.core import process, served
from omega.formula import finish, repository, update

# The master's worker processes never reload these modules.
LOADED_BY_MASTER = ("_pillar/", "_utils/", "_runners/")
LOADED_BY_MINIONS = ("_modules/", "_states/", "_utils/", "_grains/")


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

    :param name: path of the formula in the master's file_roots; a symlink
    :param remote: the repository's git URL
    :param rev: branch or tag
    :param signers: public keys (ssh allowed-signers lines or armored OpenPGP keys), one of which must have signed the
        commit; empty: signatures are not checked
    :param allow_rewrite: accept a revision that does not descend from the active one
    :param master_config: the master's configuration file; the revision is rendered with its roots
    :param master_service: the master's systemd unit. If modules changed, the minions sync them once no job is running,
        and this unit is restarted if the master has loaded them; empty: do neither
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
    test = __opts__["test"]
    try:
        with update.planned(name, remote, rev, signers or (), allow_rewrite, master_config, dry_run=test) as (
            plan,
            releases,
        ):
            if plan.new is None:
                return {**ret, "comment": f"{name} is at {plan.old[:12]}, the tip of {rev} at {remote}"}
            ret["changes"] = {name: {"old": plan.old, "new": plan.new}}
            changed = _changed_paths(releases.store, plan) if master_service else ()
            restart = master_service if any(path.startswith(LOADED_BY_MASTER) for path in changed) else ""
            sync = any(path.startswith(LOADED_BY_MINIONS) for path in changed)
            if test:
                after = f"; {_follow_up(restart)}" if restart or sync else ""
                return {**ret, "result": None, "comment": f"would switch {name} to {plan.new[:12]}{after}"}
            kept = releases.switch(plan.path, plan.new, rev)
    except repository.FormulaError as error:
        commit = repository.head(name)
        stays = f" ({name} stays at {commit[:12]})" if commit else ""
        return {**ret, "result": False, "changes": {}, "comment": f"{error}{stays}"}
    except (repository.GitFailed, OSError) as error:
        return {
            **ret,
            "result": False,
            "changes": {},
            "comment": f"{name} cannot be updated: {error}; see `df` and git",
        }
    comment = f"{name} switched to {plan.new[:12]}"
    if kept:
        comment += f"; the first checkout is kept at {kept}"
    served.clear_cache(salt.config.master_config(master_config)["cachedir"])
    if restart or sync:
        comment += f"; {_schedule_finish(restart, master_config, plan.new)}"
    return {**ret, "comment": comment}


def _changed_paths(store, plan):
    """Return the paths that differ between the revisions. If git cannot compare them, assume that modules changed."""
    try:
        return repository.run(store, "diff", "--name-only", plan.old, plan.new).splitlines()
    except repository.GitFailed:
        return LOADED_BY_MASTER


def _follow_up(service):
    restart = f" and {service} restarts" if service else ""
    return f"once no job is running, minions sync their modules{restart}"


def _schedule_finish(service, master_config, commit):
    """Start a transient unit that syncs modules and restarts `service` once all jobs have finished."""
    unit = f"--unit=rpiomega-formula-{commit[:12]}"
    script = [sys.executable, "-I", finish.__file__, master_config, *([service] if service else [])]
    if process.run(["systemd-run", "--quiet", "--collect", unit, *script], 60).returncode:
        restart = f", and restart {service}" if service else ""
        return f"old modules are still loaded: `salt '*' saltutil.sync_all`{restart}"
    return _follow_up(service)
