from journal.rpc.pb import journal_pb2 as _journal_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class TransferLeadershipRequest(_message.Message):
    __slots__ = ("to",)
    TO_FIELD_NUMBER: _ClassVar[int]
    to: int
    def __init__(self, to: _Optional[int] = ...) -> None: ...

class TransferLeadershipReply(_message.Message):
    __slots__ = ("leader",)
    LEADER_FIELD_NUMBER: _ClassVar[int]
    leader: int
    def __init__(self, leader: _Optional[int] = ...) -> None: ...

class CompactRequest(_message.Message):
    __slots__ = ("revision", "force")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    revision: int
    force: bool
    def __init__(self, revision: _Optional[int] = ..., force: _Optional[bool] = ...) -> None: ...

class CompactReply(_message.Message):
    __slots__ = ("compacted",)
    COMPACTED_FIELD_NUMBER: _ClassVar[int]
    compacted: int
    def __init__(self, compacted: _Optional[int] = ...) -> None: ...

class ChangeMembersRequest(_message.Message):
    __slots__ = ("add", "promote", "remove", "move")
    ADD_FIELD_NUMBER: _ClassVar[int]
    PROMOTE_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    MOVE_FIELD_NUMBER: _ClassVar[int]
    add: AddLearner
    promote: int
    remove: int
    move: Move
    def __init__(self, add: _Optional[_Union[AddLearner, _Mapping]] = ..., promote: _Optional[int] = ..., remove: _Optional[int] = ..., move: _Optional[_Union[Move, _Mapping]] = ...) -> None: ...

class AddLearner(_message.Message):
    __slots__ = ("node", "endpoint")
    NODE_FIELD_NUMBER: _ClassVar[int]
    ENDPOINT_FIELD_NUMBER: _ClassVar[int]
    node: int
    endpoint: str
    def __init__(self, node: _Optional[int] = ..., endpoint: _Optional[str] = ...) -> None: ...

class Move(_message.Message):
    __slots__ = ("node", "endpoint")
    NODE_FIELD_NUMBER: _ClassVar[int]
    ENDPOINT_FIELD_NUMBER: _ClassVar[int]
    node: int
    endpoint: str
    def __init__(self, node: _Optional[int] = ..., endpoint: _Optional[str] = ...) -> None: ...

class ChangeMembersReply(_message.Message):
    __slots__ = ("members",)
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    members: _containers.RepeatedCompositeFieldContainer[_journal_pb2.MemberStatus]
    def __init__(self, members: _Optional[_Iterable[_Union[_journal_pb2.MemberStatus, _Mapping]]] = ...) -> None: ...

class ChainRequest(_message.Message):
    __slots__ = ("slot",)
    SLOT_FIELD_NUMBER: _ClassVar[int]
    slot: int
    def __init__(self, slot: _Optional[int] = ...) -> None: ...

