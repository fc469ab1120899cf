"""
Consul's ACLs for the cluster: one policy and one token for each node, managed on the master.

The SecretIDs come from the master's pillar and are generated before Consul runs. An agent can therefore start with its
token before the token is registered, and no secret is ever read back from Consul.
"""

import contextlib
import os

from omega.board.site import nodes as site_nodes
from omega.cluster.consul import agent, diagnose, transfer
from omega.cluster.consul import client as consul_client
from omega.cluster.consul import servers as consul_servers
from omega.cluster.consul import tokens as consul_tokens
from omega.system import consul_agent, files
from omega.system import pillar as salt_pillar


@files.disk_errors_returned
def cluster_tokens(name, marker, config_dir, timeout=120, container=consul_agent.CONTAINER):
    """
    Ensure that each node has its policy and token, and that anonymous requests have their policy. Master only.

    :param name: a label
    :param marker: file that records that the cluster exists, which prevents a second bootstrap; this state writes it
    :param config_dir: the agent's configuration directory, as in ``consul_agent.configured``
    :param timeout: seconds to wait for a Consul leader
    :param container: the agent's container, whose last error is reported if Consul is unavailable
    :return: a state result; ``changes`` maps node names to the changed parts and never contains a token
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": ""}
    site = salt_pillar.site(__pillar__)
    secrets = salt_pillar.secrets(__pillar__)
    management = secrets.get("management_token")
    tokens = secrets.get("node_tokens")
    if not management or not tokens:
        ret["comment"] = f"{__opts__['id']} has no management token: only the master manages the ACLs"
        return {**ret, "result": False}
    test = __opts__["test"]
    bootstrap_file = os.path.join(config_dir, agent.BOOTSTRAP)
    try:
        client = consul_client.from_salt(__opts__, __pillar__, token=management)
        client.wait_ready(0 if test else timeout, acl=True)
        if not test:  # before the tokens, which let the other nodes look for the swarm's record
            transfer.import_keys(client, os.path.dirname(marker))
        # Before the tokens, because a Raft peer gets a server's policy.
        stale = consul_servers.stale_voters(client, remove=not test)
        ret["changes"] = consul_tokens.ensure_all(client, site, tokens, test)
        for node in stale:
            ret["changes"].setdefault(node, []).append("stale Raft peer")
        if not os.path.exists(marker) or os.path.exists(bootstrap_file):
            ret["changes"]["marker"] = marker
            if not test:
                files.write(marker, f"{client.leader()}\n", 0o600)
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(bootstrap_file)
    except consul_client.ConsulError as error:
        # Before Consul's first start, everything would be created.
        if test and error.kind in ("unreachable", "no_leader"):
            ret["changes"] = {node: ["policy", "token"] for node in site_nodes.nodes(site)}
            return {**ret, "result": None, "comment": f"would create the ACLs once Consul runs ({error})"}
        return {**ret, "result": False, "comment": diagnose.explain(error, container)}
    if not ret["changes"]:
        return {**ret, "comment": f"{len(tokens)} nodes have their policy and token"}
    changed = ", ".join(ret["changes"])
    if test:
        return {**ret, "result": None, "comment": f"would update the ACLs: {changed}"}
    return {**ret, "comment": f"updated the ACLs: {changed}"}
