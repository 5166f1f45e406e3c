"""Coordination recipes, as in ZooKeeper or etcd, for ``journal.client``, ``aio`` and ``sync``.

.. code-block:: python

    async with recipes.lock(journal, b"backup"):
        await journal.put(b"backup-of-today", b"done")  # rejected if the lock is lost

=====================  ===================================================================
``lock``               mutual exclusion; ``election`` and ``leader``: leader election
``semaphore``          at most N holders at a time
``barrier``            wait until a key is deleted
``double_barrier``     N parties enter a block together and leave it together
``enqueue``, ``take``  a work queue: an item is removed atomically with its results
``consume``            apply each commit once; ``caught_up`` waits for that
``count``              a conflict-free counter
``wait_for``           wait until a key meets a condition
=====================  ===================================================================

All are built on the journal's leases, conditional offers and tails; see ``locks``, ``barriers`` and ``work``
to write your own. Waiters are served in FIFO order. Each watches only the keys that it waits for, so there is
no thundering herd. A dead process's claims are released when its lease expires. A holder that has lost its
lease without noticing can do no harm: writes in the block of a lock, an election or a semaphore are fenced,
except within ``with unfenced():``. In the block of ``take``, only ``taken.results`` are.
"""

from journal.client import LeaseLost
from journal.client.fences import unfenced
from journal.recipes.barriers import barrier, double_barrier, exists, is_absent, wait_for
from journal.recipes.consumers import caught_up, consume
from journal.recipes.locks import election, leader, lock, semaphore
from journal.recipes.waiting_lines import Held, NotInTime
from journal.recipes.work import Taken, count, enqueue, take

__all__ = [
    "Held",
    "LeaseLost",
    "NotInTime",
    "Taken",
    "barrier",
    "caught_up",
    "consume",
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
    "unfenced",
    "wait_for",
]
