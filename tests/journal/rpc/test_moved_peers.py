"""A peer that moves is found at its new address, and until it is there at the old one."""

from __future__ import annotations

from journal.types import NodeId
from tests.journal.rpc.harness import guest
from tests.support.journal.peers import Known, Peer, learn, peer, send
from tests.support.waiting import eventually

TWO = NodeId(2)


async def _calls(two: Peer, one: Peer, place: str) -> None:
    """Let ``two`` have a stream to ``one`` and say that it is reached at ``place``."""
    said = Known(b"22222222")
    said.member_endpoint = place
    two.transport.identify(said)
    two.transport.set_peers({NodeId(1): one.endpoint})
    await eventually(lambda: two.log.named("peer.connected"))


@guest
async def test_who_runs_at_its_old_place_is_reached_there_until_it_has_moved() -> None:
    async with peer(1) as one:
        one.transport.identify(Known())
        async with peer(2) as new:
            new.transport.identify(Known(b"22222222"))
            async with peer(2) as old:
                await _calls(old, one, old.endpoint)
                one.transport.set_peers({TWO: old.endpoint})
                await eventually(lambda: len(one.log.named("peer.connected")) == 1)
                one.transport.set_peers({TWO: "127.0.0.1:1"})  # nobody is there yet
                send(one.transport, 2, learn(1))
                await eventually(lambda: old.got)
                assert len(one.log.named("peer.connected")) == 1, "it is the same stream"
                one.transport.set_peers({TWO: new.endpoint})

            def is_found() -> bool:
                send(one.transport, 2, learn(2))  # as the core does: what a dead connection had is lost
                return bool(new.got)

            await eventually(is_found)


@guest
async def test_who_calls_itself_by_its_old_place_is_found_at_the_new_one() -> None:
    async with peer(1) as one, peer(2) as two:
        one.transport.identify(Known())
        await _calls(two, one, "127.0.0.1:1")
        one.transport.set_peers({TWO: two.endpoint})
        send(one.transport, 2, learn(1))
        await eventually(lambda: two.got)


@guest
async def test_who_moved_before_the_members_were_told_is_found_where_it_says() -> None:
    async with peer(1) as one, peer(2) as two:
        one.transport.identify(Known())
        one.transport.set_peers({TWO: "127.0.0.1:1"})
        await _calls(two, one, two.endpoint)
        send(one.transport, 2, learn(1))
        await eventually(lambda: two.got)
