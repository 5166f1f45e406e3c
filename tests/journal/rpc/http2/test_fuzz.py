"""Seeded fuzz tests of the built-in HTTP/2 and HPACK against the libraries h2 and hpack.

A failure names its seed. To replay that seed alone, run the test with ``FUZZ_SEED`` set to it.
"""

import os
import random
from collections.abc import Callable
from functools import partial

import pytest
from hpack import Decoder, Encoder, HPACKError

from journal.rpc.http2 import client, frames, server
from journal.rpc.http2.end import HEADERS_BYTES_MAX, Http2End
from journal.rpc.http2.frames import Header
from tests.journal.rpc.http2.h2_sessions import ClientSession, ServerSession, Session, parsed

both_roles = pytest.mark.parametrize("role", [ServerSession, ClientSession], ids=["server", "client"])
seeded = pytest.mark.parametrize(
    "seeds", [range(40), pytest.param(range(40, 600), marks=pytest.mark.long)], ids=["few", "many"]
)


@pytest.fixture(autouse=True)
def small_receive_windows(monkeypatch: pytest.MonkeyPatch) -> None:
    """With the real windows of several megabytes, no short session would depend on our window updates."""
    for module, end in ((server, server.Connection), (client, client.Http2Client)):
        monkeypatch.setattr(module, "RECEIVE_WINDOW_BYTES", 100_000)
        monkeypatch.setattr(end, "receive_window_bytes", 100_000)
    monkeypatch.setattr(client, "STREAM_WINDOW_BYTES", 20_000)


def for_each(seeds: range, check: Callable[[int], None]) -> None:
    for seed in [int(os.environ["FUZZ_SEED"])] if "FUZZ_SEED" in os.environ else seeds:
        try:
            check(seed)
        except Exception as error:
            error.add_note(f"Replay with FUZZ_SEED={seed}")
            raise


# -- valid sessions --------------------------------------------------------------------------------


@both_roles
@seeded
def test_random_session_with_h2_delivers_every_message_without_a_protocol_error(
    role: Callable[[int], Session], seeds: range
) -> None:
    def check(seed: int) -> None:
        session = role(seed)
        try:
            session.run(steps=300)
            session.finish()
        finally:
            session.disconnect()

    for_each(seeds, check)


# -- corrupted sessions ----------------------------------------------------------------------------


def mutated(rng: random.Random, data: bytes) -> bytes:
    """Return ``data`` with one span of it changed, deleted or repeated."""
    start = rng.randint(0, len(data))
    end = start + rng.choice((1, 1, 2, 20))
    replacement = rng.choice((b"", rng.randbytes(end - start), data[start:end] * 2, b"\xff" * 12))
    return data[:start] + replacement + data[end:]


def corrupted(rng: random.Random, data: bytes) -> bytes:
    """Return a frame, which is usually intact. Most corruptions keep its length field right, because a wrong
    one ends the connection before any other check is reached."""
    if rng.random() < 0.85:
        return data
    kind, flags, stream, payload = data[3], data[4], int.from_bytes(data[5:9], "big"), data[9:]
    status = rng.choice((b"", b"0", b"00", b"-1", b"17", b"\xb2", b"9" * 5_000))
    odd_headers = frames.pack_headers([(b"grpc-status", status), (b"x-bin", rng.choice((b"", b"AA", b"!")))])
    return rng.choice(
        (
            b"",
            data * rng.choice((2, 100)),
            mutated(rng, data),
            frames.frame(rng.randrange(11), flags, stream, payload),
            frames.frame(kind, flags ^ rng.choice((1, 4, 8, 32)), stream, payload),
            frames.frame(kind, flags, rng.choice((0, 1, 2, stream + 2, stream | 1 << 31)), payload),
            frames.frame(kind, flags, stream, mutated(rng, payload)),
            frames.frame(kind, flags, stream, mutated(rng, payload[:12]) + payload[12:]),
            frames.frame(frames.HEADERS, rng.choice((4, 5, 5)), stream, odd_headers),
            frames.frame(frames.HEADERS, 4, stream, rng.choice((b"\0", b"\x40")) + b"\xff" * 9_000),
            frames.frame(frames.HEADERS, 0, stream) + frames.frame(frames.CONTINUATION, 0, stream, data) * 20,
        )
    )


