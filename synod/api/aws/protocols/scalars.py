"""Numbers, times and blobs as text: in a query, a header, a path, an XML element. PURE."""

import base64
import binascii
import re
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime, parsedate_to_datetime
from typing import Any

ISO, UNIX, RFC = "iso8601", "unixTimestamp", "rfc822"

_INTEGER = re.compile(r"[+-]?[0-9]{1,20}")
_NUMBER = re.compile(r"[+-]?([0-9]{1,400}(\.[0-9]{0,400})?|\.[0-9]{1,400})([eE][+-]?[0-9]{1,3})?")
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def read(shape: Any, text: str, form: str = ISO) -> object:
    """Return the value that a text stands for; the text itself where it stands for none.

    ``form``: of a time, where the shape names none.
    """
    match shape.type_name:
        case "integer" | "long":
            return int(text) if _INTEGER.fullmatch(text) else text
        case "float" | "double":
            return float(text) if _NUMBER.fullmatch(text) else text
        case "boolean":
            return {"true": True, "false": False}.get(text.lower(), text)
        case "timestamp":
            return _moment(text, shape.serialization.get("timestampFormat", form))
        case "blob":
            return blob(text)
    return text


def write(shape: Any, value: Any, form: str = ISO) -> str:
    """Return a value as text."""
    match shape.type_name:
        case "boolean":
            return "true" if value else "false"
        case "timestamp":
            return str(time(value, shape.serialization.get("timestampFormat", form)))
        case "blob":
            return base64.b64encode(value).decode()
    return str(value)


def blob(text: str) -> bytes | str:
    """Return the bytes that base64 stands for; the text itself where it is none."""
    try:
        return base64.b64decode(text.encode("ascii"), validate=True)
    except binascii.Error, UnicodeEncodeError:
        return text


def time(seconds: float, form: str) -> str | float:
    """Return a time in one of AWS's forms."""
    if form.lower() == UNIX.lower():
        return seconds
    at = _EPOCH + timedelta(seconds=seconds)
    if form == RFC:
        return format_datetime(at, usegmt=True)
    return at.isoformat(timespec="milliseconds" if at.microsecond else "seconds").replace("+00:00", "Z")


def _moment(text: str, form: str) -> float | str:
    if _NUMBER.fullmatch(text):
        return float(text)
    try:
        at = parsedate_to_datetime(text) if form == RFC else datetime.fromisoformat(text)
        return (at if at.tzinfo else at.replace(tzinfo=UTC)).timestamp()
    except ValueError, OverflowError:
        return text
