"""What the handlers of AWS Batch share."""

from __future__ import annotations

from api.aws.errors import invalid
from api.batch.arns import BatchArns
from api.core import calls
from api.core.quotas import share_refusal
from cluster.kinds import Kind
from cluster.update import SetAside

Call = calls.Call[BatchArns]

NAMED_MAX = 100
"""Resources that one call describes by name."""


def check_room(call: Call, kind: Kind, name: str, most: int) -> None:
    """Raise unless a new queue or policy can have this name, within the limit and its team's share of it."""
    existing, owner = call.state.records(kind), call.api.teams.owner
    if why := call.state.invalid.get(kind.key(name)):
        raise SetAside(kind.key(name), why)
    if name in existing:
        raise invalid(f"The {kind} {name} already exists.")
    if why := share_refusal(owner(name), map(owner, existing), most, f"{kind} names"):
        raise invalid(why)
