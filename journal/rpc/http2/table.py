"""HPACK dynamic table size updates for the remote decoder (RFC 7541, 4.2).

Our header blocks neither fill the dynamic table nor refer to it. But a decoder that has reduced its size
expects the next block to begin with a size update, and closes the connection otherwise.
"""

DEFAULT_TABLE_BYTES = 4_096
"""The HPACK table size until the remote SETTINGS give another. We never announce a larger one."""
UPDATES_BYTES_MAX = 6
"""Maximum length of the result of ``TableSize.updates``."""


class TableSize:
    """The HPACK table size that the remote end allows, and the size last announced to its decoder."""

    def __init__(self) -> None:
        self._announced = self._smallest = self._size = DEFAULT_TABLE_BYTES
        self.needs_update = False
        """True if the next header block must begin with ``updates``."""

    def allow(self, size: int) -> None:
        """Record the remote end's SETTINGS_HEADER_TABLE_SIZE."""
        self._size = min(size, DEFAULT_TABLE_BYTES)
        self._smallest = min(self._smallest, self._size)
        self.needs_update = self._smallest != self._announced or self._size != self._announced

    def updates(self) -> bytes:
        """Return the HPACK size updates that must open the next header block, and mark them as sent: the
        smallest size since the last block, if below both the old and the new size, and then the new size."""
        sizes = [self._size] if self.needs_update else []
        if self._smallest < min(self._announced, self._size):
            sizes.insert(0, self._smallest)
        self._announced = self._smallest = self._size
        self.needs_update = False
        return b"".join(map(_update, sizes))


def _update(size: int) -> bytes:
    """Return a dynamic table size update: the bits 001, then an integer (RFC 7541, 5.1 and 6.3)."""
    if size < 31:
        return bytes((0x20 | size,))
    packed, size = bytearray((0x3F,)), size - 31
    while size > 127:
        packed.append(size & 127 | 128)
        size >>= 7
    packed.append(size)
    return bytes(packed)
