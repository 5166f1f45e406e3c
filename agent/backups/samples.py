"""A few entries of a snapshot that show whether a volume can store the metadata of all."""

import io
import tarfile
from functools import partial

from agent.volumes import archive, attributes, tree
from agent.volumes.archive import piped
from agent.volumes.store import Export, Send

NAMES_MAX = 256
"""Attributes with further names count as one for each namespace, such as ``user``."""


class Samples:
    """For each attribute and type of file, the entry with the most bytes of attributes. Also a set-id program
    of each owner."""

    def __init__(self) -> None:
        self._names: set[str] = set()
        self._largest: dict[tuple[bytes, str], tuple[int, tarfile.TarInfo]] = {}

    def __bool__(self) -> bool:
        return bool(self._largest)

    async def collect(self, export: Export, send: Send) -> None:
        """Pass a stream on, and look at its entries."""

        async def send_twice(look: Send, piece: bytes) -> None:
            await send(piece)
            await look(piece)

        await piped(lambda look: export(partial(send_twice, look)), partial(archive.visit, self._add))

    def _add(self, member: tarfile.TarInfo) -> None:
        extended = {} if member.islnk() else attributes.from_records(member.pax_headers)
        self._names.update(name for name in extended if len(self._names) < NAMES_MAX)
        needs = [name if name in self._names else name.partition(".")[0] for name in extended]
        if member.isreg() and member.mode & tree.SET_ID:
            needs.append(f"{member.uid}:{member.gid}")
        size = sum(len(name) + len(value) for name, value in extended.items())
        for need in needs:
            if size > self._largest.get((member.type, need), (-1,))[0]:
                self._largest[member.type, need] = size, member

    def unportable(self) -> list[str]:
        """Return the attributes that only one kind of file system has."""
        return sorted(name for name in self._names if not attributes.is_portable(name))

    async def export(self, send: Send) -> None:
        """Send them as an archive, without content."""
        members = {member.name: member for _, member in self._largest.values()}
        with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w") as tar:
            for name in sorted(members):  # a directory before what is in it
                member = members[name].replace()
                member.size, member.type = 0, tarfile.REGTYPE if member.isreg() else member.type
                member.pax_headers = attributes.to_records(attributes.from_records(member.pax_headers))
                tar.addfile(member)
        await send(packed.getvalue())
