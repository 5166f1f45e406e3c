"""Shares the CA's limits on orders between teams, who all use one account. PURE."""

import re
from collections.abc import Callable
from dataclasses import replace

from cluster.kinds import Kind
from cluster.network.https import CLOCK_SLACK_S, secured_routes
from cluster.records.certificates import Certificate, PlacedOrder
from cluster.state import ClusterState
from journal.offers import Offer, Put, prefix_range
from synod.api.core.quotas import share_refusal

WINDOW_S = 3 * 3_600.0
ORDERS_MAX = 300
"""In that time, as Let's Encrypt allows an account."""
FIRST_ORDERS_MAX = 200
"""The rest is kept for renewals."""
WEEK_S, NEW_HOSTS_MAX = 7 * 86_400.0, 50
"""Let's Encrypt's limit for a registered domain. Renewals are exempt."""
_DOMAIN = re.compile(r"[^.]+\.((ac|co|com|edu|gov|ne|net|or|org)\.[a-z]{2}|[^.]+)$")
"""It approximates the Public Suffix List. A suffix that it misses only makes more hosts share one limit."""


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
    first_order = certificate.first_order if certificate.expires_at else placed[-1]
    charged = replace(certificate, placed=placed, first_order=first_order, deferred_at=0.0)
    put, label = (
        Put(Kind.CERTIFICATE.key(certificate.host), charged.pack()),
        "count an order for a certificate",
    )
    return Offer(
        (put,), ranges=(prefix_range(Kind.CERTIFICATE.key()),), at=state.revision, label=label
    ), charged


def require_share_of_domain(
    state: ClusterState, certificate: Certificate, payer: Callable[[str], str], now: float
) -> None:
    """Raise ``OverBudget`` if a team's new host would take too much of a domain that others use too."""
    if certificate.expires_at or not (team := payer(certificate.host)):
        return
    domain, records = (
        _domain_of(certificate.host),
        (at.record for at in state.records(Kind.CERTIFICATE).values()),
    )
    others = [
        other for other in records if other.host != certificate.host and _domain_of(other.host) == domain
    ]
    # Those that are issued, or about to be. Data of 1.0.0: the first order is not recorded.
    orders = [
        other.first_order or PlacedOrder(placed_at=0.0, team=payer(other.host))
        for other in others
        if other.expires_at or (other.first_order and other.failed_at < other.first_order.placed_at)
    ]
    if all(order.team == team for order in orders):
        return
    payers = (order.team for order in orders if now - WEEK_S < order.placed_at <= now + CLOCK_SLACK_S)
    if why := share_refusal(team, payers, NEW_HOSTS_MAX, f"new certificates a week in {domain}"):
        raise OverBudget(why)


def _domain_of(host: str) -> str:
    return match[0] if (match := _DOMAIN.search(host)) else host
