"""Offer validation: the only place where submitted offers are decoded and checked. PURE.

``unpack_batch`` checks the types, order and limits of a packed batch (``offers`` defines the format), and the
fold trusts whatever passes. Nearly all offers take the fast path, ``plain.check``, in under a microsecond
each. The rest go through ``_check_offer``, which names the invalid field.
"""

from collections.abc import Sequence
from math import isfinite
from typing import Any, Final

import msgpack

from journal.errors import OfferInvalid
from journal.limits import (
    CLIENT_ID_BYTES_MAX,
    FIELD_BYTES_MAX,
    FOLD_SESSION_WINDOW_OFFERS_MAX,
    KEY_BYTES_MAX,
    LABEL_BYTES_MAX,
    LEASE_TTL_MS_MAX,
    LEASE_TTL_MS_MIN,
    Limits,
)
from journal.offer_parts import (
    ADJUST_DELTAS,
    ADJUST_MAXIMUM,
    ADJUST_MINIMUM,
    GRANT_TTL_MS,
    KEY,
    KIND,
    LEASE_ID,
    PUT_LEASE,
    PUT_VALUE,
    RANGE_END,
    RANGE_START,
    SEQUENCE,
    SET_FIELD,
    SET_MEMBERS,
)
from journal.offers import (
    ADJUST,
    DELETE,
    DELETE_RANGE,
    INT64_MAX,
    INT64_MIN,
    LEASE_GRANT,
    LEASE_REVOKE,
    MORE_KEYS,
    PUT,
    SET_ADD,
    SET_REMOVE,
    UINT64_MAX,
    RawBatch,
)
from journal.space import plain
from journal.space.work import PLAIN, Steps, run_to_completion, work_of

NOT_MSGPACK: Final = (ValueError, TypeError, msgpack.UnpackException, RecursionError)
"""The exceptions that msgpack raises for undecodable input."""
DECODED_BYTES: Final = 64
"""Decoding this many bytes of small fields costs about as much as validating one single-put offer."""


def unpack_batch(data: bytes, limits: Limits) -> RawBatch:
    """Decode and validate a packed batch. Raises ``OfferInvalid``, naming the invalid field."""
    _check_length(data, limits)
    try:
        raw = msgpack.unpackb(data, **_unpack_options(limits))
    except NOT_MSGPACK as error:
        raise _undecodable(error) from error
    work = check_batch(raw, limits)
    client, acked, base, offers = raw
    if len(data) > limits.offer_bytes_max:
        _check_sizes(offers, limits)
    return RawBatch(client, acked, base, offers, data, work)


def unpack_in_steps(data: bytes, limits: Limits) -> Steps[RawBatch]:
    """Like ``unpack_batch``, but yield after each offer, so that a large message does not block the node."""
    _check_length(data, limits)
    unpacker = msgpack.Unpacker(max_buffer_size=limits.batch_bytes_max, **_unpack_options(limits))
    unpacker.feed(data)
    try:
        if (count := unpacker.read_array_header()) != 4:
            raise ValueError(f"a list of {count}")
        client, acked, base = unpacker.unpack(), unpacker.unpack(), unpacker.unpack()
        count = unpacker.read_array_header()
        offers: list[Any] = []
        sizes: list[int] = []
        end = unpacker.tell()
        while len(offers) < min(count, limits.batch_offers_max + 1):
            offers.append(unpacker.unpack())
            start, end = end, unpacker.tell()
            sizes.append(end - start)
            yield PLAIN + sizes[-1] // DECODED_BYTES
        if len(offers) == count and end != len(data):
            raise ValueError("it has trailing data")
    except NOT_MSGPACK as error:
        raise _undecodable(error) from error
    check_head(client, acked, base, offers, limits)
    work = yield from _check_offers(client, acked, tuple(offers), limits)
    for index, size in enumerate(sizes):
        _check_size(index, size, limits)
    return RawBatch(client, acked, base, tuple(offers), data, work)


