"""The fields of cron expressions: which numbers each one allows. PURE.

``cron(minutes hours day-of-month month day-of-week year)`` as AWS writes it, and the five fields of Unix.
"""

import calendar
import re
from collections.abc import Callable, Mapping, Sequence
from datetime import date

from journal.util.lazy import dataclass

MONTHS = {name.upper(): number for number, name in enumerate(calendar.month_abbr) if name}
DAYS = {name: number for number, name in enumerate(("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"), 1)}
YEAR_MIN, YEAR_MAX = 1970, 2199

Fits = Callable[[date], bool]


class ExpressionInvalid(ValueError):
    """An expression that says no times. The text names the place."""


@dataclass(frozen=True, slots=True)
class Field:
    """What a field may hold."""

    name: str
    first: int
    last: int
    names: Mapping[str, int]

    def numbers(self, text: str) -> frozenset[int]:
        """Return the numbers that ``text`` allows. Raises ``ExpressionInvalid``."""
        return frozenset(number for part in text.split(",") for number in self._part(part))

    def _part(self, text: str) -> Sequence[int]:
        span, slash, step = text.partition("/")
        if slash and not (step.isascii() and step.isdecimal() and 0 < int(step) <= self.last):
            raise self.invalid(f"{step!r} is not a step")
        if span == "*":
            first, last = self.first, self.last
        elif "-" in span:
            low, _, high = span.partition("-")
            first, last = self.number(low), self.number(high)
        else:
            first = self.number(span)
            last = self.last if slash else first
        by = int(step) if slash else 1
        if first <= last:
            return range(first, last + 1, by)
        size = self.last - self.first + 1  # it wraps: 22-2
        return [(at - self.first) % size + self.first for at in range(first, last + size + 1, by)]

    def number(self, text: str) -> int:
        if text.upper() in self.names:
            return self.names[text.upper()]
        if not (text.isascii() and text.isdecimal() and self.first <= int(text) <= self.last):
            known = f", or {next(iter(self.names))} to {list(self.names)[-1]}" if self.names else ""
            raise self.invalid(f"{text!r} is not {self.first} to {self.last}{known}")
        return int(text)

    def invalid(self, why: str) -> ExpressionInvalid:
        return ExpressionInvalid(f"{self.name}: {why}")


MINUTES = Field("minutes", 0, 59, {})
HOURS = Field("hours", 0, 23, {})
DAY = Field("day of month", 1, 31, {})
MONTH = Field("month", 1, 12, MONTHS)
WEEKDAY = Field("day of week", 1, 7, DAYS)
YEAR = Field("year", YEAR_MIN, YEAR_MAX, {})
UNIX_WEEKDAY = Field("day of week", 0, 7, {name: number - 1 for name, number in DAYS.items()})
"""0 and 7 are Sunday."""

_NEAREST = re.compile(r"([0-9]{1,2})W", re.IGNORECASE)


def weekday_of(day: date) -> int:
    """Return the day of the week, 1 for Sunday."""
    return day.isoweekday() % 7 + 1


def last_day(day: date) -> int:
    """Return the last day of a day's month."""
    return calendar.monthrange(day.year, day.month)[1]


def day_of_month(text: str) -> Fits:
    """Return which days fit AWS's third field: with L the last one, with 3W the weekday nearest the 3rd, and
    with LW the last weekday. Raises ``ExpressionInvalid``."""
    if text.upper() == "L":
        return lambda day: day.day == last_day(day)
    if text.upper() == "LW":
        return lambda day: day.day == _nearest_weekday(day, last_day(day))
    if nearest := _NEAREST.fullmatch(text):
        wanted = DAY.number(nearest[1])
        return lambda day: wanted <= last_day(day) and day.day == _nearest_weekday(day, wanted)
    numbers = DAY.numbers(text)
    return lambda day: day.day in numbers


def day_of_week(text: str) -> Fits:
    """Return which days fit AWS's fifth field: 6L is the last Friday, 3#2 the second Tuesday, L Saturday.
    Raises ``ExpressionInvalid``."""
    if text.upper() == "L":
        return lambda day: weekday_of(day) == WEEKDAY.last
    if text[-1:].upper() == "L":
        wanted = WEEKDAY.number(text[:-1])
        return lambda day: weekday_of(day) == wanted and day.day > last_day(day) - 7
    if "#" in text:
        name, _, count = text.partition("#")
        if count not in ("1", "2", "3", "4", "5"):
            raise WEEKDAY.invalid(f"{text!r}: expected 1 to 5 after #")
        wanted, nth = WEEKDAY.number(name), int(count)
        return lambda day: weekday_of(day) == wanted and (day.day - 1) // 7 + 1 == nth
    numbers = WEEKDAY.numbers(text)
    return lambda day: weekday_of(day) in numbers


def _nearest_weekday(day: date, wanted: int) -> int:
    """Return the weekday nearest to a day of a month, which stays within the month."""
    weekday = weekday_of(day.replace(day=wanted))
    if weekday == DAYS["SAT"]:
        return wanted - 1 if wanted > 1 else wanted + 2
    if weekday == DAYS["SUN"]:
        return wanted + 1 if wanted < last_day(day) else wanted - 2
    return wanted
