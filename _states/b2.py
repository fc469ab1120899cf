"""
Manage Backblaze B2 buckets, application keys, and the authorization of a node's users.

The credentials come from the node's pillar (``b2.credentials`` in the site file), never from a state file. With
``test=True`` the states query B2 but change nothing.
"""

import os

from salt.exceptions import CommandExecutionError

from omega.b2 import client, files
from omega.core import files as core_files
from omega.core import pillar as salt_pillar

RULE_KEYS = {
    "fileNamePrefix",
    "daysFromHidingToDeleting",
    "daysFromUploadingToHiding",
    "daysFromStartingToCancelingUnfinishedLargeFiles",
}


def _ret(name, comment):
    return {"name": name, "result": True, "changes": {}, "comment": comment}


def _failed(ret, comment):
    return {**ret, "result": False, "changes": {}, "comment": str(comment)}


def _would(ret, comment):
    return {**ret, "result": None, "comment": comment}


def _predict_without_cli(ret, changes):
    """With test=True, return the predicted result if the b2 command is not installed yet. Otherwise return None."""
    try:
        client.account(__pillar__)
        client.python()
    except client.B2Error as error:
        if __opts__["test"] and error.kind == "missing":
            comment = f"would be done once the b2 command is installed ({error})"
            return {**ret, "result": None, "changes": changes, "comment": comment}
    return None


@core_files.disk_errors_returned
def authorized(name, env_file="/etc/rpiomega/b2.env"):
    """
    Ensure that a user's ``b2`` command and root's services can use the node's B2 account.

    :param name: the user, whose account file is written with mode 0600
    :param env_file: environment file for services, readable by root only
    :return: a state result; it never contains keys

    .. code-block:: yaml

        b2.account:
          b2.authorized:
            - name: pi
    """
    ret = _ret(name, f"{name} and root have the node's B2 account")
    try:
        account = client.account(__pillar__)
        text = files.environment(account)
        if core_files.read(env_file) != text or core_files.mode_of(env_file) != 0o600:
            ret["changes"][env_file] = "written"
        if not _is_authorized(name):
            ret["changes"][name] = "authorized"
        if not ret["changes"]:
            return ret
        if __opts__["test"]:
            return _would(ret, f"would give {' and '.join(ret['changes'])} the node's B2 account")
        if env_file in ret["changes"]:
            core_files.write(env_file, text, 0o600)
        if name in ret["changes"]:
            __salt__["b2.remember"](name)
    except (client.B2Error, CommandExecutionError) as error:
        return _failed(ret, error)
    return {**ret, "comment": f"gave {' and '.join(ret['changes'])} the node's B2 account"}


def _is_authorized(user):
    try:
        client.python()
    except client.B2Error:
        # A real run would install the command first.
        if __opts__["test"]:
            return False
        raise
    return __salt__["b2.remembered"](user)


@core_files.disk_errors_returned
def deauthorized(name, env_file="/etc/rpiomega/b2.env"):
    """
    Revert `authorized`. An account file that the user created with another key is kept.

    :param name: the user
    :param env_file: the environment file, which identifies the node's previous key
    :return: a state result
    """
    ret = _ret(name, "the node has no B2 account")
    account = files.read_environment(env_file)
    if not os.path.exists(env_file):
        return ret
    ret["changes"][env_file] = "removed"
    try:
        if account and client.request(account, "remembered", f"user {name}", user=name):
            ret["changes"][name] = "deauthorized"
        if __opts__["test"]:
            return _would(ret, f"would remove the B2 account from {' and '.join(ret['changes'])}")
        if name in ret["changes"]:
            client.request(account, "forget", f"user {name}", user=name)
        os.unlink(env_file)
    except client.B2Error as error:
        if error.kind != "missing":
            return _failed(ret, error)
        if __opts__["test"] and salt_pillar.site(__pillar__).get("b2", {}).get("enabled", True):
            return _would(ret, f"would be done once the b2 command is installed ({error})")
        cause = f"{env_file} was kept: the b2 command is needed to check whether {name}'s account file has that key"
        return _failed(ret, f"{cause}; remove {env_file}, and `~/.config/b2/account_info` of {name} if it does")
    return {**ret, "comment": f"removed the B2 account from {' and '.join(ret['changes'])}"}