def _check_length(data: bytes, limits: Limits) -> None:
    if len(data) > limits.batch_bytes_max:
        raise OfferInvalid("batch", f"{len(data)} bytes is over batch_bytes_max={limits.batch_bytes_max}")


def _unpack_options(limits: Limits) -> dict[str, Any]:
    """Return msgpack options for untrusted input. They limit container sizes, so that a header that announces
    millions of elements cannot make the decoder allocate memory for them."""
    containers_max = max(limits.batch_offers_max, limits.offer_operations_max, 1024)
    return {
        "use_list": False,  # tuples are immutable, and the garbage collector stops tracking them
        "strict_map_key": False,
        "max_array_len": containers_max,
        "max_map_len": containers_max,
        "max_ext_len": 0,
    }


def _undecodable(error: Exception) -> OfferInvalid:
    return OfferInvalid("batch", f"is not msgpack, or over a limit: {error}")


def check_batch(raw: Any, limits: Limits) -> int:
    """Validate a decoded batch, except byte sizes; return its estimated CPU cost. Raises ``OfferInvalid``."""
    if type(raw) is not tuple or len(raw) != 4:
        raise OfferInvalid("batch", "must be a list of client, acked, base and offers")
    client, acked, base, offers = raw
    if type(offers) is not tuple:
        raise OfferInvalid("offers", "must be a list of at least one offer")
    check_head(client, acked, base, offers, limits)
    return run_to_completion(_check_offers(client, acked, offers, limits))


def check_head(client: Any, acked: Any, base: Any, offers: Sequence[Any], limits: Limits) -> None:
    """Validate a batch's header fields and offer count. Raises ``OfferInvalid``."""
    if type(client) is not bytes or len(client) > CLIENT_ID_BYTES_MAX:
        raise OfferInvalid("client", f"must be at most CLIENT_ID_BYTES_MAX={CLIENT_ID_BYTES_MAX} bytes")
    _check_number("acked", acked)
    _check_number("base", base)
    if not offers:
        raise OfferInvalid("offers", "must be a list of at least one offer")
    if len(offers) > limits.batch_offers_max:
        raise OfferInvalid(
            "offers", f"{len(offers)} offers is over batch_offers_max={limits.batch_offers_max}"
        )


def _check_offers(client: bytes, acked: int, offers: tuple[Any, ...], limits: Limits) -> Steps[int]:
    value_max = limits.value_bytes_max
    # Without a client the sequences mean nothing, and any order will do.
    sequence_min = acked if client else 0
    sequence_end = acked + FOLD_SESSION_WINDOW_OFFERS_MAX if client else INT64_MAX
    index = 0
    work = count = len(offers)
    while (index := plain.check(offers, index, sequence_min, sequence_end, value_max, bool(client))) < count:
        if client and index:
            sequence_min = max(sequence_min, offers[index - 1][SEQUENCE] + 1)
        offer = offers[index]
        if not _passes_fast_check(offer, sequence_min, sequence_end, limits):
            _check_offer(f"offers[{index}]", offer, sequence_min, sequence_end, limits)
        cost = work_of(offer)
        work += cost - PLAIN
        if client:
            sequence_min = offer[SEQUENCE] + 1
        index += 1
        yield cost
    return work


def _check_sizes(offers: tuple[Any, ...], limits: Limits) -> None:
    """Check each offer's packed size. Needed only if the batch exceeds the limit for a single offer."""
    for index, offer in enumerate(offers):
        _check_size(index, len(msgpack.packb(offer)), limits)


def _check_size(index: int, size: int, limits: Limits) -> None:
    if size > limits.offer_bytes_max:
        raise OfferInvalid(
            f"offers[{index}]", f"{size} bytes is over offer_bytes_max={limits.offer_bytes_max}"
        )


