"""Concurrent gets share requests, but each has its own result, error, timeout and cancellation."""

from collections.abc import Sequence

import pytest
import trio
import trio.testing

from journal.client.get_batching import CALL_KEYS_MAX, CALLS_INFLIGHT_MAX, GetBatcher
from journal.connection import LINEARIZABLE, LOCAL, Consistency, GetReply, at_least
from journal.errors import InvalidRequest, Unavailable
from journal.types import Revision
from journal.versions import Record

CALL_S = 1.0


class Node:
    """A fake node that answers each call after a second. Each value records when its call was sent."""

    def __init__(self) -> None:
        self.calls: list[tuple[bytes, ...]] = []
        self.inflight = self.inflight_max = 0
        self.refused: set[bytes] = set()

    async def get_many(
        self, keys: Sequence[bytes], at: int | None, consistency: Consistency, timeout_s: float | None
    ) -> GetReply:
        assert at is None
        self.calls.append(tuple(keys))
        sent = trio.current_time()
        self.inflight += 1
        self.inflight_max = max(self.inflight_max, self.inflight)
        try:
            with trio.move_on_after(float("inf") if timeout_s is None else timeout_s) as scope:
                await trio.sleep(CALL_S)
            if scope.cancelled_caught:
                raise Unavailable("too slow")
        finally:
            self.inflight -= 1
        if refused := self.refused.intersection(keys):
            raise InvalidRequest("keys", f"{sorted(refused)} refused")
        revision = Revision(1)
        return GetReply(
            revision, [Record(revision, revision, 1, 0, b"%s at %.1f" % (key, sent)) for key in keys]
        )


class Readers:
    """Tasks that each get one key through a shared ``GetBatcher``, and their results and errors."""

    def __init__(self, node: Node, nursery: trio.Nursery) -> None:
        self.batcher = GetBatcher(node.get_many, nursery)
        self.nursery = nursery
        self.values: dict[bytes, bytes] = {}
        self.errors: dict[bytes, Exception] = {}
        self.ended: dict[bytes, float] = {}

    async def read(
        self, key: bytes, consistency: Consistency = LINEARIZABLE, timeout_s: float | None = None
    ) -> None:
        try:
            [record] = (await self.batcher.get([key], None, consistency, timeout_s)).records
        except Exception as error:
            self.errors[key] = error
        else:
            assert record is not None
            self.values[key] = record.value
        self.ended[key] = trio.current_time()

    async def start(self, *keys: bytes, timeout_s: float | None = None) -> None:
        """Start one reader per key, in order."""
        for key in keys:
            self.nursery.start_soon(self.read, key, LINEARIZABLE, timeout_s)
            await trio.testing.wait_all_tasks_blocked()


def names(count: int, prefix: str = "k") -> list[bytes]:
    return [b"%s%d" % (prefix.encode(), n) for n in range(count)]


async def test_queued_gets_are_batched_and_each_gets_its_own_record(autojump_clock: object) -> None:
    node, count = Node(), 3 * CALL_KEYS_MAX
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        readers = Readers(node, nursery)
        await readers.start(*names(count))
    assert {key: value.split()[0] for key, value in readers.values.items()} == {
        key: key for key in names(count)
    }
    assert sorted(key for call in node.calls for key in call) == sorted(names(count))
    assert len(node.calls) <= 2 * CALLS_INFLIGHT_MAX
    assert max(len(call) for call in node.calls) <= CALL_KEYS_MAX
    assert node.inflight_max == CALLS_INFLIGHT_MAX
    assert trio.current_time() - began <= 2 * CALL_S + 0.1


async def test_queued_gets_time_out_each_at_its_own_deadline(autojump_clock):
    began = {}
    async with trio.open_nursery() as nursery:
        readers = Readers(Node(), nursery)
        for key in names(4 * CALLS_INFLIGHT_MAX):
            began[key] = trio.current_time()
            await readers.start(key, timeout_s=0.9 * CALL_S)
            await trio.sleep(0.01)
    assert {type(error) for error in readers.errors.values()} == {Unavailable} and not readers.values
    assert [readers.ended[key] - began[key] for key in began] == pytest.approx([0.9 * CALL_S] * len(began))


