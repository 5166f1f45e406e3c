"""Base first, then by weight; and what ECS refuses."""

import random
from collections import Counter

import pytest

from cluster.fit import strategies
from cluster.fit.strategies import Item, Strategy, problem


def items(*given: tuple[str, int, int]) -> tuple[Item, ...]:
    return tuple(Item(capacity_provider=name, weight=weight, base=base) for name, weight, base in given)


def one_by_one(strategy: Strategy, placed: Counter[str], count: int, full: set[str]) -> list[str]:
    chosen: list[str] = []
    for _ in range(count):
        chosen += [pool for pool in strategy.in_order(placed + Counter(chosen)) if pool not in full][:1]
    return chosen


def test_the_base_is_filled_first_and_the_rest_goes_by_weight() -> None:
    strategy = Strategy(items(("a", 3, 0), ("b", 1, 2), ("c", 0, 0)))
    assert "".join(one_by_one(strategy, Counter(), 10, set())) == "bbaaabaaab"
    assert strategy.in_order({"a": 100, "b": 100}) == ["a", "b", "c"]


def test_shares_are_what_placing_one_by_one_comes_to() -> None:
    rng = random.Random(32)
    for _ in range(300):
        names = "abcd"[: rng.randint(1, 4)]
        strategy = Strategy(items(*((it, rng.choice((0, 1, 2, 7)), rng.choice((0, 0, 5))) for it in names)))
        placed = Counter({name: rng.choice((0, 1, 9)) for name in "abcdx"})
        count, full = rng.randrange(30), set(rng.sample("abcd", rng.randrange(3)))
        assert strategy.shares(placed, count, full) == Counter(one_by_one(strategy, placed, count, full))
    assert Strategy(items(("a", 1, 4), ("b", 2, 0))).shares({}, 100_000) == {"a": 33_336, "b": 66_664}


@pytest.mark.parametrize(
    ("given", "why"),
    [
        ([("a", 0, 0)], None),
        ([("FARGATE", 0, 1), ("FARGATE_SPOT", 1, 0)], None),
        ([("a", 0, 1), ("b", 0, 0)], "needs a weight above 0"),
        ([("a", 1, 1), ("b", 1, 1)], "only one capacity provider can have a base"),
        ([("a", 1, 0), ("a", 1, 0)], "a is named twice"),
        ([("a", 1_001, 0)], "the weight of a: expected 0 to 1000, got 1001"),
        ([("a", 1, -1)], "the base of a: expected 0 to 100000, got -1"),
        ([("a", 1, 0), ("FARGATE", 1, 0)], "cannot be combined"),
        ([(f"p{n}", 1, 0) for n in range(21)], "at most 20"),
    ],
)
def test_what_ecs_refuses(given: list[tuple[str, int, int]], why: str | None) -> None:
    found = problem(items(*given))
    assert found is None if why is None else why in (found or "")


def test_large_weights_are_not_dealt_task_by_task(monkeypatch):
    asked = []
    monkeypatch.setattr(
        strategies, "_turn", lambda *given, real=strategies._turn: asked.append(1) or real(*given)
    )
    strategy = strategies.Strategy(strategies.read_items(["a:1000", "b:1000"]))
    assert strategy.shares({}, 1_999) == {"a": 1_000, "b": 999} and len(asked) <= 4