class ChainReply(_message.Message):
    __slots__ = ("slot", "chain", "applied", "revision")
    SLOT_FIELD_NUMBER: _ClassVar[int]
    CHAIN_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    slot: int
    chain: bytes
    applied: int
    revision: int
    def __init__(self, slot: _Optional[int] = ..., chain: _Optional[bytes] = ..., applied: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class ReadSnapshotRequest(_message.Message):
    __slots__ = ("view", "after", "consistency")
    VIEW_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    CONSISTENCY_FIELD_NUMBER: _ClassVar[int]
    view: int
    after: bytes
    consistency: _journal_pb2.Consistency
    def __init__(self, view: _Optional[int] = ..., after: _Optional[bytes] = ..., consistency: _Optional[_Union[_journal_pb2.Consistency, str]] = ...) -> None: ...

class ReadSnapshotReply(_message.Message):
    __slots__ = ("header", "records", "end")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    header: bytes
    records: bytes
    end: bytes
    def __init__(self, header: _Optional[bytes] = ..., records: _Optional[bytes] = ..., end: _Optional[bytes] = ...) -> None: ...

class ActivityRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ActivityReply(_message.Message):
    __slots__ = ("bounds_s", "commits", "syncs", "conflicts")
    BOUNDS_S_FIELD_NUMBER: _ClassVar[int]
    COMMITS_FIELD_NUMBER: _ClassVar[int]
    SYNCS_FIELD_NUMBER: _ClassVar[int]
    CONFLICTS_FIELD_NUMBER: _ClassVar[int]
    bounds_s: _containers.RepeatedScalarFieldContainer[float]
    commits: _containers.RepeatedScalarFieldContainer[int]
    syncs: _containers.RepeatedScalarFieldContainer[int]
    conflicts: _containers.RepeatedCompositeFieldContainer[Conflict]
    def __init__(self, bounds_s: _Optional[_Iterable[float]] = ..., commits: _Optional[_Iterable[int]] = ..., syncs: _Optional[_Iterable[int]] = ..., conflicts: _Optional[_Iterable[_Union[Conflict, _Mapping]]] = ...) -> None: ...

class Conflict(_message.Message):
    __slots__ = ("revision", "client", "label", "lost_to", "winner", "why")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    LABEL_FIELD_NUMBER: _ClassVar[int]
    LOST_TO_FIELD_NUMBER: _ClassVar[int]
    WINNER_FIELD_NUMBER: _ClassVar[int]
    WHY_FIELD_NUMBER: _ClassVar[int]
    revision: int
    client: bytes
    label: str
    lost_to: int
    winner: str
    why: str
    def __init__(self, revision: _Optional[int] = ..., client: _Optional[bytes] = ..., label: _Optional[str] = ..., lost_to: _Optional[int] = ..., winner: _Optional[str] = ..., why: _Optional[str] = ...) -> None: ...

class UsageRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class UsageReply(_message.Message):
    __slots__ = ("applications",)
    APPLICATIONS_FIELD_NUMBER: _ClassVar[int]
    applications: _containers.RepeatedCompositeFieldContainer[ApplicationUsage]
    def __init__(self, applications: _Optional[_Iterable[_Union[ApplicationUsage, _Mapping]]] = ...) -> None: ...

class ApplicationUsage(_message.Message):
    __slots__ = ("who", "bytes", "leases", "leased_keys", "tails", "is_counting", "bytes_max", "leases_max", "tails_max")
    WHO_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    LEASES_FIELD_NUMBER: _ClassVar[int]
    LEASED_KEYS_FIELD_NUMBER: _ClassVar[int]
    TAILS_FIELD_NUMBER: _ClassVar[int]
    IS_COUNTING_FIELD_NUMBER: _ClassVar[int]
    BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    LEASES_MAX_FIELD_NUMBER: _ClassVar[int]
    TAILS_MAX_FIELD_NUMBER: _ClassVar[int]
    who: str
    bytes: int
    leases: int
    leased_keys: int
    tails: int
    is_counting: bool
    bytes_max: int
    leases_max: int
    tails_max: int
    def __init__(self, who: _Optional[str] = ..., bytes: _Optional[int] = ..., leases: _Optional[int] = ..., leased_keys: _Optional[int] = ..., tails: _Optional[int] = ..., is_counting: _Optional[bool] = ..., bytes_max: _Optional[int] = ..., leases_max: _Optional[int] = ..., tails_max: _Optional[int] = ...) -> None: ...

class LeasesRequest(_message.Message):
    __slots__ = ("start", "end")
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    start: int
    end: int
    def __init__(self, start: _Optional[int] = ..., end: _Optional[int] = ...) -> None: ...

class LeasesReply(_message.Message):
    __slots__ = ("leases", "next")
    LEASES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    leases: _containers.RepeatedCompositeFieldContainer[LeaseSummary]
    next: int
    def __init__(self, leases: _Optional[_Iterable[_Union[LeaseSummary, _Mapping]]] = ..., next: _Optional[int] = ...) -> None: ...

class LeaseSummary(_message.Message):
    __slots__ = ("lease", "ttl_ms", "granted_revision", "keys")
    LEASE_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    GRANTED_REVISION_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    lease: int
    ttl_ms: int
    granted_revision: int
    keys: int
    def __init__(self, lease: _Optional[int] = ..., ttl_ms: _Optional[int] = ..., granted_revision: _Optional[int] = ..., keys: _Optional[int] = ...) -> None: ...
