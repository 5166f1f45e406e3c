"""Impossible values, and those of a later version, to put into a record's map."""

from collections.abc import Iterator
from typing import Any

import msgpack

from tests.cluster.examples import NOW

STRANGE: dict[type, list[Any]] = {
    int: [-1, 0, 2 * 10**9, 2**63 - 1],
    float: [-1.0, -62_135_596_800.0, 253_402_300_799.0, NOW * 1000, float("inf"), float("nan")],
    str: ["", "LATER", "service:my app", "a/b:latest", "\0é" * 300],
    bool: [True, False],
    list: [[], ["x"], [{}]],
    dict: [{}, "x"],
}


def mutations(value: Any) -> Iterator[Any]:
    """Yield the value with one part of it replaced, left out (None), repeated or added."""
    yield from (None, b"\xff", *STRANGE[type(value)])
    if isinstance(value, dict):
        yield {**value, "later": [msgpack.Timestamp(1), {"a": None}]}
        for name, item in value.items():
            yield from ({**value, name: other} for other in mutations(item))
    elif isinstance(value, list):
        yield value * 2
        for index, item in enumerate(value):
            yield from ([*value[:index], other, *value[index + 1 :]] for other in mutations(item))