def bucket_present(name, type="allPrivate", lifecycle_rules=None, encryption="SSE-B2", info=None, file_lock=None):
    """
    Ensure that a bucket exists with these settings.

    :param name: 6 to 63 letters, digits and hyphens; globally unique
    :param type: ``allPrivate``, or ``allPublic``, which lets anyone read all files
    :param lifecycle_rules: list of B2 lifecycle rules; None leaves them unchanged, an empty list removes them
    :param encryption: ``SSE-B2``; None leaves it unchanged
    :param info: string metadata to store with the bucket; None leaves it unchanged
    :param file_lock: enable Object Lock; it cannot be disabled later
    :return: a state result; ``changes`` maps a setting to ``{old, new}``

    .. code-block:: yaml

        omega-backup:
          b2.bucket_present:
            - lifecycle_rules:
              - {fileNamePrefix: '', daysFromHidingToDeleting: 30}
    """
    ret = _ret(name, f"bucket {name} is in the desired state")
    problem = _validate(type, lifecycle_rules, encryption)
    if problem:
        return _failed(ret, f"bucket {name}: {problem}")
    desired = {"type": type, "lifecycle_rules": lifecycle_rules, "encryption": encryption, "info": info}
    desired = {key: value for key, value in {**desired, "file_lock": file_lock}.items() if value is not None}
    prediction = _predict_without_cli(ret, {name: {"old": None, "new": desired}})
    if prediction:
        return prediction
    try:
        current = __salt__["b2.bucket"](name)
        if current is None:
            ret["changes"] = {name: {"old": None, "new": desired}}
            if __opts__["test"]:
                return _would(ret, f"bucket {name} would be created")
            __salt__["b2.bucket_create"](name, **desired)
            return {**ret, "comment": f"bucket {name} created"}
        problem = _immutable_conflict(current, desired)
        if problem:
            return _failed(ret, f"bucket {name}: {problem}")
        for key, value in desired.items():
            if _normalize(key, current[key]) != _normalize(key, value):
                ret["changes"][key] = {"old": current[key], "new": value}
        if not ret["changes"]:
            return ret
        if __opts__["test"]:
            return _would(ret, f"bucket {name} would be updated: {', '.join(ret['changes'])}")
        new = {key: desired[key] for key in ret["changes"]}
        __salt__["b2.bucket_update"](name, revision=current["revision"], **new)
    except CommandExecutionError as error:
        return _failed(ret, error)
    return {**ret, "comment": f"bucket {name} updated: {', '.join(ret['changes'])}"}


def _validate(kind, rules, encryption):
    if kind not in ("allPrivate", "allPublic"):
        return f"type is {kind!r}; use allPrivate or allPublic"
    if encryption not in (None, "SSE-B2"):
        return f"encryption is {encryption!r}; use SSE-B2, or omit the setting"
    for rule in rules or []:
        unknown = sorted(set(rule) - RULE_KEYS)
        if unknown or "fileNamePrefix" not in rule:
            problem = f"has the unknown key {unknown[0]}" if unknown else "lacks fileNamePrefix"
            return f"a lifecycle rule {problem}; the keys are {', '.join(sorted(RULE_KEYS))}"
    return None


def _immutable_conflict(current, desired):
    if "encryption" in desired and current["encryption"] == "unknown":
        return "the node's key may not read the encryption; use a key with readBucketEncryption"
    if desired.get("file_lock") is False and current["file_lock"]:
        return "file lock is enabled and cannot be disabled; remove `file_lock: false`"
    return None


def _normalize(key, value):
    """Return a setting in a form that can be compared."""
    if key == "lifecycle_rules":
        rules = [{name: days for name, days in rule.items() if days is not None} for rule in value or []]
        return sorted(rules, key=lambda rule: rule["fileNamePrefix"])
    return bool(value) if key == "file_lock" else value


def bucket_absent(name, purge=False):
    """
    Ensure that a bucket is absent. A bucket that is not empty is deleted only with ``purge``.

    :param name: the bucket
    :param purge: first delete all file versions, permanently
    :return: a state result
    """
    ret = _ret(name, f"bucket {name} is absent")
    prediction = _predict_without_cli(ret, {})
    if prediction:
        return prediction
    try:
        if __salt__["b2.bucket"](name) is None:
            return ret
        if not purge and not __salt__["b2.bucket_empty"](name):
            cause = "it contains files, old versions or unfinished uploads"
            return _failed(ret, f"bucket {name}: {cause}; empty it, or set `purge: true` to delete them permanently")
        ret["changes"] = {name: {"old": "present", "new": "absent"}}
        if __opts__["test"]:
            return _would(ret, f"bucket {name} would be deleted{' with all its files' if purge else ''}")
        deleted = __salt__["b2.bucket_delete"](name, purge=purge)
    except CommandExecutionError as error:
        return _failed(ret, error)
    return {**ret, "comment": f"bucket {name} deleted{f' with {deleted} file versions' if purge else ''}"}


