"""Keeps a node's time budget for lagging readers exhausted until the test releases it."""

import pytest

from journal.rpc.server import shares


class HeldCatchUp:
    """Blocks the lagging readers of the next server that starts, until ``release``. A reader that is two
    slots behind counts as lagging."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        def held(loop, writes_wait):
            both = shares.ReaderShares(loop, writes_wait)
            self._loop, self._share = loop, both.catch_up
            self._share._is_exhausted = True
            return both

        monkeypatch.setattr(shares, "CURRENT_BYTES_MAX", 0)
        monkeypatch.setattr("journal.rpc.server.edge.ReaderShares", held)

    @property
    def waiting(self) -> int:
        return len(self._share._waiting)

    def release(self) -> None:
        self._loop.call_soon_threadsafe(self._share._begin_slice)
