"""The scheduled jobs of an app, and their schedules in cron's syntax (crontab(5)). Pure functions."""

from __future__ import annotations

import datetime
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from omega.system.schema import known_fields

KEY = "x-jobs"  # in a project, and in a version's Compose file; absent without jobs
ON_DEMAND = "x-on-demand"  # marks a service of a version that only jobs run
NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")  # part of the name of a unit and of a file
DEFAULT_TIMEOUT = 6 * 3600  # seconds
MAX_LOOKBACK = 4 * 366  # days; February 29 is the rarest date
_MACROS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_WEEKDAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")
_MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_MONTH_LENGTHS = (31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31)
_ALL_DAYS = range(1, 32)
_ITEM = re.compile(r"(?P<single>\w+)|(\*|(?P<first>\w+)-(?P<last>\w+))(/(?P<step>[1-9][0-9]?))?", re.ASCII)


@dataclass(frozen=True)
class Job:
    """
    A command that runs on a schedule.

    :param schedules: in cron's syntax; none if only `rpiomega run` starts it
    :param is_exec: it runs in the service's running container, otherwise in a new one
    :param command: empty for the service's own
    :param timeout: seconds
    :param catch_up: run once at the app's start, if a run was missed while it was down
    """

    service: str
    schedules: list[str] = field(default_factory=list)
    is_exec: bool = False
    command: list[str] = field(default_factory=list, repr=False)
    user: str = ""
    timeout: int = DEFAULT_TIMEOUT
    catch_up: bool = False

    def calendars(self) -> list[str]:
        """Return the values of OnCalendar= for its timer."""
        return [event for text in self.schedules for event in Schedule.parse(text).calendars()]

    def was_due(self, after: float, until: float) -> bool:
        """Return whether a schedule has a minute between two Unix times, in this node's time zone."""
        start = datetime.datetime.fromtimestamp(after)
        end = datetime.datetime.fromtimestamp(until)
        return any(Schedule.parse(text).is_due_between(start, end) for text in self.schedules)


def of_compose(compose: Mapping[str, Any]) -> dict[str, Job]:
    """Return the jobs of a project's model or a version's Compose file, by name."""
    return {name: Job(**known_fields(Job, entry)) for name, entry in compose.get(KEY, {}).items()}


@dataclass(frozen=True)
class Schedule:
    """
    The values that each field of a cron expression admits. Sunday is 0.

    :param either_day: one of `days` and `weekdays` suffices, as when neither field begins with ``*``
    """

    minutes: Sequence[int]
    hours: Sequence[int]
    days: Sequence[int]
    months: Sequence[int]
    weekdays: Sequence[int]
    either_day: bool

    @classmethod
    def parse(cls, text: str) -> Schedule:
        """Raise ValueError with the cause if the text is invalid, or names no day that exists."""
        fields = _MACROS.get(text, text).lower().split()
        if len(fields) != 5:
            raise ValueError("it needs five fields: minute, hour, day of month, month and day of week")
        minute, hour, day, month, weekday = fields
        schedule = cls(
            minutes=_values(minute, "minute", range(60)),
            hours=_values(hour, "hour", range(24)),
            days=_values(day, "day of month", _ALL_DAYS),
            months=_values(month, "month", range(1, 13), _MONTHS),
            weekdays=sorted({value % 7 for value in _values(weekday, "day of week", range(8), _WEEKDAYS)}),
            either_day=not (day.startswith("*") or weekday.startswith("*")),
        )
        if not schedule.calendars():
            raise ValueError("that month has no such day")
        return schedule

    def calendars(self) -> list[str]:
        """Return calendar events (systemd.time(7)) with the same minutes. In one event, both days must match."""
        events = []
        if any(self.days[0] <= _MONTH_LENGTHS[month - 1] for month in self.months):
            events.append(self._event(self.days, range(7) if self.either_day else self.weekdays))
        if self.either_day:
            events.append(self._event(_ALL_DAYS, self.weekdays))
        return events

    def _event(self, days: Collection[int], weekdays: Collection[int]) -> str:
        event = (
            f"*-{_listed(self.months, 12)}-{_listed(days, 31)} {_listed(self.hours, 24)}:{_listed(self.minutes, 60)}"
        )
        if len(weekdays) == len(_WEEKDAYS):
            return event
        return f"{','.join(_WEEKDAYS[day].title() for day in weekdays)} {event}"

    def is_due_between(self, start: datetime.datetime, end: datetime.datetime) -> bool:
        """Return whether the schedule has a minute after `start`, and not after `end`."""
        times = [datetime.time(hour, minute) for hour in self.hours for minute in self.minutes]
        for age in range(min((end.date() - start.date()).days, MAX_LOOKBACK) + 1):
            date = end.date() - datetime.timedelta(days=age)
            if self._has_date(date) and any(start < datetime.datetime.combine(date, time) <= end for time in times):
                return True
        return False

    def _has_date(self, date: datetime.date) -> bool:
        matches = (date.day in self.days, date.isoweekday() % 7 in self.weekdays)
        return date.month in self.months and (any(matches) if self.either_day else all(matches))


def _values(text: str, subject: str, valid: range, names: Sequence[str] = ()) -> list[int]:
    """Return the sorted values of one field. `names` stand for the first values of `valid`."""
    numbers = {f"{value:0{width}}": value for value in valid for width in (1, 2)}
    numbers.update(zip(names, valid))
    error = ValueError(f"the {subject} must be *, or numbers and rising ranges from {valid[0]} to {valid[-1]}")
    values = set[int]()
    for item in text.split(","):
        match = _ITEM.fullmatch(item)
        if not match:
            raise error
        first = numbers.get(match["single"] or match["first"] or str(valid[0]))
        last = numbers.get(match["single"] or match["last"] or str(valid[-1]))
        if match["last"] == "sun" and first and names == _WEEKDAYS:
            last = 7
        if first is None or last is None or first > last:
            raise error
        values.update(range(first, last + 1, int(match["step"] or 1)))
    return sorted(values)


def _listed(values: Collection[int], count: int) -> str:
    return "*" if len(values) == count else ",".join(f"{value:02}" for value in values)