@both_roles
@seeded
def test_corrupted_frames_raise_nothing_keep_buffers_bounded_and_leak_no_call(
    role: Callable[[int], Session], seeds: range
) -> None:
    def check(seed: int) -> None:
        session = role(seed)
        try:
            session.run(steps=session.rng.randrange(100))
            session.corrupt = partial(corrupted, session.rng)
            for _ in range(10):
                if not session.is_closed:
                    session.run(steps=20)
                    session.settle()
            assert session.is_closed == any(goaway.error_code for goaway in session.goaways)
        finally:
            session.disconnect()

    for_each(range(3 * seeds.start, 3 * seeds.stop), check)


# -- HPACK -----------------------------------------------------------------------------------------

TABLE_OPERATIONS = (b"\x40\1a\1a", b"\x40\1b\1b", b"\xbe", b"\xbf", b"\x20", b"\x3f\x45", b"\x3f\xe1\x1f")
"""Header blocks that add an entry, read the first or second entry, or resize the table to 0, 100 or 4,096."""


def random_headers(rng: random.Random) -> list[Header]:
    """Return headers from a small set, so that they recur, with lengths around HPACK's integer limits."""
    names = (b":path", b"content-type", b"te", b"x-a", b"x-b", b"n" * 127)
    values = (b"", b"/", b"trailers", b"\0\xff", b"v" * 126, b"v" * 127, b"w" * 255, b"w" * 4_100)
    return [(rng.choice(names), *rng.choices(values, (9,) * 7 + (1,))) for _ in range(rng.randrange(4))]


class CachingDecoder(Http2End):
    """The header decoding of a connection, with its cache of decoded blocks."""

    def _parse_headers(self, headers: list[Header]) -> list[Header]:
        return headers


@seeded
def test_header_cache_decodes_like_a_plain_hpack_decoder(seeds: range) -> None:
    """Old and mutated blocks are sent too: what they mean depends on the dynamic table at that time."""

    def check(seed: int) -> None:
        rng = random.Random(seed)
        encoder, reference, ours = Encoder(), Decoder(HEADERS_BYTES_MAX), CachingDecoder()
        blocks = list(TABLE_OPERATIONS)
        for _ in range(300):
            if rng.random() < 0.1:
                blocks.append(encoder.encode(random_headers(rng), huffman=rng.random() < 0.2))
            block = rng.choice(rng.choice((blocks[-1:], blocks, TABLE_OPERATIONS, TABLE_OPERATIONS)))
            block = mutated(rng, block) if rng.random() < 0.03 else block
            try:
                expected = reference.decode(block, raw=True)
            except HPACKError:
                with pytest.raises(HPACKError):
                    ours._decode_headers(block)
                ours._header_cache.clear()  # a real connection ends here
            else:
                assert ours._decode_headers(block) == expected

    for_each(seeds, check)


@seeded
def test_hpack_decodes_our_header_blocks_of_any_size_and_its_table_stays_empty(seeds: range) -> None:
    def check(seed: int) -> None:
        rng = random.Random(seed)
        decoder, ours = Decoder(1 << 20), CachingDecoder()
        for _ in range(10):
            for _ in range(rng.randrange(3)):
                decoder.max_allowed_table_size = rng.choice((0, 30, 31, 158, 159, rng.randrange(9_000)))
                ours._table_size.allow(decoder.max_allowed_table_size)
            headers = [*random_headers(rng), (b"x", rng.randbytes(rng.choice((1, 16_370, 40_000))))]
            data = ours._with_table_update(frames.headers(1, frames.pack_headers(headers), is_last=True))
            parts = list(parsed(data))
            assert [part for part in parts if "END_HEADERS" in part.flags] == parts[-1:]
            assert decoder.decode(b"".join(part.data for part in parts), raw=True) == headers
            assert not decoder.header_table.dynamic_entries

    for_each(seeds, check)
