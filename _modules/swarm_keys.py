"""
Rotate the join tokens, the unlock key and the CA of this node's Docker Swarm.

Part of the execution module `swarm` (see swarm.py). No function accepts or returns a token or a key.
"""

from salt.exceptions import CommandExecutionError

from omega.core import execution
from omega.core import pillar as salt_pillar
from omega.swarm import minion, tokens
from omega.swarm.settings import ca, key

__virtualname__ = "swarm"
_engine, _store = minion.of_module(globals())


def __virtual__():
    return __virtualname__


def _keyring():
    """Return this node's keyring, or None if the site file forbids storing the unlock key."""
    spec = (salt_pillar.site(__pillar__).get("swarm") or {}).get("spec") or {}
    return None if spec.get("unlock") == "never" else minion.keyring(__opts__, __pillar__)


@execution.errors_of_node
def rotate_tokens(role, base_url=None):
    """
    Rotate a join token, which revokes the old token; on a manager.

    A new worker token is published in Consul for joining nodes, so it is rotated only while Consul is writable. The
    manager token is never published. See also the state `swarm.join_tokens_rotated`.

    :param role: worker or manager
    :param base_url: the engine's socket; default: the minion setting `swarm.docker_url`, or the local socket
    :return: True; never a token
    :raises CommandExecutionError: the role is invalid; the engine or Consul is unreachable; this node is not a manager;
        the swarm has no leader or is not the recorded swarm

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.rotate_tokens worker
    """
    tokens.rotate(_engine(base_url), _store(), role)
    return True


@execution.errors_of_node
def rotate_unlock_key(base_url=None):
    """
    Rotate the unlock key of an autolocked swarm and store the new key on this manager.

    Run the returned command `next` immediately. Until then the other managers have the old key, and would stay locked
    after a restart.

    :param base_url: the engine's socket; default: the minion setting `swarm.docker_url`, or the local socket
    :return: dict: outdated (other managers), next (the command); never a key
    :raises CommandExecutionError: autolock is off; the engine is unreachable; this node is not a manager; the swarm has
        no leader; the file cannot be written

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.rotate_unlock_key
    """
    keyring = _keyring()
    others = key.rotate(_engine(base_url), keyring)
    following = f"salt -L {','.join(others)} swarm.keep_unlock_key" if others and keyring else ""
    return {"outdated": others, "next": following}


@execution.errors_of_node
def keep_unlock_key(base_url=None):
    """
    Update this manager's stored unlock key, as the state `swarm.cluster` does.

    :param base_url: the engine's socket; default: the minion setting `swarm.docker_url`, or the local socket
    :return: why the update was necessary ("absent", "outdated", "readable by others"), or ""; never a key
    :raises CommandExecutionError: the site file forbids storing the key; autolock is off; the engine is unreachable;
        this node is not a manager; the swarm has no leader

    CLI Example:

    .. code-block:: bash

        salt -L rpiomega-2,rpiomega-3 swarm.keep_unlock_key
    """
    keyring = _keyring()
    if keyring is None:
        raise CommandExecutionError(f"{__opts__['id']}: no key is stored, because swarm.spec.unlock is set to never")
    return key.keep(_engine(base_url), keyring)


@execution.errors_of_node
def ca_status(base_url=None):
    """
    Return whether all nodes have certificates from the swarm's current CA; on a manager.

    :param base_url: the engine's socket; default: the minion setting `swarm.docker_url`, or the local socket
    :return: dict: finished (bool), progress (in words), fingerprint (of the CA certificate)
    :raises CommandExecutionError: the engine is unreachable; this node is not a manager; the swarm has no leader

    CLI Example:

    .. code-block:: bash

        salt rpiomega-master swarm.ca_status
    """
    engine = _engine(base_url)
    finished, progress = ca.progress(engine)
    root = ca.root_of(engine.cluster())
    return {"finished": finished, "progress": progress, "fingerprint": ca.fingerprint(root)}


@execution.errors_of_node
def rotate_ca(timeout=600, even_if_down=False, base_url=None):
    """
    Rotate the swarm's CA, wait until every node has a new certificate, and publish the new worker token; on a manager.

    Refused while Consul is unavailable, or while a node is down, because the rotation could not finish.

    :param timeout: seconds to wait; after that the rotation continues in the background
    :param even_if_down: start the rotation although nodes are down
    :param base_url: the engine's socket; default: the minion setting `swarm.docker_url`, or the local socket
    :return: dict: old, new (fingerprints of the CA certificates); never a key
    :raises CommandExecutionError: a node is down; the rotation timed out; the engine or Consul is unreachable; this
        node is not a manager; the swarm has no leader or is not the recorded swarm

    CLI Example:

    .. code-block:: bash

        salt -t 660 rpiomega-master swarm.rotate_ca
    """
    old, new = ca.rotate_ca(_engine(base_url), _store(), timeout, even_if_down)
    return {"old": old, "new": new}
