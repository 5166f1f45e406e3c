"""The limits on one offer, and on one batch of them."""

import msgpack

from journal import limits
from journal.limits import Limits
from journal.offers import Adjust, DeleteRange, LeaseGrant, Offer, Put, pack_batch, pack_offer, prefix_range
from tests.journal.limits.nodes import KIB, Nodes, numbered
from tests.journal.limits.table import row
from tests.journal.rpc.harness import batch

LIMITS = Limits()
SMALL = Offer((Put(b"small", b""),))


def map_of(size: int) -> bytes:
    """Return a value for ``Adjust`` that has ``size`` bytes, which must be over 64 KiB."""
    return msgpack.packb({"n": 0, "rest": bytes(size - 14)})


@row("KEY_BYTES_MAX")
def key(nodes: Nodes) -> None:
    nodes.check_edge("KEY_BYTES_MAX", limits.KEY_BYTES_MAX, lambda size: Offer((Put(b"k" * size, b""),)))
    assert nodes.journal.get(b"k" * limits.KEY_BYTES_MAX)
    with nodes.refusal("KEY_BYTES_MAX"):
        nodes.journal.get(b"k" * (limits.KEY_BYTES_MAX + 1))


@row("LABEL_BYTES_MAX")
def label(nodes: Nodes) -> None:
    nodes.check_edge("LABEL_BYTES_MAX", limits.LABEL_BYTES_MAX, lambda size: SMALL._replace(label="l" * size))


@row("FIELD_BYTES_MAX")
def field(nodes: Nodes) -> None:
    nodes.journal.put(b"map", msgpack.packb({}))
    nodes.check_edge(
        "FIELD_BYTES_MAX",
        limits.FIELD_BYTES_MAX,
        lambda size: Offer((Adjust(b"map", {"f" * size: 1}, {}, {}),)),
    )


@row("value_bytes_max")
def value(nodes: Nodes) -> None:
    nodes.check_edge("value_bytes_max", LIMITS.value_bytes_max, lambda size: Offer((Put(b"v", bytes(size)),)))


@row("offer_bytes_max")
def offer_bytes(nodes: Nodes) -> None:
    def offer_of(size: int) -> Offer:
        return Offer((Put(b"a", bytes(1024 * KIB)), Put(b"b", bytes(size - 1024 * KIB))))

    overhead = len(pack_offer(2**40, offer_of(LIMITS.offer_bytes_max))) - LIMITS.offer_bytes_max
    nodes.check_edge(
        "offer_bytes_max", LIMITS.offer_bytes_max - overhead, offer_of, step=9
    )  # a sequence's size


@row("offer_operations_max")
def operations(nodes: Nodes) -> None:
    def offer_of(count: int) -> Offer:
        return Offer(tuple(Put(key, b"") for key in numbered(b"operations/", count)))

    nodes.check_edge("offer_operations_max", LIMITS.offer_operations_max, offer_of)


@row("LEASE_TTL_MS_MIN", "LEASE_TTL_MS_MAX")
def lease_ttl(nodes: Nodes) -> None:
    for ttl_ms, step in ((limits.LEASE_TTL_MS_MIN, -1), (limits.LEASE_TTL_MS_MAX, 1)):
        nodes.check_edge(str(ttl_ms), ttl_ms, lambda ttl_ms: Offer((LeaseGrant(ttl_ms, ttl_ms),)), step)


@row("CLIENT_ID_BYTES_MAX")
def client_id(nodes: Nodes) -> None:
    assert type(*nodes.submit(SMALL, client=b"c" * limits.CLIENT_ID_BYTES_MAX)) is int
    with nodes.refusal("CLIENT_ID_BYTES_MAX"):
        nodes.submit(SMALL, client=b"c" * (limits.CLIENT_ID_BYTES_MAX + 1))


@row("FOLD_SESSION_WINDOW_OFFERS_MAX")
def session_window(nodes: Nodes) -> None:
    def submit(sequence: int) -> object:
        return nodes.submit_packed(pack_batch(b"window", 0, 0, [pack_offer(sequence, SMALL)]))[0]

    assert type(submit(limits.FOLD_SESSION_WINDOW_OFFERS_MAX - 1)) is int
    with nodes.refusal("FOLD_SESSION_WINDOW_OFFERS_MAX"):
        submit(limits.FOLD_SESSION_WINDOW_OFFERS_MAX)


