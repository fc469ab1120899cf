"""Manage the WireGuard tunnel between the nodes at home and the remote nodes."""

from omega.board.network import wireguard
from omega.system.errors import Failure


def configured(name, config):
    """
    Ensure that the tunnel is up with a configuration, and starts at boot.

    The node keeps the private key that `rpiomega bootstrap` has generated. A change of peers does not interrupt the
    connections to the other peers.

    :param name: the interface; informational
    :param config: the lines of wg-quick's configuration that follow the private key
    :return: a state result; ``changes["tunnel"]`` lists the actions

    .. code-block:: yaml

        wireguard.tunnel:
          wireguard.configured:
            - name: wg-rpiomega
            - config: {{ pillar.rpiomega_wireguard | json }}
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": f"{name} is up to date"}
    try:
        changes = wireguard.pending(config) if __opts__["test"] else wireguard.configure(config)
    except Failure as error:
        return {**ret, "result": False, "comment": f"{__opts__['id']}: {error}"}
    if not changes:
        return ret
    result = None if __opts__["test"] else True
    return {**ret, "result": result, "changes": {"tunnel": changes}, "comment": ", ".join(changes)}
