"""The keys as an operation of a transaction sees them, after the earlier operations' writes. No I/O."""

from collections.abc import Iterator

from journal.offers import Put
from journal.rpc.etcd.counts import Blocks, Counts
from journal.rpc.etcd.keys import Span
from journal.rpc.etcd.view import Part, View
from journal.space import Record
from journal.space.work import Steps
from journal.types import Revision


class Draft:
    """A view with puts and deletes on top. No put lies in a deleted range, as ``checks`` refuses that."""

    def __init__(self, view: View, counts: Counts, *, is_present: bool = True) -> None:
        self.view = view
        self.puts: dict[bytes, Put] = {}
        self.deleted: list[Span] = []
        self._counts = counts
        self._is_present = is_present

    def at(self, revision: int) -> Draft:
        """Return the keys at an earlier revision, to which the transaction's writes do not apply."""
        return Draft(View(self.view.space, revision), self._counts, is_present=False)

    def parts(self, span: Span, *, keys_only: bool = False, keys_wanted: int = 0) -> Iterator[Part]:
        """Like ``View.parts``."""
        for part in self.view.parts(span, keys_only=keys_only, keys_wanted=keys_wanted):
            start, end = part.span
            deleted = [(low, high) for low, high in self.deleted if low < end and start < high]
            puts = [put for key, put in self.puts.items() if start <= key < end]
            work = part.work + (len(self.puts) + len(self.deleted) + len(deleted) * len(part.rows)) // 16
            if not (deleted or puts):
                yield Part(part.rows, part.span, work)
                continue
            rows = {key: row for key, row in part.rows if not any(low <= key < high for low, high in deleted)}
            rows.update({put.key: self._record(put, rows.get(put.key), keys_only) for put in puts})
            yield Part(sorted(rows.items()), part.span, work + len(puts))

    def _record(self, put: Put, replaced: Record | None, keys_only: bool) -> Record:
        revision = Revision(self.view.revision + 1)
        create, version = (replaced.create, replaced.version + 1) if replaced else (revision, 1)
        return Record(create, revision, version, put.lease, b"" if keys_only else put.value)

    def blocks(self, span: Span) -> Steps[Blocks]:
        """Return blocks that cover ``span``. Their counts lack the transaction's writes."""
        return self._counts.blocks(self.view, span, is_present=self._is_present)

    def count(self, span: Span) -> Steps[int]:
        start, end = span
        count = yield from self._count(span)
        for key in self.puts:
            count += start <= key < end and not self.view.space.exists(key, self.view.revision)
        yield len(self.puts)
        for low, high in sorted(self.deleted):  # they may overlap
            count -= yield from self._count((max(start, low), min(high, end)))
            start = max(start, high)
        return count

    def _count(self, span: Span) -> Steps[int]:
        return self._counts.count(self.view, span, is_present=self._is_present)
