"""Checks that the Cython build of ``journal.space.plain`` matches its current source.

If the source tree was updated without ``make setup``, Python still imports the stale compiled module, and
the node would decide offers by different rules than its peers. So ``setup.py`` records a hash of the source
that it compiles, and a node verifies it before starting.
"""

from __future__ import annotations

from hashlib import sha256
from pathlib import Path
from typing import Final

from journal.space import plain

NOTE: Final = "plain.compiled"
"""File next to the source that holds the hex SHA-256 of the source that was compiled."""
SOURCES: Final = ("plain.py", "plain.pxd")
HERE: Final = Path(plain.__file__).parent


def check_compiled(folder: Path = HERE) -> None:
    """Raise ``ValueError`` if the compiled module in ``folder`` is out of date."""
    note = folder / NOTE
    if not plain.IS_COMPILED or not note.exists():
        return
    present = sha256(b"".join((folder / source).read_bytes() for source in SOURCES)).hexdigest()
    if note.read_text() != present:
        raise ValueError(f"{folder / SOURCES[0]} has changed since it was compiled: run `make setup`")
