"""Checks that the Cython builds of the hot loops match their current source.

If the source tree was updated without ``make setup``, Python still imports the stale compiled module, and
the node would decide offers by different rules than its peers. So ``setup.py`` records a hash of the source
that it compiles, and a node verifies it before starting.
"""

from hashlib import sha256
from importlib.machinery import ExtensionFileLoader
from pathlib import Path
from typing import Final

from journal import decoding
from journal.rpc import fields
from journal.rpc.etcd import encoding
from journal.rpc.server import tail_encoding
from journal.space import passes, plain
from journal.util.files import exists

NOTE: Final = ".compiled"
"""Suffix of the file next to the source that holds the hex SHA-256 of the source that was compiled."""
SOURCES: Final = (".py", ".pxd")
INCLUDED: Final = Path(fields.__file__).with_suffix(".pxi")
"""Counts as source of every module, since a ``.pxd`` may include it."""
COMPILED: Final = tuple(
    Path(module.__file__ or "").with_name(module.__name__.rpartition(".")[2])
    for module in (decoding, plain, passes, encoding, tail_encoding)
    if isinstance(module.__loader__, ExtensionFileLoader)
)
"""The paths of the modules that run compiled, without a suffix."""


def check_compiled(stems: tuple[Path, ...] = COMPILED, included: Path = INCLUDED) -> None:
    """Raise ``ValueError`` if one of the compiled modules is out of date."""
    for stem in stems:
        if exists(note := stem.with_suffix(NOTE)):
            source = b"".join(stem.with_suffix(suffix).read_bytes() for suffix in SOURCES)
            if note.read_text() != sha256(source + included.read_bytes()).hexdigest():
                raise ValueError(f"{stem}.py has changed since it was compiled: run `make setup`")