@row("batch_offers_max")
def batch_offers(nodes: Nodes) -> None:
    assert {*map(type, nodes.submit(*[SMALL] * LIMITS.batch_offers_max))} == {int}
    with nodes.refusal("batch_offers_max"):
        nodes.submit(*[SMALL] * (LIMITS.batch_offers_max + 1))


@row("batch_bytes_max")
def batch_bytes(nodes: Nodes) -> None:
    def batch_of(size: int) -> bytes:
        return batch(Offer((Put(b"a", bytes(1024 * KIB)),)), Offer((Put(b"b", bytes(size - 1024 * KIB)),)))

    edge = 2 * LIMITS.batch_bytes_max - len(batch_of(LIMITS.batch_bytes_max))
    assert {*map(type, nodes.submit_packed(batch_of(edge)))} == {int}
    with nodes.refusal("batch_bytes_max"):
        nodes.submit_packed(batch_of(edge + 1))


@row("FOLD_VALUE_BYTES_MAX")
def computed_value(nodes: Nodes) -> None:
    def offer_of(size: int) -> Offer:
        return Offer((Put(b"computed", map_of(size)), Adjust(b"computed", {"n": 1}, {}, {})))

    nodes.journal.offer(offer_of(limits.FOLD_VALUE_BYTES_MAX))
    with nodes.refusal("FOLD_VALUE_BYTES_MAX"):
        nodes.journal.offer(offer_of(limits.FOLD_VALUE_BYTES_MAX + 1))


@row("FOLD_DELETE_RANGE_KEYS_MAX")
def deleted_range(nodes: Nodes) -> None:
    *keys, last = numbered(b"range/", limits.FOLD_DELETE_RANGE_KEYS_MAX + 1)
    nodes.fill([*keys, last])
    with nodes.refusal("FOLD_DELETE_RANGE_KEYS_MAX"):
        nodes.journal.offer(Offer((DeleteRange(*prefix_range(b"range/")),)))
    nodes.journal.offer(Offer((DeleteRange(keys[0], last),)))


@row("offer_result_bytes_max")
def computed_bytes(nodes: Nodes) -> None:
    count = LIMITS.offer_result_bytes_max // limits.FOLD_VALUE_BYTES_MAX
    nodes.journal.put(b"result", map_of(limits.FOLD_VALUE_BYTES_MAX))
    adjust = Adjust(b"result", {"n": 1}, {}, {})
    with nodes.refusal("offer_result_bytes_max"):
        nodes.journal.offer(Offer((adjust,) * (count + 1)))
    nodes.journal.offer(Offer((adjust,) * count))


@row("offer_decoded_bytes_max")
def decoded_bytes(nodes: Nodes) -> None:
    keys = list(numbered(b"decoded/", LIMITS.offer_decoded_bytes_max // 1_000_000 + 1))
    nodes.fill(keys, msgpack.packb({"items": [{}] * 1_000_000}))
    adjusts = tuple(Adjust(key, {"n": 1}, {}, {}) for key in keys)
    with nodes.refusal("offer_decoded_bytes_max"):
        nodes.journal.offer(Offer(adjusts))
    nodes.journal.offer(Offer(adjusts[1:]))


@row("offer_replaced_bytes_max", is_costly=True)
def replaced_bytes(nodes: Nodes) -> None:
    *keys, last = numbered(b"replaced/", LIMITS.offer_replaced_bytes_max // LIMITS.value_bytes_max + 1)
    nodes.fill([*keys, last], bytes(LIMITS.value_bytes_max))
    nodes.await_idle()
    with nodes.refusal("offer_replaced_bytes_max"):
        nodes.journal.offer(Offer((DeleteRange(*prefix_range(b"replaced/")),)))
    with nodes.refusal("offer_replaced_bytes_max"):
        nodes.journal.offer(Offer(tuple(Put(key, b"") for key in (*keys, last))))
    with nodes.refusal("offer_replaced_bytes_max"):
        nodes.journal.offer(SMALL._replace(reads=(*keys, last), at=nodes.journal.revision()))
    nodes.journal.offer(Offer(tuple(Put(key, b"") for key in keys)))
