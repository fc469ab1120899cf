"""
Operate the apps that `rpiomega deploy` has deployed, with the same code as the commands (`omega.plans`).

`list`, `status`, `start`, `stop`, `restart` and `kept_list` act on the minion that runs them. The others run on the
master's minion, and reach the other nodes by themselves. No function takes or returns an app's settings or logs,
which may be secret.

Where a command asks for confirmation, its function needs ``force=True``. Like --yes, that accepts no risk that has an
argument of its own.
"""

import contextlib
import os
from dataclasses import asdict

from omega.apps.data import kept
from omega.apps.records import in_progress, record_store
from omega.apps.run import assignment, control, inspection, runtime
from omega.board.site import nodes as site_nodes
from omega.master import channel
from omega.master import cluster as master
from omega.master.unattended.run import UnattendedRun, UpdateSettings
from omega.master.upgrade import minions
from omega.master.upgrade.journal import upgrade_lock
from omega.plans import kept as kept_plan
from omega.plans import move as move_plan
from omega.plans import restore as restore_plan
from omega.plans.cluster import SiteFacts
from omega.plans.rollback import RollbackRequest, gather_rollback, plan_rollback, read_versions
from omega.plans.update import UpdateOptions
from omega.repository import catalog
from omega.system import execution, files, layout
from omega.system import pillar as salt_pillar
from omega.system.errors import BadInput

__virtualname__ = "app"
__func_alias__ = {"list_": "list"}

ALL_DAY = "00:00-00:00"
EXIT_REPORTED = 3  # SuccessExitStatus in salt/updates
SERVING_LOCK = "/run/rpiomega/serving"  # postpones an automatic reboot: salt/upgrades/files/can-reboot


def __virtual__():
    return __virtualname__


@execution.errors_of_node
def list_():
    """
    List the apps of this node. A replicated app is on its primary.

    :return: dict: {app: {service: its state, as for `status`}}
    :raises CommandExecutionError: Docker does not respond

    CLI Example:

    .. code-block:: bash

        salt '*' app.list
    """
    return {name: _service_states(state) for name, state in inspection.states().items()}


@execution.errors_of_node
def status(name):
    """
    Return the state of an app of this node.

    :param name: the app
    :return: dict: ``version`` (its ID), ``release`` (its main image), ``deployed`` (Unix time), ``is_outdated``,
        ``is_busy``, ``pulling`` (since which Unix time, or 0), ``problem`` and ``hint`` (why it cannot start), and
        ``services``. Each service has ``state`` (running, starting, finished, stopped, unhealthy, restarting or down),
        ``error``, ``since`` and ``ports``
    :raises CommandExecutionError: the app is not on this node; Docker does not respond

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 app.status shop
    """
    return asdict(_state(name))


@execution.errors_of_node
def start(name, *services, timeout=300):
    """
    Start an app of this node, and wait until it is ready.

    :param name: the app
    :param services: only these; default: all but the finished jobs
    :param timeout: seconds for the services to become ready
    :return: dict: {service: its state afterwards}
    :raises CommandExecutionError: the app is not on this node, lacks its data or its lease, or does not become ready

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 app.start shop
    """
    return _control(control.start, name, services, timeout=_seconds(timeout))


@execution.errors_of_node
def stop(name, *services):
    """
    Stop an app of this node. It stays stopped, also after a reboot, until `start`, `restart` or a deployment.

    :param name: the app
    :param services: only these; default: all
    :return: dict: {service: its state afterwards}
    :raises CommandExecutionError: the app is not on this node, or has no such service

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 app.stop shop worker
    """
    return _control(control.stop, name, services)


@execution.errors_of_node
def restart(name, *services, timeout=300):
    """
    Stop an app of this node, then start it. The arguments, the result and the errors are those of `start`.

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 app.restart shop web
    """
    return _control(control.start, name, services, timeout=_seconds(timeout), restart=True)


