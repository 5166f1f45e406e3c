"""The interface of controllers: control loops that follow the journal, decide, and submit offers. PURE.

A controller has a name, says which of its keys a change concerns, and reconciles one key at a time. It does
no I/O, keeps no timer and retries nothing, so a test can call it with a state alone. The design is that of
Kubernetes' controller-runtime, except that ``reconcile`` returns its writes and no leader is elected: offers
are conditional, so any number of copies may run.

* ``work`` PURE: the work queue of one controller: timers, backoff, and yielding to other copies.
* ``runtime`` runs controllers on one feed. ``program`` makes a process of them; ``metrics``.
* ``outages`` PURE: the time in which nobody could report.
* ``runner``: the I/O of a controller, key by key, with limits and backoff.
* ``scan``: a base class for deleting expired records that nobody follows.

See ``docs/tutorials/write-a-scheduler.md``.
"""

import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence, Set
from dataclasses import field
from typing import Any, Final

from cluster.controller.outages import RETURNED_S, Outages
from cluster.keys import Kind, Parsed
from cluster.state import ClusterState
from journal.offers import Offer, Rejected
from journal.types import Revision
from journal.util.lazy import dataclass

__all__ = ["ALL", "Context", "Controller", "Key", "Result"]

Key = tuple[str, ...]
"""Names what is reconciled at once, such as ``(cluster, service)``."""
ALL: Final[Key] = ()
"""Stands for every key that ``Controller.keys`` lists."""


@dataclass(frozen=True, slots=True)
class Context:
    """Everything that a controller decides from. Nothing in it changes during a call."""

    state: ClusterState
    now: float
    """Seconds since the epoch."""
    rng: random.Random
    monotonic: float = 0.0
    """Seconds on a clock that is never set: for how long this process has seen something."""
    records: Mapping[bytes, tuple[bytes, Revision]] = field(default_factory=dict)
    """Value and revision of each record under the ``Controller.prefixes`` of this process."""
    rejections: Sequence[Rejected] = ()
    """The latest receipts of this key's offers, if nothing of it has been accepted since."""
    held: Set[str] = frozenset()
    """The ``Result.parts`` of this key that are backing off: pass them over."""
    contention: int = 0
    """Grows by one with each attempt at this key that had a rejection, and shrinks with each other one."""
    history: str = ""
    """``Journal.history``, by which a restored backup is told from the journal that it was taken of."""
    outages: Outages = field(default_factory=Outages)

    @property
    def grace_clock(self) -> float:
        """``monotonic`` without the journal's outages: for how long somebody could have reported."""
        return self.outages.clock(self.monotonic)

    def deadline(self, since: float, wait_s: float) -> float:
        """Return when a wait for reports ends, in seconds since the epoch. Outages do not count."""
        return since + wait_s + self.outages.delay_s(since - self.now + self.monotonic, wait_s)

    def patient_deadline(self, since: float, wait_s: float) -> float:
        """Like ``deadline``, but a wait from before this process's start also lasts until agents are back."""
        started_at = self.outages.known_from - self.monotonic + self.now
        back_at = self.deadline(started_at, min(wait_s, RETURNED_S)) if since < started_at else since
        return max(self.deadline(since, wait_s), back_at)

    def value(self, key: bytes) -> bytes | None:
        """Return what one of ``records`` holds; None: it does not exist."""
        return self.records[key][0] if key in self.records else None

    def batch(self, most: int) -> int:
        """Return how much to attempt at once, of ``most``: small offers conflict less."""
        return max(1, most >> self.contention)


@dataclass(frozen=True, slots=True)
class Result:
    """What to do about a key. If any offer is accepted, the key is reconciled again at once."""

    offers: Sequence[Offer] = ()
    wake_at: float | None = None
    """When to reconcile again though nothing has changed, in seconds since the epoch."""
    parts: Mapping[str, Offer | Exception] = field(default_factory=dict)
    """For things that are decided together but must fail alone, such as the runs of one queue: by name, the
    offer of each, or why none could be made. Each backs off, and is listed, by itself."""
    pause_s: float = 0.0
    """How long to let changes gather before this key is reconciled again."""
    warning: str = ""
    """Logged when the offers are accepted."""
    on_accepted: Callable[[str], object] = lambda _part: None
    """Called for each accepted offer, with the name of its part ("" for ``offers``)."""
    sealed: tuple[bytes, ...] = ()
    """What the offers put under these prefixes is encrypted first. If that fails, none is submitted."""


class Controller(ABC):
    """Subclasses give ``name``, ``kinds``, ``keys`` and ``reconcile``; the rest is optional.

    A controller may remember hints, but must be correct without them: it can be killed at any time.
    """

    name: str
    """Labels its logs and metrics."""
    kinds: Collection[Kind] = ()
    """The kinds of records of the state whose changes concern it."""
    prefixes: Sequence[bytes] = ()
    """Of records outside the state that it follows: see ``Context.records``."""
    resync_s: float | None = None
    """How often to reconcile every key though nothing has changed."""

    @abstractmethod
    def keys(self, context: Context) -> Iterable[Key]:
        """Return all keys."""

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        """Return the keys that the change of a record of its ``kinds`` concerns. The state includes it."""
        return [ALL]

    def keys_for_record(self, context: Context, changed: bytes) -> Iterable[Key]:
        """Return the keys that the change of a record under its ``prefixes`` concerns."""
        return [ALL]

    def rank(self, context: Context, key: Key) -> Any:
        """Return what to sort keys by that are due together. Their offers are submitted in that order."""
        return key

    @abstractmethod
    def reconcile(self, context: Context, key: Key) -> Result:
        """Decide on one key, which may no longer exist. An exception delays only this key."""
