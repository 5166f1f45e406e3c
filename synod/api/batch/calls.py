"""Helpers shared by the AWS Batch handlers."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster.kinds import Kind
from cluster.update import SetAside
from synod.api.aws.errors import invalid
from synod.api.batch.arns import BatchArns, name_of
from synod.api.core import calls
from synod.api.core.quotas import share_refusal
from synod.api.ecs.arns import EcsArns

Call = calls.Call[BatchArns]

NAMED_MAX = 100
"""Resources that one call describes by name."""


def check_room(call: Call, kind: Kind, name: str, most: int) -> None:
    """Raise unless a new resource can have this name, within the limit and its team's share of it."""
    existing, owner = call.state.records(kind), call.api.teams.owner
    if why := call.state.invalid.get(kind.key(name)):
        raise SetAside(kind.key(name), why)
    if name in existing:
        raise invalid(f"The {kind} {name} already exists.")
    if why := share_refusal(owner(name), map(owner, existing), most, f"{kind} names"):
        raise invalid(why)


def among(call: Call, parameter: str, kind: str, existing: set[str]) -> set[str]:
    """Return those of ``existing`` that a parameter names; all if it names none."""
    named = {name_of(kind, given) for given in call.limited(parameter, NAMED_MAX, least=0)}
    return existing & named if named else existing


def as_ecs(call: Call, operation: str, params: Mapping[str, Any]) -> calls.Call[EcsArns]:
    """Return a call of ECS by the same caller, with the same warnings."""
    generic: calls.Call[Any] = call
    return replace(generic, operation=operation, params=params, arns=call.arns.ecs)
