"""Schedule expressions: ``rate(…)``, ``cron(…)``, ``at(…)`` and five-field Unix cron. PURE.

Times are those of a time zone. When its clocks change, ``cron(…)`` does as AWS: a time that does not exist is
passed over, and one that comes twice counts the first time. Five fields do as Vixie cron: a fixed time that
does not exist is made up for when the clocks have jumped, and ``*`` for minutes or hours goes on through an
hour that is repeated. ``rate`` counts seconds and knows no clocks.
"""

import re
from collections.abc import Iterator, Sequence
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from itertools import product

from cluster.syntax.cron_fields import (
    DAY,
    HOURS,
    MINUTES,
    MONTH,
    UNIX_WEEKDAY,
    YEAR,
    YEAR_MAX,
    ExpressionInvalid,
    Fits,
    day_of_month,
    day_of_week,
    weekday_of,
)
from journal.util.lazy import dataclass

EXPRESSION_MAX = 256
"""Characters."""
RATE_MAX = 10**6
UNITS = {"minute": 60, "hour": 3600, "day": 86_400}
SHORT = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
GRAMMAR = "rate(5 minutes), cron(0 3 * * ? *), at(2030-01-31T03:00:00), or 0 3 * * *"

_CALL = re.compile(r"(rate|cron|at)\((.*)\)")
_RATE = re.compile(r"([1-9][0-9]{0,6}) +(minute|hour|day)(s?)")
_LOOSE_RATE = re.compile(r"\s*rate\( *([0-9]+) +(minute|hour|day)s? *\)\s*")
_AT = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d(:\d\d)?")


def normalized(text: str) -> str:
    """Correct ``rate(1 hours)`` and ``rate(5 minute)``: schedules and scaling take them, rules do not."""
    rate = _LOOSE_RATE.fullmatch(text)
    return f"rate({rate[1]} {rate[2]}{'' if rate[1] == '1' else 's'})" if rate else text


def times(text: str, zone: tzinfo = UTC, since: datetime | None = None) -> Times:
    """Return what an expression means. Raises ``ExpressionInvalid``.

    ``since``: from when ``rate`` counts, such as when the schedule was made.
    """
    text = text.strip()
    if len(text) > EXPRESSION_MAX:
        raise ExpressionInvalid(f"an expression has at most {EXPRESSION_MAX} characters, not {len(text)}")
    call = _CALL.fullmatch(text)
    if call is None:
        return _of_unix(SHORT.get(text, text), zone)
    kind, inside = call.groups()
    if kind == "cron":
        return _of_aws(inside, zone)
    if kind == "at":
        return _of_moment(inside, zone)
    found = _RATE.fullmatch(inside.strip())
    if found is None or (found[1] == "1") is bool(found[3]):
        raise ExpressionInvalid(f"rate({inside}) is invalid; example: rate(1 hour) or rate(5 minutes)")
    if int(found[1]) > RATE_MAX:
        raise ExpressionInvalid(f"rate({inside}): at most {RATE_MAX}")
    step = timedelta(seconds=int(found[1]) * UNITS[found[2]])
    return Rate(step, since or datetime(1970, 1, 1, tzinfo=UTC))


