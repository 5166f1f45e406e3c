"""Gives a journal a past that leaves no live key behind, in the ranges that the cases and the recipes use."""

from collections.abc import Iterable, Sequence
from itertools import cycle, islice

import trio

from journal.client import Journal
from journal.limits import FOLD_RECENT_BYTES_MAX, KEY_BYTES_MAX, LEASE_TTL_MS_MIN
from journal.offers import (
    Delete,
    DeleteRange,
    LeaseGrant,
    Offer,
    Put,
    Verdict,
    pack_batch,
    pack_offer,
    prefix_range,
)
from journal.rpc.client.connector import new_connector
from scripts.bench.bench import GET_KEY, SCAN_KEYS, Bench
from scripts.bench.loads import KEYS, leader_connection, new_client

NAME = b"recipe"
"""The name of every lock, queue and barrier that is measured."""
GATE, COUNTER = NAME + b"/gate", NAME + b"/counter"
REUSED = (
    GATE,
    COUNTER,
    NAME + b"/permit/0",
    GET_KEY,
    b"etcd/" + GET_KEY,
    *(KEYS % (n, 0) for n in range(64)),
)
"""The keys that come back: each has been overwritten and deleted many times."""

QUEUE = b"queues/%05d/"
LARGE_QUEUES = 40
"""Even queues below this number get many groups of keys. Every odd queue gets one."""
LARGE_QUEUE, SMALL_QUEUE = 20, 21
"""The queues that are measured."""

GROUP_KEYS = 100
"""Keys that come and go together."""
LEASE_KEYS = 4
DELETIONS_PER_SMALL_SLOT = 20
WORKERS = 8
PATIENCE_S = 120.0
POLL_S = 0.2


def group(number: int) -> tuple[bytes, list[bytes]]:
    """Return the keys of a group, and a prefix that only they have. The ranges take turns."""
    scattered = b"%011x" % (number * 0x9E3779B97F5 % 2**44)  # as the ids of leases are
    between = b"scan/%06d-%s" % (number * 7 % SCAN_KEYS, scattered)
    queue = number // 8 if number // 8 % 2 else number // 8 % LARGE_QUEUES
    forms = (
        (between, b"%02x"),
        (b"etcd/" + between, b"%02x"),
        (NAME + b"/line/" + scattered, b"%02x.lock"),
        (b"etcd/lock/" + scattered, b"%02x"),
        (NAME + b"/item/%016x" % number, b"%020x"),  # the ids of items grow, so these come before later ones
        (NAME + b"/taken/%016x" % number, b"%020x"),
        (NAME + b"/size/0002-" + scattered, b"%02x"),
        (QUEUE % queue + scattered, b"%02x"),
    )
    prefix, suffix = forms[number % len(forms)]
    return prefix, [prefix + suffix % index for index in range(GROUP_KEYS)]


async def age(bench: Bench, journal: Journal, deletions: int) -> None:
    """Have so many keys come and go, a third each by single deletes, range deletes and leases that expire.
    Overwrite as many values; and commit a twentieth as many slots of one offer, each by another client."""
    numbers = iter(range(-(-deletions // GROUP_KEYS)))

    async def work() -> None:
        for number in numbers:
            await _come_and_go(journal, number, bench.value)
            overwritten = islice(cycle(REUSED), GROUP_KEYS)
            await commit(journal, [Offer((Put(key, bench.value),)) for key in overwritten])
            await commit(journal, [Offer((Delete(REUSED[number % len(REUSED)]),))])

    async with trio.open_nursery() as nursery:
        for _ in range(WORKERS):
            nursery.start_soon(work)
    await _small_slots(bench, await journal.revision(), deletions // DELETIONS_PER_SMALL_SLOT)
    await delete(journal, REUSED)
    with trio.fail_after(PATIENCE_S):
        while (await journal.status(await bench.leader_endpoint())).leases:  # noqa: ASYNC110
            await trio.sleep(POLL_S)


async def move_on(journal: Journal) -> None:
    """Delete a key in the queues beside the measured ones. Then make those deletions, and all before them,
    too old for the index of recent keys, which has a limit in bytes."""
    others = [
        QUEUE % queue + b"8" for queue in range(LARGE_QUEUES) if queue not in (LARGE_QUEUE, SMALL_QUEUE)
    ]
    long_keys = [(b"long/%03d" % number).ljust(KEY_BYTES_MAX) for number in range(32)]
    rounds = 1 + FOLD_RECENT_BYTES_MAX // (KEY_BYTES_MAX * len(long_keys))
    await commit(journal, [Offer(tuple(Put(key, b"") for key in others))])
    await delete(journal, others)
    for _ in range(rounds):
        await commit(journal, [Offer(tuple(Put(key, b"") for key in long_keys))])
    await delete(journal, long_keys)


async def _come_and_go(journal: Journal, number: int, value: bytes) -> None:
    prefix, keys = group(number)
    way = number % 3
    if way == 0:
        offers = []
        for first in range(0, GROUP_KEYS, LEASE_KEYS):
            lease = 1 + number * GROUP_KEYS + first
            puts = [Put(key, value, lease) for key in keys[first : first + LEASE_KEYS]]
            offers.append(Offer((LeaseGrant(lease, LEASE_TTL_MS_MIN), *puts)))
        await commit(journal, offers)
        return
    await commit(journal, [Offer((Put(key, value),)) for key in keys])
    if way == 1:
        await delete(journal, keys)
    else:
        await commit(journal, [Offer((DeleteRange(*prefix_range(prefix)),))])


async def _small_slots(bench: Bench, revision: int, count: int) -> None:
    """Commit one offer at a time, each in a session of its own, as commands and short programs do."""
    connector = new_connector(cluster=bench.cluster.cluster_id)
    connection = await leader_connection(connector, bench.cluster.endpoints)
    try:
        for key in islice(cycle(REUSED), count):
            offer = pack_offer(0, Offer((Put(key, bench.value),)))
            revision = _accepted(await connection.submit(pack_batch(new_client(), 0, revision, [offer])))
    finally:
        await connection.aclose()
        await connector.aclose()


async def delete(journal: Journal, keys: Iterable[bytes]) -> None:
    await commit(journal, [Offer((Delete(key),)) for key in keys])


async def commit(journal: Journal, offers: Sequence[Offer]) -> None:
    """Raises ``RuntimeError`` if an offer is rejected."""
    _accepted(await journal.offer_many(offers, timeout_s=PATIENCE_S))


def _accepted(verdicts: Sequence[Verdict]) -> int:
    """Return the last revision of ``verdicts``. Raises ``RuntimeError`` for a rejection."""
    revision = 0
    for verdict in verdicts:
        if not isinstance(verdict, int):
            raise RuntimeError(f"an offer of the past was not accepted: {verdict}")  # noqa: TRY004
        revision = verdict
    return revision
