"""Sections of the site file for the swarm's spec and stacks."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from rpiomega.site.values import Duration, NoPassword, SaltFile, Section, StackName


class SwarmTimeouts(Section):
    """Seconds that a node waits while the swarm forms."""

    bootstrap: int = Field(
        900, ge=30, le=3600, description="For the first manager, which may still be installing Docker."
    )
    promote: int = Field(120, ge=30, le=3600, description="For its promotion, on a node with the role manager.")


class SwarmSpec(Section):
    """Swarm-wide settings. Omitted settings are unmanaged."""

    task_history: int | None = Field(
        None, ge=-1, le=10000, description="Finished tasks to retain per service slot; -1: all."
    )
    election_tick: int | None = Field(
        None, ge=2, le=600, description="Seconds without a heartbeat of the leader before an election."
    )
    dispatcher_heartbeat: Duration | None = Field(None, description="Interval of the nodes' heartbeats.")
    cert_expiry: Duration | None = Field(None, description="Validity of node certificates; at least one hour.")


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
