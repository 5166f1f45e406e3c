"""The reader for all tar archives: outputs, volumes, images, and Mesos URIs. It blocks.

``tarfile`` alone reads a header into memory however long that claims to be, remembers every entry, and takes
a damaged header for the archive's end. Only the standard library is used: Mesos's fetcher runs in any image.
"""

import tarfile
from collections.abc import Iterator
from math import inf
from typing import IO, Any, Protocol, cast

HEADER_BYTES_MAX = 1 << 20
"""Of one entry, with its long names, extended attributes and map of holes."""
NAME_CHARACTERS_MAX = 4096
"""No longer path can be opened."""
GLOBAL_FIELDS_MAX = 64
PIECE_BYTES = 1 << 16


class Readable(Protocol):
    def read(self, size: int, /) -> bytes: ...


class TarReader:
    """Yields the entries of an uncompressed archive, once. Everything raises ``tarfile.TarError``.

    ``headers_bytes_max`` is for all entries together, if the caller keeps them. ``length``: where the archive
    ends, if more follows it. ``seeks``: the file is at its start and can seek, so contents can be read in any
    order. ``keeps_records``: entries have their ``pax_headers``.
    """

    def __init__(
        self,
        file: Readable,
        *,
        entries_max: float = inf,
        headers_bytes_max: float = inf,
        length: int | None = None,
        seeks: bool = False,
        keeps_records: bool = False,
    ) -> None:
        self._keeps_records = keeps_records
        self._entries_max, self._headers_bytes_max, self._headers_bytes = entries_max, headers_bytes_max, 0
        self._file = _Metered(file, length, seeks)
        self._tar: Any = None

    def __iter__(self) -> Iterator[tarfile.TarInfo]:
        for count, entry in enumerate(iter(self._next, None), 1):
            if count > self._entries_max:
                raise tarfile.ReadError(f"it has more than {self._entries_max} entries")
            if self._headers_bytes > self._headers_bytes_max:
                raise tarfile.ReadError(f"it has more than {self._headers_bytes_max} bytes of headers")
            yield entry

    def content(self, entry: tarfile.TarInfo) -> IO[bytes]:
        """Open a regular file."""
        assert entry.isreg()
        return cast(IO[bytes], self._tar.extractfile(entry))

    def extract(self, directory: str, entries: Iterator[tarfile.TarInfo]) -> None:
        """Create entries as they are, with owners and modes. The caller checks where their names lead."""
        self._open()
        self._tar.extraction_filter = lambda entry, _path: entry
        self._tar.extractall(directory, entries, numeric_owner=True)

    def require_end(self) -> None:
        """After the last entry: raise unless the archive's end is marked, and nothing else follows."""
        if len(self._file.last_header) != tarfile.BLOCKSIZE:
            raise tarfile.ReadError("it is cut short")
        while piece := self._file.read(PIECE_BYTES):
            if piece.strip(b"\0"):
                raise tarfile.ReadError("more follows its end, such as a second archive")

    def _open(self) -> None:
        if self._tar is None:
            self._tar = self._reading_header(
                lambda: tarfile.TarFile(fileobj=cast(IO[bytes], self._file), copybufsize=PIECE_BYTES)
            )

    def _next(self) -> tarfile.TarInfo | None:
        self._open()
        entry: tarfile.TarInfo | None = self._reading_header(self._tar.next)
        self._tar.members.clear()
        if entry is None:
            if self._file.last_header.strip(b"\0"):
                raise tarfile.ReadError(f"the header at byte {self._tar.offset} is damaged")
            return None
        if entry.size < 0 or self._tar.offset < entry.offset_data:  # it would be read again and again
            raise tarfile.ReadError(f"{entry.name[:100]!r} has a negative size")
        if max(len(entry.name), len(entry.linkname)) > NAME_CHARACTERS_MAX:
            raise tarfile.ReadError(
                f"{entry.name[:100]!r} has a path of over {NAME_CHARACTERS_MAX} characters"
            )
        if len(self._tar.pax_headers) > GLOBAL_FIELDS_MAX:
            raise tarfile.ReadError(f"it has more than {GLOBAL_FIELDS_MAX} global fields")
        if not self._keeps_records:
            entry.pax_headers = {}  # ``extract`` keeps directories
        return entry

    def _reading_header(self, read: Any) -> Any:
        self._file.header_left = HEADER_BYTES_MAX
        try:
            return read()
        except (ValueError, OverflowError, RecursionError, IndexError) as error:
            raise tarfile.ReadError(f"a header is damaged: {str(error)[:100]}") from None
        finally:
            self._headers_bytes += HEADER_BYTES_MAX - self._file.header_left
            self._file.header_left = None


class _Metered:
    """What ``tarfile`` reads from. In a stream it seeks forward, by reading."""

    def __init__(self, file: Readable, length: int | None, seeks: bool) -> None:
        self._file, self._length, self._seeks = file, length, seeks
        self._position = 0
        self.header_left: int | None = None
        """None while no header is read."""
        self.last_header = b""

    def tell(self) -> int:
        return self._position

    def seekable(self) -> bool:
        return True

    def seek(self, position: int) -> None:
        if self._seeks and 0 <= position < 1 << 62:
            self._position = cast(IO[bytes], self._file).seek(position)
        elif position < self._position:
            raise tarfile.ReadError("a header is damaged: it leads backwards")
        while self._position < position:
            if not self._take(min(position - self._position, PIECE_BYTES)):
                raise tarfile.ReadError("unexpected end of data")

    def read(self, size: int) -> bytes:
        if self.header_left is None:
            return self._take(size)
        if not 0 <= size <= self.header_left:
            raise tarfile.ReadError(f"an entry has more than {HEADER_BYTES_MAX >> 20} MiB of headers")
        self.header_left -= size
        self.last_header = self._take(size)
        return self.last_header

    def _take(self, size: int) -> bytes:
        data = self._file.read(
            size if self._length is None else max(0, min(size, self._length - self._position))
        )
        self._position += len(data)
        return data
