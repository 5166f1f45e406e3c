"""A controller that deletes expired records which are too many for any process to follow."""

from abc import abstractmethod
from collections.abc import Iterable, Mapping, Sequence

from cluster.controller import Context, Key, Result
from cluster.controller.runtime import Reading
from journal.client import Journal
from journal.offers import Offer, prefix_range
from journal.versions import Record

PAGE_KEYS_MAX = 300

Page = Sequence[tuple[bytes, Record]]


class Scan(Reading):
    """Goes through a prefix every ``interval_s``, a page at a time. What fails is tried again next time."""

    def __init__(self, prefix: bytes, interval_s: float) -> None:
        self._prefix, self._interval_s = prefix, interval_s
        self._page: Page = ()
        self._next: bytes | None = None

    def end(self, now: float) -> bytes:
        """Return the key from which on nothing can have expired."""
        return prefix_range(self._prefix)[1]

    @abstractmethod
    def expire(self, page: Page, now: float) -> Mapping[bytes, Offer]:
        """Return the offers that delete what has expired of a non-empty page, each by its first key."""

    def keys(self, context: Context) -> Iterable[Key]:
        return [(self._prefix.decode(),)]

    async def read(self, journal: Journal, context: Context, key: Key) -> None:
        start, self._next = self._next or self._prefix, None
        page = await journal.scan_page(start, self.end(context.now), limit_keys=PAGE_KEYS_MAX)
        self._page, self._next = page.items, page.next_key

    def reconcile(self, context: Context, key: Key) -> Result:
        page, self._page = self._page, ()
        pause_s = 0.0 if self._next else self._interval_s
        due = self.expire(page, context.now) if page else {}
        parts = {first.removeprefix(self._prefix).decode(errors="replace"): it for first, it in due.items()}
        return Result(parts=parts, wake_at=context.now + pause_s, pause_s=pause_s)
