"""Two nodes' directories of 1.0.0, which had neither an index of live keys nor summaries of its log.

``keys`` has many deleted keys, and ``offers`` has many offers that were made one at a time.
"""

import random
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from journal import sync
from journal.offers import Delete, Offer, Put
from tests.released.release import Release

CLUSTER, ENDPOINT = "c", "127.0.0.1:14101"
KEYS = [b"k%05d" % number for number in range(20_000)]
DELETED = random.Random(71).sample(KEYS, len(KEYS) * 9 // 10)
LONE_PUTS = [Put(b"etcd/k%02d" % (number % 50), b"%d" % number) for number in range(12 * 512)]


@contextmanager
def _node(synod: Release, folder: Path) -> Iterator[sync.SyncJournal]:
    words = f"node --node 1 --cluster {CLUSTER} --listen {ENDPOINT} --members 1={ENDPOINT} --create"
    with synod.start("-m", "synod", *words.split(), "--dir", str(folder)) as node:
        try:
            synod.python("-m", "synod", "status", "--wait", "60", "--endpoints", ENDPOINT)
            with sync.connect([ENDPOINT]) as journal:
                yield journal
        finally:
            node.terminate()
            node.communicate()


def _commit(journal: sync.SyncJournal, mutations: list[Put] | list[Delete]) -> int:
    offers = [Offer(tuple(mutations[first : first + 500])) for first in range(0, len(mutations), 500)]
    return [journal.offer(offer) for offer in offers][-1]


def record(synod: Release, data: Path) -> dict[str, Any]:
    with _node(synod, data / "keys") as journal:
        said = {"put at": _commit(journal, [Put(key, key) for key in KEYS])}
        said["deleted at"] = _commit(journal, [Delete(key) for key in DELETED])
    with _node(synod, data / "offers") as journal:
        first, *_, last = (journal.offer(Offer((put,))) for put in LONE_PUTS)
    assert last - first == len(LONE_PUTS) - 1
    return said | {"first lone put at": first}
