"""Differential test: the same random calls go to a real etcd and, round robin, to a cluster's nodes.

The responses must agree. Revisions differ, since the journal has other commits too. So each etcd revision is
mapped to the journal revision with the same change: requests are translated one way, and responses back.

``ETCD_SEEDS=1000`` runs more seeds.
"""

import os
from bisect import bisect_right
from itertools import cycle
from random import Random

import pytest

from journal import sync
from journal.rpc.pb import etcd_pb2 as pb
from tests.harness.sets import in_ci
from tests.journal.rpc.etcd.harness import beside_etcd
from tests.support.journal.etcd import txn

pytestmark = pytest.mark.system

CALLS = 250
KEYS = [b"\0", b"a", b"a\0", b"a/1", b"a/2", b"a0", b"b", b"b\xff", b"c", b"\xff", b"\xff\xff"]
"""At most 12 keys: Go's sort is stable only up to that length."""
LEASES = [1, -2, 2**63 - 1, -(2**63)]
REVISIONS = {"revision", "start_revision", "compact_revision", "create_revision", "mod_revision"}
REVISIONS |= {f"{bound}_{field}_revision" for bound in ("min", "max") for field in ("mod", "create")}
FAR = 10**9


def rewritten(message, convert):
    """Return a copy with each revision converted and no headers (nested ones differ by etcd version)."""
    copy = type(message)()
    copy.CopyFrom(message)

    def walk(part):
        for field, value in part.ListFields():
            if field.name in REVISIONS and value > 0:
                setattr(part, field.name, convert(value))
            elif field.name == "header":
                part.ClearField("header")
            elif field.message_type is not None:
                for each in [value] if hasattr(value, "ListFields") else value:
                    walk(each)

    walk(copy)
    return copy


class Pair:
    def __init__(self, etcd, nodes, journal):
        self.etcd, self.nodes, self.journal = etcd, cycle(nodes), journal
        self.revisions = [0, nodes[0](pb.RangeRequest(key=b"a")).header.revision]
        """Journal revisions, indexed by etcd revision."""
        self.compacted = 0

    @property
    def revision(self):
        return len(self.revisions) - 1

    def to_ours(self, revision):
        return self.revisions[revision] if revision <= self.revision else FAR

    def to_theirs(self, revision):
        return bisect_right(self.revisions, revision) - 1

    def call(self, request):
        theirs = self.etcd.outcome(request)
        ours = next(self.nodes).outcome(rewritten(request, self.to_ours))
        if isinstance(theirs, tuple) or isinstance(ours, tuple):
            assert ours == theirs, request
            return None
        if theirs.header.revision > self.revision:
            self.revisions.append(ours.header.revision)
        assert self.to_theirs(ours.header.revision) == theirs.header.revision, request
        if isinstance(theirs, pb.LeaseTimeToLiveResponse):
            for response in (ours, theirs):
                response.TTL = min(response.TTL, 1)
                response.keys.sort()
        if isinstance(theirs, pb.LeaseLeasesResponse):
            theirs.leases.sort(key=lambda lease: lease.ID % 2**64)
        assert rewritten(ours, self.to_theirs) == rewritten(theirs, int), request
        return theirs

    def watch(self, fields):
        """Check that etcd and Synod deliver the same events. A put and a delete mark the last one."""
        put = self.call(pb.PutRequest(key=fields["key"])).header.revision
        deleted = self.call(pb.DeleteRangeRequest(key=fields["key"])).header.revision
        last = put if pb.WatchCreateRequest.NODELETE in fields["filters"] else deleted
        request = pb.WatchRequest(create_request=fields)

        def seen(client, request, convert):
            flags, events = [], []
            with client.stream(request) as stream:
                for response in stream:
                    response = rewritten(response, convert)
                    events += response.events
                    if not response.events:
                        flags.append(response)
                    if response.canceled or (events and events[-1].kv.mod_revision == last):
                        break
            for event in events:
                if event.kv.mod_revision == self.compacted:  # etcd has compacted the previous value
                    event.ClearField("prev_kv")
            return flags, events

        ours = seen(next(self.nodes), rewritten(request, self.to_ours), self.to_theirs)
        assert ours == seen(self.etcd, request, int), request


