"""Lines that belong to one log event."""

import random
import re

import pytest

from agent.logs.lines import LINE_BYTES_MAX, Line
from agent.logs.multiline import DATETIME, OPEN_MS, PATTERN, Joiner, pattern_of
from cluster.query.automaton import PatternInvalid
from cluster.query.pattern import Pattern
from cluster.query.search import Search
from tests.harness.sets import long


def joiner(**options: str) -> Joiner:
    pattern = pattern_of(options)
    assert pattern is not None
    return Joiner(pattern)


def events(join: Joiner, *texts: str, apart_ms: int = 0) -> list[str]:
    lines = [Line(at, at + 1, at * apart_ms, text.encode()) for at, text in enumerate(texts)]
    complete, held = join.join(None, lines)
    return [line.data.decode() for line in (*complete, Line(*held))]


@pytest.mark.parametrize(
    ("option", "value", "start", "other"),
    [
        (PATTERN, "^INFO", "INFO x", " INFO"),
        (PATTERN, "ERROR", "12:00 ERROR x", "error"),
        (PATTERN, "^{", "{", " {"),
        (PATTERN, "^[[:digit:]]{2}", "12", "d]]"),
        (PATTERN, r"^(?P<level>\w+):$", "INFO:", "INFO: "),
        (DATETIME, r"\[%b %d, %Y %H:%M:%S\]", "[May 01, 2017 19:00:01] A", "[May 41, 2017 19:00:01]"),
        (
            DATETIME,
            "%Y-%m-%dT%H:%M:%S%L%z",
            "at 2026-01-31T23:59:00.123+0100",
            "2026-13-01T00:00:00.123+0100",
        ),
    ],
)
def test_a_line_with_the_pattern_begins_an_event(option: str, value: str, start: str, other: str) -> None:
    found = events(joiner(**{option: value}), other, start, other, "", start)
    assert found == [other, f"{start}\n{other}\n", start]


def test_the_datetime_format_takes_precedence() -> None:
    assert events(joiner(**{PATTERN: "^a", DATETIME: "^%Y"}), "2026", "a") == ["2026\na"]


def test_an_event_is_bounded_in_size_and_time() -> None:
    half = "x" * (LINE_BYTES_MAX // 2 - 1)
    assert events(joiner(**{PATTERN: "^a"}), half, half, half) == [f"{half}\n{half}", half]
    assert events(joiner(**{PATTERN: "^a"}), "1", "2", "3", apart_ms=OPEN_MS // 2) == ["1\n2", "3"]


def test_a_costly_pattern_stops_joining_and_loses_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.logs.multiline.STEPS_MAX", 50_000)
    rng, join = random.Random(1), joiner(**{PATTERN: "a[ab]{500}c"})
    texts = ["".join(rng.choices("ab", k=4000)) for _ in range(20)]
    assert events(join, *texts) == texts and join.gave_up


@pytest.mark.parametrize("options", [{PATTERN: "(a"}, {PATTERN: r"(a)\1"}, {DATETIME: "%Q"}, {DATETIME: "%"}])
def test_what_cannot_be_applied_is_refused_by_name(options: dict[str, str]) -> None:
    with pytest.raises(PatternInvalid, match=f"^{next(iter(options))} is invalid"):
        pattern_of(options)


@pytest.mark.parametrize("count", [250, long(1000)])
def test_a_search_finds_what_python_finds(count) -> None:
    rng, atoms = (
        random.Random(7),
        ["a", "b", ".", "[ab]", "(a|bc)", "a*", "b+", "(ab)?", "^", "$", "|", "c{2}"],
    )
    for _ in range(count):
        text = "".join(rng.choices(atoms, k=rng.randrange(1, 5)))
        search = Search(Pattern(text), 10**6)
        for _ in range(15):
            value = "".join(rng.choices("abc", k=rng.randrange(6)))
            assert search.finds(value) is bool(re.search(text, value)), (text, value)


@pytest.mark.parametrize("count", [1000, long(5000)])
def test_any_option_is_applied_or_refused(count) -> None:
    rng, signs = random.Random(2), [*"\\[]{}()<>?P:%Ya1,^|*-", "[:digit:]", "(?P<a>", "²"]
    for _ in range(count):
        options = {rng.choice([PATTERN, DATETIME]): "".join(rng.choices(signs, k=rng.randrange(1, 8)))}
        try:
            join = joiner(**options)
        except PatternInvalid:
            continue
        assert "\n".join(events(join, "a1", "{")) == "a1\n{"
