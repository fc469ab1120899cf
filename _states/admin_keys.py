"""Manage the SSH keys with which the admins log in."""

import os
import pwd

from omega.board import authorized_keys
from omega.system import files
from omega.system.errors import Failure


@files.disk_errors_returned
def managed(name, authorized, revoked):
    """
    Ensure that a user's ~/.ssh/authorized_keys has the authorized keys, and none of the revoked keys.

    Other keys stay, with a warning. Unlike `ssh_auth`, the state makes all changes in one atomic write, so that a power
    cut or a full card cannot lock the owner out. It fails without changes if no authorized key would be left.

    :param name: the user
    :param authorized: public keys, each as the line of its .pub file
    :param revoked: public keys in the same form
    :return: a state result; ``changes`` lists the ``added`` and ``revoked`` lines

    .. code-block:: yaml

        admins.keys:
          admin_keys.managed:
            - name: pi
            - authorized: [ssh-ed25519 AAAA... alice@new-laptop]
            - revoked: [ssh-ed25519 AAAA... alice@lost-laptop]
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": f"the keys of {name} are up to date"}
    try:
        user = _user(name)
        path = os.path.realpath(f"{user.pw_dir}/.ssh/authorized_keys")
        plan = authorized_keys.plan(files.read(path) or "", authorized, revoked)
    except Failure as error:
        return {**ret, "result": False, "comment": f"{__opts__['id']}: {error}"}
    if plan.unlisted:
        advice = "add this key, which can log in, to users.authorized_keys or users.revoked_keys"
        ret["warnings"] = [f"{advice}: {key}" for key in plan.unlisted]
    if not (plan.added or plan.removed):
        return ret

    actions = [f"add {authorized_keys.label(key)}" for key in plan.added]
    actions += [f"revoke {authorized_keys.label(key)}" for key in plan.removed]
    ret.update(changes={"added": plan.added, "revoked": plan.removed}, comment=", ".join(actions))
    if __opts__["test"]:
        return {**ret, "result": None}
    _write(path, plan.text, user)
    return ret


def _user(name):
    try:
        return pwd.getpwnam(name)
    except KeyError:
        raise Failure(f"the user {name} does not exist", "correct users.admin in the site file") from None


def _write(path, text, user):
    """Replace the file. sshd reads it as the user, and ignores it if others can write to it (StrictModes)."""
    folder = os.path.dirname(path)
    if not os.path.isdir(folder):
        os.mkdir(folder, 0o700)
        os.chown(folder, user.pw_uid, user.pw_gid)
    with files.replacing(path) as file:
        file.write(text.encode("utf-8", "surrogateescape"))
        os.fchown(file.fileno(), user.pw_uid, user.pw_gid)
    files.sync_folder(folder)
