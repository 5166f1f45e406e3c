"""A peer that changes its address is reached at the old one until it has moved, and then at the new one."""

from journal.types import NodeId
from tests.journal.rpc.harness import guest, on_both
from tests.support.journal.peers import FakeRegistry, Peer, learn, peer, send
from tests.support.waiting import eventually

TWO = NodeId(2)


async def _open_stream(two: Peer, one: Peer, advertised: str) -> None:
    """Open a stream from ``two`` to ``one``, in which ``two`` gives its endpoint as ``advertised``."""
    registry = FakeRegistry(b"22222222")
    registry.member_endpoint = advertised
    two.transport.identify(registry)
    two.transport.set_peers({NodeId(1): one.endpoint})
    await eventually(lambda: two.log.named("peer.connected"))


@on_both
@guest
async def test_peer_is_reached_at_its_old_address_until_it_moves(dead_endpoint) -> None:
    async with peer(1) as one:
        one.transport.identify(FakeRegistry())
        async with peer(2) as new:
            new.transport.identify(FakeRegistry(b"22222222"))
            async with peer(2) as old:
                await _open_stream(old, one, old.endpoint)
                one.transport.set_peers({TWO: old.endpoint})
                await eventually(lambda: len(one.log.named("peer.connected")) == 1)
                one.transport.set_peers({TWO: dead_endpoint})  # nothing listens there yet
                send(one.transport, 2, learn(1))
                await eventually(lambda: old.got)
                assert len(one.log.named("peer.connected")) == 1, "it is the same stream"
                one.transport.set_peers({TWO: new.endpoint})

            def is_found() -> bool:
                send(one.transport, 2, learn(2))  # resend, as Paxos does: a dead connection loses messages
                return bool(new.got)

            await eventually(is_found)


@on_both
@guest
async def test_peer_that_advertises_a_stale_address_is_reached_at_the_membership_address(
    dead_endpoint,
) -> None:
    async with peer(1) as one, peer(2) as two:
        one.transport.identify(FakeRegistry())
        await _open_stream(two, one, dead_endpoint)
        one.transport.set_peers({TWO: two.endpoint})
        send(one.transport, 2, learn(1))
        await eventually(lambda: two.got)


@on_both
@guest
async def test_peer_that_moved_before_the_membership_change_is_reached_at_its_advertised_address(
    dead_endpoint,
) -> None:
    async with peer(1) as one, peer(2) as two:
        one.transport.identify(FakeRegistry())
        one.transport.set_peers({TWO: dead_endpoint})
        await _open_stream(two, one, two.endpoint)
        send(one.transport, 2, learn(1))
        await eventually(lambda: two.got)