async def test_get_never_joins_a_request_that_was_sent_before_it_started(autojump_clock: object) -> None:
    """A get that joined an earlier request could miss an offer that was acknowledged in between."""
    node = Node()
    async with trio.open_nursery() as nursery:
        readers = Readers(node, nursery)
        began = trio.current_time()
        for key in names(40):
            nursery.start_soon(readers.read, key)
            await trio.sleep(0.13)
    for number, key in enumerate(names(40)):
        assert float(readers.values[key].split()[-1]) >= round(began + 0.13 * number) - 0.5


async def test_different_consistency_levels_are_not_batched_together(autojump_clock: object) -> None:
    node = Node()
    async with trio.open_nursery() as nursery:
        readers = Readers(node, nursery)
        await readers.start(*names(CALLS_INFLIGHT_MAX + 1))
        nursery.start_soon(readers.read, b"local", LOCAL)
        nursery.start_soon(readers.read, b"later", at_least(7))
        await trio.testing.wait_all_tasks_blocked()
        assert (b"local",) in node.calls and (b"later",) in node.calls


async def test_batch_error_fails_only_the_get_that_caused_it(autojump_clock: object) -> None:
    node = Node()
    node.refused = {b"w3"}
    async with trio.open_nursery() as nursery:
        readers = Readers(node, nursery)
        await readers.start(*names(CALLS_INFLIGHT_MAX), *names(8, "w"))
    assert list(readers.errors) == [b"w3"]
    assert isinstance(readers.errors[b"w3"], InvalidRequest)
    assert len(readers.values) == CALLS_INFLIGHT_MAX + 7


async def test_non_bytes_key_fails_only_its_own_get(autojump_clock: object) -> None:
    async with trio.open_nursery() as nursery:
        readers = Readers(Node(), nursery)
        await readers.start(*names(CALLS_INFLIGHT_MAX), b"carrier", "text", b"other")
    assert list(readers.errors) == ["text"] and isinstance(readers.errors["text"], TypeError)


async def test_timeout_of_one_get_does_not_fail_the_others(autojump_clock: object) -> None:
    async with trio.open_nursery() as nursery:
        readers = Readers(Node(), nursery)
        await readers.start(*names(CALLS_INFLIGHT_MAX + 1), timeout_s=10.0)
        await readers.start(b"short", timeout_s=0.5)
        await readers.start(b"long", timeout_s=10.0)
        began = trio.current_time()
    assert list(readers.errors) == [b"short"] and b"long" in readers.values
    assert readers.ended[b"short"] - began == pytest.approx(0.5)


async def test_request_is_cancelled_with_the_last_of_its_gets(autojump_clock: object) -> None:
    node = Node()
    async with trio.open_nursery() as nursery:
        readers = Readers(node, nursery)
        async with trio.open_nursery() as callers:
            for key in names(5):
                callers.start_soon(readers.read, key)
            await trio.testing.wait_all_tasks_blocked()
            assert node.inflight == 2
            callers.cancel_scope.cancel()
        await trio.testing.wait_all_tasks_blocked()
        assert node.inflight == 0


async def test_queued_gets_complete_when_others_of_their_batch_are_cancelled(
    autojump_clock: object,
) -> None:
    node = Node()
    async with trio.open_nursery() as nursery:
        readers = Readers(node, nursery)
        scopes: list[trio.CancelScope] = []

        async def cancellable(key: bytes) -> None:
            with trio.CancelScope() as scope:
                scopes.append(scope)
                await readers.read(key)

        for key in names(CALLS_INFLIGHT_MAX + 6):
            nursery.start_soon(cancellable, key)
            await trio.testing.wait_all_tasks_blocked()
        await readers.start(*names(10, "stays"))
        for scope in scopes[::2]:
            scope.cancel()
        await trio.sleep(1.2 * CALL_S)  # the shared request is now in flight
        for scope in scopes:
            scope.cancel()
    assert len([key for key in readers.values if key.startswith(b"stays")]) == 10
    assert not readers.errors
    assert not readers.batcher._queues, "no request is still counted as in flight"
