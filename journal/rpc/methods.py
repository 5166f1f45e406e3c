"""The table of RPCs and metadata keys, shared by server and client.

It replaces the generated ``*_pb2_grpc.py``, which would force a message class on every
method and a minimum grpcio version on every program. A test compares it with the services
in ``protos/``, so it cannot drift.
"""

from typing import Any

from google.protobuf.message import DecodeError, Message

from journal.errors import InvalidRequest
from journal.model.witness import MD_CLUSTER as MD_CLUSTER
from journal.model.witness import MD_HISTORY as MD_HISTORY
from journal.rpc.pb import admin_pb2, identity_pb2, journal_pb2, paxos_pb2, vault_pb2
from journal.util.lazy import dataclass

JOURNAL = "synod.journal.v1.Journal"
ADMIN = "synod.admin.v1.Admin"
PEER = "synod.paxos.v1.Peer"
IDENTITY = "synod.identity.v1.Identity"
VAULT = "synod.vault.v1.Vault"


@dataclass(frozen=True, slots=True)
class Method:
    """One RPC: its full name, its request and response types, and which of them are streamed."""

    service: str
    name: str
    request: type[Message]
    reply: type[Message]
    client_streams: bool = False
    server_streams: bool = False

    @property
    def path(self) -> str:
        return f"/{self.service}/{self.name}"

    def decode_request(self, data: bytes) -> Any:
        """Decode a request. If it is malformed, return an ``InvalidRequest`` for the handler to raise:
        grpcio would log a deserializer's exception as a server error and respond with UNKNOWN."""
        try:
            return self.request.FromString(data)
        except DecodeError:
            return InvalidRequest("request", f"is not a {self.request.DESCRIPTOR.full_name}")

    def decode_reply(self, data: bytes) -> Any:
        return self.reply.FromString(data)


def encode(message: Message) -> bytes:
    """Serialize a message of any class."""
    return message.SerializeToString()


SUBMIT = Method(JOURNAL, "Submit", journal_pb2.SubmitRequest, journal_pb2.SubmitReply, True, True)
SUBMIT_ONCE = Method(JOURNAL, "SubmitOnce", journal_pb2.SubmitRequest, journal_pb2.SubmitResult)
GET = Method(JOURNAL, "Get", journal_pb2.GetRequest, journal_pb2.GetReply)
SCAN = Method(JOURNAL, "Scan", journal_pb2.ScanRequest, journal_pb2.ScanReply)
SCAN_IN_PARTS = Method(
    JOURNAL, "ScanInParts", journal_pb2.ScanRequest, journal_pb2.ScanReply, server_streams=True
)
TAIL = Method(JOURNAL, "Tail", journal_pb2.TailRequest, journal_pb2.TailMessage, server_streams=True)
LEASE_GRANT = Method(JOURNAL, "LeaseGrant", journal_pb2.LeaseGrantRequest, journal_pb2.LeaseGrantReply)
LEASE_KEEP_ALIVE = Method(
    JOURNAL, "LeaseKeepAlive", journal_pb2.LeaseKeepAliveRequest, journal_pb2.LeaseKeepAliveReply, True, True
)
LEASE_RENEW = Method(
    JOURNAL, "LeaseRenew", journal_pb2.LeaseKeepAliveRequest, journal_pb2.LeaseKeepAliveReply
)
LEASE_REVOKE = Method(JOURNAL, "LeaseRevoke", journal_pb2.LeaseRevokeRequest, journal_pb2.LeaseRevokeReply)
LEASE_INFO = Method(JOURNAL, "LeaseInfo", journal_pb2.LeaseInfoRequest, journal_pb2.LeaseInfoReply)
OUTCOME = Method(JOURNAL, "Outcome", journal_pb2.OutcomeRequest, journal_pb2.OutcomeReply)
STATUS = Method(JOURNAL, "Status", journal_pb2.StatusRequest, journal_pb2.NodeStatus)

