"""An application's clients cannot push others out of the fold's table of sessions."""

from contextlib import suppress
from itertools import count

import pytest
import trio

from journal.errors import Overloaded
from journal.node.applications import clients
from journal.offers import EXPIRED, Adjust, Offer, Put, pack_batch, pack_offer
from journal.space import sessions
from tests.journal.node.cluster import running
from tests.journal.node.test_quotas import AGENT, BANK, SHOP, send

PUT = Put(b"shop/a", b"")
REJECTED = Adjust(b"shop/" + bytes(2_000), {"n": 1})
"""Its receipt quotes its key."""


@pytest.fixture(autouse=True)
def small_table(monkeypatch):
    monkeypatch.setattr(sessions, "FOLD_SESSIONS_MAX", 40)
    monkeypatch.setattr(clients, "CLIENTS_MAX", 32)
    monkeypatch.setattr(sessions, "FOLD_SESSION_BYTES_MAX", 64_000)
    monkeypatch.setattr(clients, "VERDICT_BYTES_MAX", 48_000)
    monkeypatch.setattr(clients, "FEW_BYTES", 10_000)
    monkeypatch.setattr(clients, "UNACKNOWLEDGED_BATCHES_MAX", 50)


def packed(node, client, sequence=0, mutation=PUT, *, acked=0, caller=SHOP):
    client_id = f"{caller}:{client}".encode()
    return pack_batch(client_id, acked, node.space.revision, [pack_offer(sequence, Offer((mutation,)))])


@pytest.mark.parametrize("is_pipelined", [False, True])
@pytest.mark.parametrize(
    "flood",
    [
        pytest.param(lambda number: (number, 0, PUT), id="new ids"),
        pytest.param(lambda number: (number, 0, REJECTED), id="new ids with large receipts"),
        pytest.param(lambda number: (0, number, REJECTED), id="unacknowledged receipts"),
        pytest.param(lambda number: (number % 41, number, PUT), id="ids in rotation"),
    ],
)
async def test_an_agents_retry_gets_its_verdict_whatever_an_application_sends(
    autojump_clock, flood, is_pipelined
):
    async with running(1) as cluster:
        leader, numbers = await cluster.leader(), count()
        for round_number in range(3):
            data = packed(leader, round_number, caller=AGENT)
            assert await send(leader, AGENT, data=data) == ["ok"]
            for _ in range(4):
                for _ in range(45):
                    hostile = packed(leader, *flood(next(numbers)))
                    with suppress(Overloaded):
                        if is_pipelined:
                            leader.submit(hostile, lambda _result: None, SHOP)
                        else:
                            await send(leader, SHOP, data=hostile)
                await trio.sleep(1)
            assert type(leader.outcome(f"{AGENT}:{round_number}".encode(), 0)) is int
            assert await send(leader, BANK, data=packed(leader, "b", round_number, caller=BANK)) == ["ok"]


async def test_an_application_of_one_shot_clients_goes_on(autojump_clock):
    async with running(1) as cluster:
        leader = await cluster.leader()
        for client in range(30):
            await send(leader, SHOP, data=packed(leader, client))
        with pytest.raises(Overloaded, match="application_clients_max=32"):
            await send(leader, SHOP, data=packed(leader, "one more"))
        assert await send(leader, SHOP, data=packed(leader, 0, 1)) == ["ok"]
        await trio.sleep(clients.ACTIVE_S)
        for client in range(30, 130):
            await trio.sleep(clients.ACTIVE_S / 20)
            assert await send(leader, SHOP, data=packed(leader, client, 0, REJECTED)) == ["ABSENT"]


@pytest.mark.parametrize("mutation", [PUT, REJECTED], ids=["many batches", "many bytes"])
async def test_a_client_that_never_acknowledges_loses_only_its_own_old_verdicts(autojump_clock, mutation):
    async with running(3) as cluster:
        leader = await cluster.leader()
        for sequence in range(40):
            await send(leader, BANK, data=packed(leader, "b", sequence, caller=BANK))
        for sequence in range(100):
            await send(leader, SHOP, data=packed(leader, "s", sequence, mutation))
            await trio.sleep(0.1)
        await send(leader, BANK, data=packed(leader, "b", 40, caller=BANK))
        await cluster.converge()
        for node in cluster.nodes.values():
            assert len(node.space.session_table.get(b"app/shop:s").chunks) <= 60
            assert node.outcome(b"app/shop:s", 0) is EXPIRED
            assert node.outcome(b"app/shop:s", 99) not in (None, EXPIRED)
            assert type(node.outcome(b"app/bank:b", 0)) is int


async def test_batches_below_an_unacknowledged_one_do_not_pile_up(autojump_clock):
    async with running(1) as cluster:
        leader = await cluster.leader()
        await send(leader, SHOP, data=(last := packed(leader, "s", 1_000)))
        with pytest.raises(Overloaded, match="unacknowledged_batches_max=50"):
            for sequence in range(100):
                await send(leader, SHOP, data=packed(leader, "s", sequence, acked=sequence))
                await trio.sleep(0.1)
        assert await send(leader, SHOP, data=last) == ["ok"]