@execution.errors
def update(*names, backup=True, new_data_path=False, retry=False, timeout=300, test=False):
    """
    Deploy the images that the tags of some apps name now, as `rpiomega update` does. Run it on the master.

    An app that fails is rolled back with its data; the others are still updated, and the exit code is 1.

    :param names: the apps; default: all
    :param backup: False: do not save an app's data first. Otherwise an app whose data cannot be saved is refused
    :param new_data_path: True: accept an image that keeps its data under another path
    :param retry: True: also install images that were rolled back
    :param timeout: seconds for the services to become ready
    :param test: only return the plans
    :return: dict: for each app ``result`` (False after a failure; None if `test` has found an update), ``plan`` and
        ``comment`` (lists of lines)
    :raises CommandExecutionError: this is not the master; there is no such app; another update or move is running

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master app.update test=True
        salt rpiomega-master app.update shop
    """
    options = UpdateOptions(
        _seconds(timeout), with_backup=backup is not False, new_data_path=new_data_path is True, retry=retry is True
    )
    with _job(test) as salt_job:
        outcomes = salt_job.update([str(name) for name in names], options)
    return {name: _report(outcome) for name, outcome in outcomes.items()}


@execution.errors
def history(name):
    """
    List the versions of an app, as `rpiomega history` does. Run it on the master.

    :param name: the app
    :return: list, the oldest first: ``number``, ``time`` (Unix time), ``origin`` (deploy, update, automatic, rollback
        or restore), ``outcome`` (ok, failed or unconfirmed), ``version`` (its ID), ``images`` and ``releases`` (by
        service), ``is_current``, ``data_time`` (of its checkpoint, or None), and ``kept_data`` (where a failed
        version's data is, or "")
    :raises CommandExecutionError: this is not the master; there is no such app; an update or move is running

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master app.history shop
    """
    with _job(test=True) as salt_job:
        return [asdict(version) for version in read_versions(salt_job.cluster, str(name))]


@execution.errors
def rollback(name, version="", with_data=False, backup=True, allow=(), timeout=300, force=False, test=False):
    """
    Return an app to an earlier version, as `rpiomega rollback` does. Run it on the master.

    :param name: the app
    :param version: a number from `history`; default: the previous version
    :param with_data: True: also return to that version's data, which sets the later writes aside
    :param backup: False: do not save the current data first
    :param allow: the permissions that the app may regain, as a list or comma-separated
    :param timeout: seconds for the services to become ready
    :param force: must be True
    :param test: only return the plan
    :return: dict: ``result``, ``plan`` and ``comment``, as for `update`
    :raises CommandExecutionError: this is not the master; there is no such app, version or checkpoint

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master app.rollback shop 4 with_data=True test=True
    """
    request = RollbackRequest(
        _seconds(timeout), str(version), with_data is True, with_backup=backup is not False, allow=_words(allow)
    )

    def prepare(cluster):
        return plan_rollback(gather_rollback(cluster, str(name), request), request)

    return _run(name, prepare, timeout, force, test)


@execution.errors
def auto_update(now=False, test=False):
    """
    Update the apps that have ``x-update: auto`` and are due, and tell the owner. The master's timer runs it.

    The exit code is 3 if an update has failed or was skipped.

    :param now: True: also outside ``updates.window``
    :param test: only return what a run in the window would do, and why each app would wait
    :return: dict: for each such app ``result``, ``plan`` and ``comment``, as for `update`
    :raises CommandExecutionError: this is not the master; another update or move is running; an interrupted update
        has not ended; a message cannot be delivered

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master app.auto_update test=True
    """
    site = _site()
    with _job(test, site=site) as salt_job:
        settings = _update_settings(site, now)
        run = UnattendedRun(salt_job.cluster, settings, __salt__["upgrade.health_problem"], _upgrade_lock)
        outcomes = run.run(record_store.auto_updated(layout.SECRETS))
    if any(outcome.result is False for outcome in outcomes.values()):
        __context__["retcode"] = EXIT_REPORTED
    return {name: asdict(outcome) for name, outcome in outcomes.items()}