class Calls:
    """A generator of random etcd requests. It avoids cases where etcd 3.4 contradicts its documentation."""

    def __init__(self, seed, pair):
        self.rng, self.pair = Random(seed), pair

    def chance(self, probability):
        return self.rng.random() < probability

    def revision(self):
        return max(1, self.pair.revision - self.rng.choice([0, 0, 1, 2, 3, 5, 8, 13, 40, -1]))

    def span(self, *, is_open=True):
        key = b"" if self.chance(0.005) else self.rng.choice(KEYS)
        if self.chance(0.5):
            return {"key": key}
        ends = [each for each in KEYS if each > key] if self.chance(0.9) else KEYS[1:]
        return {"key": key, "range_end": self.rng.choice([*ends, *[b"\0"] * 2 * is_open] or [b""])}

    def range(self):
        rng = self.rng
        request = pb.RangeRequest(**self.span(), keys_only=self.chance(0.2), count_only=self.chance(0.1))
        request.limit = rng.choice([0, 0, 1, 2, 5, -1])
        request.revision = self.revision() if self.chance(0.25) else 0
        if self.chance(0.4):
            request.sort_target = rng.randrange(5)
            request.sort_order = rng.randrange(request.limit > 0, 3)  # with no order, etcd limits, then sorts
        for name in sorted(REVISIONS):
            if name.startswith(("min", "max")) and self.chance(0.1):
                setattr(request, name, self.revision())
        return request

    def put(self):
        request = pb.PutRequest(key=self.span()["key"], prev_kv=self.chance(0.5))
        request.ignore_value, request.ignore_lease = self.chance(0.08), self.chance(0.08)
        if not request.ignore_value or self.chance(0.1):
            request.value = self.rng.choice([b"", b"x", b"y", b"\xff"])
        if not request.ignore_value and self.chance(0.25):
            request.lease = self.rng.choice(LEASES)
        return request

    def delete(self, *, is_open=True):
        return pb.DeleteRangeRequest(**self.span(is_open=is_open), prev_kv=self.chance(0.5))

    def compare(self):
        rng, target = self.rng, self.rng.randrange(5)
        operand = [
            {"version": rng.randrange(4)},
            {"create_revision": rng.choice([0, self.revision()])},
            {"mod_revision": rng.choice([0, self.revision()])},
            {"value": rng.choice([b"", b"x", b"y"])},
            {"lease": rng.choice([0, *LEASES])},
        ][target]
        return pb.Compare(**self.span(), result=rng.randrange(4), target=target, **operand)

    def txn(self, depth=0):
        """Return a random transaction, without open or nested deletes: etcd misses their duplicate keys."""

        def branch():
            kinds = [self.range, self.put, self.put] + [lambda: self.delete(is_open=False)] * (not depth)
            kinds += [lambda: self.txn(depth + 1)] * (depth < 2)
            return [self.rng.choice(kinds)() for _ in range(self.rng.randrange(4 - depth))]

        return txn([self.compare() for _ in range(self.rng.randrange(3))], branch(), branch())

    def lease(self):
        lease = self.rng.choice(LEASES)
        grant = pb.LeaseGrantRequest(
            ID=lease, TTL=self.rng.choice([3600, 31 * 86_400, 9_000_000_000, 9_000_000_001])
        )
        others = [
            pb.LeaseRevokeRequest(ID=lease),
            pb.LeaseKeepAliveRequest(ID=lease),
            pb.LeaseLeasesRequest(),
        ]
        return self.rng.choice([grant, grant, *others, pb.LeaseTimeToLiveRequest(ID=lease, keys=True)])

    def step(self):
        rng, pair = self.rng, self.pair
        if self.chance(0.03):
            pair.journal.put(rng.choice([b"etcd", b"etcd0", b"cluster/x"]), b"of another program")
        elif self.chance(0.04):
            revision = self.revision()
            if pair.call(pb.CompactionRequest(revision=revision)):
                pair.compacted = revision
        elif self.chance(0.05):
            start = min(self.revision(), pair.revision)
            # etcd 3.4 loses the deletions of the very revision that it compacts to.
            start += start == pair.compacted
            filters = rng.choice([[], [], [0], [1]])
            span = self.span()
            span["key"] = span["key"] or b"a"
            pair.watch({**span, "start_revision": start, "prev_kv": self.chance(0.5), "filters": filters})
        else:
            kinds = [self.range, self.put, self.delete, self.txn, self.lease]
            pair.call(rng.choices(kinds, [5, 6, 1, 8, 3])[0]())


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    with (
        beside_etcd(tmp_path_factory.mktemp("differential")) as (etcd, nodes, cluster),
        sync.connect(cluster.endpoints) as journal,
    ):
        yield Pair(etcd, nodes, journal)


@pytest.mark.parametrize("seed", in_ci(1, range(int(os.environ.get("ETCD_SEEDS", "2")))))
def test_responses_match_a_real_etcd(pair, seed):
    pair.call(pb.DeleteRangeRequest(key=b"\0", range_end=b"\0"))
    for lease in LEASES:
        pair.call(pb.LeaseRevokeRequest(ID=lease))
    calls = Calls(seed, pair)
    for _ in range(CALLS):
        calls.step()
