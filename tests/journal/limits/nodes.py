"""What a row of the table is given: three real nodes, clients of both APIs, and the checks."""

import os
import re
import socket
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import batched
from pathlib import Path
from typing import Any

import grpc
import pytest

from journal.client import ClientConfig
from journal.errors import JournalError
from journal.offers import Offer, Put, Verdict, unpack_verdicts
from journal.rpc import methods
from journal.rpc.http2 import frames
from journal.rpc.methods import Method
from journal.rpc.pb import journal_pb2 as pb
from journal.sync import connect
from scripts.bench.capped import CappedCluster
from synod.local.state import StateFile
from tests.journal.rpc.harness import batch
from tests.support.journal.etcd import Client
from tests.support.journal.http2_client import BEGIN, head, message
from tests.support.metrics import fetch
from tests.support.waiting import DEADLINE_S, until

KIB, MIB = 1024, 1024 * 1024
REFUSAL_CPU_S_MAX = 2.0
"""A refusal takes milliseconds, unless the leader must first read all that the limit allows."""
IDLE_CORES = 0.1


class Nodes:
    """The clients talk to the leader, so that they meet its limits. Everything is closed with ``stack``."""

    def __init__(self, capped: CappedCluster, stack: ExitStack) -> None:
        self.capped, self.cluster, self.stack = capped, capped.cluster, stack
        self.leader = until(self.cluster.leader)
        self.endpoint = self.cluster.endpoint(self.leader)
        self.journal = self.connect()
        self.etcd = self.another_etcd()
        self._elections = capped.elections()

    def connect(self, identity: Path | None = None) -> Any:
        endpoints = sorted(self.cluster.endpoints, key=self.endpoint.__ne__)
        config = ClientConfig(timeout_s=DEADLINE_S, attempt_timeout_s=DEADLINE_S / 2)
        tls = "require" if identity else "off"
        return self.stack.enter_context(connect(endpoints, identity=identity, tls=tls, config=config))

    def another_etcd(self, options: Iterable[tuple[str, int]] = ()) -> Any:
        """Return a client of etcd's API with a connection of its own."""
        return self.stack.enter_context(Client(self.endpoint, options=options))

    # -- checks ---------------------------------------------------------------------------

    def check_unharmed(self) -> None:
        """Check that the cluster commits, that every node gets there, and that the leader is the same."""
        assert not self.capped.killed, f"killed for memory: {self.capped.peaks_mib}"
        revision = self.journal.put(b"unharmed", b"")
        for endpoint in self.cluster.endpoints:
            until(lambda at=endpoint: self.capped.killed or self.journal.status(at).revision >= revision)
        assert not self.capped.killed, f"killed for memory: {self.capped.peaks_mib}"
        assert self.capped.elections() == self._elections, "the leader changed"

    @contextmanager
    def refusal(self, text: str) -> Iterator[None]:
        """Check that the block raises an error that contains ``text``, and costs the leader little."""
        with self.quick(), pytest.raises((JournalError, grpc.RpcError), match=re.escape(text)):
            yield

    @contextmanager
    def quick(self) -> Iterator[None]:
        before = self._cpu_s()
        yield
        assert self._cpu_s() - before < REFUSAL_CPU_S_MAX

    def _cpu_s(self) -> float:
        """Return the CPU time of the leader's event loop, which is what other clients wait for."""
        pid = self.capped.pids[self.leader]
        fields = Path(f"/proc/{pid}/task/{pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def await_idle(self) -> None:
        """Wait until the leader has done what is left of earlier work, so that it is not measured next."""

        def is_idle() -> bool:
            before, began = self._cpu_s(), time.monotonic()
            until(lambda: time.monotonic() > began + 0.5)
            return self.status() is not None and self._cpu_s() - before < IDLE_CORES / 2

        until(is_idle)

    def status(self) -> Any:
        return self.call(methods.STATUS, pb.StatusRequest())

    def has_hit(self, limit: str) -> bool:
        """Return whether the leader's metrics name ``limit``, as they do if a client cannot be told."""
        plan = next(plan for plan in StateFile(self.cluster.folder).read().nodes if plan.node == self.leader)
        return f'synod_limits_hit_total{{limit="{limit}"}}' in fetch(plan.http, "/metrics")[1]

    # -- the Python client ----------------------------------------------------------------

    def load(self, offers: Iterable[Offer], together: int = 4_000) -> None:
        for part in batched(offers, together, strict=False):
            assert not [verdict for verdict in self.journal.offer_many(part) if type(verdict) is not int][:1]

    def fill(self, keys: Iterable[bytes], value: bytes = b"", lease: int = 0, key_bytes: int = 20) -> None:
        """Put ``value`` to all ``keys``, in few offers."""
        count = max(1, min(500, MIB // (key_bytes + len(value))))
        parts = batched(keys, count, strict=False)
        self.load((Offer(tuple(Put(key, value, lease) for key in part)) for part in parts), together=16)

    # -- plain gRPC, as in other languages ------------------------------------------------

    def call(self, method: Method, request: Any) -> Any:
        call = self.etcd.channel.unary_unary(method.path, methods.encode, method.decode_reply)
        return call(request, timeout=DEADLINE_S)

    def submit(self, *offers: Offer, **header: Any) -> list[Verdict]:
        """Submit a batch that no client has checked."""
        return self.submit_packed(batch(*offers, **header))

    def submit_packed(self, packed: bytes) -> list[Verdict]:
        return unpack_verdicts(self.call(methods.SUBMIT_ONCE, pb.SubmitRequest(packed=packed)).packed)

    def tail(self, client: Any = None, **fields: Any) -> Any:
        """Start a tail, by default from now on. It stays open until the row ends."""
        method = (client or self.etcd).channel.unary_stream(
            methods.TAIL.path, methods.encode, pb.TailMessage.FromString
        )
        call = method(pb.TailRequest(**{"after": self.status().revision, **fields}), timeout=5 * DEADLINE_S)
        self.stack.callback(call.cancel)
        return call

    def check_edge(self, limit: str, edge: int, offer_of: Callable[[int], Offer], step: int = 1) -> None:
        """Check that the offer of size ``edge`` commits, and that the next is refused: by the Python client,
        and by the node if the client does not check."""
        self.journal.offer(offer_of(edge))
        for submit in (self.journal.offer, self.submit):
            with self.refusal(limit):
                submit(offer_of(edge + step))

    # -- crowds, and clients that do not read ---------------------------------------------

    def socket(self) -> socket.socket:
        host, _colon, port = self.endpoint.rpartition(":")
        return self.stack.enter_context(socket.create_connection((host, int(port)), timeout=DEADLINE_S))

    def open_unread(
        self, method: Method, count: int, *requests: Any, per_connection: int = 1_000
    ) -> list[Any]:
        """Start ``count`` calls that send ``requests``, and whose responses are never read. Return their
        sockets."""
        sockets = []
        body = b"".join(message(request.SerializeToString()) for request in requests)
        for numbers in batched(range(count), per_connection, strict=False):
            calls = (begin_call(2 * index + 1, method, body) for index in range(len(numbers)))
            sockets.append(self.socket())
            sockets[-1].sendall(b"".join([BEGIN, *calls]))
        return sockets


def begin_call(stream: int, method: Method, body: bytes) -> bytes:
    """Return the HTTP/2 frames that start a call, and leave its request stream open."""
    return frames.frame(frames.HEADERS, frames.END_HEADERS, stream, head(method.path)) + data_frames(
        stream, body
    )


def data_frames(stream: int, body: bytes) -> bytes:
    parts = (body[start : start + 16 * KIB] for start in range(0, len(body), 16 * KIB))
    return b"".join(frames.frame(frames.DATA, 0, stream, part) for part in parts)


def numbered(prefix: bytes, count: int, key_bytes: int = 0) -> Iterator[bytes]:
    return ((prefix + b"%07d" % number).ljust(key_bytes, b"/") for number in range(count))
