"""The journal's exception classes. PURE.

There are two families, as in h11: ``InvalidRequest`` is the caller's fault and ``ProtocolViolation`` is a
peer's. The others report a transient condition (``Unavailable``, ``NotLeader``, ``Overloaded``) or a problem
with this node's own disk or data directory (``StorageError``). Each message states what is wrong and where,
so that it can be shown to a user unchanged.
"""

from journal.types import NodeId, Revision


class JournalError(Exception):
    """The base class of all journal errors. Each can be pickled and re-raised in another process."""

    def __reduce__(self) -> tuple[object, ...]:
        # By default, pickle calls the class with the message, which most of these constructors do not accept.
        return _unpickled, (type(self), self.args), vars(self)


def _unpickled(kind: type[JournalError], args: tuple[object, ...]) -> JournalError:
    error = kind.__new__(kind)
    error.args = args
    return error


# -- the caller's fault ---------------------------------------------------------


class InvalidRequest(JournalError):
    """The request is malformed. ``where`` is a path such as ``offers[3].mutations[0].key``."""

    def __init__(self, where: str, why: str) -> None:
        super().__init__(f"{where}: {why}")
        self.where = where
        self.why = why


class OfferInvalid(InvalidRequest):
    """An offer is malformed or exceeds a named limit; nothing of its batch was proposed."""


class PermissionDenied(JournalError):
    """The caller is not authorized. The message names the identity, the operation and a sufficient role.

    Also raised if its certificate was revoked, or names another cluster, as after a restore under a new id.
    It then needs a new identity.
    """


class QuotaExceeded(PermissionDenied):
    """An application's request would exceed its quota, or take what is reserved for the cluster. It had no
    effect. ``limit`` is the name, such as ``quota_tails``; the message says how to raise it.

    A write or a lease that exceeds a quota raises ``OfferRejected`` instead, with the reason ``LIMIT``.
    """

    def __init__(self, limit: str, why: str) -> None:
        super().__init__(why)
        self.limit = limit


class LeasesPaused(PermissionDenied):
    """The cluster was just restored, and attaches no key to a lease while a client may still hold a lock of
    the lost history. The request had no effect; try again later."""


class VaultClosed(JournalError):
    """This node cannot encrypt or decrypt a secret: it has no encryption keys, or lacks the required one."""


class RevisionCompacted(JournalError):
    """History below ``compacted`` is gone; ask for that revision or a later one."""

    def __init__(self, asked: Revision, compacted: Revision) -> None:
        super().__init__(f"revision {asked} is compacted: the oldest that can be read is {compacted}")
        self.asked = asked
        self.compacted = compacted


class RevisionInFuture(JournalError):
    """The journal has not reached the requested revision."""

    def __init__(self, asked: Revision, current: Revision) -> None:
        super().__init__(f"revision {asked} is in the future: the journal is at {current}")
        self.asked = asked
        self.current = current


class WrongCluster(JournalError):
    """A peer or a client has reached a node of another cluster, or the wrong node."""


class Disowned(WrongCluster):
    """A node presents a known node id with a different data directory. It has lost its promises, so it must
    never vote under this id again. The message explains how to rejoin."""


class LeaseNotFound(JournalError):
    """The lease was never granted, was revoked, or has expired."""

    def __init__(self, lease: int) -> None:
        super().__init__(f"lease {lease} does not exist: it expired, was revoked, or was never granted")
        self.lease = lease


# -- a peer's fault -------------------------------------------------------------


class ProtocolViolation(JournalError):
    """A peer sent something that no correct node sends; the message is dropped."""


# -- transient ------------------------------------------------------------------


class Unavailable(JournalError):
    """The request cannot be served now. From a client's write, it means that nothing was committed; from
    other calls, the message says whether they may have taken effect."""


class ChangeRefused(Unavailable):
    """A membership change is unsafe in the current state; the message says why. Nothing was changed."""

    def __init__(self, why: str = "", *more: object, slot: int = 0) -> None:
        super().__init__(why, *more)
        self.slot = slot
        """The leader's last chosen slot when it refused: the change is not in effect as of that slot."""


class Unfinished(Unavailable):
    """A node gave up on an operator's request, such as a compaction or a membership change. If the request
    was proposed, it may still be chosen in ``slot``; if ``slot`` is 0, it will never take effect."""

    def __init__(self, why: str, slot: int = 0) -> None:
        super().__init__(why)
        self.slot = slot


class NotLeader(Unavailable):
    """Only the leader serves this request. ``leader`` and ``endpoint`` identify it, if known."""

    def __init__(self, leader: NodeId | None, endpoint: str | None, why: str = "") -> None:
        known = f"node {leader} at {endpoint} is" if leader else "no leader is known at present"
        super().__init__(f"{why}{why and '; '}this node is not the leader: {known}")
        self.leader = leader
        self.endpoint = endpoint


class Overloaded(JournalError):
    """The node refused the request because its ``limit`` is reached; try again after ``retry_after_ms``."""

    def __init__(self, limit: str, value: int, retry_after_ms: int) -> None:
        cause = " (the node's disk is full)" if limit == "disk_reserve_bytes" else ""
        super().__init__(f"{limit}={value} is reached{cause}; retry after {retry_after_ms} ms")
        self.limit = limit
        self.value = value
        self.retry_after_ms = retry_after_ms


class SpaceFull(JournalError):
    """A node's disk is full except for its reserve, so writes that add data are refused.

    The request had no effect. Deletes, compaction and reads still work.
    """

    def __init__(self, node: NodeId, free: int | None, reserve: int) -> None:
        """``free`` and ``reserve`` are the reporting node's, in bytes; ``free`` is None for a peer's disk."""
        left = "" if free is None else f" {free} bytes are free, disk_reserve_bytes={reserve};"
        super().__init__(
            f"the disk of node {node} is full:{left} writes that add data are refused; deletes, compaction"
            " and reads still work"
        )
        self.node = node
        self.free = free
        self.reserve = reserve


# -- this node's own disk -------------------------------------------------------


class StorageError(JournalError):
    """This node's data directory cannot be used."""


class DataFolderError(StorageError):
    """The data directory is another node's or cluster's, is in use, or has an unknown format."""


class DataLost(DataFolderError):
    """The data directory is empty: the node's promises are lost, or it was never initialized."""


class RecordDamaged(StorageError):
    """A record is corrupt, for example it fails its checksum. It is never used and never silently dropped."""

    def __init__(self, key: bytes, why: str) -> None:
        super().__init__(f"record {key!r} is damaged: {why}")
        self.key = key


class VoteLost(RecordDamaged):
    """Both copies of the acceptor state are corrupt, so this node must not vote again."""


class StorageFailed(StorageError):
    """A read, write or sync failed. A failed sync is never retried: the node stops."""


class DiskFull(StorageFailed):
    """A write failed on a full disk. As after a crash, nothing acknowledged is lost; reopen the storage."""


class EntryUnreadable(StorageError):
    """This version cannot apply a chosen entry. No part of it was applied, and no later entry can be."""


class FolderDamaged(StorageFailed):
    """A file in the data directory is corrupt and LevelDB cannot read it. This is permanent data loss, not a
    transient I/O error."""


class SnapshotDamaged(JournalError):
    """A snapshot file is corrupt. ``position`` is the byte offset at which this was detected."""

    def __init__(self, position: int, why: str, name: str = "the snapshot") -> None:
        super().__init__(f"{name} is damaged at byte {position}: {why}")
        self.position = position
        self.why = why
