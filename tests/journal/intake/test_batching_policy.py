"""Unit tests of the batching delay, ``BatchingPolicy.wait_s``."""

from math import inf

from pytest import approx

from journal.intake.pace import CONCURRENCY_DECAY, DELAY_PER_CALL_S, DELAY_S_MAX, GATHER_S_MAX, BatchingPolicy


def pace(*slots: tuple[int, float]) -> BatchingPolicy:
    """Return a ``BatchingPolicy`` that has recorded these slots, each given as (requests, time)."""
    policy = BatchingPolicy(slots_max=2, full_bytes=1_000)
    for calls, now in slots:
        policy.proposed(calls, now)
    return policy


def wait(
    found: BatchingPolicy, now: float, size: int = 10, slots: int = 0, write_s: float | None = None
) -> float:
    return found.wait_s(now, bytes=size, slots_in_flight=slots, write_s=write_s)


def test_first_offer_is_proposed_without_a_batching_delay() -> None:
    assert wait(pace(), 0.0) == 0


def test_lone_clients_offers_get_no_batching_delay() -> None:
    assert wait(pace(*((1, now / 1e4) for now in range(100))), 0.01) == 0


def test_offers_wait_for_a_disk_write_up_to_a_limit() -> None:
    assert wait(pace(), 1.0, write_s=0.0) == wait(pace(), 1.0, write_s=GATHER_S_MAX / 2) == inf
    assert wait(pace(), 1.0, write_s=GATHER_S_MAX) == 0


def test_offers_wait_while_enough_slots_are_in_flight() -> None:
    assert wait(pace(), 1.0, slots=1) == 0
    assert wait(pace(), 1.0, slots=2) == inf


def test_full_slot_is_proposed_immediately() -> None:
    assert wait(pace((50, 1.0)), 1.0, size=1_000, slots=2, write_s=0.001) == 0


def test_batching_delay_grows_with_concurrent_requests_up_to_a_limit() -> None:
    assert wait(pace((4, 1.0)), 1.0) == approx(4 * DELAY_PER_CALL_S)
    assert wait(pace((4, 1.0)), 1.0 + 3 * DELAY_PER_CALL_S) == approx(DELAY_PER_CALL_S)
    assert wait(pace((4, 1.0)), 2.0) == 0
    assert wait(pace((10_000, 1.0)), 1.0) == approx(DELAY_S_MAX)


def test_batching_delay_ends_once_as_many_requests_are_queued_as_in_recent_slots() -> None:
    terms = {"bytes": 10, "slots_in_flight": 0, "write_s": None}
    assert pace((4, 1.0)).wait_s(1.0, calls=3, **terms) > 0
    assert pace((4, 1.0)).wait_s(1.0, calls=4, **terms) == 0


def test_batching_delay_shrinks_after_slots_with_a_single_request() -> None:
    after = pace((4, 1.0), (1, 1.0))
    assert wait(after, 1.0) == approx(4 * CONCURRENCY_DECAY * DELAY_PER_CALL_S)
    assert wait(pace((4, 1.0), *[(1, 1.0)] * 20), 1.0) == 0
