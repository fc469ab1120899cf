"""The error of an upgrade."""

from __future__ import annotations

from omega.system.errors import ClassifiedFailure

RETRY = "run the same command again"


class UpgradeError(ClassifiedFailure):
    """The upgrade was refused or has failed. Nodes that it had not reached are unchanged.

    The values of `kind`:

    - the request: ``bad_request``, ``locked`` (another upgrade is running)
    - Salt: ``no_response``, ``master_unavailable``, ``unknown_function``, ``function_failed``, ``state_failed``
    - preflight checks: ``disk_space``, ``backup_outdated``, ``backup_running``, ``node_unavailable``, ``quorum``,
      ``no_manager``, ``probe_failed``
    - checks after a step: ``boot_timeout``, ``unhealthy``, ``port_closed``, ``overlay_broken``, ``tasks_missing``
    """
