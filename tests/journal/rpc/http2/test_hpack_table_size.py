"""HPACK table size: a change in SETTINGS is signalled at the start of the next block (RFC 7541, 4.2)."""

import random

import pytest
from hpack import Decoder

from journal.rpc.http2 import frames
from journal.rpc.http2.frames import (
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADER_TABLE_SIZE,
    HEADERS,
    INITIAL_WINDOW_SIZE,
    frame,
)
from journal.rpc.http2.table import UPDATES_BYTES_MAX, TableSize
from tests.journal.rpc.harness import guest, served
from tests.support.journal.http2_client import A_TAIL, BEGIN, VALUE, Client, call, client_of, head
from tests.support.journal.http2_server import SETTLED, CallerUnderTest, framed

TO_0, TO_100, TO_4096 = b"\x20", b"\x3f\x45", b"\x3f\xe1\x1f"
"""The HPACK table size updates to 0, 100 and 4,096 bytes."""


def table_size_settings(*sizes: int) -> bytes:
    return b"".join(frames.settings({HEADER_TABLE_SIZE: size}) for size in sizes)


@pytest.mark.parametrize(
    ("sizes", "updates"),
    [
        ([], b""),
        ([4_096], b""),
        ([65_536], b""),
        ([65_536, 8_192], b""),
        ([0], TO_0),
        ([0, 0], TO_0),
        ([100], TO_100),
        ([100, 0], TO_0),
        ([0, 100], TO_0 + TO_100),
        ([100, 0, 2_000, 4_096], TO_0 + TO_4096),
        ([0, 1 << 20], TO_0 + TO_4096),
    ],
    ids=str,
)
def test_smallest_and_final_table_sizes_are_signalled_once(sizes: list[int], updates: bytes) -> None:
    table = TableSize()
    for size in sizes:
        table.allow(size)
    assert table.needs_update is bool(updates)
    assert (table.updates(), table.updates(), table.needs_update) == (updates, b"", False)


def test_table_size_increase_is_signalled_by_a_single_update() -> None:
    table = TableSize()
    table.allow(0)
    table.updates()
    table.allow(100)
    assert table.updates() == TO_100


def test_decoder_accepts_the_updates_after_any_size_changes_between_blocks() -> None:
    rng = random.Random(7)
    for _ in range(300):
        table, decoder = TableSize(), Decoder()
        for _ in range(5):
            sizes = [
                rng.choice((0, 1, 30, 31, 158, 159, 4_095, 4_096, 9_999)) for _ in range(rng.randrange(4))
            ]
            for size in sizes:
                table.allow(size)
                decoder.max_allowed_table_size = size
            updates = table.updates()
            assert len(updates) <= UPDATES_BYTES_MAX
            decoder.decode(updates + frames.pack_headers([(b"a", b"b")]))  # refuses a table that is too large


# -- a node's replies ------------------------------------------------------------------------------


async def block(client: Client) -> bytes:
    """Return the next header block."""
    while True:
        kind, flags, _stream, payload = await client.frame()
        if kind == HEADERS:
            assert flags & END_HEADERS
            return payload


@pytest.mark.parametrize(
    "request_frames",
    [
        call(1),
        A_TAIL,
        call(1, b""),
        call(1, block=head("/no/method")),
        call(1, block=head(method="GET")),
    ],
    ids=["reply", "stream", "failure", "refusal", "no call"],
)
def test_servers_first_response_after_a_table_size_change_carries_the_size_update(
    request_frames: bytes,
) -> None:
    @guest
    async def run() -> None:
        async with served() as here, client_of(here, BEGIN + table_size_settings(0, 100)) as client:
            await here.put(b"key", b"value")
            await client.send(request_frames)
            assert (await block(client)).startswith(TO_0 + TO_100)
            await client.send(call(3))
            assert (await block(client))[0] & 0xE0 != 0x20, "the update is sent only once"

    run()


@guest
async def test_trailers_carry_the_size_update_if_the_response_has_begun() -> None:
    async with served() as here:
        await here.put(b"key", VALUE)
        small = frames.settings({INITIAL_WINDOW_SIZE: 100})
        async with client_of(here, frames.PREFACE + small) as client:
            await client.send(call(1))
            assert (await block(client))[0] & 0xE0 != 0x20
            wide = frames.settings({INITIAL_WINDOW_SIZE: 1 << 20})
            await client.send(table_size_settings(0), wide, frames.window_update(0, 1 << 20))
            assert (await block(client)).startswith(TO_0)


def test_size_update_does_not_push_a_full_headers_frame_over_the_frame_size_limit() -> None:
    """Prepending the update must not push a frame over the maximum frame size."""
    whole = frames.headers(1, bytes(40_000), is_last=False)
    with_updates = frames.with_updates(TO_0 + TO_4096, whole)
    upper, lower, kind, flags, _stream = frames.HEADER.unpack_from(with_updates)
    assert (kind, flags) == (HEADERS, 0) and upper << 8 | lower <= frames.FRAME_BYTES_MAX
    assert len(with_updates) == len(whole) + 4


# -- a client's calls ------------------------------------------------------------------------------


def test_clients_next_call_after_a_table_size_change_carries_the_size_update() -> None:
    wire = CallerUnderTest(SETTLED + table_size_settings(0, 4_096))
    first = wire.call(b"request")
    second = wire.call(None)
    first_head, body, second_head = wire.frames()
    assert first_head[3] == TO_0 + TO_4096 + second_head[3]
    assert body == (DATA, END_STREAM, first, framed(b"request")) and second == first + 2


def test_client_accepts_size_updates_from_the_node() -> None:
    wire = CallerUnderTest(SETTLED)
    stream = wire.call(b"")
    trailers = frames.pack_headers([(b"grpc-status", b"0")])
    wire.hear(
        frames.with_updates(TO_0, frames.reply_head(stream)),
        frame(HEADERS, END_HEADERS | END_STREAM, stream, TO_0 + TO_100 + trailers),
    )
    assert wire.ended == {stream: None}
