"""Manage the settings of the cluster's Docker Swarm and its nodes. Part of the state module `swarm` (swarm.py)."""

from omega.swarm import minion, returns, waits
from omega.swarm.api import SwarmError
from omega.swarm.settings import node as settings_node
from omega.swarm.settings import run as settings_run
from omega.swarm.settings import spec

_engine, _store = minion.of_module(globals())


def __virtual__():
    return "swarm"


def cluster(
    name,
    autolock=None,
    unlock="keep",
    task_history=None,
    heartbeat_tick=None,
    election_tick=None,
    snapshot_interval=None,
    keep_old_snapshots=None,
    log_entries_for_slow_followers=None,
    dispatcher_heartbeat=None,
    cert_expiry=None,
    external_cas=None,
    ca_force_rotate=None,
    signing_ca_cert=None,
    signing_ca_key=None,
    ca_timeout=600,
    even_if_down=False,
    labels=None,
    labels_state="merge",
    labels_to_remove=None,
    data_path_addr=None,
    data_path_port=None,
    default_addr_pool=None,
    subnet_size=None,
    base_url=None,
    unlock_key_file=None,
):
    """
    Ensure that the swarm has these settings. Settings that are not given keep their values.

    Apply it to all nodes. The first manager makes the change and the others find nothing to do. A worker only deletes
    an unlock key that it stored as a manager.

    :param name: name of the cluster; informational. Docker always names the swarm `default`
    :param autolock: whether a manager needs the unlock key after a restart
    :param unlock: with autolock, `keep` stores the key on each manager so that it can unlock itself; `never` does not
    :param task_history: number of finished tasks to keep per service slot; -1 keeps all
    :param heartbeat_tick: seconds between heartbeats of the Raft leader
    :param election_tick: seconds without a heartbeat before an election; must be above heartbeat_tick
    :param snapshot_interval: number of Raft log entries between snapshots
    :param keep_old_snapshots: number of old snapshots to keep
    :param log_entries_for_slow_followers: number of log entries to keep after a snapshot
    :param dispatcher_heartbeat: interval of the nodes' heartbeats, in seconds or as "5s"
    :param cert_expiry: lifetime of node certificates, in seconds or as "90d"; at least one hour
    :param external_cas: list of {url, protocol (cfssl), options, ca_cert (PEM)}; replaces the swarm's list
    :param ca_force_rotate: counter; a value above the swarm's rotates the CA once
    :param signing_ca_cert: path on the manager of a CA certificate (PEM) for the swarm to use
    :param signing_ca_key: path of its key, which only its owner may be able to read
    :param ca_timeout: seconds to wait for a CA rotation that this run started
    :param even_if_down: start a CA rotation although nodes are down, and do not wait for it
    :param labels: labels of the swarm
    :param labels_state: `merge` with the existing labels, or `replace` them
    :param labels_to_remove: names of labels to remove
    :param data_path_addr: as for `swarm.initialized`; immutable, so a difference is only a warning
    :param data_path_port: likewise
    :param default_addr_pool: likewise
    :param subnet_size: likewise
    :param base_url: as for `swarm.member`
    :param unlock_key_file: as for `swarm.member`
    :return: state return; changes maps each setting, `ca`, `unlock key` and `worker token` to {old, new}, without
        secrets

    .. code-block:: yaml

        swarm.cluster:
          swarm.cluster:
            - name: omega
            - task_history: 3
            - cert_expiry: 30d
    """
    given = dict(locals())
    return returns.run_state(
        __opts__,
        name,
        lambda: settings_run.SettingsRun(
            _engine(base_url),
            {key: given[key] for key in spec.NAMES},
            minion.keyring(__opts__, __pillar__, unlock_key_file),
            _store(),
            {key: given[key] for key in ("data_path_addr", *spec.FIXED)},
            __grains__.get("ip_interfaces", {}).get(data_path_addr) or [data_path_addr],
            (signing_ca_cert, signing_ca_key),
            unlock=unlock,
            ca_timeout=ca_timeout,
            even_if_down=even_if_down,
        ),
    )


def node(
    name,
    role=None,
    availability=None,
    labels=None,
    labels_state="merge",
    labels_to_remove=None,
    base_url=None,
):
    """
    Ensure that a node has this role, availability and labels; on a manager. Omitted settings keep their values.

    :param name: hostname, if only one node has it, or NodeID
    :param role: `manager` or `worker`; a demotion that would lose the quorum is refused
    :param availability: `active`, `pause` or `drain`
    :param labels: mapping of label names to values
    :param labels_state: `merge` with the node's labels, or `replace` them
    :param labels_to_remove: names of labels to remove; `labels` takes precedence
    :param base_url: as for `swarm.member`
    :return: state return; changes can have role, availability and labels

    .. code-block:: yaml

        rpiomega-4:
          swarm.node:
            - availability: active
            - labels: {disk: ssd}
    """
    desired = {
        "role": role,
        "availability": availability,
        "labels": labels,
        "labels_state": labels_state,
        "labels_to_remove": labels_to_remove,
    }
    ret = {"name": name, "result": False, "changes": {}, "comment": ""}
    test = __opts__["test"]
    try:
        engine = _engine(base_url)
        changes = waits.retried(lambda: settings_node.apply(engine, name, test=test, **desired), engine, test)
    except SwarmError as error:
        if test and error.kind in ("inactive", "pending"):
            comment = f"{__opts__['id']}: would change once swarm.member has made it a manager ({error})"
            return {**ret, "result": None, "comment": comment}
        return returns.failed(__opts__, ret, __opts__["id"], error)
    would = "would change" if test else "changed"
    ret["changes"], ret["result"] = changes, None if changes and test else True
    ret["comment"] = f"{name}: {would} {', '.join(changes)}" if changes else f"{name} is in the desired state"
    return ret
