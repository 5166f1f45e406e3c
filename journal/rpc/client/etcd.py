"""A blocking client of etcd's API, for etcd and for Synod's nodes alike. All its calls may be repeated."""

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any, Final

import grpc

from journal.errors import JournalError
from journal.rpc.grpcio_tls import client_files, open_channel
from journal.rpc.pb import etcd_pb2 as pb
from journal.security.access import Access
from journal.util.backoff import Backoff

Metadata = tuple[tuple[str, str], ...]

PAGE_BYTES: Final = 8 * 1024 * 1024
PAGE_KEYS_FIRST, PAGE_KEYS_MAX = 16, 4_096
RENEWALS_MAX: Final = 500
"""Leases in one stream, which must end within the timeout."""
RETRY_S_MIN, RETRY_S_MAX = 0.02, 1.0
RECONNECT_S: Final = 0.2
_TEMPORARY: Final = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


class EtcdFailed(JournalError):
    """A server refused a call, or none answered in time."""

    def __init__(self, server: str, code: grpc.StatusCode, reason: str) -> None:
        super().__init__(f"{server}: {reason}")
        self.reason = reason
        self.is_temporary = code in _TEMPORARY
        self.is_denied = code == grpc.StatusCode.PERMISSION_DENIED
        self.is_invalid = code in (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.RESOURCE_EXHAUSTED)


