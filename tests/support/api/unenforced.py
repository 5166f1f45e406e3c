"""Accepts protections as unenforced, as an operator does."""

from cluster.kinds import Kind
from cluster.records.protections import Acceptance, Protection
from journal import sync
from journal.offers import Offer, Put


def accepting(*names):
    return Offer(tuple(Put(Kind.ACCEPTANCE.key(Protection(name)), Acceptance().pack()) for name in names))


async def accept(here, *names):
    """``here``: a world on virtual time."""
    await here.journal.offer(accepting(*names))


def accept_in(cluster, *names):
    """``cluster``: a ``LocalCluster``. No other test that shares it may then expect their refusal."""
    with sync.connect(cluster.endpoints) as journal:
        journal.offer(accepting(*names))