def _check_offer(where: str, offer: Any, sequence_min: int, sequence_end: int, limits: Limits) -> None:
    if type(offer) is not tuple or len(offer) != 7:
        raise OfferInvalid(
            where, "must be a list of sequence, label, at, reads, ranges, expect and mutations"
        )
    sequence, label, at, reads, ranges, expect, mutations = offer
    _check_number(f"{where}.sequence", sequence)
    if sequence < sequence_min:
        raise OfferInvalid(
            f"{where}.sequence", f"{sequence} is below {sequence_min}: sequences start at acked and rise"
        )
    if sequence >= sequence_end:
        raise OfferInvalid(
            f"{where}.sequence",
            f"{sequence} is over acked + FOLD_SESSION_WINDOW_OFFERS_MAX={FOLD_SESSION_WINDOW_OFFERS_MAX}",
        )
    _check_text(f"{where}.label", label, "LABEL_BYTES_MAX", LABEL_BYTES_MAX)
    _check_number(f"{where}.at", at)
    for name, part in (("reads", reads), ("ranges", ranges), ("expect", expect), ("mutations", mutations)):
        if type(part) is not tuple:
            raise OfferInvalid(f"{where}.{name}", "must be a list")
    operations = len(reads) + len(ranges) + len(expect)
    if not operations and not mutations:
        raise OfferInvalid(where, "has neither conditions nor mutations")
    for index, key in enumerate(reads):
        _check_key(f"{where}.reads[{index}]", key)
    for index, pair in enumerate(ranges):
        _check_pair(f"{where}.ranges[{index}]", pair, "start and end")
        _check_range(f"{where}.ranges[{index}]", pair[0], pair[1])
    for index, pair in enumerate(expect):
        _check_pair(f"{where}.expect[{index}]", pair, "key and revision")
        _check_key(f"{where}.expect[{index}].key", pair[0])
        _check_number(f"{where}.expect[{index}].revision", pair[1])
    for index, mutation in enumerate(mutations):
        operations += _check_mutation(f"{where}.mutations[{index}]", mutation, limits)
    if operations > limits.offer_operations_max:
        raise OfferInvalid(
            where, f"{operations} operations is over offer_operations_max={limits.offer_operations_max}"
        )


def _passes_fast_check(offer: Any, sequence_min: int, sequence_end: int, limits: Limits) -> bool:
    """Return True if an offer of puts, deletes, lease grants and lease revocations is certainly valid. If
    not, the much slower ``_check_offer`` applies every rule and names the invalid field."""
    if type(offer) is not tuple or len(offer) != 7:
        return False
    sequence, label, at, reads, ranges, expect, mutations = offer
    if type(sequence) is not int or not sequence_min <= sequence < sequence_end:
        return False
    if type(at) is not int or not 0 <= at <= INT64_MAX or type(label) is not str:
        return False
    if len(label) > LABEL_BYTES_MAX // 4 or ranges != () or expect != () or type(reads) is not tuple:
        return False
    if type(mutations) is not tuple or not 0 < len(reads) + len(mutations) <= limits.offer_operations_max:
        return False
    for key in reads:
        if type(key) is not bytes or not 0 < len(key) <= KEY_BYTES_MAX:
            return False
    value_max = limits.value_bytes_max
    for mutation in mutations:
        if type(mutation) is not tuple or not mutation or type(mutation[KIND]) is not int:
            return False
        kind, size = mutation[KIND], len(mutation)
        if kind == PUT and size == 4:
            _kind, key, value, lease = mutation
            if type(value) is not bytes or len(value) > value_max:
                return False
            if type(lease) is not int or not 0 <= lease <= UINT64_MAX:
                return False
        elif kind == DELETE and size == 2:
            key = mutation[KEY]
        elif (kind == LEASE_REVOKE and size == 2) or (kind == LEASE_GRANT and size == 3):
            ttl_ms = mutation[GRANT_TTL_MS] if size == 3 else LEASE_TTL_MS_MIN
            if type(ttl_ms) is not int or not LEASE_TTL_MS_MIN <= ttl_ms <= LEASE_TTL_MS_MAX:
                return False
            if type(mutation[LEASE_ID]) is not int or not 0 < mutation[LEASE_ID] <= UINT64_MAX:
                return False
            continue
        else:
            return False
        if type(key) is not bytes or not 0 < len(key) <= KEY_BYTES_MAX:
            return False
    return True


