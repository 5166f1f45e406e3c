"""A journal with a past: the index of live keys, a summary, long leases, and etcd's lock. From 1.1.0."""

import json
from pathlib import Path
from typing import Any

from journal import sync
from journal.offers import Adjust, Delete, Offer, Put
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.pb.etcd_lock_pb2 import LockRequest
from tests.released.recorders.nodes import BASE_PORT
from tests.released.release import Release
from tests.support.journal.etcd import Client

LEASES = {-7: 600, 2**62: 30 * 86_400}
"""The TTL of each lease, by its id in etcd's API."""
QUEUES, ROUNDS, KEYS = 3, 6, 100
LONE_CHANGES = [
    *(Put(b"lone/%02d" % (number % 25), b"%d" % number) for number in range(70)),
    Put(b"lone/count", b"\x80"),
    Adjust(b"lone/count", {"count": 1}),
    Delete(b"lone/10"),
]
"""Each gets a slot of its own. The next large offer ends their summary."""
PRINT_IDENTITY = """
from journal.security.grants import grant_of
from journal.security.identity import identity
shop = identity("shops", "app", "shop", grant_of([b"shop/", b"\\xff&"], is_read_only=True))
print(shop, shop.leases.start)
"""
"""An application's certificate would expire, so only the identity in it, and its leases, are recorded."""


def _fill(endpoint: str) -> dict[str, Any]:
    """Leave a few live keys among many deleted ones; return the revisions after each round."""
    revisions = []
    with sync.connect([endpoint]) as journal, Client(endpoint) as etcd:
        for turn in range(ROUNDS):
            if turn == ROUNDS - 1:
                lone = [journal.offer(Offer((change,), label="lone")) for change in LONE_CHANGES]
            keys = [b"queue/%d/%d%03d" % (queue, turn, key) for queue in range(QUEUES) for key in range(KEYS)]
            revisions.append(journal.offer(Offer(tuple(Put(key, key) for key in keys))))
            journal.offer(Offer(tuple(Delete(key) for key in keys if not key.endswith(b"0"))))
        journal.compact(revisions[2])
        for lease, ttl_s in LEASES.items():
            etcd(pb.LeaseGrantRequest(ID=lease, TTL=ttl_s))
            etcd.put(b"leased/%d" % lease, lease=lease)
        lock = etcd(LockRequest(name=b"lock", lease=-7)).key
    return {"at": revisions[2:4], "lock": lock.decode(), "lone": [lone[0], lone[-1]]}


def record(synod: Release, data: Path) -> dict[str, Any]:
    with synod.running(f"--nodes 1 --agents 0 --tls off --base-port {BASE_PORT}"):
        said = _fill(f"127.0.0.1:{BASE_PORT + 1}")
        said["past"] = {
            str(at): json.loads(synod("scan", "--json", "--at", str(at))) for at in said.pop("at")
        }
        said["scan"] = json.loads(synod("scan", "--json"))
        synod("snapshot", "save", str(data / "snapshot.synod"))
    said["identity"], said["first lease"] = synod.python("-c", PRINT_IDENTITY).split()
    return said
