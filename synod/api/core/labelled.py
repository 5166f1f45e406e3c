"""A journal wrapper that prefixes each offer's label with one user's name, so that tails show the user."""

from collections.abc import Sequence

from cluster.offers.common import label_of
from journal.client.journal import DEFAULT, Journal, Timeout
from journal.offers import Offer, Verdict
from journal.types import Revision


class JournalOf(Journal):
    """The same journal, for one user."""

    def __init__(self, journal: Journal, name: str) -> None:
        self.__dict__.update(journal.__dict__)
        self._name = name

    async def offer(self, offer: Offer, *, timeout_s: Timeout = DEFAULT) -> Revision:
        return await super().offer(self._labelled(offer), timeout_s=timeout_s)

    async def offer_many(self, offers: Sequence[Offer], *, timeout_s: Timeout = DEFAULT) -> list[Verdict]:
        return await super().offer_many([self._labelled(offer) for offer in offers], timeout_s=timeout_s)

    def _labelled(self, offer: Offer) -> Offer:
        return offer._replace(label=label_of(f"{self._name}: {offer.label}"))