class EtcdClient:
    """Calls the members of one cluster, and moves on to the next when one fails."""

    def __init__(
        self,
        name: str,
        channels: Sequence[grpc.Channel],
        timeout_s: float,
        *,
        metadata: Metadata = (),
        login: tuple[bytes, bytes] | None = None,
    ) -> None:
        """``name`` stands for the cluster in errors. ``login``: a user and a password."""
        self.name = name
        self._channels, self._timeout_s, self._metadata, self._login = channels, timeout_s, metadata, login
        self._turn = 0
        self._token: Metadata = ()

    def close(self) -> None:
        for channel in self._channels:
            channel.close()

    def range(self, request: pb.RangeRequest) -> pb.RangeResponse:
        return self._unary("KV/Range", request, pb.RangeResponse.FromString)

    def version(self) -> str:
        return self._unary("Maintenance/Status", pb.StatusRequest(), pb.StatusResponse.FromString).version

    def records(self, start: bytes, end: bytes, revision: int) -> Iterator[pb.KeyValue]:
        """Yield a range as of ``revision``, in key order. Always with values: without them, etcd 3.7 omits
        the leases too."""
        limit = PAGE_KEYS_FIRST
        while True:
            page = self.range(pb.RangeRequest(key=start, range_end=end, revision=revision, limit=limit))
            yield from page.kvs
            if not page.more:
                return
            start = page.kvs[-1].key + b"\0"
            limit = max(1, min(4 * limit, PAGE_KEYS_MAX, len(page.kvs) * PAGE_BYTES // page.ByteSize()))

    def write(self, operations: Sequence[pb.RequestOp], conditions: Sequence[pb.Compare] = ()) -> bool:
        """Return whether ``conditions`` held. On a retry, they may fail through the first attempt."""
        request = pb.TxnRequest(compare=conditions, success=operations)
        return self._unary("KV/Txn", request, pb.TxnResponse.FromString).succeeded

    def leases(self) -> list[int]:
        response = self._unary(
            "Lease/LeaseLeases", pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse.FromString
        )
        return [lease.ID for lease in response.leases]

    def granted_s(self, lease: int) -> int:
        """Return the TTL with which ``lease`` was granted; 0 if it does not exist."""
        return self.time_to_live(lease).grantedTTL

    def time_to_live(self, lease: int, *, keys: bool = False) -> pb.LeaseTimeToLiveResponse:
        request = pb.LeaseTimeToLiveRequest(ID=lease, keys=keys)
        return self._unary("Lease/LeaseTimeToLive", request, pb.LeaseTimeToLiveResponse.FromString)

    def revoke(self, lease: int) -> None:
        """End ``lease``, if it exists."""
        try:
            self._unary(
                "Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease), pb.LeaseRevokeResponse.FromString
            )
        except EtcdFailed as error:
            if "lease not found" not in error.reason:
                raise

    def grant(self, lease: int, ttl_s: int) -> int:
        """Grant ``lease``, or renew it if it exists; return its TTL."""
        request, deadline = pb.LeaseGrantRequest(ID=lease, TTL=ttl_s), time.monotonic() + self._timeout_s
        while True:
            try:
                return self._unary("Lease/LeaseGrant", request, pb.LeaseGrantResponse.FromString).TTL
            except EtcdFailed as error:
                if "lease already exists" not in error.reason:
                    raise
            if left_s := self.renew([lease])[0]:
                return left_s
            if time.monotonic() > deadline:
                reason = f"the lease {lease:x} can be neither renewed nor granted again"
                raise EtcdFailed(self.name, grpc.StatusCode.DEADLINE_EXCEEDED, reason)
            time.sleep(RETRY_S_MIN)  # it has expired, and is about to end

    def renew(self, leases: Iterable[int]) -> list[int]:
        """Renew ``leases``; return their TTLs, or 0 for those that have ended."""
        requests = [pb.LeaseKeepAliveRequest(ID=lease).SerializeToString() for lease in leases]

        def call(part: list[bytes], channel: grpc.Channel, **settings: Any) -> list[int]:
            stream: Any = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")
            return [pb.LeaseKeepAliveResponse.FromString(raw).TTL for raw in stream(iter(part), **settings)]

        parts = (requests[first : first + RENEWALS_MAX] for first in range(0, len(requests), RENEWALS_MAX))
        return [ttl_s for part in parts for ttl_s in self._anywhere(partial(call, part))]

    def _unary[T](self, name: str, request: Any, decode: Callable[[bytes], T]) -> T:
        def call(channel: grpc.Channel, **settings: Any) -> T:
            method: Any = channel.unary_unary(f"/etcdserverpb.{name}")
            return decode(method(request.SerializeToString(), **settings))

        return self._anywhere(call)

    def _anywhere[T](self, call: Callable[..., T]) -> T:
        """Run ``call`` at one member after another, until each has had a try and the timeout has passed."""
        deadline, tries = time.monotonic() + self._timeout_s, 0
        backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX, Random())
        turn = self._turn  # its own, or threads that fail together could skip a member
        while True:
            channel = self._channels[turn % len(self._channels)]
            try:
                if self._login and not self._token:
                    self._token = (("token", _log_in(channel, *self._login, self._timeout_s)),)
                return call(channel, timeout=self._timeout_s, metadata=self._metadata + self._token)
            except grpc.RpcError as error:
                failure = EtcdFailed(self.name, error.code(), error.details() or error.code().name)
            is_expired = "invalid auth token" in failure.reason and self._login is not None
            tries += 1
            if not (failure.is_temporary or is_expired) or (
                tries > len(self._channels) - (not is_expired) and time.monotonic() > deadline
            ):
                raise failure
            turn += not is_expired
            self._turn, self._token = turn, ()
            time.sleep(backoff.next_s())
            _reconnect(self._channels[turn % len(self._channels)])


def _reconnect(channel: grpc.Channel) -> None:
    """Give ``channel`` a moment to connect. A blocking channel does that only while a call waits on it."""
    status: Any = channel.unary_unary("/etcdserverpb.Maintenance/Status")
    with suppress(grpc.RpcError):
        status(b"", timeout=RECONNECT_S, wait_for_ready=True)


def node_channel(endpoint: str, access: Access | None) -> grpc.Channel:
    channel: grpc.Channel = open_channel(grpc, endpoint, client_files(access))
    return channel


def etcd_channel(endpoint: str, pems: Sequence[bytes | None] | None) -> grpc.Channel:
    """Return a channel to a member of etcd. ``pems``: its CA, a key and a certificate; None for plaintext."""
    options = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)]
    if pems is None:
        return grpc.insecure_channel(endpoint, options)
    return grpc.secure_channel(endpoint, grpc.ssl_channel_credentials(*pems), options)


def _log_in(channel: grpc.Channel, user: bytes, password: bytes, timeout_s: float) -> str:
    """Return a token. Synod's protos lack the Auth service, so messages of the same shape stand in."""
    authenticate: Any = channel.unary_unary("/etcdserverpb.Auth/Authenticate")
    raw = authenticate(pb.PutRequest(key=user, value=password).SerializeToString(), timeout=timeout_s)
    return pb.PutRequest.FromString(raw).value.decode()
