"""Responses that are encoded by hand or in parts, against protobuf's own encoding."""

import tracemalloc
from random import Random

import pytest

from journal.rpc.etcd import encoding, wire
from journal.rpc.etcd.view import fill
from journal.rpc.pb import etcd_pb2 as pb
from journal.space import Record
from tests.support.journal.interpreted import interpret


@pytest.mark.parametrize("encoder", [encoding, interpret(encoding)], ids=["as built", "interpreted"])
def test_event_that_is_encoded_by_hand_has_the_bytes_that_protobuf_gives(encoder):
    def number():
        return rng.choice([1, 127, 128, 2**14, 2**63 - 1, 1 + rng.getrandbits(40)])

    def record():
        value = rng.randbytes(rng.choice([0, rng.randrange(150), 16_380]))
        return Record(number(), number(), number(), rng.choice([0, number()]), value)

    rng = Random(1)
    for _ in range(300):
        key, after, before = b"etcd/" + rng.randbytes(rng.choice([0, 1, 128])), record(), record()
        is_delete, has_before = rng.random() < 0.5, rng.random() < 0.5
        after = Record(0, number(), 0, 0, b"") if is_delete else after
        expected = pb.WatchResponse(events=[{"type": int(is_delete)}])
        fill(expected.events[0].kv, key, after)
        if has_before:
            fill(expected.events[0].prev_kv, key, before)
        prev_kv = encoder.key_value(key, *before) if has_before else b""
        event = (
            encoder.delete_event(key, after[1], prev_kv)
            if is_delete
            else encoder.put_event(key, *after, prev_kv)
        )
        assert event == expected.SerializeToString()


def test_long_list_is_in_memory_only_once():
    rows, long = (
        [(b"etcd/key", Record(1, 2, 3, 0, bytes(1000)))] * 100,
        wire.LongRange(pb.RangeResponse(count=7)),
    )
    tracemalloc.start()
    try:
        for _ in range(50):
            long.add(rows)
        encoded, (_size, peak) = long.SerializeToString(), tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 1.3 * len(encoded) == 1.3 * long.ByteSize()
    response = pb.RangeResponse.FromString(encoded)
    assert (len(response.kvs), response.count, len(long.head.kvs)) == (5000, 7, 0)
