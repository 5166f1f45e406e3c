"""The checker of workload invariants accepts a valid history and detects each injected anomaly."""

from collections.abc import Callable
from typing import Any

import pytest

from synod.history.format import Change, Commit
from synod.history.invariants import ACCOUNTS, BALANCE, Invariants
from synod.history.model import encode

Written = dict[str, str | None]


def _capacity(cpu: int, *ports: int) -> str:
    return encode({"cpu": cpu, "ports": list(ports)})


def _task(cpu: int, *ports: int) -> str:
    return encode({"cpu": cpu, "ports": list(ports)})


def correct() -> list[Written]:
    return [
        {f"bank/{i}": str(BALANCE) for i in range(ACCOUNTS)},
        {"bank/0": "70", "bank/1": "130"},
        {"list/0/0": "a:1,"},
        {"list/0/0": "a:1,b:2,"},
        {"counter/0": encode({"a": 0, "b": 20})},
        {"capacity/0": _capacity(10)},
        {"capacity/0": _capacity(6, 9000), "task/0/x": _task(4, 9000)},
        {"capacity/0": _capacity(1, 9000, 9001), "task/0/y": _task(5, 9001)},
        {"capacity/0": _capacity(5, 9001), "task/0/x": None},
        {"elsewhere": "anything"},
        {"guarded/by": "10"},
        {"guarded/by": "12", "guarded/line/b": None},
        {"queue/item/1": "x:1", "queue/item/2": "x:2"},
        {"queue/taken/1": ""},
        {"queue/taken/1": None},
        {"queue/taken/1": ""},
        {"queue/taken/1": None, "queue/item/1": None, "queue/done": "x:1"},
        {"tally/all": encode({})},
        {"tally/all": encode({"count": 1})},
        {"tally/got": "1"},
    ]


def fold(written: list[Written]) -> Invariants:
    return Invariants().fold(
        Commit(revision, "c", revision, "who", tuple(Change(*item) for item in changes.items()))
        for revision, changes in enumerate(written, 1)
    )


def test_workload_invariant_checker_accepts_a_correct_history() -> None:
    invariants = fold(correct())
    assert invariants.violations == []
    assert invariants.judged >= 9


def money_lost(written: list[Written]) -> None:
    written[1] = {"bank/0": "70"}


def overdrawn(written: list[Written]) -> None:
    written[1] = {"bank/0": "-10", "bank/1": str(2 * BALANCE + 10)}


def appended_twice(written: list[Written]) -> None:
    written.insert(4, {"list/0/0": "a:1,b:2,b:2,"})


def append_lost(written: list[Written]) -> None:
    written.insert(4, {"list/0/0": "a:1,c:3,"})


def reordered(written: list[Written]) -> None:
    written.insert(4, {"list/0/0": "b:2,a:1,c:3,"})


def over_the_bound(written: list[Written]) -> None:
    written.append({"counter/0": encode({"a": 21})})


def oversubscribed(written: list[Written]) -> None:
    written[7] = {"capacity/0": _capacity(-1, 9000, 9001), "task/0/y": _task(7, 9001)}


def claim_without_task(written: list[Written]) -> None:
    written[7] = {"capacity/0": _capacity(1, 9000)}


def port_twice(written: list[Written]) -> None:
    written[7] = {"capacity/0": _capacity(1, 9000), "task/0/y": _task(5, 9000)}


def written_by_a_former_holder(written: list[Written]) -> None:
    written.append({"guarded/by": "11"})


def handed_out_twice(written: list[Written]) -> None:
    written.insert(14, {"queue/taken/1": ""})


def done_twice(written: list[Written]) -> None:
    written.insert(17, {"queue/done": "x:1"})


def item_lost(written: list[Written]) -> None:
    written.append({"queue/item/2": None})


def item_doubled(written: list[Written]) -> None:
    written.append({"queue/item/3": "x:1"})


def counted_twice(written: list[Written]) -> None:
    written.append({"tally/all": encode({"count": 3})})


def counted_to_the_same(written: list[Written]) -> None:
    written.append({"tally/got": "1"})


@pytest.mark.parametrize(
    ("fault", "words"),
    [
        (money_lost, "total 470, expected 500"),
        (overdrawn, "the accounts hold"),
        (appended_twice, "is appended a second time"),
        (append_lost, "not a single append"),
        (reordered, "not a single append"),
        (over_the_bound, "outside 0 to 20"),
        (oversubscribed, "-1 left and 11 claimed of 10"),
        (claim_without_task, "1 left and 4 claimed of 10"),
        (port_twice, "ports [9000] taken, [9000, 9000] claimed"),
        (written_by_a_former_holder, "holder 11 of the lock wrote after holder 12"),
        (handed_out_twice, "taken while another consumer holds it"),
        (done_twice, "items [] left the queue, and ['x:1'] were done"),
        (item_lost, "items ['x:2'] left the queue, and [] were done"),
        (item_doubled, "item x:1 is in the queue a second time"),
        (counted_twice, "the count went from 1 to 3"),
        (counted_to_the_same, "two clients got the count 1"),
    ],
)
def test_injected_invariant_violation_is_detected(fault: Callable[[list[Written]], Any], words: str) -> None:
    written = correct()
    fault(written)
    violations = fold(written).violations
    assert any(words in violation for violation in violations), violations
