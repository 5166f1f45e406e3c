"""When schedules are due, against clocks that are read minute by minute."""

import calendar
import random
from datetime import UTC, date, datetime, timedelta
from itertools import accumulate
from zoneinfo import ZoneInfo

import pytest

from cluster.syntax.cron_fields import ExpressionInvalid
from cluster.syntax.schedules import times
from tests.harness.sets import long

BERLIN = ZoneInfo("Europe/Berlin")
NAMES = ("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT")


def at(text, zone=UTC):
    return datetime.fromisoformat(text).replace(tzinfo=zone).astimezone(UTC)


def first(expression, after, count=3, zone=UTC):
    found, moment = [], at(after, zone)
    for _ in range(count):
        moment = times(expression, zone).after(moment)
        if moment is None:
            break
        found.append(moment.astimezone(zone).strftime("%Y-%m-%d %H:%M"))
    return found


@pytest.mark.parametrize(
    ("expression", "after", "expected"),
    [
        ("cron(0 10 * * ? *)", "2026-12-20 10:00", ["2026-12-21 10:00", "2026-12-22 10:00"]),
        ("cron(0 18 ? * MON-FRI *)", "2026-12-18 18:00", ["2026-12-21 18:00", "2026-12-22 18:00"]),
        ("cron(0/5 8-17 ? * MON-FRI *)", "2026-12-18 17:50", ["2026-12-18 17:55", "2026-12-21 08:00"]),
        ("cron(15 10 ? * 6L 2026-2027)", "2026-12-01 00:00", ["2026-12-25 10:15", "2027-01-29 10:15"]),
        ("cron(15 10 ? * 6L 2019-2022)", "2022-12-30 10:15", []),
        ("cron(0 0 L * ? *)", "2028-01-31 12:00", ["2028-02-29 00:00", "2028-03-31 00:00"]),
        ("cron(0 0 ? * 3#2 *)", "2026-12-20 00:00", ["2027-01-12 00:00", "2027-02-09 00:00"]),
        ("cron(0 0 1W * ? *)", "2026-07-30 00:00", ["2026-08-03 00:00", "2026-09-01 00:00"]),
        ("cron(0 0 31W * ? *)", "2026-05-01 00:00", ["2026-05-29 00:00", "2026-07-31 00:00"]),
        ("cron(1/10 20-2 * * ? *)", "2026-12-20 02:45", ["2026-12-20 02:51", "2026-12-20 20:01"]),
        ("cron(0 0 29 2 ? *)", "2096-03-01 00:00", ["2104-02-29 00:00"]),
        ("0 3 * * 1", "2026-12-20 03:00", ["2026-12-21 03:00", "2026-12-28 03:00"]),
        ("0 0 13 * 5", "2026-12-11 00:00", ["2026-12-13 00:00", "2026-12-18 00:00"]),
        ("@hourly", "2026-12-20 03:00", ["2026-12-20 04:00", "2026-12-20 05:00"]),
        ("at(2027-01-31T03:00:00)", "2026-12-20 03:00", ["2027-01-31 03:00"]),
        ("at(2027-01-31T03:00:00)", "2027-01-31 03:00", []),
    ],
)
def test_expressions_mean_what_aws_and_unix_say(expression, after, expected):
    assert first(expression, after, max(len(expected), 1)) == expected


def test_clocks_that_change_lose_and_double_nothing():
    zone = {"zone": BERLIN}
    # On 2027-03-28 clocks go from 02:00 to 03:00, on 2027-10-31 from 03:00 back to 02:00.
    assert first("cron(30 2 * * ? *)", "2027-03-27 03:00", **zone) == [
        "2027-03-29 02:30",
        "2027-03-30 02:30",
        "2027-03-31 02:30",
    ]
    fall = times("cron(30 2 * * ? *)", BERLIN)
    once = fall.after(at("2027-10-31 00:00", BERLIN))
    assert once == at("2027-10-31 00:30")
    assert fall.after(once) == at("2027-11-01 01:30")


def test_a_rate_counts_from_its_beginning():
    since = at("2026-12-20 10:07")
    hourly = times("rate(1 hour)", since=since)
    assert hourly.after(since) == at("2026-12-20 11:07")
    assert hourly.after(at("2026-12-25 11:06")) == at("2026-12-25 11:07")


