"""What the workstation has the master, and a node that leaves, do for a removal. The functions raise Failure."""

from __future__ import annotations

from omega.board.site import file as site_file
from omega.cluster.consul import client
from omega.master import removal
from omega.master.removal import ConsulRemains
from omega.system import consul_agent, layout, systemctl
from omega.system.errors import Failure

# -- on the master -----------------------------------------------------------------------------------------


def read_consul_remains(node: str) -> ConsulRemains:
    """Return `removal.gather_facts`."""
    try:
        site = site_file.read(layout.PILLAR)
    except ValueError as error:
        raise Failure(str(error)) from None
    return removal.gather_facts(client.of_master(), site, node)


def forget_node(node: str) -> list[str]:
    """Return `removal.forget`."""
    return removal.forget(client.of_master(), node)


def revoke_node(node: str) -> bool:
    """Return `removal.revoke`."""
    return removal.revoke(client.of_master(), node)


def rotate_consul(rebuild: bool, compromised: bool = True) -> None:
    """Call `removal.rotate_secrets`."""
    removal.rotate_secrets(client.of_master, rebuild, compromised=compromised)


# -- on the node -------------------------------------------------------------------------------------------


def leave_cluster() -> None:
    """Leave Consul, stop waiting for the clock at boot, and disable the backups. Their repository is kept."""
    removal.leave_consul(client.connect(token=consul_agent.own_token()), consul_agent.CONTAINER)
    removal.leave_clock()
    removal.leave_backup()
    systemctl.daemon_reload()


def disable_minion() -> None:
    """Stop the Salt minion, and keep it from starting at boot."""
    systemctl.must("disable", "--now", "salt-minion")
