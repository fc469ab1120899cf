"""
Consul's ACL tokens. Part of the module ``consul``; consul.py describes the common arguments and results.

The functions have the names and arguments of Salt's former module, but use the ACL system of Consul 1.4 and later: an
``id`` is an AccessorID. A SecretID is never returned, because results stay in the job cache; ``path`` writes it to a
file on the minion instead.
"""

import json

from omega.consul import acl, execution
from omega.consul import client as consul_client
from omega.consul.client import ConsulError
from omega.consul.execution import require, result, salt_function, success

__virtualname__ = "consul"

MANAGEMENT_POLICY = "global-management"


def __virtual__():
    return execution.virtual(__virtualname__)


def _client(consul_url, token):
    return consul_client.management(__opts__, __pillar__, consul_url, token)


def _read_token(client, accessor):
    """Return a token without its secret; raise ConsulError("not_found") if it does not exist."""
    require(id=accessor)
    description = acl.read_token(client, accessor)
    if description is None:
        raise ConsulError("not_found", f"Token {accessor} does not exist.")
    return description


def _ensure_policies(client, name, token_type, rules):
    """Write the policy for `rules`. Return the policy names for the token, or None if the caller specified none."""
    if token_type not in ("client", "management"):
        raise ConsulError("bad_request", "Consul ACL: type must be client or management")
    if token_type == "management":
        return [MANAGEMENT_POLICY]
    if rules:
        # Salt's command line parses JSON rules into a mapping.
        acl.ensure_policy(client, str(name), json.dumps(rules) if isinstance(rules, dict) else str(rules))
        return [str(name)]
    return None


@salt_function
def acl_create(consul_url=None, token=None, name=None, type="client", rules=None, path=None):
    """
    Create a token, and a policy with its rules.

    :param name: name of the policy and description of the token
    :param type: ``client``, or ``management`` for all permissions
    :param rules: ACL rules in HCL or JSON; default: no permissions
    :param path: new file (mode 0600) on the minion that receives the SecretID
    :return: ``{"res": True, "message": ..., "ID": AccessorID}``

    CLI Example:

    .. code-block:: bash

        salt master consul.acl_create name=reader rules='key_prefix "web/" { policy = "read" }' path=/root/reader.token
    """
    require(name=name)
    client = _client(consul_url, token)
    accessor = acl.create_token(client, str(name), _ensure_policies(client, name, type, rules) or [], path)
    return success(f"ACL {name} created.", ID=accessor)


@salt_function
def acl_update(consul_url=None, token=None, id=None, name=None, type="client", rules=None):
    """
    Change the description of a token and, with ``rules``, replace its policies. Its roles and identities are kept.

    :param id: AccessorID of the token
    :param name: name of the policy and description of the token
    :param type: ``client``, or ``management`` for all permissions
    :param rules: ACL rules in HCL or JSON
    :return: ``{"res": True, "message": ...}``; fails with kind ``not_found``

    CLI Example:

    .. code-block:: bash

        salt master consul.acl_update id=6a12... name=reader rules='key_prefix "web/" { policy = "write" }'
    """
    require(id=id, name=name)
    client = _client(consul_url, token)
    _read_token(client, id)
    acl.update_token(client, id, str(name), _ensure_policies(client, name, type, rules))
    return success(f"ACL {name} updated.")


@salt_function
def acl_delete(consul_url=None, token=None, id=None):
    """
    Revoke a token.

    :param id: AccessorID of the token
    :return: ``{"res": True, "message": ...}``; fails with kind ``not_found``

    CLI Example:

    .. code-block:: bash

        salt master consul.acl_delete id=6a1253d2-1785-24fd-91c2-f8e78c745511
    """
    client = _client(consul_url, token)
    _read_token(client, id)
    acl.delete_token(client, id)
    return success(f"ACL {id} deleted.")


@salt_function
def acl_info(consul_url=None, token=None, id=None):
    """
    Return a token without its secret.

    :param id: AccessorID of the token
    :return: ``{"res": True, "data": [{"accessor", "description", "policies", "local"}]}``; fails with kind
        ``not_found``

    CLI Example:

    .. code-block:: bash

        salt master consul.acl_info id=6a1253d2-1785-24fd-91c2-f8e78c745511
    """
    return result([_read_token(_client(consul_url, token), id)])


@salt_function
def acl_clone(consul_url=None, token=None, id=None, path=None):
    """
    Create a token with the policies, roles and identities of an existing token.

    :param id: AccessorID of the existing token
    :param path: new file (mode 0600) on the minion that receives the SecretID
    :return: ``{"res": True, "message": ..., "ID": AccessorID of the new token}``; fails with kind ``not_found``

    CLI Example:

    .. code-block:: bash

        salt master consul.acl_clone id=6a1253d2-1785-24fd-91c2-f8e78c745511 path=/root/clone.token
    """
    client = _client(consul_url, token)
    _read_token(client, id)
    return success(f"ACL {id} cloned.", ID=acl.clone_token(client, id, path))


@salt_function
def acl_list(consul_url=None, token=None):
    """
    List all tokens without their secrets.

    :return: ``{"res": True, "data": [{"accessor", "description", "policies", "local"}]}``

    CLI Example:

    .. code-block:: bash

        salt master consul.acl_list
    """
    return result(acl.list_tokens(_client(consul_url, token)))
