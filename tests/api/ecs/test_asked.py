"""What a record cannot say of what was sent is put back, wherever it is."""

import random
from typing import Any

import pytest

from synod.api.ecs.asked import as_asked, difference
from tests.harness.sets import in_ci

EMPTY: tuple[Any, ...] = ("", [], {})


def tree(rng: random.Random, depth: int = 0) -> dict[str, Any]:
    """Return what somebody sends: texts, numbers, what is empty, structures, and lists of them."""
    found: dict[str, Any] = {}
    for name in rng.sample("abcdefgh", rng.randrange(1, 5)):
        match rng.randrange(4) if depth < 3 else 0:
            case 0:
                found[name] = rng.choice([1, "x", False, *EMPTY])
            case 1:
                found[name] = tree(rng, depth + 1)
            case 2:
                found[name] = [tree(rng, depth + 1) for _ in range(rng.randrange(1, 4))]
            case 3:
                found[name] = None  # which is to say nothing
    return found


def recorded(sent: Any) -> Any:
    """Return it as a record shows it: without what is empty, with a default, and with what ECS fills in."""
    if isinstance(sent, list):
        return [recorded(item) for item in sent]
    if not isinstance(sent, dict):
        return sent
    found = {key: recorded(item) for key, item in sent.items() if item is not None and item not in EMPTY}
    return {**found, "readOnly": False, "protocol": "tcp"}


def expected(sent: Any) -> Any:
    if isinstance(sent, list):
        return [expected(item) for item in sent]
    if not isinstance(sent, dict) or sent == {}:
        return sent
    return {**{key: expected(item) for key, item in sent.items() if item is not None}, "protocol": "tcp"}


@pytest.mark.parametrize("seed", in_ci(5, range(20)))
def test_what_is_shown_is_what_was_sent(seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(50):
        sent = tree(rng)
        shown = recorded(sent)
        assert as_asked(shown, difference(sent, shown)) == expected(sent)


def test_nothing_is_kept_where_nothing_differs() -> None:
    assert difference({"a": [{"b": 1}]}, {"a": [{"b": 1, "protocol": "tcp"}]}) == {}
