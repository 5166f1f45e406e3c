"""Who wrote each version of a key."""

import json

from journal.client import connect
from journal.offers import Delete, Offer, Put, pack_batch, pack_offer
from journal.rpc import bridge
from synod.cli.blame import Version, _json, _row, versions
from tests.journal.rpc.harness import guest, served


def told(one: Version) -> tuple[int, str, str, bytes | None]:
    return one.revision, one.who, one.label, one.value


@guest
async def test_each_version_that_history_has_names_who_wrote_it():
    async with served() as here, connect(here.endpoint) as journal:

        async def offered(client: bytes, mutation: Put | Delete, label: str = "") -> None:
            packed = pack_batch(client, 0, 0, [pack_offer(1, Offer((mutation,), label=label))])
            # As the node itself: at its port nobody passes for an identity.
            await bridge.host().run(here.server.edge.answer, lambda reply: here.node.submit(packed, reply))

        assert [one async for one in versions(journal, b"key")] == []
        await offered(b"agent/a1:1", Put(b"key", b"1"), "first")
        await offered(b"operator/ann:1", Put(b"key/2", b"x"))
        await offered(b"", Put(b"key", b"\x1b[2J"))
        await offered(b"operator/ann:2", Delete(b"key"), "\x1b[31mgone")
        await offered(b"api/x:1", Put(b"key", b"4"))
        found = [one async for one in versions(journal, b"key")]
        assert list(map(told, found)) == [
            (1, "agent/a1", "first", b"1"),
            (3, "", "", b"\x1b[2J"),
            (4, "operator/ann", "\x1b[31mgone", None),
            (5, "api/x", "", b"4"),
        ]
        assert "\x1b" not in str(_row(found[1])), "values stay text"
        assert json.loads(json.dumps(_json(found[2])))["deleted"] is True
        await journal.compact(3)
        found = [one async for one in versions(journal, b"key")]
        assert [(*told(one), one.time_ms is None) for one in found] == [
            (3, "", "", b"\x1b[2J", True),
            (4, "operator/ann", "\x1b[31mgone", None, False),
            (5, "api/x", "", b"4", False),
        ]
