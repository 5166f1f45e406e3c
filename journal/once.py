"""A minimal client for short-lived programs, such as commands, that make one read or one offer.

It keeps the relevant guarantees of ``journal.client``: an offer is committed at most once however often it
is sent, a read has the requested consistency, and any node may crash meanwhile. It omits persistent
connections, batching and tails. In return it needs no event loop and does not import gRPC.
"""

import os
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
lazy from pathlib import Path
lazy from random import SystemRandom, sample

from journal.connection import LINEARIZABLE, LOCAL, OUT_OF_REACH_S, Consistency, GetReply, Level, NotSent
from journal.errors import JournalError, NotLeader, Overloaded, SpaceFull, Unavailable, WrongCluster
from journal.model.witness import Pin, find_witness
from journal.rpc import methods
from journal.rpc.client.blocking import ask
from journal.rpc.errors import unpack_error
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.releases import check_status
from journal.security.access import find_access
from journal.types import Revision
lazy from journal.client.errors import OfferId, OfferUnknown
lazy from journal.offers import Expired, Offer, Verdict, pack_batch, pack_offer, unpack_verdicts
lazy from journal.rpc.client.replies import record_of, status_of
lazy from journal.security.access import Access
lazy from journal.security.credentials import Credentials
lazy from journal.status import NodeStatus

CLIENT_ID_BYTES = 16
ATTEMPT_TIMEOUT_S = 3.0
"""Timeout of one attempt if there are other nodes to try."""
PAUSE_S = 0.05
"""Pause before trying all nodes again, after each has failed."""

_LEVELS = {
    Level.LINEARIZABLE: pb.CONSISTENCY_LINEARIZABLE,
    Level.AT_LEAST: pb.CONSISTENCY_AT_LEAST,
    Level.LOCAL: pb.CONSISTENCY_LOCAL,
}


def cluster_metadata(cluster: str | None) -> tuple[tuple[str, str], ...]:
    """Return the request metadata that names the expected cluster id or history id."""
    if cluster is None:
        return ()
    return Pin(cluster).metadata if find_witness(cluster) else ((methods.MD_CLUSTER, cluster),)


def statuses(
    endpoints: Sequence[str], cluster: str | None, timeout_s: float, access: Access | None = None
) -> dict[str, NodeStatus | str]:
    """Return each endpoint's status or error message. ``access``: the TLS settings; None means plaintext."""
    metadata = cluster_metadata(cluster)
    answers: dict[str, NodeStatus | str] = {}

    def status(endpoint: str) -> None:
        try:
            reply = ask(endpoint, methods.STATUS, pb.StatusRequest(), metadata, timeout_s, access)
            check_status(reply, endpoint)
            answers[endpoint] = status_of(reply)
        except JournalError as error:
            answers[endpoint] = str(error)

    threads = [threading.Thread(target=status, args=(endpoint,), name="status") for endpoint in endpoints]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return answers


