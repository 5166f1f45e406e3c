"""Shares the CA's limit on orders between teams, who all use one account. PURE."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from api.core.quotas import share_refusal
from cluster.kinds import Kind
from cluster.network.https import CLOCK_SLACK_S, secured_routes
from cluster.records.certificates import Certificate, PlacedOrder
from cluster.state import ClusterState
from journal.offers import Offer, Put, prefix_range

WINDOW_S = 3 * 3_600.0
ORDERS_MAX = 300
"""In that time, as Let's Encrypt allows an account."""
FIRST_ORDERS_MAX = 200
"""The rest is kept for renewals."""


class OverBudget(Exception):
    """The text is the cause, for people."""


def payer_of(state: ClusterState, host: str, owner_of: Callable[[str], str]) -> str:
    """Return the team whose target group gets a host's requests; empty for the operator."""
    actions = (action for name, rule in secured_routes(state) if name == host for action in rule.actions)
    return max((owner_of(to.group) for action in actions for to in action.forward), default="")


def counted(certificate: Certificate, now: float) -> list[PlacedOrder]:
    return [order for order in certificate.placed if now - WINDOW_S < order.placed_at <= now + CLOCK_SLACK_S]


def counted_until(certificate: Certificate, now: float) -> float:
    return max((order.placed_at + WINDOW_S for order in counted(certificate, now)), default=0.0)


def charge(state: ClusterState, certificate: Certificate, team: str, now: float) -> tuple[Offer, Certificate]:
    """Return the offer that counts one more order for a host, and its new record. Raises ``OverBudget``."""
    records = state.records(Kind.CERTIFICATE).values()
    payers = (order.team for other in records for order in counted(other.record, now))
    limit = ORDERS_MAX if certificate.expires_at else FIRST_ORDERS_MAX
    if why := share_refusal(team, payers, limit, f"orders in {WINDOW_S / 3_600:g} hours"):
        raise OverBudget(why)
    placed = (*counted(certificate, now), PlacedOrder(placed_at=now, team=team))
    charged = replace(certificate, placed=placed, deferred_at=0.0)
    put, label = (
        Put(Kind.CERTIFICATE.key(certificate.host), charged.pack()),
        "count an order for a certificate",
    )
    return Offer(
        (put,), ranges=(prefix_range(Kind.CERTIFICATE.key()),), at=state.revision, label=label
    ), charged