_SHAPES: Final = {
    PUT: "0, key, value and lease",
    DELETE: "1 and key",
    DELETE_RANGE: "2, start and end",
    ADJUST: "3, key, deltas, minimum and maximum",
    SET_ADD: "4, key, field and members",
    SET_REMOVE: "5, key, field and members",
    LEASE_GRANT: "6, lease and ttl_ms",
    LEASE_REVOKE: "7 and lease",
}
_LENGTHS: Final = (4, 2, 3, 5, 4, 4, 3, 2)


def _check_mutation(where: str, mutation: Any, limits: Limits) -> int:
    """Check one mutation and return how many operations it counts for."""
    if type(mutation) is not tuple or not mutation:
        raise OfferInvalid(where, "must be a list that begins with the kind of mutation")
    kind = mutation[KIND]
    if type(kind) is not int or kind not in _SHAPES:
        raise OfferInvalid(where, f"unknown kind of mutation {_short(kind)}: must be 0 to {len(_SHAPES) - 1}")
    if len(mutation) != _LENGTHS[kind]:
        raise OfferInvalid(where, f"must be a list of {_SHAPES[kind]}")
    if kind == DELETE_RANGE:
        _check_range(where, mutation[RANGE_START], mutation[RANGE_END])
        return 1
    if kind >= LEASE_GRANT:
        _check_number(f"{where}.lease", mutation[LEASE_ID], low=1, high=UINT64_MAX)
        if kind == LEASE_GRANT and not (
            type(mutation[GRANT_TTL_MS]) is int and mutation[GRANT_TTL_MS] == MORE_KEYS
        ):
            _check_ttl(f"{where}.ttl_ms", mutation[GRANT_TTL_MS])
        return 1
    _check_key(f"{where}.key", mutation[KEY])
    if kind == PUT:
        value, lease = mutation[PUT_VALUE], mutation[PUT_LEASE]
        if type(value) is not bytes:
            raise OfferInvalid(f"{where}.value", f"must be bytes, not {type(value).__name__}")
        if len(value) > limits.value_bytes_max:
            raise OfferInvalid(
                f"{where}.value", f"{len(value)} bytes is over value_bytes_max={limits.value_bytes_max}"
            )
        _check_number(f"{where}.lease", lease, high=UINT64_MAX)
        return 1
    if kind == ADJUST:
        return _check_adjust(
            where, mutation[ADJUST_DELTAS], mutation[ADJUST_MINIMUM], mutation[ADJUST_MAXIMUM]
        )
    if kind != DELETE:
        return _check_members(where, mutation[SET_FIELD], mutation[SET_MEMBERS])
    return 1


def _check_adjust(where: str, deltas: Any, minimum: Any, maximum: Any) -> int:
    for name, part in (("deltas", deltas), ("minimum", minimum), ("maximum", maximum)):
        if type(part) is not dict:
            raise OfferInvalid(f"{where}.{name}", "must be a map of field to number")
        for key, number in part.items():
            _check_text(f"{where}.{name}", key, "FIELD_BYTES_MAX", FIELD_BYTES_MAX)
            if key not in deltas:
                raise OfferInvalid(f"{where}.{name}[{key}]", "bounds a field that has no delta")
            valid = (type(number) is int and INT64_MIN <= number <= INT64_MAX) or (
                type(number) is float and isfinite(number)
            )
            if not valid:
                raise OfferInvalid(f"{where}.{name}[{key}]", "must be a finite 64-bit number")
    if not deltas:
        raise OfferInvalid(f"{where}.deltas", "must name at least one field")
    return len(deltas)


