"""The grammar of durations and sizes, in job files and on the command line. PURE."""

import re
from collections.abc import Mapping

_NUMBER = r"([0-9]{1,12}(?:\.[0-9]{0,9})?|\.[0-9]{1,9})"
_AMOUNT = rf"{_NUMBER}\s*([a-z]*)\s*"
SECONDS = {
    unit: seconds
    for units, seconds in {
        "ms": 0.001,
        "s sec secs second seconds": 1,
        "m min mins minute minutes": 60,
        "h hr hour hours": 3_600,
        "d day days": 86_400,
    }.items()
    for unit in units.split()
}
BYTES = {"": 1, "b": 1} | {
    prefix + ending: 1 << 10 * power
    for power, prefix in enumerate("kmgt", 1)
    for ending in ("", "b", "i", "ib")
}
MIB = {unit: size / (1 << 20) for unit, size in BYTES.items()} | {"": 1.0}


def seconds(text: str) -> float | None:
    """Return the seconds of ``90``, ``10m``, ``1h30m`` or ``1m30``; None if it is not a duration."""
    text = text.strip().lower()
    if re.fullmatch(rf"([0-9]+m)?{_NUMBER}", text):
        text += "s"
    total, position = 0.0, 0
    while position < len(text) or not position:
        part = re.compile(_AMOUNT).match(text, position)
        if part is None or part[2] not in SECONDS:
            return None
        total, position = total + float(part[1]) * SECONDS[part[2]], part.end()
    return total


def doubt_about(text: str) -> str:
    """Return why a duration cannot be trusted where long ones are usual; "" if it can."""
    if not re.search(r"M(?![A-Za-z])", text):
        return ""
    return f"{text[:60]!r} could mean minutes or months: write min, or a number of days with d"


def amount(text: str, units: Mapping[str, float]) -> float | None:
    """Return a number times its unit, or None. A fraction needs a unit: ``1.5`` is not meant in MiB."""
    match = re.fullmatch(_AMOUNT, text.strip().lower())
    if match is None or match[2] not in units or not (match[2] or float(match[1]).is_integer()):
        return None
    return float(match[1]) * units[match[2]]
