"""A client on a slow link, where large responses take longer than its timeouts."""

from contextlib import aclosing

import trio

from .fake import FakeCluster, FakeConnection, client

TRANSFER_S = 9


async def test_lease_is_renewed_over_a_second_connection_while_the_first_is_congested(autojump_clock):
    cluster = FakeCluster()
    async with client(cluster) as journal, journal.lease(3) as lease:
        await lease.hold_surely()
        clogged = await journal._router.connection(journal._router.leader)
        clogged.lease_keep_alive = lambda _lease: trio.Event().wait()
        await trio.sleep(30)
        [spare] = journal._router.spare._connections.values()
    assert spare._closed


async def test_read_timeout_grows_with_each_attempt_until_a_slow_response_fits(autojump_clock, monkeypatch):
    async def get(*arguments, **options):
        await trio.sleep(TRANSFER_S)
        return await original(*arguments, **options)

    original = FakeConnection.get
    monkeypatch.setattr(FakeConnection, "get", get)
    async with client(FakeCluster()) as journal:
        assert await journal.get(b"key", timeout_s=60) is None


async def test_tail_timeout_grows_on_a_slow_link_and_stays_long_until_the_tail_has_caught_up(
    autojump_clock, monkeypatch
):
    async def messages(*arguments):
        async with aclosing(original(*arguments)) as stream:
            async for message in stream:
                await trio.sleep(TRANSFER_S)
                yield message

    original = FakeConnection._messages
    monkeypatch.setattr(FakeConnection, "_messages", messages)
    async with client(FakeCluster()) as journal:
        for _ in range(20):
            last = await journal.put(b"key", b"")
        with trio.fail_after(100):
            async with journal.tail(after=0) as tail:
                async for message in tail:
                    if message.last == last:
                        break
        assert journal.counters.tail_resumptions == 3
