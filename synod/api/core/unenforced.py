"""Refuses the protections that Synod cannot give, unless an operator has accepted them. PURE."""

from cluster.kinds import Kind
from cluster.records.protections import Protection
from cluster.state import ClusterState
from synod.api.aws.errors import invalid


def is_accepted(state: ClusterState, protection: Protection) -> bool:
    return protection in state.records(Kind.ACCEPTANCE)


def remedy(protection: Protection) -> str:
    return f"To go without it, an operator runs `synod unenforced accept {protection}`"


def require_accepted(state: ClusterState, protection: Protection, what: str) -> None:
    """Raise ``ApiError`` unless it is accepted. ``what``: the part of a request that asks for it."""
    if not is_accepted(state, protection):
        raise invalid(f"{what} cannot be enforced: {protection.why}. {remedy(protection)}.")
