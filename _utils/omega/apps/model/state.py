"""The state of an app: what its node reports, and what its folder records."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from omega.system.schema import Name, Timestamp

RUNNING = "running"
STARTING = "starting"
FINISHED = "finished"
STOPPED = "stopped"
UNHEALTHY = "unhealthy"
RESTARTING = "restarting"
DOWN = "down"
FAILING = (UNHEALTHY, RESTARTING, DOWN)
NOT_STARTED = "not started"  # the error of a service that is DOWN without having run
JOB_NOT_RUN = "not run yet"
JOB_RUNNING = "running"
JOB_SUCCEEDED = "succeeded"
JOB_FAILED = "failed"
JOB_SKIPPED = "skipped"  # the owner has stopped what it needs


@dataclass(frozen=True)
class JobResult:
    """
    The last run of a scheduled job.

    :param state: one of the JOB_ constants
    :param error: why it has failed or was skipped; while it runs, why the run before has failed
    """

    state: str = JOB_NOT_RUN
    started: Timestamp = 0.0
    ended: Timestamp = 0.0
    error: str = ""

    @property
    def has_failed(self) -> bool:
        """Whether the last run that has ended was a failure."""
        return self.state == JOB_FAILED or (self.state == JOB_RUNNING and bool(self.error))


@dataclass(frozen=True)
class ServiceState:
    """
    A service of an app.

    :param state: RUNNING, STARTING, FINISHED (a job), STOPPED (by the owner), or one of FAILING
    :param error: why it is failing, with the Unix time `since`, if that is known; or why it may not start again
    :param ports: the published ports, or on the host network the listening ones, as [ADDRESS:]PORT/PROTOCOL
    """

    state: str
    error: str = ""
    since: float = 0.0
    ports: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class AppState:
    """
    An app on its node.

    :param problem: what keeps it from starting, with a `hint`
    :param fault: disk, share or device, if the `problem` is with one of its `omega.apps.run.requirements`; it may
        still run
    :param pulling: since which Unix time
    :param is_busy: a command is changing it, or a backup has paused it
    :param release: the image of its main service, with a version number if it has one
    :param deployed: the Unix time of the last deployment or update
    :param is_outdated: a registry had a newer image at the last check
    :param phase: of a release that is in progress; see `omega.apps.run.journal`
    :param address: as `AppVersion.address`
    :param moving_to: the target of an unfinished move from this node
    :param is_assigned: it belongs on this node, as far as the node knows; see `omega.apps.run.assignment`
    :param jobs: the last result of each scheduled job
    :param imported: as in `DataState`
    """

    version: str = ""
    services: dict[str, ServiceState] = field(default_factory=dict)
    problem: str = ""
    hint: str = ""
    pulling: float = 0.0
    is_busy: bool = False
    release: str = ""
    deployed: float = 0.0
    is_outdated: bool = False
    phase: str = ""
    address: str = ""
    fault: str = ""
    moving_to: Name = ""
    is_replicated: bool = False
    is_assigned: bool = False
    jobs: dict[Name, JobResult] = field(default_factory=dict)
    imported: int = 0

    def service(self, name: str) -> ServiceState:
        """Return the state of a service; DOWN if the node has not reported it."""
        return self.services.get(name, ServiceState(DOWN))

    def count_running(self, services: Iterable[str]) -> int:
        """Return how many of these services have a running container, healthy or not."""
        return sum(self.service(name).state in (RUNNING, STARTING, UNHEALTHY) for name in services)

    def count_desired(self, services: Iterable[str]) -> int:
        """Return how many of these services are not finished jobs."""
        return sum(self.service(name).state != FINISHED for name in services)

    @property
    def failed_jobs(self) -> dict[str, JobResult]:
        """The `jobs` whose last run has failed, also while they run again."""
        return {name: result for name, result in self.jobs.items() if result.has_failed}

    @property
    def is_stopped(self) -> bool:
        """Whether the owner has stopped a service."""
        return any(service.state == STOPPED for service in self.services.values())

    @property
    def should_answer(self) -> bool:
        """Whether all services run undisturbed, so that nothing explains a URL that fails."""
        return not self.is_busy and all(service.state in (RUNNING, FINISHED) for service in self.services.values())


@dataclass(frozen=True)
class DataState:
    """
    The content of `runtime.STATE_FILE`, which is moved, replicated and restored with the data.

    :param version: the ID of the data's last writer
    :param sent: {path: digest} of the project's files
    :param finished: {job: its definition}
    :param stopped: the services that the owner has stopped
    :param deployed: the Unix time of the last deployment or update
    :param system_files: the `AppVersion.system_paths` that were a file, socket or device at the last start
    :param jobs: the last run of each scheduled job
    :param imported: the `Handover.stopped_at` of the original from which this data descends, or 0
    """

    version: str = ""
    sent: dict[str, str] = field(default_factory=dict)
    finished: dict[str, str] = field(default_factory=dict)
    stopped: list[str] = field(default_factory=list)
    deployed: float = 0.0
    system_files: list[str] = field(default_factory=list)
    jobs: dict[str, JobResult] = field(default_factory=dict)
    imported: int = 0

    @property
    def is_damaged(self) -> bool:
        """Whether an app has run on the data, but the file has lost which version that was."""
        return bool(self.deployed and not self.version)
