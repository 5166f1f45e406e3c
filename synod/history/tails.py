"""Checks of a single tail: no gaps, reordering or duplicates; a filtered tail must match the commit log."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import NamedTuple

from synod.history.format import Commit, Operation, TailRequest
from synod.history.report import Rule


class TailAnomaly(NamedTuple):
    """The first anomaly in a tail."""

    time: int
    rule: Rule
    text: str
    expected: int
    """The revision that should have been delivered."""


def sequence_anomaly(operation: Operation, asked: TailRequest) -> tuple[int, TailAnomaly | None]:
    """Return the tail's last revision and its first gap, duplicate or reordering, if any."""
    end = asked.after
    for message in operation.messages:
        if message.first != end + 1:
            return end, _classify_anomaly(message.time, operation, end, message.first)
        previous = end
        for commit in message.commits:
            revision = commit.revision
            skipped = not asked.is_filtered and revision != previous + 1
            if revision <= previous or revision > message.last or skipped:
                return message.last, _classify_anomaly(message.time, operation, previous, revision)
            previous = revision
        if not asked.is_filtered and previous != message.last:
            return message.last, _classify_anomaly(message.time, operation, previous, message.last + 1)
        end = max(end, message.last)
    return end, None


def _classify_anomaly(time: int, operation: Operation, previous: int, got: int) -> TailAnomaly:
    delivered = [commit.revision for message in operation.messages for commit in message.commits]
    if got <= previous and delivered.count(got) > 1:
        rule, text = Rule.TAIL_DOUBLED, f"revision {got} is delivered twice"
    elif got <= previous:
        rule, text = Rule.TAIL_ORDER, f"revision {got} is delivered after revision {previous}"
    elif previous + 1 in delivered:
        rule, text = Rule.TAIL_ORDER, f"revision {got} is delivered before revision {previous + 1}"
    else:
        missing = f"{previous + 1}" if got == previous + 2 else f"{previous + 1} to {got - 1}"
        rule, text = Rule.TAIL_GAP, f"revision {missing} is missing"
    return TailAnomaly(time, rule, text, previous + 1)


def filter_anomaly(
    operation: Operation, commits: Mapping[int, Commit], is_in_gap: Callable[[int], bool]
) -> TailAnomaly | None:
    """Return the first difference between a filtered tail and the commits that match its filter."""
    asked = operation.asked
    if not isinstance(asked, TailRequest) or not asked.is_filtered:
        return None
    for message in operation.messages:
        expected = {
            revision: filtered
            for revision in range(message.first, message.last + 1)
            if revision in commits and (filtered := _filtered(commits[revision], asked)) is not None
        }
        got = {commit.revision: commit for commit in message.commits if not is_in_gap(commit.revision)}
        if got != expected:
            wrong = min(r for r in got.keys() | expected.keys() if got.get(r) != expected.get(r))
            about = [*asked.prefixes, *(f"exactly {key}" for key in asked.keys)]
            text = f"prefixes {about}: revision {wrong} differs from the commit log"
            return TailAnomaly(message.time, Rule.TAIL_FILTER, text, wrong)
    return None


def _filtered(commit: Commit, asked: TailRequest) -> Commit | None:
    changes = tuple(change for change in commit.changes if asked.covers(change.key))
    return replace(commit, changes=changes) if changes else None
