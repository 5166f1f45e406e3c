"""JSON whose numbers stay as they were written: to EventBridge, 300 is not 300.0. PURE."""

import json
import math
from typing import Any

from journal.util.lazy import dataclass
from synod.files.json_text import refuse_constant

DEPTH_MAX = 40


@dataclass(frozen=True, slots=True)
class Number:
    text: str


def load(text: str | bytes, depth_max: int = DEPTH_MAX, values_max: float = math.inf) -> Any:
    """Raises ``ValueError`` that says where the text is wrong."""
    too_deep = f"it is nested deeper than {depth_max} levels"
    try:
        value = json.loads(text, parse_int=Number, parse_float=Number, parse_constant=refuse_constant)
    except RecursionError:
        raise ValueError(too_deep) from None
    level, count = [value], 0
    for _ in range(depth_max + 1):
        inner = (
            one.values() if isinstance(one, dict) else one for one in level if isinstance(one, dict | list)
        )
        level = [item for items in inner for item in items]
        count += len(level)
        if count > values_max:
            raise ValueError(f"it has more than {values_max} values")
        if not level:
            return value
    raise ValueError(too_deep)


def dump(value: Any) -> str:
    """Return one line of printable ASCII."""
    if isinstance(value, Number):
        return value.text
    if isinstance(value, dict):
        return "{" + ",".join(f"{json.dumps(name)}:{dump(item)}" for name, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(dump, value)) + "]"
    return json.dumps(value)