def _check_members(where: str, name: Any, members: Any) -> int:
    _check_text(f"{where}.field", name, "FIELD_BYTES_MAX", FIELD_BYTES_MAX)
    if type(members) is not tuple or not members:
        raise OfferInvalid(f"{where}.members", "must be a list of at least one member")
    for index, member in enumerate(members):
        if type(member) is int:
            _check_number(f"{where}.members[{index}]", member, low=INT64_MIN)
        elif type(member) is str:
            _check_text(f"{where}.members[{index}]", member, "FIELD_BYTES_MAX", FIELD_BYTES_MAX)
        else:
            raise OfferInvalid(
                f"{where}.members[{index}]", f"must be int or str, not {type(member).__name__}"
            )
    if len(set(members)) != len(members):
        raise OfferInvalid(f"{where}.members", "must not name a member twice")
    return len(members)


def _check_number(where: str, number: Any, *, low: int = 0, high: int = INT64_MAX) -> None:
    if type(number) is not int:
        raise OfferInvalid(where, f"must be an int, not {type(number).__name__}")
    if not low <= number <= high:
        raise OfferInvalid(where, f"{number} is not within {low} to {high}")


def _check_ttl(where: str, ttl_ms: Any) -> None:
    if type(ttl_ms) is not int:
        raise OfferInvalid(where, f"must be an int, not {type(ttl_ms).__name__}")
    if ttl_ms < LEASE_TTL_MS_MIN:
        raise OfferInvalid(where, f"{ttl_ms} is under LEASE_TTL_MS_MIN={LEASE_TTL_MS_MIN}")
    if ttl_ms > LEASE_TTL_MS_MAX:
        raise OfferInvalid(where, f"{ttl_ms} is over LEASE_TTL_MS_MAX={LEASE_TTL_MS_MAX}")


def _check_text(where: str, text: Any, limit: str, bytes_max: int) -> None:
    if type(text) is not str:
        raise OfferInvalid(where, f"must be str, not {type(text).__name__}")
    if len(text.encode()) > bytes_max:
        raise OfferInvalid(where, f"{len(text.encode())} bytes is over {limit}={bytes_max}")


def _check_key(where: str, key: Any) -> None:
    if type(key) is not bytes:
        raise OfferInvalid(where, f"must be bytes, not {type(key).__name__}")
    if not key:
        raise OfferInvalid(where, "must not be empty")
    if len(key) > KEY_BYTES_MAX:
        raise OfferInvalid(where, f"{len(key)} bytes is over KEY_BYTES_MAX={KEY_BYTES_MAX}")


def _check_pair(where: str, pair: Any, of: str) -> None:
    if type(pair) is not tuple or len(pair) != 2:
        raise OfferInvalid(where, f"must be a list of {of}")


def _check_range(where: str, start: Any, end: Any) -> None:
    """Validate a key range. A bound may be one byte longer than a key: ``key + b"\\0"`` ends at ``key``."""
    for name, bound in (("start", start), ("end", end)):
        if type(bound) is not bytes:
            raise OfferInvalid(f"{where}.{name}", f"must be bytes, not {type(bound).__name__}")
        if len(bound) > KEY_BYTES_MAX + 1:
            raise OfferInvalid(f"{where}.{name}", f"{len(bound)} bytes is over KEY_BYTES_MAX={KEY_BYTES_MAX}")
    if end and start >= end:
        raise OfferInvalid(where, f"start {_short(start)} is not below end {_short(end)}: the range is empty")


def _short(value: Any) -> str:
    """Return a truncated repr, because errors are sent in headers limited to 8 KB."""
    text = repr(value)
    return text if len(text) <= 80 else text[:77] + "..."
