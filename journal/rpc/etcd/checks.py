"""Request validation that needs no stored state. Each check raises ``CallFailed``. No I/O."""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from journal.rpc.etcd import keys
from journal.rpc.etcd.errors import Error, invalid
from journal.rpc.pb import etcd_pb2 as pb

REQUEST_BYTES_MAX: Final = 1536 * 1024
OPERATIONS_MAX: Final = 128
"""Limit on a transaction's compares, and on each branch's operations. In a nested transaction, the limit is
reduced by the longest of these lists in its parent."""
NESTED_MAX: Final = 1_024
"""Limit on all compares and operations of a Txn, nested ones included. It bounds the validation time."""

Operation = pb.RangeRequest | pb.PutRequest | pb.DeleteRangeRequest | pb.TxnRequest


def operations(branch: Sequence[pb.RequestOp]) -> list[Operation]:
    try:
        return [getattr(op, op.WhichOneof("request")) for op in branch]
    except TypeError:  # an operation of no kind
        raise Error.NO_KEY.failure() from None


def check(request: Operation) -> None:
    longest = _longest_branch(request) if isinstance(request, pb.TxnRequest) else 1
    _check(request, OPERATIONS_MAX)
    if longest > 1:  # it takes two operations to write a key twice
        _written([request])
    if not isinstance(request, pb.RangeRequest) and request.ByteSize() > REQUEST_BYTES_MAX:
        raise Error.TOO_LARGE.failure()


def named_in(request: Operation) -> Iterator[keys.Span | int]:
    """Yield the key ranges and leases that a valid request names, in both branches of every transaction."""
    if isinstance(request, pb.TxnRequest):
        yield from (keys.span(compare.key, compare.range_end) for compare in request.compare)
        for operation in (*operations(request.success), *operations(request.failure)):
            yield from named_in(operation)
    elif isinstance(request, pb.PutRequest):
        yield keys.span(request.key, b"")
        if request.lease:
            yield keys.unsigned(request.lease)
    else:
        yield keys.span(request.key, request.range_end)


def _longest_branch(request: pb.TxnRequest) -> int:
    """Return the length of the longest branch at any depth. Raises if all are over ``NESTED_MAX``."""
    unseen, count, longest = [request], 0, 0
    while unseen:
        txn = unseen.pop()
        success, failure = txn.success, txn.failure
        count += len(txn.compare) + len(success) + len(failure)
        if count > NESTED_MAX:
            raise Error.TOO_MANY_OPERATIONS.failure()
        longest = max(longest, len(success), len(failure))
        unseen += [op.request_txn for op in (*success, *failure) if op.HasField("request_txn")]
    return longest


def _check(request: Operation, operations_max: int) -> None:
    if isinstance(request, pb.TxnRequest):
        _check_txn(request, operations_max)
    elif not request.key:
        raise Error.EMPTY_KEY.failure()
    elif isinstance(request, pb.PutRequest):
        _check_put(request)
    elif isinstance(request, pb.RangeRequest) and not (
        0 <= request.sort_order <= request.DESCEND and 0 <= request.sort_target <= request.VALUE
    ):
        raise Error.INVALID_SORT.failure()


def _check_put(request: pb.PutRequest) -> None:
    if request.ignore_value and request.value:
        raise Error.VALUE_PROVIDED.failure()
    if request.ignore_lease and request.lease:
        raise Error.LEASE_PROVIDED.failure()
    if len(request.key) > keys.ETCD_KEY_BYTES_MAX:
        raise invalid(f"a key may have {keys.ETCD_KEY_BYTES_MAX} bytes, got {len(request.key)}")


def _check_txn(request: pb.TxnRequest, operations_max: int) -> None:
    count = max(len(request.compare), len(request.success), len(request.failure))
    if count > operations_max:
        raise Error.TOO_MANY_OPERATIONS.failure()
    for compare in request.compare:
        if not compare.key:
            raise Error.EMPTY_KEY.failure()
        if not (0 <= compare.result <= compare.NOT_EQUAL and 0 <= compare.target <= compare.LEASE):
            raise invalid(f"a compare has an unknown result ({compare.result}) or target ({compare.target})")
    for operation in (*operations(request.success), *operations(request.failure)):
        _check(operation, operations_max - count)


def _written(branch: Sequence[Operation]) -> tuple[set[bytes], set[keys.Span]]:
    """Return the keys that a transaction's branch may put, and the ranges that it may delete.

    Raises if one operation puts a key that another writes: a revision has one version per key. The two
    branches of one nested transaction may share keys, since only one runs.
    """
    puts: list[tuple[bytes, int]] = []
    deletes: list[tuple[keys.Span, int]] = []
    for index, operation in enumerate(branch):
        if isinstance(operation, pb.PutRequest):
            puts.append((keys.PREFIX + operation.key, index))
        elif isinstance(operation, pb.DeleteRangeRequest):
            deletes.append((keys.span(operation.key, operation.range_end), index))
        elif isinstance(operation, pb.TxnRequest):
            for nested in (operation.success, operation.failure):
                nested_puts, nested_deletes = _written(operations(nested))
                puts += [(key, index) for key in nested_puts]
                deletes += [(deleted, index) for deleted in nested_deletes]
    puts.sort()
    if any(key == other and index != by for (key, index), (other, by) in pairwise(puts)):
        raise Error.DUPLICATE_KEY.failure()
    for (start, end), index in deletes:
        if any(by != index for _key, by in puts[bisect_left(puts, (start,)) : bisect_left(puts, (end,))]):
            raise Error.DUPLICATE_KEY.failure()
    return {key for key, _index in puts}, {deleted for deleted, _index in deletes}
