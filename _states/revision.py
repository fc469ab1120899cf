"""Record what this node has applied. See `omega.board.formula.revisions`."""

import dataclasses

from omega.board.formula import revisions
from omega.board.site import nodes as site_nodes
from omega.system import files
from omega.system import pillar as salt_pillar


def recorded(name):
    """
    Record that this node has applied the pillar's revision of a topic.

    ``states`` also records whether any state has failed, which `rpiomega status` reports. If the node has started
    such an apply by itself, it stays behind and tries again, up to `revisions.MAX_FAILURES` times. Otherwise it records
    the revision all the same: the nodes that were off learn of it in no other way.

    :param name: the topic: ``states``, ``page`` or ``members``
    :return: a state result without changes, because the record is no part of the node's configuration

    .. code-block:: yaml

        catch_up.applied:
          revision.recorded:
            - name: states
            - order: last
    """
    if __opts__["test"]:
        return {"name": name, "result": True, "changes": {}, "comment": f"this run records no revision of {name}"}
    return _record(name, any(state["result"] is False for state in __running__.values()))


@files.disk_errors_returned  # not on `recorded`: Salt would give `__running__` to the decorator's module
def _record(name, has_failed):
    record = _with_nodes(revisions.read(), salt_pillar.site(__pillar__), __opts__["id"])
    record = dataclasses.replace(record, master_key=revisions.MasterKey(**__pillar__["rpiomega_master_key"]))
    will_retry = False
    if name == revisions.STATES:
        record = dataclasses.replace(record, failures=record.failures + 1 if has_failed else 0)
        will_retry = __pillar__.get(salt_pillar.CATCHING_UP) and 0 < record.failures < revisions.MAX_FAILURES
    if not will_retry:
        record = record.with_revision(name, revisions.Revision(**__pillar__["rpiomega_revisions"][name]))
    revisions.write(record)
    if name == revisions.STATES and not will_retry:
        files.write(revisions.IN_CONTACT, "")
    return {"name": name, "result": True, "changes": {}, "comment": f"this apply of {name} is recorded"}


def _with_nodes(record, site, own_name):
    """Return a record with the site's current addresses."""
    addresses = {name: site_nodes.address(site, name) for name in site_nodes.nodes(site)}
    trusted = [name for name in addresses if {"master", "manager"} & set(site_nodes.roles(site, name))]
    peers = sorted(addresses[name] for name in trusted if name != own_name)
    known = sorted({*record.addresses, *addresses.values()})
    return dataclasses.replace(record, node=own_name, master=site_nodes.master(site), peers=peers, addresses=known)
