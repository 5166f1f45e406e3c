"""A server that ``aged-etcd`` calls through etcd's API, and the CPU time that this costs its cluster."""

import queue
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc
import trio

from journal.rpc.pb import etcd_pb2 as pb
from scripts.bench import etcd, fill
from scripts.bench.loads import cpu_s
from scripts.bench.nodes import idle

COST_MAX = 3.0
TIMEOUT_S = 300.0


@dataclass(slots=True)
class Member:
    """A node of one side, and the processes of its cluster."""

    endpoint: str
    identity: Path | None
    channel: grpc.Channel
    pids: Collection[int]
    start: int = 0
    """The revision from which watches resume."""

    def call(self, method: str, request: Any) -> bytes:
        unary: Any = self.channel.unary_unary(method)
        return bytes(unary(request.SerializeToString(), timeout=TIMEOUT_S, wait_for_ready=True))

    def range(self, request: pb.RangeRequest) -> pb.RangeResponse:
        return pb.RangeResponse.FromString(self.call(etcd.RANGE, request))

    def revision(self) -> int:
        return self.range(pb.RangeRequest(key=b"absent")).header.revision

    async def put_all(self, keys: Iterable[bytes], value: bytes) -> None:
        await fill.put_all(self.endpoint, self.identity, keys, value)

    def watch(self, creates: Iterable[pb.WatchCreateRequest], stack: ExitStack) -> Iterator[bytes]:
        """Open a stream with these watches until ``stack`` ends; return the keys of their events."""
        watch: Any = self.channel.stream_stream(
            etcd.WATCH, pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString
        )
        requests = queue.SimpleQueue[pb.WatchRequest | None]()
        for create in creates:
            requests.put(pb.WatchRequest(create_request=create))
        responses = watch(iter(requests.get, None), timeout=TIMEOUT_S)
        stack.callback(requests.put, None)
        stack.callback(responses.cancel)

        def keys() -> Iterator[bytes]:
            while (response := next(responses, None)) is not None and not response.canceled:
                yield from (event.kv.key for event in response.events)
            raise RuntimeError(f"a watch at {self.endpoint} ended before its events: {response}")

        return keys()


async def cpu_ms(member: Member, load: Callable[[], None], times: int = 1) -> float:
    """Return the mean CPU time of all servers of ``member``'s cluster for ``load``, once they are idle."""
    await idle(member.pids)
    before = cpu_s(member.pids)
    for _ in range(times):
        await trio.to_thread.run_sync(load)
    return (cpu_s(member.pids) - before) * 1000 / times
