"""
Manage Backblaze B2 buckets and application keys.

The credentials come from the node's pillar (``b2.credentials`` in the site file). No function takes or returns a
secret, so none can reach an argument list, a log or the job cache. Errors are raised as ``CommandExecutionError``.

Terms and limits follow Backblaze's documentation (backblaze.com/docs/cloud-storage, backblaze.com/apidocs).
"""

import os

from salt.exceptions import CommandExecutionError

from omega.b2 import client, files
from omega.core import execution

__virtualname__ = "b2"


def __virtual__():
    return __virtualname__


@execution.errors
def _call(call, subject="B2", **arguments):
    return client.request(client.account(__pillar__), call, subject, **arguments)


def account():
    """
    Return this node's B2 account, and the ID and capabilities of its application key.

    :return: dict with ``account_id``, ``key_id``, ``capabilities`` (list), ``buckets`` (names the key is restricted to;
        empty: all), ``name_prefix`` and ``s3_endpoint``
    :raises CommandExecutionError: the credentials or the b2 command are missing, or the request failed

    CLI Example:

    .. code-block:: bash

        salt-call b2.account
    """
    return _call("whoami")


def buckets():
    """Return all buckets of the account.

    :return: ``{name: {id, type, info, lifecycle_rules, encryption, file_lock, revision}}``; ``encryption`` is
        ``SSE-B2``, ``none`` or ``unknown`` (the key may not read it)
    :raises CommandExecutionError: as `account`; a key restricted to one bucket may not list all

    CLI Example:

    .. code-block:: bash

        salt-call b2.buckets
    """
    return {result.pop("name"): result for result in _call("buckets")}


def bucket(name):
    """Return one bucket as `buckets` does, or None if the account has no bucket of that name.

    :param name: the bucket
    :raises CommandExecutionError: as `account`

    CLI Example:

    .. code-block:: bash

        salt-call b2.bucket omega-backup
    """
    result = _call("buckets", f"bucket {name}", name=name)
    return {key: value for key, value in result[0].items() if key != "name"} if result else None


def bucket_create(name, type="allPrivate", lifecycle_rules=None, encryption=None, info=None, file_lock=None):
    """
    Create a bucket.

    :param name: 6 to 63 letters, digits and hyphens; globally unique
    :param type: ``allPrivate`` or ``allPublic``
    :param lifecycle_rules: list of dicts with the keys of B2's API: ``fileNamePrefix``, ``daysFromHidingToDeleting``,
        ``daysFromUploadingToHiding``, ``daysFromStartingToCancelingUnfinishedLargeFiles``
    :param encryption: ``SSE-B2``, or None for the service's default
    :param info: string metadata to store with the bucket
    :param file_lock: enable Object Lock; it cannot be disabled later
    :return: the new bucket, as `bucket`
    :raises CommandExecutionError: as `account`; the name is taken; a value is not allowed

    CLI Example:

    .. code-block:: bash

        salt-call b2.bucket_create omega-backup
    """
    options = {"lifecycle_rules": lifecycle_rules, "encryption": encryption, "info": info, "file_lock": file_lock}
    result = _call("create_bucket", f"bucket {name}", name=name, type=type, **options)
    return {key: value for key, value in result.items() if key != "name"}


def bucket_update(name, revision=None, type=None, lifecycle_rules=None, encryption=None, info=None, file_lock=None):
    """
    Update a bucket. Settings that are None are left unchanged.

    :param name: the bucket
    :param revision: update only if this is still the bucket's revision
    :param type: ``allPrivate`` or ``allPublic``
    :param lifecycle_rules: as in `bucket_create`; an empty list removes all rules
    :param encryption: ``SSE-B2``
    :param info: string metadata that replaces the bucket's
    :param file_lock: enable Object Lock; it cannot be disabled later
    :return: the updated bucket, as `bucket`
    :raises CommandExecutionError: as `account`; no such bucket; the revision does not match

    CLI Example:

    .. code-block:: bash

        salt-call b2.bucket_update omega-backup type=allPrivate
    """
    options = {"lifecycle_rules": lifecycle_rules, "encryption": encryption, "info": info, "file_lock": file_lock}
    result = _call("update_bucket", f"bucket {name}", name=name, revision=revision, type=type, **options)
    return {key: value for key, value in result.items() if key != "name"}


