"""
Starts the services of an app, shows their log, and decides how long to wait for them. It never stops one.

A migration takes 10 to 30 minutes on a small board, and killing it can destroy the database (jellyfin#12035). Many apps
answer 503 or fail their health check meanwhile. So time alone fails no version: that takes evidence.
"""

from __future__ import annotations

import math
import time
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from omega.apps.model.state import DOWN
from omega.apps.model.version import AppVersion, Port, WebPort
from omega.apps.run import activity, logs, readiness
from omega.apps.run.docker_api import AppError
from omega.apps.run.readiness import NotReady, Readiness, Symptom
from omega.apps.run.runtime import App
from omega.system import job
from omega.system.errors import Failure
from omega.system.timer import Timer

SAMPLE_INTERVAL = 5.0  # seconds
MIN_IDLE_TIME = 30.0  # seconds without a sign of work that count as evidence, however short the timeout is
UNWELL_IDLE_TIME = 120.0  # the same for a service that also reports errors, while its owner waits
WEAK_SIGNS = 12  # for so many timeouts, the weak signs of `omega.apps.run.activity` count as work
MAX_WAIT = 6 * 3600.0  # seconds for a version that keeps working


class StillStarting(Failure):
    """The wait has ended, and the services have neither become ready nor failed."""

    kind = "still_starting"


@dataclass(frozen=True)
class WaitPolicy:
    """
    How long to wait.

    :param timeout: seconds, after the jobs that the services depend on; at least their `start_period` applies
    :param while_working: go on after the timeout as long as the app shows signs of work
    :param fails_if_hung: an app that shows none has failed
    """

    timeout: float
    while_working: bool = False
    fails_if_hung: bool = False


class Startup:
    """
    One start of a version. The methods raise StillStarting, or another Failure if the version has failed.

    :param only: as for `App.start`
    :param pages: as for `Readiness`, like `ports`
    """

    def __init__(
        self,
        app: App,
        version: AppVersion,
        wait_policy: WaitPolicy,
        only: Collection[str] = (),
        pages: Sequence[WebPort] = (),
        ports: Sequence[Port] = (),
    ) -> None:
        self._callers_sleep = app.sleep
        self._app = App(app.name, self._sleep)  # so the app is watched while Compose waits for a job too
        self._version = version
        self._wait_policy = wait_policy
        self._only = only
        self._pages = pages
        self._ports = ports
        self._hung_after = max(wait_policy.timeout, MIN_IDLE_TIME)
        self._activity = activity.Activity(WEAK_SIGNS * self._hung_after)
        self._total = Timer()
        self._next_sample = SAMPLE_INTERVAL
        self._logged_until = time.time()
        self._status = "a job or a dependency has not finished"
        self._symptom = Symptom.STARTING
        self._symptom_since = 0.0  # on `_total`

    def run(self) -> None:
        """Call `start` and `wait`."""
        self.start()
        self.wait()
        self._app.record_finished(self._version)

    def start(self) -> None:
        """Start the containers. The caller holds the app's lock."""
        timer: Timer | None = None
        for attempts_left in reversed(range(len(self._version.services) + 1)):
            try:
                self._app.start(self._version, self._only)
                return
            except AppError as error:
                # Compose gives up on a dependency that is slower than its health check allows, although it may recover.
                if error.kind != "unhealthy" or not attempts_left:
                    raise
            timer = timer or Timer()
            started = [name for name, state in self._app.service_states(self._version).items() if state.state != DOWN]
            self._wait_for(Readiness(self._app, self._version, started), timer)

    def wait(self) -> None:
        """Wait until the services are ready."""
        names = self._only or self._version.services
        self._wait_for(Readiness(self._app, self._version, names, self._pages, self._ports), Timer())

    def _wait_for(self, services: Readiness, timer: Timer) -> None:
        def probe() -> bool:
            try:
                return services.probe()
            except NotReady as problem:
                self._status = str(problem)
                if problem.symptom != self._symptom:
                    self._symptom = problem.symptom
                    self._symptom_since = self._total.elapsed()
                if self._is_overdue(timer):
                    self._decide()
                raise

        self._app.wait(self._app.name, probe, math.inf)

    def _is_overdue(self, timer: Timer) -> bool:
        return timer.remaining(self._wait_policy.timeout) <= 0 and self._is_past_start_period()

    def _is_past_start_period(self) -> bool:
        return self._total.elapsed() >= readiness.start_period(self._app)

    def _decide(self) -> None:
        """After the timeout: raise, unless the wait goes on."""
        if self._has_failed():
            raise Failure(self._describe())
        if not self._wait_policy.while_working:
            raise StillStarting(self._describe())

    def _has_failed(self) -> bool:
        """Return whether the last symptom is evidence, once the timeout has passed."""
        half = self._wait_policy.timeout / 2
        if self._symptom == Symptom.UNWELL:
            return self._activity.idle_time >= max(half, UNWELL_IDLE_TIME)
        if self._symptom == Symptom.INCOMPLETE:  # an app that serves is never idle
            return min(self._total.elapsed() - self._symptom_since, self._activity.quiet_time) >= half
        return self._symptom == Symptom.BROKEN

    def _sleep(self, seconds: float) -> None:
        self._callers_sleep(seconds)
        if self._total.elapsed() < self._next_sample:
            return
        self._sample()
        self._next_sample = self._total.elapsed() + SAMPLE_INTERVAL
        if not self._wait_policy.while_working or not self._is_past_start_period():
            return
        if self._activity.idle_time >= self._hung_after:
            cause = f"{self._describe()}, and it has done no work for {self._activity.idle_time:.0f} s"
            if self._wait_policy.fails_if_hung or self._has_failed():
                raise Failure(cause)
            raise StillStarting(cause)
        if self._total.elapsed() > MAX_WAIT:
            raise StillStarting(self._describe())

    def _sample(self) -> None:
        since = self._logged_until
        self._logged_until = time.time()
        logged = logs.last_lines(self._app.name, list(self._version.services), since)
        lines = [f"{service} | {line}" for service, own in logged.items() for line in own]
        for line in lines:
            job.show_log(line)
        pids = [container["State"].get("Pid", 0) for container in readiness.inspect_containers(self._app).values()]
        self._activity.add_sample(activity.usage_of(pids), lines)

    def _describe(self) -> str:
        return f"{self._app.name} is not ready after {self._total.elapsed():.0f} s ({self._status})"
