"""The records of backups that are stored on machines without a node. PURE."""

import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

from journal.offers import Offer, Put

COPIES = b"synod/backup-copy/"
"""Before the name of the server that made a ``Copy``, or ``BY_HAND``."""
BY_HAND = "snapshot-save"


class Copy(NamedTuple):
    """The newest backup that somebody has stored on a machine without a node."""

    place: str
    saved_at: float
    """Seconds since 1970."""
    every_s: float = 86_400.0
    """When the next one is expected."""


def copy_offer(copy: Copy, name: str = BY_HAND) -> Offer:
    return Offer((Put(COPIES + name.encode(), json.dumps(copy._asdict()).encode()),), label="backup copied")


def read_copies(values: Iterable[bytes]) -> Iterator[Copy]:
    """Parse the records under ``COPIES``. A malformed one counts as absent."""
    for value in values:
        with suppress(ValueError, TypeError, KeyError):
            fields = json.loads(value)
            yield Copy(str(fields["place"]), float(fields["saved_at"]), float(fields["every_s"]))