def bucket_empty(name):
    """Return whether a bucket contains nothing: no file, no old version, no unfinished large file.

    :param name: the bucket
    :return: True or False
    :raises CommandExecutionError: as `account`; no such bucket

    CLI Example:

    .. code-block:: bash

        salt-call b2.bucket_empty omega-backup
    """
    return _call("is_empty", f"bucket {name}", name=name)


def bucket_delete(name, purge=False):
    """
    Delete a bucket. B2 deletes only empty buckets.

    :param name: the bucket
    :param purge: first delete all file versions, permanently
    :return: the number of deleted file versions
    :raises CommandExecutionError: as `account`; no such bucket; not empty

    CLI Example:

    .. code-block:: bash

        salt-call b2.bucket_delete omega-scratch
    """
    timeout = client.PURGE_TIMEOUT if purge else client.TIMEOUT
    return _call("delete_bucket", f"bucket {name}", timeout=timeout, name=name, purge=purge)


def keys(name=None):
    """
    Return the account's application keys, without their secrets.

    :param name: return only keys of this name; names are not unique in B2
    :return: list of ``{name, key_id, capabilities, bucket_ids, name_prefix, expires}``; no bucket_ids: all buckets
    :raises CommandExecutionError: as `account`; the node's own key lacks ``listKeys``

    CLI Example:

    .. code-block:: bash

        salt-call b2.keys
    """
    return _call("keys", "application keys", name=name)


def key_create(name, capabilities, secret_file, bucket_id=None, name_prefix=None):
    """
    Create an application key, and write its secret to a file that only its owner can read.

    B2 shows a secret only once, so the key is deleted if the file cannot be written. A file that contains the secret of
    a key with another name is not overwritten.

    :param name: up to 100 letters, digits and hyphens
    :param capabilities: list of B2's capabilities, such as ``listFiles``
    :param secret_file: file for ``key_id`` and ``key``; its folder is created with mode 0700 if it is missing
    :param bucket_id: restrict the key to this bucket; None: all buckets
    :param name_prefix: restrict the key to files whose names begin with this
    :return: ``{"key_id": ..., "secret_file": ...}``
    :raises CommandExecutionError: as `account`; a value is not allowed; the file has another key's secret, or cannot be
        written

    CLI Example:

    .. code-block:: bash

        salt-call b2.key_create reader '[listFiles, readFiles]' /root/reader.b2 bucket_id=4a48fe8875c6214145260818
    """
    subject = f"application key {name}"
    ids = [bucket_id] if bucket_id else None
    if os.path.isfile(secret_file):
        conflict = files.overwrite_conflict(secret_file, [key["key_id"] for key in keys(name)])
        if conflict:
            raise CommandExecutionError(f"{subject}: {conflict}")
    result = _call(
        "create_key", subject, name=name, capabilities=list(capabilities), bucket_ids=ids, name_prefix=name_prefix
    )
    try:
        files.write(secret_file, result["key_id"], result.pop("key"))
    except OSError as error:
        _call("delete_key", subject, key_id=result["key_id"])
        cause = f"its secret cannot be written to {secret_file} ({error.strerror}), so the key was deleted"
        raise CommandExecutionError(f"{subject}: {cause}; use a writable secret_file") from None
    return {"key_id": result["key_id"], "secret_file": os.path.abspath(secret_file)}


@execution.errors
def key_delete(key_id):
    """
    Delete an application key. B2 rejects it immediately.

    :param key_id: from `keys`
    :raises CommandExecutionError: as `account`; no such key; the node itself uses this key

    CLI Example:

    .. code-block:: bash

        salt-call b2.key_delete 0014a48fe8875c60000000003
    """
    subject = f"application key {key_id}"
    if key_id == client.account(__pillar__)["key_id"]:
        raise CommandExecutionError(f"{subject}: this node itself uses it; give the node another key first")
    _call("delete_key", subject, key_id=key_id)


def remembered(user):
    """
    Return whether a user's ``b2`` command is authorized with this node's account. No request is sent.

    :param user: the system user
    :raises CommandExecutionError: no credentials, no b2 command, no such user

    CLI Example:

    .. code-block:: bash

        salt-call b2.remembered pi
    """
    return _call("remembered", f"user {user}", user=user)


def remember(user):
    """
    Authorize a user's ``b2`` command with this node's account.

    :param user: the system user; the account file is written as this user, with mode 0600
    :return: path of the file
    :raises CommandExecutionError: as `account`; no such user

    CLI Example:

    .. code-block:: bash

        salt-call b2.remember pi
    """
    return _call("remember", f"user {user}", user=user)
