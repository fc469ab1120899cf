"""Sections of the site file for the swarm's spec and stacks."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from rpiomega.site.values import Duration, HttpsUrl, NoPassword, SaltFile, Section, StackName


class ExternalCA(Section):
    """An external CA that signs the nodes' certificates."""

    url: HttpsUrl = Field(description="HTTPS URL of the signing endpoint.")
    protocol: Literal["cfssl"] = Field("cfssl", description="Signing protocol.")
    options: dict[str, NoPassword] = Field({}, description="Protocol options.")
    ca_cert: str = Field("", description="CA certificate (PEM), if different from the swarm's.")


class SwarmTimeouts(Section):
    """Seconds that a node waits while the swarm forms."""

    bootstrap: int = Field(
        300, ge=30, le=3600, description="For the first manager, which may still be installing Docker."
    )
    promote: int = Field(120, ge=30, le=3600, description="For its promotion, on a node with the role manager.")


class SwarmSpec(Section):
    """Swarm-wide settings. Omitted settings are unmanaged."""

    autolock: bool | None = Field(
        None, description="Require the unlock key after a manager restarts; off in a new swarm."
    )
    unlock: Literal["keep", "never"] = Field(
        "keep", description="With autolock, `keep` stores the key on each manager for automatic unlocking."
    )
    task_history: int | None = Field(
        None, ge=-1, le=10000, description="Finished tasks to retain per service slot; -1: all."
    )
    heartbeat_tick: int | None = Field(None, ge=1, le=600, description="Seconds between the leader's heartbeats.")
    election_tick: int | None = Field(
        None,
        ge=2,
        le=600,
        description="Seconds without a heartbeat before an election; greater than `heartbeat_tick`.",
    )
    snapshot_interval: int | None = Field(None, ge=1, le=10_000_000, description="Raft log entries between snapshots.")
    keep_old_snapshots: int | None = Field(None, ge=0, le=1000, description="Number of older Raft snapshots to retain.")
    log_entries_for_slow_followers: int | None = Field(
        None, ge=0, le=10_000_000, description="Raft log entries to retain after a snapshot."
    )
    dispatcher_heartbeat: Duration | None = Field(None, description="Interval of the nodes' heartbeats.")
    cert_expiry: Duration | None = Field(None, description="Validity of node certificates; at least one hour.")
    external_cas: list[ExternalCA] | None = Field(None, description="Complete list of external CAs.")
    ca_force_rotate: int | None = Field(
        None, ge=0, le=1_000_000, description="Increase this counter to rotate the swarm's CA."
    )
    labels: dict[str, NoPassword] = Field({}, description="Swarm labels.")
    labels_state: Literal["merge", "replace"] = Field(
        "merge", description="`merge`: keep other labels; `replace`: remove them."
    )


class Stack(Section):
    """A stack that a manager deploys from Compose files."""

    state: Literal["present", "absent"] = Field("present", description="`absent` removes the stack.")
    compose: SaltFile = Field(description="Compose file, relative to the folder `files` beside the site file.")
    overrides: list[SaltFile] = Field([], description="Additional Compose files; later files take precedence.")
    env: dict[str, NoPassword] = Field(
        {}, description="Values for `${NAME}` in the files. No secrets: every node can read them."
    )
    prune: bool = Field(False, description="Remove services that are no longer in the files.")
    resolve_image: Literal["always", "changed", "never"] = Field(
        "changed", description="When to resolve image digests; use `never` without a registry."
    )
    with_registry_auth: bool = Field(
        False, description="Send root's registry credentials from the deploying manager to the nodes."
    )
    wait: bool = Field(True, description="Wait until all services are running.")
    timeout: int = Field(300, ge=1, le=86400, description="Seconds to wait.")


Stacks = dict[StackName, Stack]
