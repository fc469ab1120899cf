"""External pillar that validates the site file and gives each node its own secrets.

Master configuration::

    pillar_dirs:
      - /srv/rpiomega/formula/_pillar
    ext_pillar:
      - rpiomega: {secrets: /etc/rpiomega/secrets}

``pillar_dirs`` is required: this module reads site_schema.json from its own directory, and Salt's module sync copies
no JSON files.

Salt encrypts pillar data for each minion, so secrets leave the master only through this module. A minion that is not in
the site file gets none. A missing or invalid site file is a pillar error, which stops all states on all nodes.

Roles are read from the site file, never from the ``pillar`` argument. That argument includes data from the minion
(``salt-call ... pillar=``), with which root on a worker could claim to be the master.
"""

import dataclasses
import json
import os
import sys

# Take precedence over the local minion's synced, possibly older copy, which salt.config.insert_system_path adds.
# Salt runs this file again for each pillar.
if sys.path[0] != (_UTILS := os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "_utils")):
    sys.path.insert(0, _UTILS)

from salt.exceptions import SaltRenderError

from omega.apps.records import record_store
from omega.board.formula import digests, package, revisions
from omega.board.network import wireguard
from omega.board.site import check, file
from omega.board.site import nodes as site_nodes
from omega.cluster.secrets import store as secrets_store
from omega.system import layout

FORMULA = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
SCHEMA_FILE = os.path.join(FORMULA, "_pillar", "site_schema.json")


def ext_pillar(minion_id, pillar, secrets=layout.SECRETS, masters_site="", archives=""):
    """Return the secrets of ``minion_id``, generating them on first use.

    :param minion_id: the minion's ID, authenticated by its accepted key
    :param pillar: the pillar rendered so far; ignored, because the minion can forge it
    :param secrets: directory of the secret store, accessible only to its owner
    :param masters_site: for masterless runs, the path of a master's site file; the run is refused if this file exists
    :param archives: a directory in ``file_roots`` that the master can write to, for `omega.board.formula.package`
    :return: ``rpiomega_secrets``, ``rpiomega_package`` (a `PackageVersion`), ``rpiomega_revisions`` (a `Revision` for
        each topic), ``rpiomega_master_key`` (the `MasterKey` that has signed them) and ``rpiomega_deputy`` (the
        monitoring node's deputy, or ""); ``{}`` for an unknown minion. With remote nodes in the tunnel also
        ``rpiomega`` (their addresses) and ``rpiomega_wireguard`` (the minion's configuration)
    :raises SaltRenderError: the site file is missing or invalid (one line per problem), or the node was evicted
    """
    if masters_site and os.path.exists(masters_site):
        # salt-call reads the Saltfile in its working directory, even in the checkout that the master serves.
        raise SaltRenderError(
            f"this node is the master of a cluster and must use {masters_site}, not this checkout's site file; "
            "run the command outside the checkout, or see `rpiomega help salt run-masterless`"
        )
    pillar_roots = (__opts__.get("pillar_roots") or {}).get("base") or []
    if not pillar_roots:
        return {}
    site = _load_site(pillar_roots[0])
    peers = wireguard.read_peers(secrets)
    network = wireguard.tunnel_network(site)
    connected = {
        name: {"address": wireguard.tunnel_address(name, network)} for name in site_nodes.remote(site) if name in peers
    }
    for name, values in connected.items():
        site["nodes"][name] = {**site["nodes"][name], **values}
    if minion_id not in site_nodes.nodes(site):
        return {}
    if os.path.exists(os.path.join(secrets, layout.EVICTED.format(minion_id))):
        raise SaltRenderError(f"{minion_id} was evicted: connect a blank board, and run `rpiomega replace {minion_id}`")
    roots = (__opts__.get("file_roots") or {}).get("base") or []
    version = package.publish(FORMULA, roots, archives)
    result = {
        "rpiomega_secrets": _node_secrets(site, minion_id, secrets),
        "rpiomega_package": dataclasses.asdict(version),
        **_revisions(site, secrets, version),
        "rpiomega_deputy": site_nodes.monitoring_deputy(site),
    }
    if connected:
        result.update(rpiomega={"nodes": connected}, rpiomega_wireguard=wireguard.render(site, peers, minion_id))
    return result


def _node_secrets(site, minion_id, secrets):
    """Return the secrets and deployment records that a node's roles entitle it to."""
    store = secrets_store.Store(secrets)
    node_secrets = {"consul": store.consul_for(site, minion_id)}
    optional = {
        "b2": store.b2_for(site, minion_id),
        "backup": store.backup_for(site, minion_id),
        "local_ca": store.local_ca_for(site, minion_id),
        "dashboard": store.dashboard_for(site, minion_id),
        "registry": store.registry_for(site, minion_id),
        "acme": store.acme_for(site, minion_id),
    }
    node_secrets.update({key: value for key, value in optional.items() if value})
    records = record_store.read_all(secrets)
    # The master has the files anyway, and needs the names for a restore.
    if records and {"master", "manager"} & set(site_nodes.roles(site, minion_id)):
        node_secrets["stacks"] = records
    if apps := record_store.apps_on(records, minion_id):
        node_secrets["apps"] = apps
    if host_data := record_store.former_host_data(secrets, records, minion_id):
        node_secrets["former_host_data"] = host_data
    if "manager" in site_nodes.roles(site, minion_id) and (apps := record_store.replicated_apps(records)):
        node_secrets["replicated_apps"] = apps
    if minion_id in (site_nodes.monitoring_node(site), site_nodes.monitoring_deputy(site)):
        node_secrets["alerts"] = store.alert_secrets(site)
    if site_nodes.master(site) == minion_id:
        node_secrets.update(store.consul_management(site))
    return node_secrets


def _revisions(site, secrets, version):
    """Return the pillar's keys for `omega.board.formula.revisions`, which are the same for all nodes."""
    store = secrets_store.Store(secrets)
    key = store.revision_key()
    hand_written = [os.path.join(secrets, name) for name in ("b2", "monitoring")]
    folders = [*digests.state_folders(FORMULA), layout.SITE_FOLDER, *hand_written]
    managers = [name for name in site_nodes.nodes(site) if "manager" in site_nodes.roles(site, name)]
    page_secrets = store.dashboard_for(site, managers[0]) if managers else None
    topics = {
        revisions.STATES: digests.of_states(site, version, folders, key),
        revisions.PAGE: digests.of_page(site, page_secrets, key),
        revisions.MEMBERS: digests.of_members(site, os.path.join(__opts__["pki_dir"], "minions")),
    }
    signed, master_key = digests.signed(topics, os.path.join(__opts__["pki_dir"], "master.pem"))
    return {
        "rpiomega_revisions": {topic: dataclasses.asdict(revision) for topic, revision in signed.items()},
        "rpiomega_master_key": dataclasses.asdict(master_key),
    }


def _load_site(folder):
    """Return the validated site file in ``folder``, or raise SaltRenderError."""
    try:
        site = file.read(folder)
    except ValueError as error:
        raise SaltRenderError(str(error)) from None
    with open(SCHEMA_FILE, encoding="utf-8") as schema:
        problems = check.problems(site, json.load(schema))
    if not problems:
        return site
    message = "site.sls: " + "\n".join(map(str, problems))
    if any(problem.kind == "unknown_key" for problem in problems) and (site.get("formula") or {}).get("remote"):
        message += "; if the key needs a newer formula, run on the master: sudo salt-call state.apply repo force=True"
    raise SaltRenderError(message)
