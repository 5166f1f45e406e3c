"""Decompression of request messages: bounded in size, and one message per loop iteration."""

import random
import zlib
from types import SimpleNamespace
from typing import Any

import pytest

from journal.rpc import methods
from journal.rpc.http2 import frames
from journal.rpc.http2.compression import DecompressionError, Decompressor, unpacked
from journal.rpc.http2.frames import DATA, END_HEADERS, END_STREAM, HEADERS, frame, pack_headers
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server.edge import EdgeLimits
from tests.journal.rpc.harness import Served, guest, served, served_fake
from tests.support.journal.dispatcher import dispatcher_of, is_idle
from tests.support.journal.http2_client import Client, client_of
from tests.support.waiting import eventually

MESSAGE = bytes(range(256)) * 10
BITS = {"gzip": 31, "deflate": 15}


def packed(data: bytes, encoding: str = "gzip") -> bytes:
    packer = zlib.compressobj(wbits=BITS[encoding])
    return packer.compress(data) + packer.flush()


def head(path: str, encoding: str) -> bytes:
    fields = {
        ":method": "POST",
        ":path": path,
        "content-type": "application/grpc",
        "grpc-encoding": encoding,
    }
    return pack_headers([(name.encode(), value.encode()) for name, value in fields.items()])


def marked(data: bytes) -> bytes:
    """Return ``data`` as a gRPC message with the compressed flag set."""
    return b"\1" + frames.message_prefix(len(data))[1:] + data


def call(stream: int, path: str, message: bytes, *, ends: bool = True) -> bytes:
    parts = [
        message[at : at + frames.FRAME_BYTES_MAX] for at in range(0, len(message), frames.FRAME_BYTES_MAX)
    ]
    return frame(HEADERS, END_HEADERS, stream, head(path, "gzip")) + b"".join(
        frame(DATA, END_STREAM if ends and number == len(parts) else 0, stream, part)
        for number, part in enumerate(parts, 1)
    )


# -- one message ------------------------------------------------------------------------------


@pytest.mark.parametrize("encoding", BITS)
def test_message_decompresses_up_to_exactly_the_size_limit(encoding: str) -> None:
    data = packed(MESSAGE, encoding)
    assert unpacked(encoding, data, len(MESSAGE)) == MESSAGE
    with pytest.raises(DecompressionError, match="more than the 2559 bytes") as refused:
        unpacked(encoding, data, len(MESSAGE) - 1)
    assert refused.value.status == 8
    assert unpacked(encoding, b"", 1) == b"", "as gRPC's own server reads it"


def test_decompression_bomb_is_refused() -> None:
    bomb = packed(bytes(10_000_000))
    assert len(bomb) < 10_000
    with pytest.raises(DecompressionError, match="more than"):
        unpacked("gzip", bomb, 1_000)


def test_corrupt_compressed_data_is_detected() -> None:
    rng = random.Random(3)
    data = packed(MESSAGE)
    changed = 0
    for _ in range(2_000):
        broken = bytearray(data)
        broken[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
        try:
            assert unpacked("gzip", bytes(broken), len(MESSAGE)) == MESSAGE  # some header bits are unused
        except DecompressionError as error:
            changed += error.status == 13
    assert changed > 1_800
    for wrong in (data[:-1], data + b"\0", data + data, MESSAGE, packed(MESSAGE, "deflate")):
        with pytest.raises(DecompressionError, match="invalid gzip"):
            unpacked("gzip", wrong, 100_000)


@pytest.mark.parametrize("encoding", ["identity", ""])
def test_compressed_flag_without_an_encoding_is_refused(encoding: str) -> None:
    with pytest.raises(DecompressionError, match="no grpc-encoding"):
        unpacked(encoding, packed(MESSAGE), 100_000)


def test_each_iteration_decompresses_one_message_and_skips_ended_calls() -> None:
    turns: list[Any] = []
    loop: Any = SimpleNamespace(call_soon=turns.append)
    unpacker = Decompressor(loop, 10_000)
    done: list[bytes] = []
    data = marked(packed(MESSAGE))

    def again(message: bytes) -> None:
        done.append(message)
        if len(done) == 1:  # a callback may request another decompression immediately
            unpacker.unpack(calls[0], data, done.append)

    calls: list[Any] = [SimpleNamespace(is_over=number in (1, 2), encoding="gzip") for number in range(4)]
    for call in calls:
        unpacker.unpack(call, data, again)
    for count in (1, 2, 3):
        assert len(turns) == 1
        turns.pop()()
        assert done == [MESSAGE] * count
    assert turns == []


# -- at the port ------------------------------------------------------------------------------


async def refused(client: Client) -> dict[str, str]:
    """Return the trailers of the next call that failed."""
    while True:
        kind, _flags, _stream, payload = await client.frame()
        if kind == HEADERS and "grpc-status" in (trailers := client.headers(payload)):
            return trailers


@guest
async def test_unknown_encoding_is_unimplemented_and_lists_the_supported_ones() -> None:
    async with served() as here, client_of(here) as client:
        await client.send(frame(HEADERS, END_HEADERS, 1, head(methods.GET.path, "snappy")))
        trailers = await refused(client)
        assert (trailers["grpc-status"], trailers["grpc-accept-encoding"]) == ("12", "identity,deflate,gzip")
        assert "'snappy'" in trailers["grpc-message"]


@pytest.mark.parametrize("path", [methods.SUBMIT_ONCE.path, methods.SUBMIT.path], ids=["call", "stream"])
@pytest.mark.parametrize(
    ("data", "status"), [(packed(bytes(10_000_000)), "8"), (b"nonsense", "13")], ids=["large", "damaged"]
)
def test_decompression_failure_fails_only_its_call(path: str, data: bytes, status: str) -> None:
    @guest
    async def run() -> None:
        async with served() as here, client_of(here) as client:
            await client.send(call(1, path, marked(data), ends=False))
            assert (await refused(client))["grpc-status"] == status
            assert await here.put(b"k") == 1
            await eventually(lambda: is_idle(here.server) and not here.server.edge.streams)

    run()


@guest
async def test_decompressed_bytes_count_toward_the_limit_while_the_call_runs() -> None:
    """Otherwise a thousand small requests could together take gigabytes."""
    request = pb.GetRequest(keys=[bytes(4_000)] * 250).SerializeToString()
    limits = EdgeLimits(direct_request_bytes_max=3_500_000)
    async with served_fake(edge=limits) as (node, here), client_of(here) as client:
        message = marked(packed(request))
        await client.send(*(call(stream, methods.GET.path, message) for stream in (1, 3, 5, 7)))
        trailers = await refused(client)
        assert trailers["grpc-status"] == "8" and "direct_request_bytes_max" in trailers["grpc-message"]
        await eventually(lambda: len(node.reads) == 3)
        assert _held(here) > 3_000_000
        for reply in node.reads:
            reply(node.space.revision)
        await eventually(lambda: is_idle(here.server))


def _held(here: Served) -> int:
    return dispatcher_of(here.server)._held_bytes
