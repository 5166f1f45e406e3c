"""Decisions for the automatic rejoin of a node that has lost its data. PURE.

A node that has lost its data directory has lost its promises, so it never uses its old id again. It asks the
cluster to remove that id and to add a fresh one as a learner at the same address; then it creates a directory
under the new id. Every node refuses a removed id forever (``paxos.membership``), so an old directory that
reappears does no harm.

The plan is saved in the data directory before any request, so after a crash the node continues with the same
id. Only this plan has requested that id, and it has no directory yet, so it has promised nothing. If the plan
is lost too, a new one picks a new id, and removes the member at the node's address.

Removing first costs no availability: three voters with one lost need both others, just as two voters do.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from journal.paxos.changes import AddLearner, Remove
from journal.status import NodeMember
from journal.types import NodeId
from journal.util.lazy import dataclass

LEARNER = "learner"
VOTER = "voter"
REJOIN_MODES = (LEARNER, VOTER)
"""A node rejoins as a learner. With ``learner`` the operator promotes it; with ``voter`` a former voter
requests its own promotion once it has caught up."""


class RejoinRefused(Exception):
    """The node must not rejoin: it is no longer a member, or it would replace another node."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The saved state of a rejoin."""

    node: NodeId
    """The node's id in the operator's configuration. After a rejoin it differs from the id used in Paxos."""
    endpoint: str
    number: NodeId | None = None
    """The new node id that the rejoining node requests; None until it is chosen."""
    voted: bool = False
    """True if the rejoining node was a voter under its old id."""
    reason: str = ""
    """Cause of the data loss."""

    @classmethod
    def read(cls, facts: Mapping[str, Any]) -> Plan:
        """Parse a saved plan. Raises ``KeyError``, ``TypeError`` or ``ValueError``."""
        return cls(
            NodeId(int(facts["node"])),
            str(facts["endpoint"]),
            None if facts["number"] is None else NodeId(int(facts["number"])),
            bool(facts["voted"]),
            str(facts["reason"]),
        )


def begin(plan: Plan, members: Iterable[NodeMember]) -> Plan:
    """Return the plan with a new id, above those of all current members.

    Raises ``RejoinRefused`` if no member has the node's address (it was removed, so the operator must
    decide), or if its id belongs to a member at another address, which must not be replaced.
    """
    current = list(members)
    elsewhere = [
        member for member in current if member.node == plan.node and member.endpoint != plan.endpoint
    ]
    if elsewhere:
        raise RejoinRefused(
            f"node {plan.node} of the cluster is at {elsewhere[0].endpoint}, but this one is at"
            f" {plan.endpoint}: it will not replace that node"
        )
    ours = [member for member in current if member.endpoint == plan.endpoint]
    if not ours:
        raise RejoinRefused(
            f"node {plan.node} at {plan.endpoint} is no longer a member of the cluster, so it does not"
            " rejoin: to add it again, `synod member add NEW=HOST:PORT`"
        )
    number = NodeId(max(plan.node, *(member.node for member in current)) + 1)
    return replace(plan, number=number, voted=any(member.voter for member in ours))


def next_step(plan: Plan, members: Iterable[NodeMember]) -> Remove | AddLearner | None:
    """Return the next membership change to request; None once the new id is a member."""
    assert plan.number is not None
    ours = sorted(member.node for member in members if member.endpoint == plan.endpoint)
    for node in ours:
        if node != plan.number:
            return Remove(node)
    return None if ours else AddLearner(plan.number, plan.endpoint)


def taken(plan: Plan) -> Plan:
    """Return the plan with the next id, because the requested one is or was in use."""
    assert plan.number is not None
    return replace(plan, number=NodeId(plan.number + 1))
