"""Print the stored form of the records of the source tree in the working directory, a fact on each line."""

import importlib
import re
from collections.abc import Iterator
from dataclasses import MISSING
from enum import Enum
from pathlib import Path
from typing import Any, get_args

from cluster.codec import Record, _default, _fields


def values(hint: Any) -> Iterator[Any]:
    """Yield the values of all enums in a type."""
    if isinstance(hint, type) and issubclass(hint, Enum):
        yield from (member.value for member in hint)
    for part in get_args(hint):
        yield from values(part)


def facts(record: type[Record]) -> Iterator[str]:
    """Yield the fields of a record and its subclasses. One that may be absent must stay so."""
    for name, wire, hint in _fields(record):
        field = f"{record.__name__}.{wire}"
        yield field
        yield from (f"{field} may be {value}" for value in values(hint))
        if _default(record, name) is not MISSING:
            yield f"{field} may be absent"
    for subclass in record.__subclasses__():
        yield from facts(subclass)


if __name__ == "__main__":
    for package in ("cluster", "schedulers", "agent", "balancer", "api", "synod"):
        for file in Path(package).rglob("*.py"):
            if re.search(rb"\nclass \w+\(.*Record\)", file.read_bytes()):
                importlib.import_module(".".join(file.with_suffix("").parts))
    print(*sorted(set(facts(Record))), sep="\n")