@execution.errors
def move(name, to, timeout=300, force=False, test=False):
    """
    Move an app, its data and the apps that belong with it to another node, as `rpiomega move` does. Run it on the
    master.

    After a failure the app runs on its old node, and the exit code is 1. The same call completes an interrupted move.

    :param name: the app
    :param to: the target node
    :param timeout: seconds for the services to become ready
    :param force: must be True. A replicated app whose node is down loses the writes since its last copy
    :param test: only return the plan
    :return: dict: ``result``, ``plan`` and ``comment``, as for `update`
    :raises CommandExecutionError: this is not the master; the app cannot move; another update or move is running

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master app.move shop rpiomega-3 test=True
    """

    def prepare(cluster):
        return move_plan.prepare(cluster, str(name), _node(cluster, to), timeout)

    with _job(test, force) as salt_job:
        return _report(salt_job.run(str(name), _seconds(timeout), prepare, move_plan.lock))


@execution.errors
def restore(
    name,
    at="",
    node="",
    source="",
    allow=(),
    current_version=False,
    incomplete=False,
    timeout=300,
    force=False,
    test=False,
):
    """
    Restore an app's data, and the version that wrote it, as `rpiomega restore app` does. Run it on the master.

    :param name: the app
    :param at: use the newest backup up to this time (2026-11-28, '2026-11-28 14:00' or Unix time); default: the newest
    :param node: restore the app on this node, because its own is lost
    :param source: use the backups that this node has made
    :param allow: as for `rollback`
    :param current_version: True: start the current version on the restored data
    :param incomplete: True: accept a backup that lacks some of the app's data
    :param timeout: seconds for the services to become ready
    :param force: must be True. The app's present data is kept: see `kept_list`
    :param test: only return the plan
    :return: dict: ``result``, ``plan`` and ``comment``, as for `update`
    :raises CommandExecutionError: this is not the master; there is no such app or backup; the app's node is down

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master app.restore shop at='2026-11-28 14:00' test=True
    """

    def prepare(cluster):
        options = restore_plan.AppRestoreOptions(
            timeout,
            at=catalog.parse_time(at) or 0.0,
            node=_node(cluster, node) if node else "",
            source=str(source),
            allow=_words(allow),
            current_version=current_version is True,
            incomplete=incomplete is True,
        )
        return restore_plan.prepare(cluster, str(name), options)

    return _run(name, prepare, timeout, force, test)


@execution.errors_of_node
def kept_list():
    """
    List the data that this node keeps from updates, restores, moves and failovers.

    :return: list of dicts: ``app``, ``name``, ``path``, ``reason``, ``contents``, the Unix ``time`` at which it was set
        aside, and that at which it ``expires``, or None

    CLI Example:

    .. code-block:: bash

        salt '*' app.kept_list
    """
    return [asdict(item) for item in kept.read_all()]


@execution.errors
def kept_restore(name, snapshot, allow=(), timeout=300, force=False, test=False):
    """
    Start an app on kept data, or put displaced files back, as `rpiomega kept restore` does. Run it on the master.

    :param name: the app
    :param snapshot: a name from `kept_list`
    :param allow: as for `rollback`
    :param timeout: seconds for the services to become ready
    :param force: must be True. The app's present data is kept in turn
    :param test: only return the plan
    :return: dict: ``result``, ``plan`` and ``comment``, as for `update`
    :raises CommandExecutionError: this is not the master; there is no such snapshot

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master app.kept_restore shop kept-20261231-090700 force=True
    """

    def prepare(cluster):
        return kept_plan.prepare_restore(cluster, str(name), str(snapshot), timeout, _words(allow))

    return _run(name, prepare, timeout, force, test)


@execution.errors
def kept_delete(name, snapshot, force=False, test=False):
    """
    Delete kept data, as `rpiomega kept rm` does. Run it on the master.

    :param name: the app; for an entry of no app, its node
    :param snapshot: a name from `kept_list`
    :param force: must be True
    :param test: only return the plan
    :return: dict: ``result``, ``plan`` and ``comment``, as for `update`
    :raises CommandExecutionError: this is not the master; there is no such snapshot

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master app.kept_delete shop kept-20261231-090700 force=True
    """

    def prepare(cluster):
        return kept_plan.prepare_deletion(cluster, str(name), str(snapshot))

    return _run(name, prepare, in_progress.DEFAULT_TIMEOUT, force, test)


