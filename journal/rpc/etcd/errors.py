"""etcd's errors. Its clients recognize them by status and text, so neither may differ. No I/O."""

from enum import Enum

from journal import errors
from journal.rpc.call import CallFailed
from journal.rpc.errors import Status


class Error(Enum):
    COMPACTED = Status.OUT_OF_RANGE, "mvcc: required revision has been compacted"
    FUTURE = Status.OUT_OF_RANGE, "mvcc: required revision is a future revision"
    TTL_TOO_LARGE = Status.OUT_OF_RANGE, "too large lease TTL"
    NO_LEASE = Status.NOT_FOUND, "requested lease not found"
    LEASE_EXISTS = Status.FAILED_PRECONDITION, "lease already exists"
    NO_AUTH = Status.FAILED_PRECONDITION, "authentication is not enabled"
    EMPTY_KEY = Status.INVALID_ARGUMENT, "key is not provided"
    NO_KEY = Status.INVALID_ARGUMENT, "key not found"
    VALUE_PROVIDED = Status.INVALID_ARGUMENT, "value is provided"
    LEASE_PROVIDED = Status.INVALID_ARGUMENT, "lease is provided"
    DUPLICATE_KEY = Status.INVALID_ARGUMENT, "duplicate key given in txn request"
    TOO_MANY_OPERATIONS = Status.INVALID_ARGUMENT, "too many operations in txn request"
    TOO_LARGE = Status.INVALID_ARGUMENT, "request is too large"
    INVALID_SORT = Status.INVALID_ARGUMENT, "invalid sort option"
    NO_SPACE = Status.RESOURCE_EXHAUSTED, "mvcc: database space exceeded"
    TOO_MANY_REQUESTS = Status.RESOURCE_EXHAUSTED, "too many requests"
    NO_LEADER = Status.UNAVAILABLE, "no leader"
    TIMED_OUT = Status.UNAVAILABLE, "request timed out"
    """The only one of these errors after which a write may have taken effect."""
    DENIED = Status.PERMISSION_DENIED, "permission denied"

    def failure(self) -> CallFailed:
        status, text = self.value
        return CallFailed(status, f"etcdserver: {text}")


def invalid(why: str) -> CallFailed:
    """Return an INVALID_ARGUMENT error for which etcd has no message."""
    return CallFailed(Status.INVALID_ARGUMENT, f"synod: {why}")


def over_limit(why: str) -> CallFailed:
    """Return a RESOURCE_EXHAUSTED error for a limit that etcd does not have."""
    return CallFailed(Status.RESOURCE_EXHAUSTED, f"synod: {why}")


_ETCD_ERRORS: tuple[tuple[type[errors.JournalError], Error], ...] = (
    (errors.RevisionCompacted, Error.COMPACTED),
    (errors.LeaseNotFound, Error.NO_LEASE),
    (errors.PermissionDenied, Error.DENIED),
    (errors.SpaceFull, Error.NO_SPACE),
    (errors.Overloaded, Error.TOO_MANY_REQUESTS),
    (errors.NotLeader, Error.NO_LEADER),
)


def translated(error: errors.JournalError) -> CallFailed:
    """Convert a journal error to the error that etcd would report."""
    if isinstance(error, errors.OfferInvalid):  # requests are checked, so only a node's own limits are left
        return (Error.TOO_MANY_OPERATIONS if "operations" in error.why else Error.TOO_LARGE).failure()
    if isinstance(error, errors.LeasesPaused):
        return CallFailed(Status.UNAVAILABLE, f"synod: {error}")
    if isinstance(error, errors.QuotaExceeded):
        return over_limit(str(error))
    if isinstance(error, errors.InvalidRequest):
        return invalid(str(error))
    return next((etcds for kind, etcds in _ETCD_ERRORS if isinstance(error, kind)), Error.TIMED_OUT).failure()