@dataclass(frozen=True, slots=True)
class Rate:
    step: timedelta
    since: datetime

    def after(self, moment: datetime) -> datetime | None:
        return self.since + ((moment - self.since) // self.step + 1) * self.step


@dataclass(frozen=True, slots=True)
class Once:
    at: datetime

    def after(self, moment: datetime) -> datetime | None:
        return self.at if moment < self.at else None


@dataclass(frozen=True, slots=True)
class Cron:
    minutes: Sequence[int]
    hours: Sequence[int]
    months: frozenset[int]
    years: frozenset[int] | None
    """None: all."""
    fits: Fits
    """Whether a day of these months does."""
    zone: tzinfo
    repeats: bool = False
    """Whether a time that comes twice is due twice."""
    makes_up: bool = False
    """Whether a time that does not exist is due at the next one that does."""

    def after(self, moment: datetime) -> datetime | None:
        found = (self._after(moment, fold) for fold in ((0, 1) if self.repeats else (0,)))
        return min(filter(None, found), default=None)

    def _after(self, moment: datetime, fold: int) -> datetime | None:
        """``fold``: which of a time that comes twice counts, the first (0) or the second."""
        offset = moment.astimezone(self.zone).replace(fold=fold).utcoffset() or timedelta()
        here = (moment.astimezone(UTC) + offset).replace(tzinfo=None)
        for day in self._days(here.date()):
            first = (here.hour, here.minute) if day == here.date() else (0, 0)
            for hour, minute in product([hour for hour in self.hours if hour >= first[0]], self.minutes):
                if (hour, minute) < first:
                    continue
                naive = datetime.combine(day, time(hour, minute, fold=fold))
                while (found := _existing(naive, self.zone)) is None and self.makes_up:
                    naive += timedelta(minutes=1)
                if found is not None and found > moment:
                    return found
        return None

    def _days(self, day: date) -> Iterator[date]:
        """Yield the days that do, from ``day`` on."""
        last = YEAR_MAX if self.years is None else max(self.years)
        while day.year <= last:
            if day.month not in self.months or (self.years is not None and day.year not in self.years):
                day = date(day.year + day.month // 12, day.month % 12 + 1, 1)
                continue
            if self.fits(day):
                yield day
            day += timedelta(days=1)


Times = Rate | Once | Cron
"""The moments at which something is due. ``after`` returns the first one after a moment that has a time zone;
None: there is none any more."""


def _existing(naive: datetime, zone: tzinfo) -> datetime | None:
    """Return the moment at which clocks show ``naive``, None where they never do."""
    moment = naive.replace(tzinfo=zone).astimezone(UTC)
    return moment if moment.astimezone(zone).replace(tzinfo=None) == naive else None


def _of_aws(text: str, zone: tzinfo) -> Cron:
    parts = text.split()
    if len(parts) != 6:
        what = "minutes, hours, day of month, month, day of week, year"
        raise ExpressionInvalid(f"cron({text}) has {len(parts)} fields, not 6: {what}")
    minutes, hours, day, month, weekday, year = parts
    if (day == "?") is (weekday == "?"):
        raise ExpressionInvalid(f"cron({text}): exactly one of day of month and day of week must be ?")
    return Cron(
        sorted(MINUTES.numbers(minutes)),
        sorted(HOURS.numbers(hours)),
        MONTH.numbers(month),
        None if year == "*" else YEAR.numbers(year),
        day_of_week(weekday) if day == "?" else day_of_month(day),
        zone,
    )


def _of_unix(text: str, zone: tzinfo) -> Cron:
    parts = text.split()
    if len(parts) != 5:
        raise ExpressionInvalid(f"{text[:80]!r} is invalid; example: {GRAMMAR}")
    minutes, hours, day, month, weekday = parts
    days = DAY.numbers(day)
    weekdays = frozenset(number % 7 + 1 for number in UNIX_WEEKDAY.numbers(weekday))

    def fits(one: date) -> bool:
        of_month, of_week = one.day in days, weekday_of(one) in weekdays
        # Unix: where both are given, either will do.
        both = day[0] != "*" and weekday[0] != "*"
        return of_month or of_week if both else of_month and of_week

    numbers = sorted(MINUTES.numbers(minutes)), sorted(HOURS.numbers(hours))
    is_fixed = "*" not in (minutes[0], hours[0])
    return Cron(*numbers, MONTH.numbers(month), None, fits, zone, repeats=not is_fixed, makes_up=is_fixed)


def _of_moment(text: str, zone: tzinfo) -> Once:
    if not _AT.fullmatch(text):
        raise ExpressionInvalid(f"at({text}) is invalid; example: at(2030-01-31T03:00:00)")
    try:
        naive = datetime.fromisoformat(text)
    except ValueError as error:
        raise ExpressionInvalid(f"at({text}): {error}") from None
    YEAR.number(text[:4])
    return Once(naive.replace(tzinfo=zone).astimezone(UTC))
