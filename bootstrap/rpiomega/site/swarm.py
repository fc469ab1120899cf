"""Sections of the site file for the swarm's timeouts and spec."""

from __future__ import annotations

from pydantic import Field

from rpiomega.site.values import Duration, Section


class SwarmTimeouts(Section):
    """Seconds that a node waits while the swarm forms."""

    bootstrap: int = Field(
        900, ge=30, le=3600, description="For the first manager, which may still be installing Docker."
    )
    promote: int = Field(120, ge=30, le=3600, description="For its promotion, on a node with the role manager.")


class SwarmSpec(Section):
    """Swarm-wide settings. Settings without a value are unmanaged."""

    task_history: int | None = Field(
        None, ge=-1, le=10000, description="Finished tasks to retain per service slot; -1: all."
    )
    dispatcher_heartbeat: Duration | None = Field(None, description="Interval of the nodes' heartbeats.")
    cert_expiry: Duration | None = Field(
        "3650d", description="Validity of node certificates; at least one hour. A node may be off for a fifth of it."
    )
