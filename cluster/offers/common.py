"""Building blocks shared by all of the cluster's offers. PURE."""

from collections.abc import Iterable

from cluster.codec import Record
from cluster.records import Capacity, Claim
from cluster.records.common import ALL_THERE_IS, RESOURCE_FIELD
from journal.limits import LABEL_BYTES_MAX
from journal.offers import Adjust, Delete, Mutation, Offer, Put, SetAdd, SetRemove

TOGETHER_TASKS_MAX = 50
"""Tasks that ``together`` may place in one offer, of few ports each: the journal limits operations."""


def put_if(key: bytes, revision: int, record: Record, label: str = "", *also: tuple[bytes, int]) -> Offer:
    """Return the offer that writes a record if its key is still at ``revision`` (0: absent).

    ``also``: other keys, each with the revision that it must be at.
    """
    return Offer((Put(key, record.pack()),), expect=((key, revision), *also), label=label_of(label))


def delete_if(key: bytes, revision: int, label: str = "") -> Offer:
    """Return the offer that deletes a record if its key is still at ``revision``."""
    return Offer((Delete(key),), expect=((key, revision),), label=label_of(label))


def together(*offers: Offer, label: str = "") -> Offer:
    """Return one offer that is accepted where all of these would be, or not at all (a gang).

    Conditions are those of all, at the oldest revision that any stands on, and mutations follow
    one another. The label is the first one's unless given.
    """
    if not offers:
        raise ValueError("together needs at least one offer")
    return Offer(
        mutations=tuple(mutation for offer in offers for mutation in offer.mutations),
        reads=_unique(key for offer in offers for key in offer.reads),
        ranges=_unique(pair for offer in offers for pair in offer.ranges),
        expect=_unique(pair for offer in offers for pair in offer.expect),
        at=min((offer.at for offer in offers if offer.reads or offer.ranges), default=offers[0].at),
        label=label_of(label or offers[0].label),
    )


def take(key: bytes, claim: Claim) -> list[Mutation]:
    """Return what claims it from the capacity at ``key``; rejected where that would leave less than 0."""
    numbers = {name: -value for name, value in claim.numbers().items()}
    minimum = {name: 1 - ALL_THERE_IS if -value >= ALL_THERE_IS else 0 for name, value in numbers.items()}
    mutations: list[Mutation] = [Adjust(key, numbers, minimum=minimum)]
    for name, ports in (("ports", claim.ports), ("portsUdp", claim.ports_udp)):
        if ports:
            mutations.append(SetAdd(key, name, ports))
    return mutations


def give_back(key: bytes, claim: Claim) -> list[Mutation]:
    """Return what ``take`` undoes."""
    mutations: list[Mutation] = [Adjust(key, claim.numbers())]
    for name, ports in (("ports", claim.ports), ("portsUdp", claim.ports_udp)):
        if ports:
            mutations.append(SetRemove(key, name, ports))
    return mutations


def move(key: bytes, old: Capacity, new: Capacity) -> list[Mutation]:
    """Return what makes a capacity that was ``old`` when nothing was claimed be ``new``, claims kept."""
    changes = {"cpu": new.cpu - old.cpu, "memory": new.memory - old.memory}
    for name in sorted({*old.resources, *new.resources}):
        changes[RESOURCE_FIELD + name] = new.resources.get(name, 0) - old.resources.get(name, 0)
    deltas = {name: delta for name, delta in changes.items() if delta}
    mutations: list[Mutation] = []
    if deltas:
        mutations.append(
            Adjust(key, deltas, minimum={name: 0 for name, delta in deltas.items() if delta < 0})
        )
    for field, was, becomes in (
        ("ports", set(old.ports), set(new.ports)),
        ("portsUdp", set(old.ports_udp), set(new.ports_udp)),
    ):
        if was - becomes:
            mutations.append(SetRemove(key, field, tuple(sorted(was - becomes))))
        if becomes - was:
            mutations.append(SetAdd(key, field, tuple(sorted(becomes - was))))
    return mutations


def label_of(text: str) -> str:
    """Return a label within the journal's limit, which is in bytes."""
    return text.encode(errors="replace")[:LABEL_BYTES_MAX].decode(errors="ignore")


def _unique[T](items: Iterable[T]) -> tuple[T, ...]:
    return tuple(dict.fromkeys(items))
