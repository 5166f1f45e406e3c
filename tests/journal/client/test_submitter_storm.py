"""Randomized stress test of the submitter: the outcome reported to each caller matches what was committed."""

import random
from typing import Any

import msgpack
import pytest
import trio

from journal.client import OfferRejected, OfferUnknown
from journal.client import submitter as submitter_module
from journal.errors import Overloaded, Unavailable
from journal.offers import Offer, Put, pack_batch
from tests.harness.sets import in_ci

from .fake import FakeCluster, Faults, client


async def storm(seed: int) -> tuple[FakeCluster, dict[str, int]]:
    """Run many callers with deadlines and cancellations, under message faults and leader changes.

    Checks each caller's reported outcome against what took effect.
    """
    rng = random.Random(seed)
    cluster = FakeCluster(faults=Faults(rate=0.25, rng=random.Random(seed + 1), late_s=3.0))
    truth: dict[bytes, Any] = {}
    tally = {"accepted": 0, "rejected": 0, "not": 0, "unknown": 0, "cancelled": 0}
    async with client(cluster, seed, attempt_timeout_s=0.2, messages_inflight_max=3) as journal:

        async def caller(number: int) -> None:
            for i in range(12):
                key = b"%d/%d" % (number, i)
                impossible = rng.random() < 0.1
                offer = Offer((Put(key, b""),), expect=((b"never", 9),) if impossible else ())
                try:
                    with trio.move_on_after(rng.choice([0.003, 0.05, 1e9, 1e9])) as scope:
                        truth[key] = await journal.offer(offer, timeout_s=rng.choice([0.01, 0.5, 60.0]))
                        tally["accepted"] += 1
                    if scope.cancelled_caught:
                        tally["cancelled"] += 1
                except OfferRejected as rejected:
                    truth[key] = rejected.receipt
                    tally["rejected"] += 1
                except OfferUnknown as unknown:
                    truth[key] = unknown
                    tally["unknown"] += 1
                except (Unavailable, Overloaded) as never:
                    truth[key] = never
                    tally["not"] += 1
                await trio.sleep(rng.uniform(0, 0.01))

        async def inject_faults() -> None:
            while True:
                await trio.sleep(rng.uniform(0, 0.3))
                cluster.lead(rng.choice([*cluster.endpoints, None]), hints=rng.random() < 0.7)
                for node in cluster.nodes.values():
                    node.up = rng.random() < 0.9

        async with trio.open_nursery() as nursery:
            nursery.start_soon(inject_faults)
            async with trio.open_nursery() as callers:
                for number in range(25):
                    callers.start_soon(caller, number)
            nursery.cancel_scope.cancel()
        cluster.lead("n1:1")
        cluster.faults.rate = 0.0
        for node in cluster.nodes.values():
            node.up = True
        await trio.sleep(60)  # everything settles, every late copy arrives
        assert await journal.put(b"last", b"")
        assert journal._submitter.acked == journal._submitter._next, "the window leaks"
        for key, result in truth.items():
            record = cluster.journal.get(key)
            if isinstance(result, int):
                assert record is not None, f"{key!r} was acknowledged at {result} and is not there"
                assert record.mod == result
            elif isinstance(result, OfferUnknown):
                settled = await journal.outcome(result.id)
                assert (settled if isinstance(settled, int) else None) == (record.mod if record else None)
            else:
                assert record is None, f"{key!r} is there, though its caller was told: {result}"
    doubled = {offer_id: times for offer_id, times in cluster.journal.applied.items() if times != 1}
    assert not doubled, doubled
    return cluster, tally


@pytest.mark.slow
@pytest.mark.parametrize("seed", in_ci(3, range(30)))
async def test_reported_outcomes_match_the_commits_under_random_faults_and_leader_changes(
    autojump_clock: object, seed: int
) -> None:
    _cluster, tally = await storm(seed * 1000)
    assert tally["accepted"] > 50, tally


async def test_stress_test_produces_every_kind_of_outcome_and_a_withdrawal(autojump_clock: object) -> None:
    total: dict[str, int] = {}
    withdrawals = 0
    for seed in range(5):
        cluster, tally = await storm(seed)
        total = {name: total.get(name, 0) + count for name, count in tally.items()}
        withdrawals += sum(
            offer[1].startswith("withdrawn")
            for batch in cluster.journal.submissions
            for offer in batch.offers
        )
        if withdrawals and all(total.values()):
            break
    assert all(total.values()), total
    assert withdrawals, "no offer was ever withdrawn"


def plant_new_ids(monkeypatch: pytest.MonkeyPatch) -> None:
    """Resubmit under a new client id."""
    original = submitter_module.Submitter._send

    def send(self: Any, flight: Any, connection: Any) -> None:
        if flight.message.tries > 1:
            self.client = random.randbytes(16)
        original(self, flight, connection)

    monkeypatch.setattr(submitter_module.Submitter, "_send", send)


def plant_eager_acked(monkeypatch: pytest.MonkeyPatch) -> None:
    """Advance ``acked`` past verdicts that have not arrived yet."""

    def pack(client_id: bytes, acked_: int, base: int, packed: Any) -> bytes:
        return pack_batch(client_id, msgpack.unpackb(packed[0])[0], base, packed)

    monkeypatch.setattr(submitter_module, "pack_batch", pack)


def plant_false_not_committed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Report "not committed" for an offer that was sent and got no response."""
    original = submitter_module.Submitter._abandon

    def abandon(self: Any, pending: Any) -> bool:
        if pending.message is not None:
            pending.message.may_be_applied = pending.message.in_flight = False
        return original(self, pending)

    monkeypatch.setattr(submitter_module.Submitter, "_abandon", abandon)


@pytest.mark.long
@pytest.mark.parametrize(
    "plant", [plant_new_ids, plant_eager_acked, plant_false_not_committed], ids=lambda plant: plant.__name__
)
async def test_stress_test_catches_bugs_planted_in_the_submitter(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch, plant: Any
) -> None:
    plant(monkeypatch)
    with pytest.raises(BaseException) as caught:
        for seed in range(8):
            await storm(seed)
    error: BaseException = caught.value
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    assert isinstance(error, AssertionError), error
