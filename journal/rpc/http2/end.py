"""HTTP/2 logic common to client and server: frame parsing, header decoding and flow control. No I/O."""

from typing import Any

from hpack import Decoder, HPACKError

from journal.rpc.http2 import frames
from journal.rpc.http2.frames import HEADER_BYTES, Code, Header, Http2Error
from journal.rpc.http2.table import TableSize

HEADERS_BYTES_MAX = 16 * 1024
"""Limit on the headers of one call, both encoded and decoded."""
_CACHED_BLOCKS_MAX, _CACHED_BLOCK_BYTES_MAX = 64, 512
"""Limits of a connection's cache of decoded header blocks: entries, and bytes per block."""


class Http2End:
    """The base class of an HTTP/2 connection's client and server: parses frames and calls their handlers."""

    receive_window_bytes: int
    """The receive window of the whole connection."""

    def __init__(self) -> None:
        self._rest = b""  # the start of a frame whose remainder has not arrived
        self._has_begun = False
        self._has_settings = False
        self._silent_checks = 0  # the server's liveness checks since data last arrived
        self._is_closing = False
        self._decoder = Decoder(HEADERS_BYTES_MAX)
        self._table_size = TableSize()
        self._header_cache: dict[bytes, Any] = {}  # by header block; valid until the HPACK table changes
        self._partial_block: tuple[int, int, bytes] | None = None  # stream, flags, header bytes so far
        self._last_stream = 0  # the highest stream id that the client has opened
        self._received = 0  # bytes since the connection's last window update
        self._window = frames.DEFAULT_WINDOW_BYTES
        self._stream_window = frames.DEFAULT_WINDOW_BYTES
        self._windows_changed = False  # a change that affects all streams awaits ``_send_blocked``

    # -- implemented by subclasses ----------------------------------------------------------------

    def _on_preface(self, data: bytes) -> int:
        """Consume the client's preface and return the offset of the first frame. Sets ``_has_begun``."""
        raise NotImplementedError

    def _write(self, data: bytes) -> None:
        raise NotImplementedError

    def _close_with_goaway(self, code: Code, why: str) -> None:
        """Close the connection with GOAWAY. Sets ``_is_closing``."""
        raise NotImplementedError

    def _on_data(self, flags: int, stream: int, payload: bytes) -> None:
        """Handle a DATA frame, which has already been charged to the connection's receive window."""
        raise NotImplementedError

    def _on_header_block(self, stream: int, flags: int, block: bytes) -> None:
        """Handle a complete header block. Must always decode it, to keep the HPACK table in sync."""
        raise NotImplementedError

    def _parse_headers(self, headers: list[Header]) -> Any:
        """Convert decoded headers to the form that the subclass uses, which is cached by header block."""
        raise NotImplementedError

    def _on_reset(self, stream: int, payload: bytes) -> None:
        raise NotImplementedError

    def _on_stream_window(self, stream: int, more: int) -> None:
        """Handle a stream's window update, and send the data that it unblocks."""
        raise NotImplementedError

    def _on_goaway(self, payload: bytes) -> None:
        """Handle a GOAWAY frame. The server ignores it: the client will just open no more calls."""

    def _on_first_settings(self) -> None:
        """Handle the remote end's first SETTINGS frame, which completes its preface."""

    def _on_setting(self, setting: int, value: int) -> None:
        """Handle a setting other than the window and table sizes. None of those affects the server."""

    def _send_blocked(self) -> None:
        """Send data that flow control had blocked. Runs at most once per read: it visits every stream."""
        raise NotImplementedError

    def _with_table_update(self, data: bytes) -> bytes:
        """Add any pending HPACK table size update to ``data``, frames that start with a header block.
        Every outgoing header block must pass through here."""
        table = self._table_size
        return frames.with_updates(table.updates(), data) if table.needs_update else data

    def _check_was_open(self, stream: int) -> None:
        """Raise if a stream was never opened. Late frames on a closed stream are legal."""
        if not stream & 1 or stream > self._last_stream:
            raise Http2Error(Code.PROTOCOL_ERROR, f"stream {stream} was never opened")

    # -- frames in --------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        if self._is_closing:
            return
        self._silent_checks = 0
        data = self._rest + data if self._rest else data
        try:
            offset = 0 if self._has_begun else self._on_preface(data)
            if self._has_begun:
                offset = self._on_frames(data, offset)
            self._rest = data[offset:] if offset < len(data) else b""
            if self._windows_changed:
                self._windows_changed = False
                self._send_blocked()
        except Http2Error as error:
            self._close_with_goaway(error.code, str(error))
        except HPACKError as error:
            self._close_with_goaway(Code.COMPRESSION_ERROR, str(error))

    def _on_frames(self, data: bytes, offset: int) -> int:
        """Handle the complete frames in ``data`` from ``offset`` on; return the offset of the remainder."""
        unpack, size = frames.HEADER.unpack_from, len(data)
        while size - offset >= HEADER_BYTES:
            upper, lower, kind, flags, stream = unpack(data, offset)
            length = upper << 8 | lower
            if length > frames.FRAME_BYTES_MAX:
                raise Http2Error(Code.FRAME_SIZE_ERROR, f"a frame of {length} bytes")
            begin = offset + HEADER_BYTES
            offset = begin + length
            if offset > size:
                return begin - HEADER_BYTES
            self._on_frame(kind, flags, stream & 0x7FFFFFFF, data[begin:offset])
            if self._is_closing:
                return size
        return offset

    def _on_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if self._partial_block and (kind != frames.CONTINUATION or stream != self._partial_block[0]):
            raise Http2Error(Code.PROTOCOL_ERROR, "a frame in the middle of headers")
        if not self._has_settings and (kind != frames.SETTINGS or flags & frames.ACK):
            raise Http2Error(Code.PROTOCOL_ERROR, "expected SETTINGS first")
        if kind == frames.DATA:
            self._received += len(payload)
            if self._received > self.receive_window_bytes // 2:
                self._write(frames.window_update(0, self._received))
                self._received = 0
            self._on_data(flags, stream, payload)
        elif kind == frames.HEADERS:
            self._on_headers(flags, stream, payload)
        elif kind == frames.CONTINUATION:
            self._on_continuation(flags, payload)
        elif kind == frames.WINDOW_UPDATE:
            self._on_window_update(stream, payload)
        elif kind == frames.RST_STREAM:
            if len(payload) != 4:
                raise Http2Error(Code.FRAME_SIZE_ERROR, "RST_STREAM has a wrong length")
            self._on_reset(stream, payload)
        elif kind == frames.SETTINGS:
            self._on_settings(flags, stream, payload)
        elif kind == frames.PING:
            _check_is_stream_zero(stream)
            if len(payload) != 8:
                raise Http2Error(Code.FRAME_SIZE_ERROR, "PING has a wrong length")
            if not flags & frames.ACK:
                self._write(frames.frame(frames.PING, frames.ACK, 0, payload))
        elif kind == frames.PUSH_PROMISE:
            raise Http2Error(Code.PROTOCOL_ERROR, "an unexpected PUSH_PROMISE")
        elif kind == frames.GOAWAY:
            _check_is_stream_zero(stream)
            if len(payload) < 8:
                raise Http2Error(Code.FRAME_SIZE_ERROR, "GOAWAY has a wrong length")
            self._on_goaway(payload)
        # PRIORITY and unknown frame types are ignored.

    # -- headers ----------------------------------------------------------------------------------

    def _on_headers(self, flags: int, stream: int, payload: bytes) -> None:
        block = frames.unpadded(flags, payload)
        if flags & frames.WITH_PRIORITY:
            if len(block) < 5:
                raise Http2Error(Code.FRAME_SIZE_ERROR, "headers without their priority")
            block = block[5:]
        if flags & frames.END_HEADERS:
            self._on_header_block(stream, flags, block)
        else:
            self._partial_block = (stream, flags, block)

    def _on_continuation(self, flags: int, payload: bytes) -> None:
        if self._partial_block is None:
            raise Http2Error(Code.PROTOCOL_ERROR, "CONTINUATION without HEADERS")
        stream, first_flags, block = self._partial_block
        block += payload
        if len(block) > HEADERS_BYTES_MAX:
            raise Http2Error(Code.ENHANCE_YOUR_CALM, f"headers of more than {HEADERS_BYTES_MAX} bytes")
        if flags & frames.END_HEADERS:
            self._partial_block = None
            self._on_header_block(stream, first_flags, block)
        else:
            self._partial_block = (stream, first_flags, block)

    def _decode_headers(self, block: bytes) -> Any:
        """Decode a header block. The result is cached until the HPACK dynamic table changes."""
        head = self._header_cache.get(block)
        if head is not None:
            return head
        newest, size = self._table_state()
        head = self._parse_headers([(name, value) for name, value in self._decoder.decode(block, raw=True)])
        newest_now, size_now = self._table_state()
        is_changed = newest_now is not newest or size_now != size
        if is_changed or len(self._header_cache) >= _CACHED_BLOCKS_MAX:
            self._header_cache.clear()
        if not is_changed and len(block) <= _CACHED_BLOCK_BYTES_MAX:
            self._header_cache[block] = head
        return head

    def _table_state(self) -> tuple[object, tuple[int, int]]:
        """Return the HPACK dynamic table's newest entry, length and capacity, to detect a change to it.
        Compare entries by identity: a new entry may equal the one before it."""
        table = self._decoder.header_table
        entries = table.dynamic_entries
        return (entries[0] if entries else None), (len(entries), table.maxsize)

    # -- settings and windows -----------------------------------------------------------------------

    def _on_settings(self, flags: int, stream: int, payload: bytes) -> None:
        _check_is_stream_zero(stream)
        if flags & frames.ACK and payload:
            raise Http2Error(Code.FRAME_SIZE_ERROR, "a SETTINGS ACK with a payload")
        if not self._has_settings:
            self._has_settings = True
            self._on_first_settings()
        if flags & frames.ACK:
            return
        for setting, value in frames.unpack_settings(payload):
            if setting == frames.INITIAL_WINDOW_SIZE:
                self._stream_window = value
            elif setting == frames.HEADER_TABLE_SIZE:
                self._table_size.allow(value)
            else:
                self._on_setting(setting, value)
        self._windows_changed = True
        self._write(frames.frame(frames.SETTINGS, frames.ACK, 0))

    def _on_window_update(self, stream: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise Http2Error(Code.FRAME_SIZE_ERROR, "WINDOW_UPDATE has a wrong length")
        more = int.from_bytes(payload, "big") & 0x7FFFFFFF
        if not more:
            raise Http2Error(Code.PROTOCOL_ERROR, "WINDOW_UPDATE with an increment of 0")
        if not stream:
            self._window += more
            if self._window > frames.WINDOW_MAX:
                raise Http2Error(Code.FLOW_CONTROL_ERROR, "a window of more than 2 GiB")
            self._windows_changed = True
        else:
            self._on_stream_window(stream, more)


def _check_is_stream_zero(stream: int) -> None:
    if stream:
        raise Http2Error(Code.PROTOCOL_ERROR, f"a connection-level frame came on stream {stream}")