@pytest.mark.parametrize(
    ("expression", "named"),
    [
        ("rate(1 hours)", r"rate\(1 hours\)"),
        ("rate(0 minutes)", r"rate\(0"),
        ("cron(0 25 * * ? *)", "hours: '25' is not 0 to 23"),
        ("cron(0 0 * * * *)", "exactly one of"),
        ("cron(0 0 ? * ? *)", "exactly one of"),
        ("cron(0 0 * * ?)", "has 5 fields, not 6"),
        ("cron(0 0 * FOO ? *)", "month: 'FOO' is not 1 to 12, or JAN to DEC"),
        ("cron(0 0 ? * 3#6 *)", "after #"),
        ("cron(0/0 0 * * ? *)", "minutes: '0' is not a step"),
        ("cron(0 0 32W * ? *)", "day of month: '32'"),
        ("at(2026-02-30T00:00:00)", "at"),
        ("at(tomorrow)", "is invalid; example"),
        ("at(0001-01-01T00:00:00)", "year: '0001'"),
        ("0 00000000199 * * *", "hours"),
        ("every day", "is invalid; example"),
        ("0 3 * *", "is invalid; example"),
        ("61 3 * * *", "minutes: '61'"),
        ("0 " * 200, "at most 256"),
        ("cron(0 ² * * ? *)", "hours"),
    ],
)
def test_what_makes_no_sense_is_refused_with_the_place(expression, named):
    with pytest.raises(ExpressionInvalid, match=named):
        times(expression)


def drawn(rng):
    """Return an expression, and a slow and plain way to tell whether a local time fits it."""
    minutes = rng.sample(range(60), 3)
    hours = sorted(rng.sample(range(24), rng.choice((1, 2, 24))))
    months = rng.sample(range(1, 13), rng.choice((2, 12)))
    if rng.random() < 0.5:
        days, weekday = rng.sample(range(1, 32), 6), None
        fields = f"{','.join(map(str, days))} {','.join(map(str, months))} ?"
    else:
        days, weekday = None, rng.randrange(7)
        form = rng.choice(("plain", "last", "second"))
        shown = {"plain": NAMES[weekday], "last": f"{weekday + 1}L", "second": f"{weekday + 1}#2"}[form]
        fields = f"? {','.join(map(str, months))} {shown}"

    def fits(local):
        if local.minute not in minutes or local.hour not in hours or local.month not in months:
            return False
        if days is not None:
            return local.day in days
        length = calendar.monthrange(local.year, local.month)[1]
        same = [
            day
            for day in range(1, length + 1)
            if date(local.year, local.month, day).isoweekday() % 7 == weekday
        ]
        return local.day in {"plain": same, "last": same[-1:], "second": same[1:2]}[form]

    return f"cron({','.join(map(str, minutes))} {','.join(map(str, hours))} {fields} *)", fits


@pytest.mark.parametrize("zone", ["Europe/Berlin", long("America/New_York"), "Australia/Lord_Howe"])
def test_each_due_minute_is_found_and_no_other(zone):
    here, rng = ZoneInfo(zone), random.Random(zone)
    for change in ((3, 8), (3, 25), (9, 30), (10, 29)):  # clocks change within 12 days of one of these
        expression, fits = drawn(rng)
        start = datetime(2027, *change, tzinfo=UTC)
        expected, seen = [], set()
        for moment in accumulate([start, *[timedelta(minutes=1)] * (12 * 1440 - 1)]):
            local = moment.astimezone(here)
            if fits(local) and local.replace(tzinfo=None) not in seen:
                expected.append(moment)
                seen.add(local.replace(tzinfo=None))
        found, at_ = [], start - timedelta(minutes=1)
        due = times(expression, here)
        while (at_ := due.after(at_)) is not None and at_ < start + timedelta(days=12):
            found.append(at_)
        assert found == expected, expression


def test_five_fields_meet_a_change_of_the_clocks_as_vixie_cron_does():
    assert first("15,30 2 * * *", "2027-03-27 12:00", 2, BERLIN) == ["2027-03-28 03:00", "2027-03-29 02:15"]
    assert first("30 2 * * *", "2027-10-30 12:00", 2, BERLIN) == ["2027-10-31 02:30", "2027-11-01 02:30"]
    for night in ("2027-03-27 22:00", "2027-10-30 22:00"):
        moments = [at(night) + timedelta(minutes=20 * step) for step in range(20)]
        assert [times("*/20 * * * *", BERLIN).after(moment) for moment in moments[:-1]] == moments[1:]


def test_any_text_is_refused_or_has_a_next_time():
    rng, now, refused = random.Random(5), at("2198-06-01 00:00"), 0
    pieces = [*"0123456789*?/-,#LW ()²", "", "MON", "000000000", "9999"]
    for _ in range(3_000):
        text = rng.choice(
            (
                "cron(1/5 2-4 3W * ? *)",
                "cron(0 0 ? 1 3#2 2199)",
                "*/5 1 * * 0",
                "rate(2 days)",
                "at(2199-12-31T23:00:00)",
            )
        )
        place = rng.randrange(len(text))
        text = (
            text[:place]
            + "".join(rng.choices(pieces, k=rng.choice((1, 1, 2))))
            + text[place + rng.randrange(3) :]
        )
        try:
            found = times(text, BERLIN).after(now)
        except ExpressionInvalid:
            refused += 1
        else:
            assert found is None or found > now, text
    assert 100 < refused < 2_900
