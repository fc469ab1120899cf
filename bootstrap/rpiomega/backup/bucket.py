"""The bucket of a cluster's backups. It is marked with the cluster's name, and changed only with --change-bucket."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from omega.repository.b2.client import B2Error
from rpiomega.backup.account import Account
from rpiomega.errors import Refused

# Keys of the bucket's info. B2 sets a default retention only on an existing bucket; UNFINISHED marks it until then.
CLUSTER, UNFINISHED = "rpiomega-cluster", "rpiomega-unfinished"
PREFIX = "hosts/"
RENAME_HINT = "choose another name for backup.bucket in the site file"

Bucket = dict[str, Any]  # as `omega.repository.b2.worker` describes it


@dataclass(frozen=True)
class BucketSpec:
    """The bucket according to the site file. `immutable` and `hidden_days` are in days; immutable 0: no object lock."""

    name: str
    cluster: str
    immutable: int
    hidden_days: int

    @property
    def lifecycle_rules(self) -> list[dict[str, Any]]:
        """The rules that delete hidden files after `hidden_days`. Nothing else frees space."""
        return [{"fileNamePrefix": PREFIX, "daysFromHidingToDeleting": self.hidden_days}]

    @property
    def retention(self) -> dict[str, Any]:
        """The default retention of uploads."""
        return {"mode": "compliance" if self.immutable else "none", "days": self.immutable}


def ensure(account: Account, spec: BucketSpec, report: Callable[[str], None], dry_run: bool, update: bool) -> Bucket:
    """Create or check the bucket, and return it; empty in a dry run that would create it.

    :param report: receives each change, in the imperative
    :param update: change the settings of this cluster's bucket if they differ, instead of refusing
    :raises Refused: ``foreign_bucket``, ``other_cluster``, ``name_taken``, ``settings_differ``
    """
    subject = f"bucket {spec.name}"
    existing = account.call("buckets", subject, name=spec.name)
    if not existing:
        lock = f", uploads are locked for {spec.immutable} days (compliance)" if spec.immutable else ""
        report(f"create {subject}: hidden files are deleted after {spec.hidden_days} days{lock}")
        return {} if dry_run else _create(account, spec)
    bucket = existing[0]
    _require_own(bucket, spec)
    if UNFINISHED in bucket["info"]:
        report(f"complete the settings of {subject} after an interrupted run")
        return bucket if dry_run else _update(account, spec, bucket)
    differences = "; ".join(_differences(bucket, spec))
    if not differences:
        return bucket
    if not update:
        hint = "change `backup` in the site file to match the bucket, or add --change-bucket"
        raise Refused("settings_differ", f"{subject} differs from the site file: {differences}", hint)
    report(f"update {subject}: {differences}")
    return bucket if dry_run else _update(account, spec, bucket)


def _require_own(bucket: Bucket, spec: BucketSpec) -> None:
    owner = bucket["info"].get(CLUSTER)
    if owner is None:
        cause = f"bucket {spec.name} exists, but was not created by `rpiomega backup init`"
        raise Refused("foreign_bucket", cause, RENAME_HINT)
    if owner != spec.cluster:
        raise Refused("other_cluster", f"bucket {spec.name} contains the backups of cluster {owner}", RENAME_HINT)


def _differences(bucket: Bucket, spec: BucketSpec) -> list[str]:
    differences = []
    if bucket["type"] != "allPrivate":
        differences.append(f"its type is {bucket['type']}, but must be allPrivate")
    # B2 adds keys without a value.
    rules = [{key: value for key, value in rule.items() if value is not None} for rule in bucket["lifecycle_rules"]]
    if not rules:
        differences.append(f"it has no lifecycle rule, but hidden_days is {spec.hidden_days}")
    elif rules != spec.lifecycle_rules:
        days = [rule.get("daysFromHidingToDeleting") for rule in rules]
        differences.append(f"its lifecycle rules delete after {days} days, but hidden_days is {spec.hidden_days}")
    retention = bucket["retention"]
    if retention["mode"] != "unknown" and retention != spec.retention:
        locked = f"{retention['days']} days ({retention['mode']})"
        differences.append(f"uploads are locked for {locked}, but immutable is {spec.immutable}")
    return differences


def _create(account: Account, spec: BucketSpec) -> Bucket:
    info = {CLUSTER: spec.cluster}
    if spec.immutable:
        info[UNFINISHED] = "retention"
    try:
        bucket = account.call("create_bucket", f"bucket {spec.name}", info=info, **_settings(spec))
    except B2Error as error:
        if error.kind == "taken":
            cause = f"bucket {spec.name} belongs to another account: bucket names are unique across B2"
            raise Refused("name_taken", cause, RENAME_HINT) from None
        raise
    return _update(account, spec, bucket) if spec.immutable else bucket


def _update(account: Account, spec: BucketSpec, bucket: Bucket) -> Bucket:
    has_retention = spec.immutable or bucket["retention"]["mode"] not in ("none", "unknown")
    return account.call(
        "update_bucket",
        f"bucket {spec.name}",
        revision=bucket["revision"],
        info={key: value for key, value in bucket["info"].items() if key != UNFINISHED},
        retention=spec.retention if has_retention else None,
        **_settings(spec),
    )


def _settings(spec: BucketSpec) -> dict[str, Any]:
    file_lock = True if spec.immutable else None
    return {"name": spec.name, "type": "allPrivate", "lifecycle_rules": spec.lifecycle_rules, "file_lock": file_lock}
