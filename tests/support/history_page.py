"""Checks a history with the independent checker written from docs/reference/history-format.md alone."""

import json
from pathlib import Path
from typing import Any

from tests.synod.chaos.small_checker import SmallChecker, check_invariants

Event = dict[str, Any]


def assert_small_checker_agrees(history: Path, folder: Path) -> None:
    """Assert that a history recorded by ``make chaos`` passes, and fails with each injected anomaly."""
    judge = SmallChecker([history])
    assert not judge.wrong
    assert judge.judged["reads"] > 100
    assert judge.judged["terms"] > 5
    assert {"rejected: read", "rejected: expect", "rejected: bounds", "rejected: set"} <= judge.judged.keys()
    assert not check_invariants(judge.commits[revision] for revision in sorted(judge.commits))
    for plant, words in PLANTED.items():
        events = [json.loads(line) for line in history.read_text().splitlines()]
        plant(events)
        spoiled = folder / f"{plant.__name__}.jsonl"
        spoiled.write_text("".join(json.dumps(event) + "\n" for event in events))
        assert words in " ".join(SmallChecker([spoiled]).wrong), plant.__name__


def a_stale_read(events: list[Event]) -> None:
    """The last linearizable get returns revision 1."""
    gets = [
        event
        for event in events
        if event["event"] == "invoke" and event["kind"] == "get" and event["consistency"] == "linearizable"
    ]
    answers = {(event["client"], event["op"]): event for event in events if event["event"] == "complete"}
    answers[gets[-1]["client"], gets[-1]["op"]]["revision"] = 1


def a_lost_offer(events: list[Event]) -> None:
    """An offer is acknowledged at a revision at which it was not committed."""
    next(event for event in events if "accepted" in event)["accepted"] += 1


def a_condition_that_did_not_hold(events: list[Event]) -> None:
    """An offer was accepted although its ``expect`` condition did not hold."""
    accepted = {(event["client"], event["op"]) for event in events if "accepted" in event}
    offers = (event for event in events if event.get("expect") and (event["client"], event["op"]) in accepted)
    next(offers)["expect"][0][1] += 1


PLANTED = {
    a_stale_read: "read revision 1, after",
    a_lost_offer: "was accepted at",
    a_condition_that_did_not_hold: "was accepted in spite of ('expect'",
}
