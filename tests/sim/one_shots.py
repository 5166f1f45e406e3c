"""Clients that send one offer once, to any node, and another client that asks for their outcomes later.

No library retries for them, so every refusal from a node must be accurate on its own. Some offers have no id:
only the request numbers of the follower that forwards them prevent those from being applied twice.
"""

import random
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import trio

from journal.client import Journal, OfferId
from journal.connection import NotSent
from journal.errors import JournalError, NotLeader, Overloaded, SpaceFull
from journal.offers import EXPIRED, Offer, Put, pack_batch, pack_offer
from synod.history.client import offer_json, verdict_json
from synod.testing.sim.edge import SimConnection
from tests.sim.workload import connect_client
from tests.sim.world import World

NAME = "one-shot"


class _Sent(NamedTuple):
    id: OfferId
    base: int
    label: str


async def run_one_shots(world: World, place: int) -> None:
    rng = world.rng(NAME)
    sent: list[_Sent] = []
    async with connect_client(world, place) as journal, trio.open_nursery() as nursery:
        while True:
            await world.sleep(rng.random() * 0.3)
            if sent and rng.random() < 0.3:
                nursery.start_soon(_ask_outcome, world, journal, rng.choice(sent), rng.random() < 0.5)
            else:
                nursery.start_soon(_offer_once, world, place - 1, rng, sent)


async def _offer_once(world: World, place: int, rng: random.Random, sent: list[_Sent]) -> None:
    number, base = world.recorder.number(), len(world.watch.commits)
    offer = Offer((Put(NAME.encode(), b"%d" % number),), label=f"{NAME}/{number}")
    client = b""
    if rng.random() < 0.7:
        # Sometimes reuse a client id: after eviction it gets a new session without the old verdicts.
        client = rng.choice(sent).id.client if sent and rng.random() < 0.3 else rng.randbytes(16)
        sent.append(_Sent(OfferId(client, len(sent) + 1), base, offer.label))
    connection = SimConnection(world, place, rng.choice(list(world.hosts.values())), forwards=True)
    world.recorder.invoke(NAME, number, "offer", **offer_json(offer))
    complete = partial(world.recorder.complete, NAME, number)
    try:
        (verdict,) = await connection.submit(pack_batch(client, 0, base, [pack_offer(len(sent), offer)]))
    except (NotLeader, NotSent, Overloaded, SpaceFull) as error:
        complete(refused=str(error))
    except JournalError as error:
        complete(unknown=str(error))
    else:
        complete(**({"refused": "expired at its only try"} if verdict == EXPIRED else verdict_json(verdict)))


async def _ask_outcome(world: World, journal: Journal, offer: _Sent, knows_base: bool) -> None:
    number = world.recorder.number()
    world.recorder.invoke(NAME, number, "outcome", label=offer.label)
    with suppress(JournalError):
        verdict = await journal.outcome(offer.id, base=offer.base if knows_base else 0)
        answer = {"absent": True} if verdict is None else verdict_json(verdict)
        world.recorder.complete(NAME, number, **answer)
