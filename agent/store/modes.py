"""The permissions of a job's files, in the order of their manifest. PURE.

They are in the job's record, and so are no part of the manifest's digest.
"""

import base64
import struct
import zlib
from collections.abc import Sequence
from contextlib import suppress

from agent.store.manifest import Manifest, StoreError, Type


def pack_modes(modes: Sequence[int]) -> str:
    return base64.b64encode(zlib.compress(struct.pack(f">{len(modes)}H", *modes), 9)).decode()


def unpack_modes(packed: str, manifest: Manifest) -> Sequence[int]:
    """Return each entry's mode, the usual ones if none were recorded. Raises ``StoreError``."""
    count = len(manifest.entries)
    if not (packed and count):
        return [0o644 if entry.type is Type.FILE else 0o755 for entry in manifest.entries]
    with suppress(ValueError, zlib.error, struct.error):
        raw = zlib.decompressobj().decompress(base64.b64decode(packed), 2 * count + 1)
        return [mode & 0o777 for mode in struct.unpack(f">{count}H", raw)]
    raise StoreError("the list of modes does not match the list of files")
