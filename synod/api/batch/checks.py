"""Checks of parameters that all of Batch's operations share. PURE."""

from collections.abc import Mapping
from typing import Any

from cluster.codec import Record, RecordInvalid
from synod.api.aws.errors import ApiError, invalid, translate

Json = Mapping[str, Any]


def record_of[R: Record](kind: type[R], fields: Json) -> R:
    """Return a record of parameters that have the names of its fields. Raises ``ApiError``."""
    with translate(RecordInvalid, invalid, "{}."):
        return kind.from_map(dict(fields))


def refuse(params: Json, reasons: Mapping[str, str]) -> None:
    """Raise ``ApiError`` if one of these parameters is given. A key may have several names."""
    for names, reason in reasons.items():
        for name in names.split():
            if params.get(name):
                raise unsupported(name, reason)


def unsupported(what: str, reason: str) -> ApiError:
    return invalid(f"{what} is not supported: {reason}.")