@core_files.disk_errors_returned
def application_key_present(
    name, capabilities, secret_file, bucket=None, name_prefix=None, all_buckets=False, replace=False
):
    """
    Ensure that an application key with these capabilities exists, and that its secret is in a private file.

    B2 keys are immutable, and their secret is shown only once. If the capabilities differ or ``secret_file`` lacks the
    secret, a new key is created and the old key is revoked. Programs that use the old key lose access, so this requires
    ``replace``.

    :param name: name of the key, up to 100 letters, digits and hyphens
    :param capabilities: list of B2's capabilities
    :param secret_file: the file for ``key_id`` and ``key``, written with mode 0600
    :param bucket: the bucket the key is restricted to
    :param name_prefix: restrict it further to files whose names begin with this
    :param all_buckets: required instead of ``bucket`` for an unrestricted key
    :param replace: revoke keys of this name that do not match
    :return: a state result; it never contains the secret

    .. code-block:: yaml

        backup-writer:
          b2.application_key_present:
            - capabilities: [listBuckets, listFiles, readFiles, writeFiles]
            - bucket: omega-backup
            - secret_file: /etc/rpiomega/secrets/b2/backup
    """
    subject = f"application key {name}"
    ret = _ret(name, f"{subject} is in the desired state")
    if bool(bucket) == bool(all_buckets):
        cause = "both bucket and all_buckets are set" if bucket else "no bucket is set"
        return _failed(ret, f"{subject}: {cause}; set either `bucket: NAME` or `all_buckets: true`")
    prediction = _predict_without_cli(ret, {name: {"old": [], "new": secret_file}})
    if prediction:
        return prediction
    try:
        current = __salt__["b2.bucket"](bucket) if bucket else None
        existing = __salt__["b2.keys"](name)
        if bucket and current is None and not __opts__["test"]:
            return _failed(ret, f"{subject}: bucket {bucket} does not exist; create it first (b2.bucket_present)")
        bucket_id = current["id"] if current else None
        desired = (sorted(capabilities), [bucket_id] if bucket else [], name_prefix or "")
        stale = [key for key in existing if not _matches(key, desired, secret_file)]
        matching = [key for key in existing if key not in stale]
        if matching and not stale:
            return ret
        if stale and not replace:
            return _failed(ret, _replace_required(subject, stale, desired, secret_file))
        conflict = None if matching else files.overwrite_conflict(secret_file, [key["key_id"] for key in existing])
        if conflict:
            return _failed(ret, f"{subject}: {conflict}")
        if __opts__["test"]:
            change = {"old": [key["key_id"] for key in stale], "new": "kept" if matching else secret_file}
            would = f"{subject} would be {'cleaned up' if matching else 'created'}"
            return _would({**ret, "changes": {name: change}}, would)
        if not matching:
            created = __salt__["b2.key_create"](name, capabilities, secret_file, bucket_id, name_prefix)
            ret["changes"][name] = {"old": [], "new": created["key_id"]}
        for key in stale:
            __salt__["b2.key_delete"](key["key_id"])
            ret["changes"].setdefault(name, {"old": [], "new": "kept"})["old"].append(key["key_id"])
    except CommandExecutionError as error:
        return {**ret, "result": False, "comment": str(error)}
    if matching:
        return {**ret, "comment": f"{subject}: revoked {len(stale)} other keys of that name"}
    return {**ret, "comment": f"{subject} created, its secret is in {secret_file}"}


def _matches(key, desired, secret_file):
    same = (key["capabilities"], key["bucket_ids"], key["name_prefix"]) == desired
    return same and files.key_id(secret_file) == key["key_id"]


def _replace_required(subject, stale, desired, secret_file):
    other = [key for key in stale if (key["capabilities"], key["bucket_ids"], key["name_prefix"]) != desired]
    ids = ", ".join(key["key_id"] for key in stale)
    cause = "has different permissions" if other else f"exists, but {secret_file} does not contain its secret"
    return (
        f"{subject}: {ids} {cause}, and B2 keys are immutable; set `replace: true` to create a new key and revoke {ids}"
    )


@core_files.disk_errors_returned
def application_key_absent(name, secret_file=None):
    """
    Ensure that no application key has this name. B2 rejects a deleted key immediately.

    :param name: name of the key; all keys of that name are deleted
    :param secret_file: the file with its secret, which is deleted as well
    :return: a state result
    """
    ret = _ret(name, f"application key {name} is absent")
    prediction = _predict_without_cli(ret, {})
    if prediction:
        return prediction
    try:
        planned = {key["key_id"]: "revoked" for key in __salt__["b2.keys"](name)}
        if secret_file and os.path.exists(secret_file):
            planned[secret_file] = "removed"
        if not planned:
            return ret
        if __opts__["test"]:
            return _would({**ret, "changes": planned}, f"application key {name} would be revoked")
        for key, action in planned.items():
            if action == "revoked":
                __salt__["b2.key_delete"](key)
            else:
                os.unlink(key)
            ret["changes"][key] = action
    except (CommandExecutionError, OSError) as error:
        return {**ret, "result": False, "comment": str(error)}
    return {**ret, "comment": f"application key {name} revoked"}
