"""Creates and rescinds resource offers: holds on free capacity for a Mesos framework. PURE."""

from cluster import keys
from cluster.keys import Kind
from cluster.offers.common import label_of, take
from cluster.offers.shares import release_hold
from cluster.records.frameworks import OfferFilter
from cluster.records.shares import Hold
from cluster.state import ClusterState
from journal.offers import Offer, Put
from journal.types import Revision

LIFETIME_S = 60.0
SAFE_FOR_S = 3.0
"""A framework that answers within this time loses its offer only to work that ranks ahead."""
SLOW_SAFE_FOR_S = 15.0
"""The same against other frameworks, for one that is behind or has answered too late. Otherwise busy
frameworks take each other's offers just before they are accepted, and a slow one never launches a task."""
RESCINDED_FILTER_S = 5.0
"""After a rescinded offer, the framework gets no other of that instance for this long."""


def make_offer(cluster: str, instance: str, name: str, hold: Hold, *, at: Revision) -> Offer:
    """Hold room that is free, on an instance that was seen ACTIVE and connected at revision ``at``."""
    key = Kind.HOLD.key(cluster, instance, name)
    return Offer(
        (*take(keys.capacity(cluster, instance), hold.each), Put(key, hold.pack())),
        reads=(keys.instance(cluster, instance), keys.alive(cluster, instance)),
        expect=((key, 0),),
        at=at,
        label=label_of(f"offer room to {hold.claimant}"),
    )


def rescind(state: ClusterState, cluster: str, instance: str, name: str, now: float) -> Offer:
    """Take a resource offer of the state back, and keep its framework off the instance for a while."""
    hold, view = state.holds_on(cluster, instance)[name].record, state.instance(cluster, instance)
    offer = release_hold(state, cluster, instance, name)
    if view is not None:
        amounts = view.record.capacity().numbers()
        refused = OfferFilter(refused_until=now + RESCINDED_FILTER_S, amounts=amounts, rescinded=True)
        put = Put(Kind.OFFER_FILTER.key(cluster, hold.offered_to, instance), refused.pack())
        offer = offer._replace(mutations=(*offer.mutations, put))
    return offer._replace(label=label_of(f"rescind an offer to {hold.claimant}"))


def is_stale(hold: Hold, now: float, safe_for_s: float = SAFE_FOR_S) -> bool:
    """Say whether a resource offer has stood long enough to give way to any waiting work."""
    return abs(now - hold.taken_at) >= safe_for_s  # a clock may have been ahead