class Once:
    """A one-shot client. ``cluster``: the id that the nodes must have. ``timeout_s`` applies to each call.

    Time spent receiving a reply does not count. ``identity`` and ``tls``: see ``journal.client.connect``.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        cluster: str | None = None,
        timeout_s: float = 10.0,
        identity: str | Path | Credentials | None = None,
        tls: str | None = None,
    ) -> None:
        self._access = find_access(identity, tls)
        self._ask = ask if self._access is None else partial(ask, access=self._access)

        self._endpoints = sample(endpoints, len(endpoints))
        self._metadata = cluster_metadata(cluster)
        self._timeout_s = timeout_s

    def get_many(
        self, keys: Sequence[bytes], *, at: int | None = None, consistency: Consistency = LINEARIZABLE
    ) -> GetReply:
        """Return the records of ``keys``, all at one revision, like ``Journal.get_many``."""
        level = consistency if at is None else LINEARIZABLE
        request = pb.GetRequest(keys=keys, at=at, consistency=_LEVELS[level.level], at_least=level.revision)
        tries = _Attempts(self._endpoints, self._timeout_s)

        def get(endpoint: str, try_s: float) -> pb.GetReply:
            due = time.monotonic() + try_s
            try:
                answer: pb.GetReply = self._ask(endpoint, methods.GET, request, self._metadata, try_s)
                return answer
            finally:
                tries.extend(max(time.monotonic() - due, 0))  # an attempt overruns only while receiving

        reply = tries.first_response(get)
        return GetReply(Revision(reply.revision), [record_of(record) for record in reply.records])

    def offer(self, offer: Offer) -> Verdict | JournalError:
        """Submit an offer; return its verdict or an error, like ``Journal.offer_many``."""
        client = self._new_client()
        tries = _Attempts(self._endpoints, self._timeout_s)
        may_be_applied, data, metadata = False, b"", self._metadata

        def submit(endpoint: str, try_s: float) -> Verdict:
            nonlocal may_be_applied, data, metadata
            if not data:
                # With a base revision, a retry is not taken for a new offer after the session is evicted.
                request = pb.GetRequest(consistency=_LEVELS[LOCAL.level])
                reply: pb.GetReply = self._ask(endpoint, methods.GET, request, self._metadata, try_s)
                data = pack_batch(client, 1, reply.revision, [packed])
                # Pin the offer to this node's history, so that no other cluster can decide it too.
                metadata = Pin(reply.history).metadata or self._metadata
            try:
                send, ends_at = partial(self._ask, endpoint, methods.SUBMIT_ONCE), time.monotonic() + try_s
                try:
                    result = send(pb.SubmitRequest(packed=data), metadata, try_s)
                except NotLeader as error:
                    left_s = ends_at - time.monotonic()
                    if not error.endpoint or tries.is_reachable(error.endpoint) or left_s <= 0:
                        raise
                    result = send(pb.SubmitRequest(packed=data, forward=True), metadata, left_s)
                if result.HasField("error"):
                    raise unpack_error(result.error)
                [verdict] = unpack_verdicts(result.packed)
            except NotLeader, NotSent, Overloaded, SpaceFull, WrongCluster:
                raise  # this attempt had no effect
            except Unavailable:
                may_be_applied = True
                raise
            if isinstance(verdict, Expired) and not may_be_applied:
                data = b""
                raise Unavailable("the journal cannot tell whether this offer is a duplicate")
            return verdict

        try:
            packed = pack_offer(1, offer)
            verdict = tries.first_response(submit)
            if not isinstance(verdict, Expired):
                return verdict
            why = "the journal has forgotten this client; an earlier try may have been applied"
        except JournalError as error:
            if not may_be_applied:
                return error
            why = str(error)

        return OfferUnknown(OfferId(client, 1), why)

    def _new_client(self) -> bytes:
        if self._access is None:
            return os.urandom(CLIENT_ID_BYTES)

        return self._access.credentials.identity.new_client(SystemRandom())


class _Attempts:
    """Tries the nodes in turn until one responds, following leader hints first."""

    def __init__(self, endpoints: Sequence[str], timeout_s: float) -> None:
        self._endpoints = list(endpoints)
        self._timeout_s = timeout_s
        self._deadline = time.monotonic() + timeout_s
        self._failing_since: dict[str, float] = {}

    def extend(self, seconds: float) -> None:
        self._deadline += seconds

    def is_reachable(self, endpoint: str) -> bool:
        """Guess whether the leader at ``endpoint`` can be reached directly: it has not been failing for long,
        and it is a configured endpoint, since any other may be behind a proxy."""
        now = time.monotonic()
        return endpoint in self._endpoints and now - self._failing_since.get(endpoint, now) < OUT_OF_REACH_S

    def first_response[T](self, call: Callable[[str, float], T]) -> T:
        """Try ``call(endpoint, timeout_s)`` on one node after another, and return the first result.

        Raises ``Unavailable`` at the deadline. Errors that every node would return are raised immediately.
        """
        last_error: JournalError | None = None
        while True:
            waiting, asked = list(self._endpoints), set[str]()
            while waiting:
                endpoint = waiting.pop(0)
                left = self._deadline - time.monotonic()
                if left <= 0:
                    why = f"no answer within {self._timeout_s:g} s; last error: {last_error}"
                    raise Unavailable(why)
                asked.add(endpoint)
                began = self._deadline - left
                try:
                    return call(endpoint, left if len(self._endpoints) == 1 else min(left, ATTEMPT_TIMEOUT_S))
                except WrongCluster:
                    self._endpoints = [
                        other for other in self._endpoints if other != endpoint
                    ]  # it may be only a hint
                    if not self._endpoints:
                        raise
                except NotLeader as error:
                    if not (error.endpoint and isinstance(last_error, Overloaded)):  # keep the leader's error
                        last_error = error
                    if error.endpoint and error.endpoint not in asked:
                        waiting = [error.endpoint, *(other for other in waiting if other != error.endpoint)]
                except (Unavailable, Overloaded) as error:
                    is_cut_short = left < PAUSE_S and time.monotonic() >= self._deadline
                    if last_error is None or not is_cut_short:  # such an attempt says nothing of the node
                        last_error = error
                    if isinstance(error, Unavailable):
                        self._failing_since.setdefault(endpoint, began)
            time.sleep(PAUSE_S)