ADMIN_STATUS = Method(ADMIN, "Status", journal_pb2.StatusRequest, journal_pb2.NodeStatus)
TRANSFER_LEADERSHIP = Method(
    ADMIN, "TransferLeadership", admin_pb2.TransferLeadershipRequest, admin_pb2.TransferLeadershipReply
)
COMPACT = Method(ADMIN, "Compact", admin_pb2.CompactRequest, admin_pb2.CompactReply)
CHANGE_MEMBERS = Method(ADMIN, "ChangeMembers", admin_pb2.ChangeMembersRequest, admin_pb2.ChangeMembersReply)
CHAIN = Method(ADMIN, "Chain", admin_pb2.ChainRequest, admin_pb2.ChainReply)
ACTIVITY = Method(ADMIN, "Activity", admin_pb2.ActivityRequest, admin_pb2.ActivityReply)
USAGE = Method(ADMIN, "Usage", admin_pb2.UsageRequest, admin_pb2.UsageReply)
LEASES = Method(ADMIN, "Leases", admin_pb2.LeasesRequest, admin_pb2.LeasesReply)
READ_SNAPSHOT = Method(ADMIN, "ReadSnapshot", admin_pb2.ReadSnapshotRequest, admin_pb2.ReadSnapshotReply)

SEAL = Method(VAULT, "Seal", vault_pb2.SealRequest, vault_pb2.SealReply)
OPEN = Method(VAULT, "Open", vault_pb2.OpenRequest, vault_pb2.OpenReply)
KEYS = Method(VAULT, "Keys", vault_pb2.KeysRequest, vault_pb2.KeysReply)

TRUSTED = Method(IDENTITY, "Trusted", identity_pb2.TrustedRequest, identity_pb2.TrustedReply)
JOIN = Method(IDENTITY, "Join", identity_pb2.JoinRequest, identity_pb2.Granted)
RENEW = Method(IDENTITY, "Renew", identity_pb2.RenewRequest, identity_pb2.Granted)
ROTATE = Method(IDENTITY, "Rotate", identity_pb2.RotateRequest, identity_pb2.RotateReply)

EXCHANGE = Method(PEER, "Exchange", paxos_pb2.Parcel, paxos_pb2.Empty, True, True)

WITH_DATA = frozenset(
    method.name
    for method in (GET, SCAN, SCAN_IN_PARTS, TAIL, LEASE_INFO, OUTCOME, READ_SNAPSHOT, SEAL, OPEN, KEYS)
)
"""Names of the methods through which a follower exposes its data or its encryption keys."""

ALL = (
    SUBMIT,
    SUBMIT_ONCE,
    GET,
    SCAN,
    SCAN_IN_PARTS,
    TAIL,
    LEASE_GRANT,
    LEASE_KEEP_ALIVE,
    LEASE_RENEW,
    LEASE_REVOKE,
    LEASE_INFO,
    OUTCOME,
    STATUS,
    ADMIN_STATUS,
    TRANSFER_LEADERSHIP,
    COMPACT,
    CHANGE_MEMBERS,
    CHAIN,
    ACTIVITY,
    USAGE,
    LEASES,
    READ_SNAPSHOT,
    SEAL,
    OPEN,
    KEYS,
    TRUSTED,
    JOIN,
    RENEW,
    ROTATE,
    EXCHANGE,
)

# -- metadata ---------------------------------------------------------------------------

MD_PROTOCOL = "synod-protocol"
MD_SENDER = "synod-sender"
MD_RECEIVER = "synod-receiver"
MD_WINDOW = "synod-window-slots-max"
MD_MARK = "synod-mark"
"""Metadata key for the id of the cluster's latest restore (``journal.model.witness``); omitted if none."""
MD_INCARNATION = "synod-incarnation"
"""Metadata key for the random id of a node's data directory. Both ends of a peer stream send theirs."""
MD_ENDPOINT = "synod-endpoint"
"""The sender's endpoint, if it is a member. A receiver that lags far behind may not know it yet."""
MD_NODE = "synod-node"
"""The node's id, in the initial metadata of a stream that it accepted. Absent if the stream was rejected."""
MD_ERROR = "synod-error-bin"
MD_LEADER = "synod-leader"
MD_LEADER_ENDPOINT = "synod-leader-endpoint"
MD_RETRY_AFTER = "retry-after-ms"

PEER_PROTOCOL = "2"
"""Version of the protocol between nodes. Raised if two releases could misunderstand each other."""
