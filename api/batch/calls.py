"""What the handlers of AWS Batch share."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeVar

from api.aws.errors import ApiError, invalid, translate
from api.batch.arns import BatchArns
from api.core import calls
from api.core.quotas import share_refusal
from cluster.codec import Record, RecordInvalid
from cluster.kinds import Kind
from cluster.update import SetAside

Call = calls.Call[BatchArns]
Json = Mapping[str, Any]
R = TypeVar("R", bound=Record)

NAMED_MAX = 100
"""Resources that one call describes by name."""


def record_of(kind: type[R], fields: Json) -> R:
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


def check_room(call: Call, kind: Kind, name: str, most: int) -> None:
    """Raise unless a new queue or policy can have this name, within the limit and its team's share of it."""
    existing, owner = call.state.records(kind), call.api.teams.owner
    if why := call.state.invalid.get(kind.key(name)):
        raise SetAside(kind.key(name), why)
    if name in existing:
        raise invalid(f"The {kind} {name} already exists.")
    if why := share_refusal(owner(name), map(owner, existing), most, f"{kind} names"):
        raise invalid(why)
