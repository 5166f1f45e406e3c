"""Parts of Mesos's messages, as JSON. PURE."""

from typing import Any

Json = dict[str, Any]

TERMINAL_STATES = frozenset(
    f"TASK_{it}" for it in ("FINISHED", "FAILED", "KILLED", "LOST", "ERROR", "DROPPED", "GONE")
)


def value(text: object) -> Json:
    return {"value": text}


def scalars(**amounts: float) -> list[Json]:
    return [{"name": name, "type": "SCALAR", "scalar": value(amount)} for name, amount in amounts.items()]
