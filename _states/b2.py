"""
Authorize a node's ``b2`` command with the account that the site file gives it (``b2.credentials``).

The credentials come from the node's pillar, never from a state file, and no result contains them.
"""

import os

from omega.repository.b2 import client, files
from omega.system import files as core_files
from omega.system import pillar as salt_pillar

ENV_FILE = "/etc/rpiomega/b2.env"


@core_files.disk_errors_returned
def authorized(name, env_file=ENV_FILE):
    """
    Ensure that a user's ``b2`` command and root's services can use the node's B2 account.

    :param name: the user, whose account file is written with mode 0600
    :param env_file: environment file for services, readable by root only

    .. code-block:: yaml

        b2.account:
          b2.authorized:
            - name: pi
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": f"{name} and root have the node's B2 account"}
    try:
        account = client.account(__pillar__)
        text = files.environment(account)
        if core_files.read(env_file) != text or core_files.mode_of(env_file) != 0o600:
            ret["changes"][env_file] = "written"
        if not _is_authorized(account, name):
            ret["changes"][name] = "authorized"
        if not ret["changes"]:
            return ret
        changed = " and ".join(ret["changes"])
        if __opts__["test"]:
            return {**ret, "result": None, "comment": f"would give {changed} the node's B2 account"}
        if env_file in ret["changes"]:
            core_files.write(env_file, text, 0o600)
        if name in ret["changes"]:
            client.run_as(name, "authorize", account)
    except client.B2Error as error:
        return _failed(ret, str(error))
    return {**ret, "comment": f"gave {changed} the node's B2 account"}


def _is_authorized(account, user):
    try:
        return client.run_as(user, "is_authorized", account)
    except client.B2Error as error:
        if __opts__["test"] and error.kind == "missing":  # a real run would install the command first
            return False
        raise


@core_files.disk_errors_returned
def deauthorized(name, env_file=ENV_FILE):
    """
    Revert ``authorized``. An account file that the user created with another key is kept.

    :param name: the user
    :param env_file: the environment file, which identifies the node's previous key
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": "the node has no B2 account"}
    if not os.path.exists(env_file):
        return ret
    account = files.read_environment(env_file)
    ret["changes"][env_file] = "removed"
    try:
        if account and client.run_as(name, "is_authorized", account):
            ret["changes"][name] = "deauthorized"
        changed = " and ".join(ret["changes"])
        if __opts__["test"]:
            return {**ret, "result": None, "comment": f"would remove the B2 account from {changed}"}
        if name in ret["changes"]:
            client.run_as(name, "deauthorize", account)
        os.unlink(env_file)
    except client.B2Error as error:
        if error.kind != "missing":
            return _failed(ret, str(error))
        if __opts__["test"] and salt_pillar.site(__pillar__).get("b2", {}).get("enabled", True):
            return {**ret, "result": None, "comment": f"would be done once the b2 command is installed ({error})"}
        cause = f"{env_file} was kept: the b2 command is needed to check whether {name}'s account file has that key"
        return _failed(ret, f"{cause}; remove {env_file}, and `~/.config/b2/account_info` of {name} if it does")
    return {**ret, "comment": f"removed the B2 account from {changed}"}


def _failed(ret, comment):
    return {**ret, "result": False, "changes": {}, "comment": comment}
