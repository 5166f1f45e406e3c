"""What programs build on the journal most often, for ``journal.client``, ``aio`` and ``sync`` alike.

.. code-block:: python

    async with recipes.lock(journal, b"backup") as held:
        await journal.offer(held.fenced(Put(b"backup-of-today", b"done")))

=====================  ===================================================================
``lock``               one at a time; ``election`` and ``leader``: who it is
``semaphore``          so many at a time
``barrier``            all wait for one thing
``double_barrier``     begin together, end together
``enqueue``, ``take``  each item goes to one consumer, and is removed with what it came to
``count``              a counter that never collides
``wait_for``           a key as one needs it
=====================  ===================================================================

All rest on the journal's leases, conditions and tails, and so can yours: each is a few lines in ``locks``,
``meetings`` and ``work``. What they share: who came first has its turn first; who waits watches what it waits
for, and nobody else wakes; who dies is out of the way once its lease ends; and who lost its lease
without knowing can do no harm where it offers what is ``fenced``.
"""

from journal.client import LeaseLost
from journal.recipes.locks import election, leader, lock, semaphore
from journal.recipes.meetings import barrier, double_barrier, exists, is_absent, wait_for
from journal.recipes.places import Held, NotInTime
from journal.recipes.work import Taken, count, enqueue, take

__all__ = [
    "Held",
    "LeaseLost",
    "NotInTime",
    "Taken",
    "barrier",
    "count",
    "double_barrier",
    "election",
    "enqueue",
    "exists",
    "is_absent",
    "leader",
    "lock",
    "semaphore",
    "take",
    "wait_for",
]
