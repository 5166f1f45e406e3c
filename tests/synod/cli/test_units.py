"""Every option that takes a duration or a size has the grammar of job files."""

import random
import re
import time
from contextlib import suppress

import click
import pytest

from synod.cli.options import Duration, Size, parse_since
from synod.jobs import values
from tests.harness.sets import in_ci
from tests.support.commands import parameters, parsed

TIMES = re.compile(
    r"_m?s\b|second|minute|hour|days|timeout|interval|period|ttl|deadline|duration|how l(ong|ate)|time\b"
)
SIZES = re.compile(r"bytes|[kmg]ib|size|memory|disk space")
OTHERS = {
    *("limits", "guaranteed"),  # these have a unit for each name
    *("size", "second", "revisions", "log_slots_retained", "timezone", "join_token", "service", "strategy"),
    *("maximum", "requests", "unit", "user_requests_per_s", "retain_revisions", "reserve_for", "keep_daily"),
}
"""Parameters that only read like one."""


def test_whatever_reads_like_a_duration_or_a_size_has_its_type():
    wrong = []
    for path, parameter in parameters():
        words = f"{parameter.opts} {parameter.name} {parameter.metavar} {getattr(parameter, 'help', '')}"
        words = words.lower().replace("runtime", "")
        if getattr(parameter, "is_flag", False) or parameter.name in OTHERS or parameter.metavar == "PERCENT":
            continue
        is_shared = isinstance(parameter.type, Duration | Size) or parameter.type.name == "parse_since"
        if bool(TIMES.search(words) or SIZES.search(words)) != is_shared:
            wrong.append((path, parameter.name))
    assert not wrong


@pytest.mark.parametrize(
    ("line", "name", "texts", "expected"),
    [
        ("service autoscale web --scale-in-after", "scale_in_after_s", "3600 1h 59m60", 3600),
        ("service update web --drain-timeout", "drain_timeout", "90 90s 1m30 1m30s 1.5min", 90),
        ("pool create x --idle", "idle_s", "0.5 500ms", 0.5),
        ("get k --timeout", "timeout_s", "1e3 1_000 +1000 16m40s", 1000.0),
        ("get k --timeout", "timeout_s", "inf 1e10", 1e9),
        ("lease grant", "ttl", "120 2m", 120.0),
        ("machine backup --hours", "every_s", "0.1 6m", 360.0),
        ("retention set --hours", "hours", "48 2d", 48.0),
        ("machine token --minutes", "minutes", "90 1h30m", 90.0),
        ("node --node 1 --dir d --cluster c --election-timeout-ms", "election_timeout_ms", "350 .35s", 350),
        ("agent --keep-logs-days", "keep_logs_days", "2 48h", 2),
        ("agent --sample-every", "sample_every_s", "1 1s", 1),
        ("agent --keep-logs-mib", "kept_logs_bytes_max", "1024 1G 1gib", 1 << 30),
        ("agent --memory", "memory", "1126 1.1G", 1126),
        ("run x --memory", "memory", "1126 1126.4 1.1G", 1126),
        ("run x --limit", "limits", "timeout=120 timeout=2m", {"timeout": 120}),
        ("run x --limit", "limits", "output=2048 output=2K", {"output": 2048}),
        ("run x --limit", "limits", "scratch=1024 scratch=1G", {"scratch": 1024}),
    ],
)
def test_a_bare_number_is_in_the_options_unit(line, name, texts, expected):
    for text in texts.split():
        assert repr(parsed(f"{line} {text}")[name]) == repr(expected), text


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("agent --keep-logs-days 1h", "in whole days"),
        ("agent --keep-logs-days inf", "in whole days"),
        ("agent --keep-logs-mib 1K", "expected MiB, and '1K' rounds to 0"),
        ("retention set --hours 6M", "minutes or months"),
        ("run x --limit time=1m", "only timeout, .* take a unit"),
        ("agent --memory 1.5", "expected MiB"),
        ("agent --lease-ttl 2h", "7200.0 is not in the range"),
        ("agent --lease-ttl 1h30", "expected a duration"),
        ("logs --since 2026", "expected a duration"),
    ],
)
def test_what_could_be_misread_is_refused(line, why):
    with pytest.raises(click.BadParameter, match=why):
        parsed(line)


def test_an_endless_timeout_reaches_the_nodes(synod, here):
    done = synod("status", "--timeout", "inf")
    assert done.code == 0 and "unreachable" not in done.out, done


def test_options_read_what_job_files_read(monkeypatch):
    monkeypatch.setattr(time, "time", lambda: 1e9)
    rng = random.Random(1)
    for _ in range(300):
        text = "".join(f"{rng.randrange(99) / 2}{unit}" for unit in rng.sample(["d", "H ", " min", "s"], 2))
        assert Duration(0)(text) == values.duration(text, "") == 1e9 - parse_since(text) / 1000
        text = f"{rng.randrange(1, 999)}{rng.choice(['', 'm', 'Gi', ' GB', 'T'])}"
        assert Size(1)(text) == values.mib(text, "")


@pytest.mark.parametrize("count", in_ci(1, [300, 1_000]))
def test_any_text_is_read_or_refused(count):
    types = {repr(p.type): p.type for _, p in parameters() if isinstance(p.type, Duration | Size)}
    pieces = [*"0159.smhdgGkbe-+_ \n\0²٣\ud800", "ms", "ib", "inf", "nan", "9" * 12, "9" * 400, "9" * 5_000]
    rng = random.Random(2)
    for _ in range(count):
        text = "".join(rng.choices(pieces, k=rng.randrange(5)))
        for read in (*types.values(), parse_since):
            with suppress(click.BadParameter):
                assert read(text) >= 0, text