@execution.errors_of_node
def serve():
    """
    Connect to the master, and do this node's part of a plan. Functions such as `update` start this job.

    :return: True, when the master has finished
    :raises CommandExecutionError: the master is running no plan

    CLI Example:

    .. code-block:: bash

        salt rpiomega-2 app.serve
    """
    site = _site()
    master_name = site_nodes.master(site)
    os.makedirs(os.path.dirname(SERVING_LOCK), exist_ok=True)
    with open(SERVING_LOCK, "wb") as lock:
        files.try_lock(lock)
        channel.serve(master_name, site_nodes.address(site, master_name), _call_salt)
    return True


def _call_salt(function, arguments):
    __pillar__.update(execution.current_pillar(__opts__, __grains__))  # as salt-call would
    return execution.call(__salt__, function, arguments)


def _site():
    return salt_pillar.site(execution.current_pillar(__opts__, __grains__))


def _state(name):
    state = control.read_state(str(name))  # Salt passes a name such as 2048 as a number
    if not state:
        raise BadInput(f"it has no app {name}", "`salt '*' app.list` shows the node of each app")
    return state


def _service_states(state):
    return {name: service.state for name, service in state.services.items()}


def _control(function, name, services, **options):
    _state(name)
    belongs_here = assignment.is_remembered(str(name)) or runtime.App(str(name)).is_supervised()
    if function is control.start and not belongs_here:  # a former node keeps its copy after `restore app --node`
        raise BadInput(f"the swarm does not run {name} on this node", "`rpiomega ps` shows its node")
    function(str(name), [str(service) for service in services], **options)
    return _service_states(_state(name))


def _seconds(timeout):
    if type(timeout) is not int or timeout < 1:
        raise BadInput(f"invalid timeout {timeout!r}", "give whole seconds, such as timeout=600")
    return timeout


@contextlib.contextmanager
def _upgrade_lock():
    with upgrade_lock("app.auto_update", "an app") as journal:
        journal.update(step="update")
        yield


def _update_settings(site, now):
    defaults = __salt__["slsutil.renderer"]("salt://rpiomega/site.yaml", default_renderer="yaml")["site"]
    updates = {**defaults["updates"], **(site.get("updates") or {})}
    window = ALL_DAY if now is True else updates["window"]
    return UpdateSettings(site["cluster"], window, updates["min_age"], site_nodes.alerting_node(site))


def _words(value):
    words = value if isinstance(value, (list, tuple)) else str(value).split(",")
    return [str(word) for word in words]


def _node(cluster, name):
    if str(name) not in cluster.site.addresses:
        raise BadInput(f"there is no node {name}", f"choose one of {', '.join(cluster.site.addresses)}")
    return str(name)


def _run(name, prepare, timeout, force, test):
    with _job(test, force) as salt_job:
        return _report(salt_job.run(str(name), _seconds(timeout), prepare))


def _job(test, force=False, site=None):
    """Return a context manager for a `PlanRunner` on this master."""
    site = site or _site()
    master_name = site_nodes.master(site)
    if master_name != __opts__["id"]:
        raise BadInput(f"{__opts__['id']} is not the master", f"run this function on {master_name}")
    ingress = site.get("ingress") or {}
    backup = site.get("backup") or {}
    has_only_disk = backup.get("disk") and not backup.get("bucket")
    facts = SiteFacts(
        addresses={name: site_nodes.address(site, name) for name in site_nodes.nodes(site)},
        managers=site_nodes.with_role(site, "manager"),
        remote=site_nodes.remote(site),
        backed_up=site_nodes.backed_up(site) if site_nodes.has_backups(site) else [],
        ingress=ingress.get("address", ""),
        domain=ingress.get("domain", ""),
        has_pools=bool((site.get("replication") or {}).get("size")),
        master=master_name,
        only_backup_disk=(site_nodes.backup_node(site), backup["disk"]) if has_only_disk else None,
    )
    return contextlib.closing(master.PlanRunner(facts, minions.UpgradeMinions(), bool(test), force is True))


def _report(outcome):
    if outcome.result is False:
        __context__["retcode"] = 1
    return asdict(outcome)
