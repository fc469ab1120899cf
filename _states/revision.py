"""Record what this node has applied. See `omega.core.revisions`."""

import dataclasses

from omega.core import files, revisions
from omega.core import pillar as salt_pillar
from omega.site import nodes as site_nodes


def recorded(name):
    """
    Record that this node has applied the pillar's revision of a topic.

    An apply that the node has started by itself counts only if no state has failed: nobody reads its result.

    :param name: the topic: ``states``, ``page`` or ``members``
    :return: a state result without changes, because the record is no part of the node's configuration

    .. code-block:: yaml

        catch_up.applied:
          revision.recorded:
            - name: states
            - order: last
    """
    has_failed = any(state["result"] is False for state in __running__.values())
    if __opts__["test"] or (has_failed and __pillar__.get(salt_pillar.CATCHING_UP)):
        return {"name": name, "result": True, "changes": {}, "comment": f"this run records no revision of {name}"}
    return _record(name)


@files.disk_errors_returned  # not on `recorded`: Salt would give `__running__` to the decorator's module
def _record(name):
    old = revisions.read()
    new = old.with_revision(name, revisions.Revision(**__pillar__["rpiomega_revisions"][name]))
    new = _with_nodes(new, salt_pillar.site(__pillar__), __opts__["id"])
    if new != old:
        revisions.write(new)
    return {"name": name, "result": True, "changes": {}, "comment": f"the revision of {name} is recorded"}


def _with_nodes(record, site, own_name):
    """Return a record with the site's current addresses."""
    addresses = {name: site_nodes.address(site, name) for name in site_nodes.nodes(site)}
    trusted = [name for name in addresses if {"master", "manager"} & set(site_nodes.roles(site, name))]
    peers = sorted(addresses[name] for name in trusted if name != own_name)
    known = sorted({*record.addresses, *addresses.values()})
    return dataclasses.replace(record, node=own_name, master=site_nodes.master(site), peers=peers, addresses=known)
