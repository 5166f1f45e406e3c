"""A workload of etcd transactions with random compares, served by the real handlers of any node.

Both branches begin by reading all keys. That read and the writes are recorded for the history checker.
The choice of branch is verified here, against that read, and so is a count of the keys.
"""

import operator
import random
from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Any
from unittest.mock import patch

import trio

from journal.errors import JournalError
from journal.node import Node
from journal.offers import Delete, Offer, Put
from journal.rpc.call import CallFailed
from journal.rpc.etcd import counts, offers
from journal.rpc.etcd import kv as kv_service
from journal.rpc.pb import etcd_pb2 as pb
from synod.history.client import ETCD_LABEL_KEY, offer_json, text
from synod.history.etcd import INDETERMINATE_ERROR, PREFIX
from synod.testing.sim.edge import SimConnection
from tests.sim.world import World
from tests.support.journal.etcd import txn
from tests.support.journal.etcd_on_trio import EtcdOnTrio

RULE = "an etcd transaction takes the branch that its compares choose"
COUNT_RULE = "an etcd Range counts the keys that exist at its revision"
CLIENTS = 3
KEYS, VALUES = (b"k/0", b"k/1"), (b"a", b"b", b"c")
READ = pb.RangeRequest(key=b"k/", range_end=b"k0")
COUNT = pb.RangeRequest(key=READ.key, range_end=READ.range_end, count_only=True)
FIELDS = {"VERSION": "version", "CREATE": "create_revision", "MOD": "mod_revision", "VALUE": "value"}
RELATIONS = {"EQUAL": operator.eq, "GREATER": operator.gt, "LESS": operator.lt, "NOT_EQUAL": operator.ne}


async def run_etcd_clients(world: World, place: int) -> None:
    api_of = cache(partial(EtcdOnTrio, nursery=world.nursery))
    rng = world.rng("etcd")
    clients = [_Client(world, place - number, api_of) for number in range(CLIENTS)]
    # This few clients rarely conflict several times in a row, so allow fewer optimistic tries.
    with (
        patch.object(counts, "CACHED_BLOCKS_MIN", 1),
        patch.object(offers, "_RANDOM", rng),
        patch.object(kv_service, "PLAIN_TRIES", rng.choice((0, 1, 2))),
    ):
        async with trio.open_nursery() as nursery:
            while True:
                await world.sleep(rng.random() * 0.8)
                for client in clients:  # together, so that they conflict
                    nursery.start_soon(client.transact, rng)


class _Client:
    def __init__(self, world: World, place: int, api_of: Callable[[Node], EtcdOnTrio]) -> None:
        self._world, self._place, self._api_of = world, place, api_of
        self._name = f"etcd{-place}"
        self._last_read: Sequence[Any] = ()

    async def transact(self, rng: random.Random) -> None:
        world, recorder, name = self._world, self._world.recorder, self._name
        writing, reading = recorder.number(), recorder.number()
        key, label = PREFIX + rng.choice(KEYS), f"{name}/{writing}"
        change = Put(key, rng.choice(VALUES)) if rng.random() < 0.8 else Delete(key)
        mutations = change, Put(ETCD_LABEL_KEY, label.encode())
        compares = [self._draw_compare(rng) for _ in range(rng.choice((0, 1, 1, 2)))]
        writes_if = not compares or rng.random() < 0.7
        branches = {writes_if: [READ, COUNT, *map(_request, mutations)], not writes_if: [READ, COUNT]}
        recorder.invoke(name, writing, "offer", **offer_json(Offer(mutations, label=label)))
        span = {"start": text(PREFIX + READ.key), "end": text(PREFIX + READ.range_end)}
        recorder.invoke(name, reading, "scan", consistency="linearizable", **span)
        try:
            response = await self._call(txn(compares, branches[True], branches[False]), rng)
        except (CallFailed, JournalError) as error:
            if isinstance(error, CallFailed) and INDETERMINATE_ERROR not in str(error):
                recorder.complete(name, writing, refused=str(error))
            return
        revision, has_written = response.header.revision, response.succeeded == writes_if
        before = self._last_read = response.responses[0].response_range.kvs
        recorder.complete(name, reading, revision=revision - has_written, items=_items(before), next=None)
        recorder.complete(
            name, writing, **({"accepted": revision} if has_written else {"refused": "compare"})
        )
        if response.succeeded != all(_holds(compare, before) for compare in compares):
            world.violate(RULE, f"{label}: {compares} came to {response.succeeded} on {_items(before)}")
        if (count := response.responses[1].response_range.count) != len(before):
            world.violate(COUNT_RULE, f"{label}: counted {count} of {_items(before)}")

    async def _call(self, request: pb.TxnRequest, rng: random.Random) -> Any:
        host = rng.choice(list(self._world.hosts.values()))

        async def serve() -> Any:
            assert host.node is not None
            return await self._api_of(host.node).serve(request)

        return await SimConnection(self._world, self._place, host).ask(serve)

    def _draw_compare(self, rng: random.Random) -> pb.Compare:
        key, target = rng.choice(KEYS), rng.choice(list(FIELDS))
        known = next((kv for kv in self._last_read if kv.key == key), pb.KeyValue())
        return pb.Compare(
            key=key,
            range_end=READ.range_end if rng.random() < 0.25 else b"",
            target=target,
            result=rng.choice(list(RELATIONS)),
            **{FIELDS[target]: getattr(known, FIELDS[target])},
        )


def _request(mutation: Put | Delete) -> pb.PutRequest | pb.DeleteRangeRequest:
    key = mutation.key.removeprefix(PREFIX)
    if isinstance(mutation, Put):
        return pb.PutRequest(key=key, value=mutation.value)
    return pb.DeleteRangeRequest(key=key)


def _items(kvs: Sequence[Any]) -> list[Any]:
    return [
        [text(PREFIX + kv.key), [kv.create_revision, kv.mod_revision, kv.version, kv.lease, text(kv.value)]]
        for kv in kvs
    ]


def _holds(compare: pb.Compare, kvs: Sequence[Any]) -> bool:
    field = FIELDS[pb.Compare.CompareTarget.Name(compare.target)]
    relation = RELATIONS[pb.Compare.CompareResult.Name(compare.result)]
    compared = [kv for kv in kvs if kv.key == compare.key or compare.key <= kv.key < compare.range_end]
    if not compared and field == "value":
        return False
    return all(relation(getattr(kv, field), getattr(compare, field)) for kv in compared or [pb.KeyValue()])
