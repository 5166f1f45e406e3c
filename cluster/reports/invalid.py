"""Logs the invalid records that a cluster state has skipped (``ClusterState.invalid``)."""

from collections.abc import Iterator
from contextlib import contextmanager

from structlog.typing import FilteringBoundLogger

from cluster.feed import SharedFeed
from journal.commits import Commit


@contextmanager
def logging_invalid(feed: SharedFeed, log: FilteringBoundLogger) -> Iterator[None]:
    """Log each invalid record once, and again only if its reason changes or it was valid in between."""
    logged: dict[bytes, str] = {}

    def hear(commit: Commit | None) -> None:
        invalid = feed.state.invalid_so_far
        if invalid or logged:
            for key in [change.key for change in commit.changes] if commit else sorted({*invalid, *logged}):
                if key not in invalid:
                    logged.pop(key, None)
                elif logged.get(key) != invalid[key]:
                    logged[key] = invalid[key]
                    log.warning("record.invalid", key=key.decode(), reason=invalid[key])

    hear(None)
    stop_listening = feed.listen(hear)
    try:
        yield
    finally:
        stop_listening()
